//! Waits until a member has left, and shows how much of what it had is left to do.

use std::time::Duration;

use lineside_client::{AskError, Client};
use lineside_member::Stop;
use lineside_wire::{Empty, MemberRow, MemberState, method};
use tokio::time::{Instant, sleep};

use crate::{
    exit::{Exit, Failure, OrFail as _},
    output::Progress,
};

/// Between two questions: often enough to see a drain of a second.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// What is known of a member that was told to leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DrainProgress {
    /// It still has so many calls.
    Works(u32),
    /// The others say that it has left; or it was the last one, and is gone.
    Left,
    /// It has left, and was started again since.
    Restarted,
    /// It does not answer, and the others have not heard of its end yet.
    Silent,
}

/// Waits until it has left, or somebody breaks off the wait. Gives whether it was started again since.
pub(super) async fn until_left(
    client: &Client,
    name: &str,
    row: &MemberRow,
    within: Duration,
) -> Result<bool, Failure> {
    let mut stop = Stop::listen().or_fail(Exit::Failure, "cannot install signal handlers", "")?;
    tokio::select! {
        outcome = waited(client, name, row, within) => outcome,
        () = stop.asked() => Err(broken_off(name)),
    }
}

async fn waited(client: &Client, name: &str, row: &MemberRow, within: Duration) -> Result<bool, Failure> {
    let until = Instant::now() + within;
    let mut progress = Progress::start(false);
    let mut told = None;
    loop {
        let seen = look(client, row).await;
        match seen {
            DrainProgress::Left | DrainProgress::Restarted => return Ok(seen == DrainProgress::Restarted),
            DrainProgress::Works(_) | DrainProgress::Silent if until <= Instant::now() => {
                return Err(late(name, seen, within));
            }
            DrainProgress::Works(_) | DrainProgress::Silent if told == Some(seen) => {}
            DrainProgress::Works(0) => progress.stage(format_args!("{name} is draining: no calls are left")),
            DrainProgress::Works(number) => {
                let finishes = calls(number);
                progress.stage(format_args!("{name} is draining: it finishes {finishes}"));
            }
            DrainProgress::Silent => progress.stage(format_args!("{name} no longer responds")),
        }
        told = Some(seen);
        sleep(ASK_EVERY).await;
    }
}

async fn look(client: &Client, row: &MemberRow) -> DrainProgress {
    let own = client.ask_member::<_, MemberState>(row.node, method::MEMBER_STATE, &Empty {}).await;
    let others = match own {
        Ok(state) => return of_its_own(&state, row),
        Err(_) => client.members().await,
    };
    match others {
        Ok(list) => {
            let now = list.members.iter().find(|listed| listed.node == row.node);
            now.map_or(DrainProgress::Left, |now| of_the_others(now, row))
        }
        // Nobody is left to tell.
        Err(AskError::NoMember | AskError::Late { .. } | AskError::Broken { .. }) => DrainProgress::Left,
        Err(AskError::UnknownMember(_) | AskError::Refused { .. }) => DrainProgress::Silent,
    }
}

/// What it says itself: an epoch after the one that was told to leave takes work.
fn of_its_own(state: &MemberState, before: &MemberRow) -> DrainProgress {
    let epoch = before.member.as_ref().map_or(0, |member| member.epoch);
    if !state.draining && epoch < state.epoch {
        DrainProgress::Restarted
    } else {
        DrainProgress::Works(state.load.running.saturating_add(state.load.queued))
    }
}

fn of_the_others(now: &MemberRow, before: &MemberRow) -> DrainProgress {
    match (now.state.as_str(), &now.member) {
        ("left" | "revoked", _) => DrainProgress::Left,
        (_, Some(state)) if of_its_own(state, before) == DrainProgress::Restarted => DrainProgress::Restarted,
        (_, Some(_) | None) => DrainProgress::Silent,
    }
}

/// For one call, and for several.
fn calls(number: u32) -> String {
    if number == 1 { "1 call".to_owned() } else { format!("{number} calls") }
}

/// Whoever breaks off the wait may think that this breaks off the drain.
fn broken_off(name: &str) -> Failure {
    Failure::new(
        Exit::Degraded,
        format!("stopped waiting, but {name} keeps draining"),
        "a drain cannot be undone",
        "check with `lineside members`; start it again when it has exited",
    )
}

fn late(name: &str, seen: DrainProgress, within: Duration) -> Failure {
    let why = match seen {
        DrainProgress::Works(number) => format!("it still has {}, and keeps running them", calls(number)),
        DrainProgress::Silent | DrainProgress::Left | DrainProgress::Restarted => {
            "it does not respond, and has not announced that it left".to_owned()
        }
    };
    Failure::new(
        Exit::Degraded,
        format!("{name} has not left within {within:?}"),
        why,
        "check again with `lineside members`; a second SIGTERM on its machine stops it immediately, and \
         aborts running requests",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::connect::tests::row;

    #[test]
    fn a_member_has_left_when_the_others_say_so_or_it_is_in_its_next_life() {
        let before = row("press", Vec::new());
        let mut now = before.clone();
        assert_eq!(of_the_others(&now, &before), DrainProgress::Silent);
        now.state = "left".to_owned();
        assert_eq!(of_the_others(&now, &before), DrainProgress::Left);
        now.state = "down".to_owned();
        assert_eq!(of_the_others(&now, &before), DrainProgress::Silent, "it did not say goodbye");
        let state = now.member.as_mut().unwrap();
        assert_eq!(of_its_own(state, &before), DrainProgress::Works(3));
        state.epoch = 2;
        state.draining = true;
        assert_eq!(
            of_its_own(state, &before),
            DrainProgress::Works(3),
            "others may force another epoch on one that leaves"
        );
        state.draining = false;
        assert_eq!(of_the_others(&now, &before), DrainProgress::Restarted);
        assert!(late("press", DrainProgress::Works(3), ASK_EVERY).text().contains("3 calls"));
        assert!(late("press", DrainProgress::Works(1), ASK_EVERY).text().contains("1 call,"));
        assert!(broken_off("press").text().contains("press keeps draining"));
    }
}
