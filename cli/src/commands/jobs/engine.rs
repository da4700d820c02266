//! `lineside jobs engine`: shows and changes the members whose servers replicate all jobs.

mod replace;
mod status;

use std::{collections::BTreeSet, time::Duration};

use clap::{Args, Subcommand};
use lineside_client::{Client, Standing};
use lineside_wire::{MemberRow, method};
use serde::Deserialize as _;
use serde_json::json;
use tokio::time::{Instant, sleep};

pub(super) use status::Engine;

use self::status::{servers_down, show};
use super::call;
use crate::{
    commands::{
        config::push::push,
        connect::{ConnectArgs, members, runtime},
        drain::Operator,
        passphrase::PassphraseArgs,
    },
    config::{JobsConfig, ReplicationSecret},
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Progress},
};

/// The timeout for replication to start. Each member may first have to download the server over a slow link.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(240);

/// How long the servers still report a server as current after it has gone.
const FAILURE_DETECTION_DELAY: Duration = Duration::from_secs(12);

/// The timeout for the servers to agree after losing one. They elect a leader, which then queries each one's progress.
/// Until then, they report replicas as missing.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval at which the replication status is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Printed below the help text.
const EXAMPLES: &str = "\
Examples:
  lineside jobs engine add press weld paint   jobs survive the loss of any of the three
  lineside jobs engine add press weld hall    paint is lost: hall replaces it and catches up
  lineside jobs engine remove                 turns replication off; if two of three are lost, `add` again
  lineside jobs engine                        shows the replication servers and their health
Any member will do, even a PC without models. Exits with 3 while there is a problem.";

/// `lineside jobs engine`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
pub(super) struct EngineArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Replicate all jobs on these members; three tolerate the loss of one
    Add(AddArgs),
    /// Turn job replication off
    Remove(ChangeArgs),
}

