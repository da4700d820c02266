//! Decides which replicating members can be replaced in one step without losing replicas.
//!
//! A new server starts with an empty disk, and catches up from the others. A majority that lacks some data can elect
//! its own leader, and the only server with all data then deletes whatever that leader does not know.

use lineside_wire::{MemberRow, problem};

use super::{Engine, has_live_member, is_alive};
use crate::exit::{Exit, Failure};

/// Checks that the new servers can catch up from the remaining ones. `wanted` is in the order of server numbers.
pub(super) fn check(engine: &Engine, wanted: &[String], rows: &[MemberRow]) -> Result<(), Failure> {
    let before = &engine.servers;
    // A single server cannot be outvoted, and gateways replicate their jobs again.
    if before.len() < 2 || wanted.is_empty() {
        return Ok(());
    }
    if before.len() != wanted.len() {
        return Err(rejection(
            format!("{} members replicate jobs, but {} were named", before.len(), wanted.len()),
            format!(
                "name {}, or discard these replicas first: `lineside jobs engine remove`, then `lineside \
                 jobs engine add {}`",
                before.len(),
                wanted.join(" ")
            ),
        ));
    }
    let is_new = |name: &String| !before.contains(name) || is_reinstalled(engine, name, rows);
    let (new, kept): (Vec<_>, Vec<_>) = wanted.iter().partition(|name| is_new(name));
    let [new] = *new else {
        return if new.is_empty() { Ok(()) } else { Err(too_many(before, wanted, &new)) };
    };
    if let Some(behind) = kept.iter().find(|name| engine.status_of(name) == Some("behind")) {
        return Err(rejection(
            format!("{behind} is still catching up, and {new} would also start with an empty disk"),
            format!("wait until `lineside jobs engine` shows {behind} as current, and try again"),
        ));
    }
    let is_out_of_sync =
        |name: &&&String| has_live_member(rows, name) && engine.status_of(name) != Some("current");
    if let [one, other, ..] = *kept.iter().filter(is_out_of_sync).collect::<Vec<_>>() {
        return Err(rejection(
            format!("{one} and {other} are not in sync, and one of them may have no replicas yet"),
            "wait until `lineside jobs engine` shows them as current. If it never does, `lineside jobs \
             engine remove` and `add` start over with the jobs that gateways still have"
                .to_owned(),
        ));
    }
    let replaced = before.iter().zip(wanted).find(|(_, name)| *name == new).map_or(new, |(old, _)| old);
    let off = kept.iter().find(|name| engine.status_of(name) != Some("current"));
    match off {
        Some(off) if replaced != new && !is_lost(engine, replaced, rows) => Err(rejection(
            format!("{replaced} is running, and may have replicas that {off} lacks, which is off"),
            format!("start {off}, or replace it first; `lineside jobs engine` shows each server's state"),
        )),
        _ => Ok(()),
    }
}

/// Returns whether a majority of servers is alive and some are not yet reported as current, so that waiting may help.
pub(super) fn may_reach_quorum(engine: &Engine, rows: &[MemberRow]) -> bool {
    let (live, down): (Vec<_>, Vec<_>) = engine.servers.iter().partition(|name| has_live_member(rows, name));
    live.len() > down.len() && live.iter().any(|name| engine.status_of(name) != Some("current"))
}

/// Returns whether a new machine has the name of a member that is down, and has no replicas yet.
fn is_reinstalled(engine: &Engine, name: &str, rows: &[MemberRow]) -> bool {
    let is_old = |row: &MemberRow| row.name == name && !is_alive(row);
    has_live_member(rows, name) && rows.iter().any(is_old) && engine.status_of(name) != Some("current")
}

/// Returns whether a server is down. Its member's problem counts only if the others do not report it as current,
/// because every gateway reports a problem while any server is off.
fn is_lost(engine: &Engine, name: &str, rows: &[MemberRow]) -> bool {
    let has_problem = |row: &MemberRow| {
        row.member.as_ref().is_some_and(|member| member.problems.contains_key(problem::JOBS))
    };
    let reports_problem = || rows.iter().any(|row| row.name == name && is_alive(row) && has_problem(row));
    match engine.status_of(name) {
        _ if !has_live_member(rows, name) => true,
        Some("current") => false,
        status => status == Some("off") || reports_problem(),
    }
}

