//! Which members can be replaced at once without losing copies.
//!
//! A new server begins with an empty disk, and the others fill it. Where a majority lacks something, it can choose a leader of
//! its own, and the one server that has all of it deletes what that leader does not know.

use lineside_wire::{MemberRow, problem};

use super::{Engine, is_alive, is_there};
use crate::exit::{Exit, Failure};

/// Whether the servers that stay can fill the new ones. `wanted` has the members in the order of their numbers.
pub(super) fn check(engine: &Engine, wanted: &[String], rows: &[MemberRow]) -> Result<(), Failure> {
    let before = &engine.servers;
    // One that is alone has nobody to outvote it: gateways copy again what they have.
    if before.len() < 2 || wanted.is_empty() {
        return Ok(());
    }
    if before.len() != wanted.len() {
        return Err(refused(
            format!("{} members replicate jobs, but {} were named", before.len(), wanted.len()),
            format!(
                "name {}, or discard these replicas first: `lineside jobs engine remove`, then `lineside \
                 jobs engine add {}`",
                before.len(),
                wanted.join(" ")
            ),
        ));
    }
    let is_new = |name: &String| !before.contains(name) || was_set_up_anew(engine, name, rows);
    let (new, kept): (Vec<_>, Vec<_>) = wanted.iter().partition(|name| is_new(name));
    let [new] = *new else {
        return if new.is_empty() { Ok(()) } else { Err(too_many(before, wanted, &new)) };
    };
    if let Some(behind) = kept.iter().find(|name| engine.status_of(name) == Some("behind")) {
        return Err(refused(
            format!("{behind} is still catching up, and {new} would also start with an empty disk"),
            format!("wait until `lineside jobs engine` shows {behind} as current, and try again"),
        ));
    }
    let unsure = |name: &&&String| is_there(rows, name) && engine.status_of(name) != Some("current");
    if let [one, other, ..] = *kept.iter().filter(unsure).collect::<Vec<_>>() {
        return Err(refused(
            format!("{one} and {other} are not in sync, and one of them may have no replicas yet"),
            "wait until `lineside jobs engine` shows them as current. If it never does, `lineside jobs \
             engine remove` and `add` start over with the jobs that gateways still have"
                .to_owned(),
        ));
    }
    let replaced = before.iter().zip(wanted).find(|(_, name)| *name == new).map_or(new, |(old, _)| old);
    let off = kept.iter().find(|name| engine.status_of(name) != Some("current"));
    match off {
        Some(off) if replaced != new && !is_lost(engine, replaced, rows) => Err(refused(
            format!("{replaced} is running, and may have replicas that {off} lacks, which is off"),
            format!("start {off}, or replace it first; `lineside jobs engine` shows each server's state"),
        )),
        _ => Ok(()),
    }
}

/// Whether the servers that are there can still come to know of each other that they have all copies.
pub(super) fn may_agree(engine: &Engine, rows: &[MemberRow]) -> bool {
    let (there, away): (Vec<_>, Vec<_>) = engine.servers.iter().partition(|name| is_there(rows, name));
    there.len() > away.len() && there.iter().any(|name| engine.status_of(name) != Some("current"))
}

/// Whether another machine has the name of one that is away, and has no copies yet.
fn was_set_up_anew(engine: &Engine, name: &str, rows: &[MemberRow]) -> bool {
    let is_old = |row: &MemberRow| row.name == name && !is_alive(row);
    is_there(rows, name) && rows.iter().any(is_old) && engine.status_of(name) != Some("current")
}

/// Whether a server does not run. Its member's problem counts only where the others do not call it current: while any server
/// is off, all gateways tell that.
fn is_lost(engine: &Engine, name: &str, rows: &[MemberRow]) -> bool {
    let has_problem = |row: &MemberRow| {
        row.member.as_ref().is_some_and(|member| member.problems.contains_key(problem::JOBS))
    };
    let is_wrong = || rows.iter().any(|row| row.name == name && is_alive(row) && has_problem(row));
    match engine.status_of(name) {
        _ if !is_there(rows, name) => true,
        Some("current") => false,
        status => status == Some("off") || is_wrong(),
    }
}

fn too_many(before: &[String], wanted: &[String], new: &[&String]) -> Failure {
    let all = new.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(" and ");
    let (first, later) = (new[0], &new[1..]);
    let places = before.iter().zip(wanted);
    let step: Vec<_> = places.map(|(old, name)| if name == first { &**name } else { &**old }).collect();
    // Those that have the names of lost ones are told, too, as long as they run.
    let wait: Vec<_> = later.iter().filter(|name| before.contains(name)).map(|name| name.as_str()).collect();
    let wait = if wait.is_empty() {
        String::new()
    } else {
        format!(" (and stop Lineside on {} until then)", wait.join(" and "))
    };
    refused(
        format!("{all} would start with empty disks, and could outvote the remaining replicas"),
        format!(
            "replace one, wait until it is current, then the next: lineside jobs engine add {}{wait}",
            step.join(" ")
        ),
    )
}

fn refused(why: String, remedy: String) -> Failure {
    Failure::new(Exit::Failure, "nothing was changed", why, remedy)
}

#[cfg(test)]
mod tests {
    use super::{super::status::Replica, *};
    use crate::commands::connect::tests as rows;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// Servers as `press:current weld:off`, and the members. The member of one that is `lost` is away, and of one that is
    /// `anew`, another machine has the name.
    fn engine(servers: &str) -> (Engine, Vec<MemberRow>) {
        let servers: Vec<_> = servers.split_whitespace().map(|one| one.split_once(':').unwrap()).collect();
        let mut list = Vec::new();
        let is_any_off = servers.iter().any(|(_, status)| *status != "current");
        for (name, status) in &servers {
            let mut row = rows::row(name, Vec::new());
            if let Some(member) = row.member.as_mut().filter(|_| is_any_off) {
                // Each gateway tells it.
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
            assert_eq!(may_agree(&engine, &list), may, "{servers}");
        }
    }

    #[test]
    fn one_member_is_replaced_after_the_other() {
        let all = "press:current weld:current paint:current";
        for (servers, wanted) in [
            (all, "press weld paint"),
            (all, "press weld hall"),
            ("press:current weld:current paint:lost", "press weld hall"),
            ("press:current weld:current paint:anew", "press weld paint"),
            // The only one that is left fills a new one, and then both another one.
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
            // The second of two before the first is filled.
            ("press:current hall:off paint:lost", "press hall dock", "press and hall are not in sync"),
            (all, "press", "remove"),
            ("a:current b:current c:current d:current e:current", "a b c", "remove"),
        ] {
            let why = check(servers, wanted).expect_err(wanted);
            assert!(why.contains(part), "{servers} to {wanted}: {why}");
        }
    }
}