#[derive(Debug, Args)]
struct AddArgs {
    /// The names of all replicating members: one, three or five
    #[arg(required = true, value_name = "MEMBER")]
    members: Vec<String>,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct ChangeArgs {
    #[command(flatten)]
    passphrase: PassphraseArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl EngineArgs {
    /// Shows or changes the replicating members.
    pub(super) fn run(self) -> Outcome {
        match self.action {
            None => self.connect.run(async move |client| {
                let rows = members(client).await?.members;
                show(&engines(client).await?, &rows, self.format.output)
            }),
            Some(Action::Add(AddArgs { members, change })) => {
                check_count(&members)?;
                change.run(&members)
            }
            Some(Action::Remove(change)) => change.run(&[]),
        }
    }
}

impl ChangeArgs {
    /// Pushes settings that make `wanted` the replicating members, and waits until they replicate.
    fn run(self, wanted: &[String]) -> Outcome {
        let Self { passphrase, connect, format: FormatArgs { output } } = self;
        let ready = connect.ready()?;
        let local = ready.config.jobs.clone();
        runtime()?.block_on(async {
            let (operator, _) = Operator::connect_as_admin(ready, passphrase).await?;
            let outcome = change(operator.client(), wanted, local, output).await;
            operator.close().await;
            outcome
        })
    }
}

/// Applies the change. `local` is this machine's job settings.
async fn change(client: &Client, wanted: &[String], local: JobsConfig, output: Format) -> Outcome {
    let mut progress = Progress::start(output == Format::Json);
    let Change { rows, before, members } = plan_change(client, wanted, &local, &mut progress).await?;
    let rows = &*rows;
    if members.is_empty() {
        push(client, rows, None, &settings(&[], Some("none")), false, &mut progress).await?;
        drop(progress);
        output::note("job replication is off: each job is stored on one machine only");
        return show(&[], rows, output);
    }
    let is_managed = !before.servers.is_empty();
    push_servers(client, rows, &members, (local.engine_secret, &before), &mut progress).await?;
    progress.stage(format_args!("all members know that {} replicate jobs", members.join(", ")));
    let alive: Vec<_> = members.iter().filter(|name| has_live_member(rows, name)).collect();
    let settle_time = if is_managed { FAILURE_DETECTION_DELAY } else { Duration::ZERO };
    let engines = wait_for_replication(client, &members, &alive, settle_time, &mut progress).await?;
    progress.stage("jobs are replicated, including those that were waiting");
    drop(progress);
    show(&engines, rows, output)?;
    // Members that are down may be replaced next, so they do not fail this step.
    Ok(Exit::Ok)
}

/// A change of servers that loses no replicas.
struct Change {
    /// The member list of an established member. One that has just joined does not know all members.
    rows: Vec<MemberRow>,
    /// The replication status before the change.
    before: Engine,
    /// The new replicating members, in the order of their server numbers.
    members: Vec<String>,
}

/// Validates a change to `wanted`. If necessary, first waits for the servers to agree on who has the replicas.
async fn plan_change(
    client: &Client,
    wanted: &[String],
    local: &JobsConfig,
    progress: &mut Progress,
) -> Result<Change, Failure> {
    let deadline = Instant::now() + AGREEMENT_TIMEOUT;
    loop {
        let rows = members(client).await?.members;
        let engines = engines(client).await?;
        let managed = || engines.iter().filter(|engine| engine.managed);
        let before = managed().find(|engine| engine.connected).or(managed().next()).cloned();
        // If no gateway reports a status, fall back to this machine's settings.
        let before = before.unwrap_or_else(|| Engine { servers: local.engine.clone(), ..Engine::default() });
        let members = assign_server_numbers(&before.servers, wanted);
        check_members(&rows, &members, &before.servers)?;
        let may_reach_quorum =
            members.len() == before.servers.len() && replace::may_reach_quorum(&before, &rows);
        match replace::check(&before, &members, &rows) {
            Ok(()) => return Ok(Change { rows, before, members }),
            Err(_) if may_reach_quorum && Instant::now() < deadline => {
                progress.step("the servers have not agreed on the replicas yet");
                sleep(POLL_INTERVAL).await;
            }
            Err(failure) => return Err(failure),
        }
    }
}

/// Pushes the server list to all members. Includes this machine's secret only if it is the current one, since this
/// machine may have been off when it changed. Otherwise members keep their own: a new secret would restart all servers,
/// and lock out members that are off.
async fn push_servers(
    client: &Client,
    rows: &[MemberRow],
    members: &[String],
    (secret, before): (Option<ReplicationSecret>, &Engine),
    progress: &mut Progress,
) -> Result<(), Failure> {
    let is_managed = !before.servers.is_empty();
    let is_current = |secret: &ReplicationSecret| {
        before.fingerprint.as_ref().is_none_or(|fingerprint| *fingerprint == secret.fingerprint())
    };
    // A secret from before an `engine remove` would bring back the replicas of that time.
    let secret = secret.filter(|secret| is_managed && is_current(secret));
    if secret.is_none() && is_managed {
        return match push(client, rows, None, &settings(members, None), false, progress).await {
            // Do not fall back to a new secret, which would reset all replicas.
            Err(failure) if failure.exit == Exit::Config && failure.why().contains("jobs.engine_secret") => {
                Err(Failure::new(
                    Exit::Failure,
                    "nothing was changed",
                    "some members joined later and lack the job replication secret, and so does this machine",
                    format!(
                        "run this on one of them: {}. If none of them has it, start over with `lineside jobs \
                         engine remove` and `add`",
                        members.join(", ")
                    ),
                ))
            }
            result => result.map(drop),
        };
    }
    let secret = secret.unwrap_or_else(ReplicationSecret::random);
    push(client, rows, None, &settings(members, Some(secret.as_str())), false, progress).await.map(drop)
}

/// Returns the settings to push, as TOML. Without a secret, members keep theirs.
fn settings(members: &[String], secret: Option<&str>) -> String {
    let secret = secret.map(|secret| format!("engine_secret = \"{secret}\"\n")).unwrap_or_default();
    format!("[jobs]\nengine = {}\n{secret}", json!(members))
}

fn check_count(members: &[String]) -> Result<(), Failure> {
    let (why, remedy) = match members {
        [one, other] if one != other => (
            "two servers have no quorum after a failure: a third one is needed".to_owned(),
            format!(
                "name a third member: any PC will do, also one without models that runs `lineside gateway` or `lineside \
                 node`: lineside jobs engine add {one} {other} NAME"
            ),
        ),
        _ if (1..members.len()).any(|at| members[..at].contains(&members[at])) => {
            ("a member is named twice".to_owned(), "name each of them once".to_owned())
        }
        [_] | [_, _, _] | [_, _, _, _, _] => return Ok(()),
        _ => (format!("{} members were named", members.len()), "name one, three or five".to_owned()),
    };
    Err(Failure::new(Exit::Usage, "nothing was changed", why, remedy))
}

/// Checks that the wanted members are alive. Those that already have replicas may be down, as long as a majority is
/// alive. A reinstalled machine shares its name with its former identity, which is down for good.
fn check_members(rows: &[MemberRow], wanted: &[String], before: &[String]) -> Result<(), Failure> {
    let live = wanted.iter().filter(|name| has_live_member(rows, name)).count();
    let may_be_down = |name| live * 2 > wanted.len() && before.contains(name);
    for name in wanted {
        let named: Vec<_> = rows.iter().filter(|row| row.name == *name).collect();
        let (why, remedy) = match named.iter().filter(|row| is_alive(row)).count() {
            1 => continue,
            0 if may_be_down(name) => continue,
            0 if named.is_empty() => {
                let mut names: Vec<_> =
                    rows.iter().filter(|row| is_alive(row)).map(|row| &*row.name).collect();
                names.sort_unstable();
                (
                    format!("there is no member {name:?}: the live members are {}", names.join(", ")),
                    "name members as `lineside members` lists them".to_owned(),
                )
            }
            0 => (
                format!("{name} is away ({})", named[0].state),
                format!("start {name}, or name another member instead"),
            ),
            _ => (
                format!("several members have the name {name}"),
                "give each a unique name (member.name), and restart them".to_owned(),
            ),
        };
        return Err(Failure::new(Exit::Failure, "nothing was changed", why, remedy));
    }
    Ok(())
}

fn has_live_member(rows: &[MemberRow], name: &str) -> bool {
    rows.iter().any(|row| row.name == name && is_alive(row))
}

fn is_alive(row: &MemberRow) -> bool {
    row.state.parse().is_ok_and(|state: Standing| state == Standing::Alive)
}

/// Orders members by server number: one that stays keeps its number, and new ones take the free numbers.
fn assign_server_numbers(before: &[String], wanted: &[String]) -> Vec<String> {
    let stays = |name: &&String| wanted.contains(name);
    let mut new = wanted.iter().filter(|name| !before.iter().take(wanted.len()).any(|old| old == *name));
    let place = |at: usize| before.get(at).filter(stays).or_else(|| new.next()).cloned();
    (0..wanted.len()).filter_map(place).collect()
}

async fn engines(client: &Client) -> Result<Vec<Engine>, Failure> {
    let list = call(client, method::JOBS_LIST, &json!({"limit": 1})).await?;
    let engines = list["engines"].as_array().into_iter().flatten();
    Ok(engines.filter_map(|engine| Engine::deserialize(engine).ok()).collect())
}

async fn wait_for_replication(
    client: &Client,
    members: &[String],
    alive: &[&String],
    settle_time: Duration,
    progress: &mut Progress,
) -> Result<Vec<Engine>, Failure> {
    let deadline = Instant::now() + REPLICATION_TIMEOUT;
    let (mut since, mut reported) = (None, BTreeSet::new());
    loop {
        sleep(POLL_INTERVAL).await;
        let blocker = match engines(client).await {
            Ok(engines) => match engines.iter().find_map(|engine| engine.blocker(members, alive)) {
                None if !engines.is_empty() => {
                    if *since.get_or_insert_with(Instant::now) + settle_time <= Instant::now() {
                        return Ok(engines);
                    }
                    progress.step("the new server may still be catching up");
                    continue;
                }
                None => "no gateway replicates jobs yet".to_owned(),
                Some(blocker) => blocker,
            },
            Err(failure) => failure.why().to_owned(),
        };
        since = None;
        // A gateway knows only that it reaches no server. The server's member reports the cause.
        let rows = self::members(client).await.map(|list| list.members).unwrap_or_default();
        for (name, cause) in servers_down(&rows).filter(|(name, _)| reported.insert((*name).to_owned())) {
            progress.stage(format_args!("{name}: {cause}"));
        }
        if deadline <= Instant::now() {
            let cause = servers_down(&rows).next().map(|(name, cause)| format!("{name}: {cause}"));
            return Err(Failure::new(
                Exit::Degraded,
                "the members have the new settings, but jobs are not replicated yet",
                cause.unwrap_or(blocker),
                "`lineside jobs engine` shows each server's state and a fix",
            ));
        }
        progress.step(blocker);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::connect::tests as rows;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn a_remaining_member_keeps_its_server_number() {
        for (before, wanted, after) in [
            ("", "press weld paint", "press weld paint"),
            ("press weld paint", "paint hall press", "press hall paint"),
            ("press", "weld press hall", "press weld hall"),
            ("press weld paint", "paint", "paint"),
            ("press weld paint", "", ""),
        ] {
            assert_eq!(
                assign_server_numbers(&names(before), &names(wanted)),
                names(after),
                "{before} to {wanted}"
            );
        }
    }

    #[test]
    fn the_settings_contain_a_secret_only_if_one_is_given() {
        assert_eq!(settings(&names("press"), None), "[jobs]\nengine = [\"press\"]\n");
        assert_eq!(settings(&[], Some("none")), "[jobs]\nengine = []\nengine_secret = \"none\"\n");
    }

    #[test]
    fn two_members_are_rejected_with_a_hint_about_the_third() {
        let why = check_count(&names("press weld")).unwrap_err().text();
        assert!(why.contains("a third") && why.contains("any PC"), "{why}");
        for wrong in ["press press weld", "a b c d"] {
            assert!(check_count(&names(wrong)).is_err(), "{wrong}");
        }
        assert!(check_count(&names("a b c")).is_ok());
    }

    #[test]
    fn only_live_members_can_replicate() {
        let mut list = [rows::row("press", Vec::new()), rows::row("paint", Vec::new())];
        assert!(check_members(&list, &names("press paint"), &[]).is_ok());
        let why = check_members(&list, &names("press wled"), &[]).unwrap_err().text();
        assert!(why.contains("no member \"wled\"") && why.contains("paint, press"), "{why}");
        list[1].state = "down".to_owned();
        let why = check_members(&list, &names("press paint"), &[]).unwrap_err().text();
        assert!(why.contains("away (down)"), "{why}");
        let again = [list[0].clone(), list[1].clone(), rows::row("paint", Vec::new())];
        assert!(check_members(&again, &names("press paint"), &[]).is_ok(), "it was set up anew");
    }

    #[test]
    fn a_replicating_member_may_be_down_while_another_is_replaced() {
        let mut list = ["press", "paint", "hall"].map(|name| rows::row(name, Vec::new()));
        list[1].state = "down".to_owned();
        let before = names("press weld paint");
        assert!(check_members(&list, &names("press hall paint"), &before).is_ok());
        assert!(check_members(&list, &names("press hall paint"), &[]).is_err());
        assert!(check_members(&list, &names("press weld paint"), &before).is_err(), "two are away");
    }
}