fn too_many(before: &[String], wanted: &[String], new: &[&String]) -> Failure {
    let all = new.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(" and ");
    let (first, later) = (new[0], &new[1..]);
    let places = before.iter().zip(wanted);
    let step: Vec<_> = places.map(|(old, name)| if name == first { &**name } else { &**old }).collect();
    // Running members that have the names of lost ones would receive the settings too.
    let wait: Vec<_> = later.iter().filter(|name| before.contains(name)).map(|name| name.as_str()).collect();
    let wait = if wait.is_empty() {
        String::new()
    } else {
        format!(" (and stop Lineside on {} until then)", wait.join(" and "))
    };
    rejection(
        format!("{all} would start with empty disks, and could outvote the remaining replicas"),
        format!(
            "replace one, wait until it is current, then the next: lineside jobs engine add {}{wait}",
            step.join(" ")
        ),
    )
}

fn rejection(why: String, remedy: String) -> Failure {
    Failure::new(Exit::Failure, "nothing was changed", why, remedy)
}

#[cfg(test)]
mod tests {
    use super::{super::status::Replica, *};
    use crate::commands::connect::tests as rows;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// Builds a status and a member list from text such as `press:current weld:off`. With `lost`, the member is down.
    /// With `anew`, a new machine also has its name.
    fn engine(servers: &str) -> (Engine, Vec<MemberRow>) {
        let servers: Vec<_> = servers.split_whitespace().map(|one| one.split_once(':').unwrap()).collect();
        let mut list = Vec::new();
        let is_any_off = servers.iter().any(|(_, status)| *status != "current");
        for (name, status) in &servers {
            let mut row = rows::row(name, Vec::new());
            if let Some(member) = row.member.as_mut().filter(|_| is_any_off) {
                // Every gateway reports the problem.
                member
                    .problems
                    .insert(problem::JOBS.to_owned(), "1 of 3 servers is off or behind".to_owned());
            }
            if *status == "anew" {
                list.push(row.clone());
            }
            if ["anew", "lost"].contains(status) {
                row.state = "down".to_owned();
            }
            list.push(row);
        }
        let replica = |(name, status): &(&str, &str)| Replica {
            name: (*name).to_owned(),
            status: if ["anew", "lost"].contains(status) { "off" } else { status }.to_owned(),
        };
        let current = servers.iter().filter(|(_, status)| *status == "current").count();
        let engine = Engine {
            servers: servers.iter().map(|(name, _)| (*name).to_owned()).collect(),
            connected: current * 2 > servers.len(),
            replicas: servers.iter().map(replica).collect(),
            ..Engine::default()
        };
        (engine, list)
    }

    fn check(servers: &str, wanted: &str) -> Result<(), String> {
        let (engine, mut list) = engine(servers);
        let wanted = names(wanted);
        let new = wanted.iter().filter(|name| !engine.servers.contains(name));
        list.extend(new.map(|name| rows::row(name, Vec::new())));
        super::check(&engine, &wanted, &list).map_err(|failure| failure.text())
    }

    #[test]
    fn servers_agree_again_when_a_majority_is_left() {
        for (servers, may) in [
            ("press:current weld:behind paint:lost", true),
            ("press:current weld:off paint:off", true),
            ("press:current weld:current paint:lost", false),
            ("press:current weld:lost paint:lost", false),
            ("", false),
        ] {
            let (engine, list) = engine(servers);
            assert_eq!(may_reach_quorum(&engine, &list), may, "{servers}");
        }
    }

    #[test]
    fn members_are_replaced_one_at_a_time() {
        let all = "press:current weld:current paint:current";
        for (servers, wanted) in [
            (all, "press weld paint"),
            (all, "press weld hall"),
            ("press:current weld:current paint:lost", "press weld hall"),
            ("press:current weld:current paint:anew", "press weld paint"),
            // One new server catches up from the only remaining one, and then the next from both.
            ("press:current weld:lost paint:lost", "press hall paint"),
            ("press:current weld:anew paint:lost", "press weld paint"),
            ("press:current", "hall"),
            ("press:current", "press weld paint"),
            (all, ""),
        ] {
            assert_eq!(check(servers, wanted), Ok(()), "{servers} to {wanted}");
        }
        for (servers, wanted, part) in [
            ("press:current weld:lost paint:lost", "press hall dock", "add press hall paint"),
            (all, "hall dock paint", "add hall weld paint"),
            ("press:current weld:anew paint:anew", "press weld paint", "stop Lineside on paint"),
            ("press:current weld:current paint:behind", "press hall paint", "paint is still catching up"),
            ("press:current weld:off paint:current", "press weld hall", "replace it first"),
            // The second replacement, before the first has caught up.
            ("press:current hall:off paint:lost", "press hall dock", "press and hall are not in sync"),
            (all, "press", "remove"),
            ("a:current b:current c:current d:current e:current", "a b c", "remove"),
        ] {
            let why = check(servers, wanted).expect_err(wanted);
            assert!(why.contains(part), "{servers} to {wanted}: {why}");
        }
    }
}
