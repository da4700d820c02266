//! The readiness checks of a gateway. Pure.

use std::time::Duration;

use lineside_balancer::Roster;
use lineside_gateway::Check;
use lineside_member_control::cluster::local_member::LocalMember;
use lineside_wire::{ModelInfo, ModelState, NotReady, Role, Standing, problem};

/// Returns the readiness checks of this process's gateway, other than whether it is draining.
///
/// A cordoned node does not make its gateway unready, because the other nodes serve its requests.
pub(crate) fn checks(roster: &Roster, local: &LocalMember, certificate_left: Duration) -> Vec<Check> {
    let (nodes, models) = nodes_and_models(roster, local);
    let mut checks = vec![
        Check::new("certificate", certificate(certificate_left)),
        Check::new("gossip", gossip(local)),
        Check::new("discovery", discovery(roster, local)),
        Check::new("nodes", nodes),
        Check::new("models", models),
    ];
    // Most members have no CA, and requests do not need one, so it is listed only while it cannot be read.
    if let Some(problem) = local.state().problems.get(problem::AUTHORITY) {
        checks.push(Check::told("authority", Err(NotReady::Member(problem.clone()))));
    }
    checks
}

/// Checks that the certificate has not expired. Otherwise no node accepts this gateway's calls.
fn certificate(left: Duration) -> Result<(), NotReady> {
    if left.is_zero() {
        Err(NotReady::Member("this member's certificate has expired: the others reject it".to_owned()))
    } else {
        Ok(())
    }
}

fn gossip(local: &LocalMember) -> Result<(), NotReady> {
    if local.gossips() {
        Ok(())
    } else {
        Err(NotReady::Member(
            "the gossip thread is stuck: this member no longer follows its cluster".to_owned(),
        ))
    }
}

/// Checks that this member is active in the cluster, according to its own member list.
fn discovery(roster: &Roster, local: &LocalMember) -> Result<(), NotReady> {
    let node = local.state().node;
    let row = roster
        .rows()
        .iter()
        .find(|row| row.node == node)
        .ok_or_else(|| NotReady::Cluster("this member does not list itself yet".to_owned()))?;
    match row.state.parse() {
        Ok(Standing::Alive | Standing::Suspect) if row.double.is_some() => Err(NotReady::Cluster(
            "another machine runs with this member's identity: a copied disk".to_owned(),
        )),
        Ok(Standing::Alive | Standing::Suspect) => Ok(()),
        Ok(Standing::Down | Standing::Left | Standing::Revoked) | Err(_) => Err(NotReady::Cluster(format!(
            "this member is not active in the cluster: it {}",
            Standing::phrase_of(&row.state)
        ))),
    }
}

/// Checks that some node accepts work, and that such a node has loaded its initial models. If the first check fails,
/// the second passes.
fn nodes_and_models(roster: &Roster, local: &LocalMember) -> (Result<(), NotReady>, Result<(), NotReady>) {
    let revision = |node| {
        let row = roster.rows().iter().find(|row| row.node == node)?;
        Some(row.member.as_ref()?.revision)
    };
    let Err(why) = roster.ready_while(local.starts(revision)) else {
        return (Ok(()), any_model_usable(roster));
    };
    let takes_work = roster.rows().iter().any(|row| {
        let node = row.member.as_ref().filter(|state| state.role == Role::Node);
        row.state.parse().is_ok_and(Standing::is_present)
            && node.is_some_and(|state| !state.draining && !state.cordoned)
    });
    if takes_work { (Ok(()), Err(why)) } else { (Err(why), Ok(())) }
}

/// Fails if every model has failed to load, because a load balancer should then prefer another gateway. Models that
/// were unloaded on request or load on demand do not count as failed, and an empty repository passes.
fn any_model_usable(roster: &Roster) -> Result<(), NotReady> {
    let has_failed = |model: &&ModelInfo| {
        let by_order = model.withheld().is_some();
        let on_demand = model.engine.as_ref().is_some_and(|engine| engine.on_demand);
        model.state == ModelState::Unavailable && !by_order && !on_demand
    };
    let mut failures = roster.models().iter().filter(has_failed);
    match (failures.next(), roster.models().len()) {
        (Some(first), all) if failures.count() + 1 == all => {
            let reason = first.reason.as_deref().unwrap_or("no reason given");
            Err(NotReady::Cluster(format!(
                "no model is ready (0 of {all}): {} version {}: {reason}",
                first.name, first.version
            )))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{
        ClusterId, MemberRow,
        testing::{list, model, row},
    };

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn failed(rows: Vec<MemberRow>, local: &LocalMember, left: Duration) -> Vec<&'static str> {
        let checks = checks(&Roster::new(list(rows)), local, left);
        let names: Vec<_> = checks.iter().map(|check| check.name).collect();
        assert_eq!(names[..5], ["certificate", "gossip", "discovery", "nodes", "models"]);
        checks.into_iter().filter(|check| check.failure.is_some()).map(|check| check.name).collect()
    }

    fn press(state: ModelState) -> MemberRow {
        row("press", vec![model("add", state)])
    }

    #[test]
    fn each_fault_fails_its_own_check() {
        let mine = row("gateway", Vec::new());
        let mut state = mine.member.clone().expect("a member");
        state.role = Role::Gateway;
        let local = LocalMember::new(ClusterId::from_bytes([1; 16]), state.clone());
        local.set_loaded();
        let mine = MemberRow { member: Some(state), ..mine };
        let healthy = || vec![mine.clone(), press(ModelState::Ready)];
        assert!(failed(healthy(), &local, HOUR).is_empty());
        assert_eq!(failed(healthy(), &local, Duration::ZERO), ["certificate"]);
        assert_eq!(failed(vec![mine.clone(), press(ModelState::Loading)], &local, HOUR), ["models"]);
        assert_eq!(failed(vec![mine.clone()], &local, HOUR), ["nodes"]);
        assert_eq!(failed(vec![mine.clone(), press(ModelState::Unavailable)], &local, HOUR), ["models"]);
        let weld = row("weld", vec![model("echo", ModelState::Ready), model("add", ModelState::Unavailable)]);
        assert!(failed(vec![mine.clone(), press(ModelState::Unavailable), weld], &local, HOUR).is_empty());
        assert!(
            failed(vec![mine.clone(), row("press", Vec::new())], &local, HOUR).is_empty(),
            "none was found"
        );
        let mut cordoned_rows = healthy();
        cordoned_rows[1].member.as_mut().expect("a member").cordoned = true;
        assert_eq!(failed(cordoned_rows, &local, HOUR), ["nodes"]);
        let mut gone = healthy();
        gone[0].state = "left".to_owned();
        assert_eq!(failed(gone, &local, HOUR), ["discovery"]);
        let mut copied = healthy();
        copied[0].double = Some(([10, 0, 0, 8], 7443).into());
        assert_eq!(failed(copied, &local, HOUR), ["discovery"]);
        local.set_gossips(false);
        assert_eq!(failed(healthy(), &local, HOUR), ["gossip"]);
        local.set_gossips(true);
        local.change(|state| drop(state.problems.insert(problem::AUTHORITY.to_owned(), "gone".to_owned())));
        assert_eq!(failed(healthy(), &local, HOUR), ["authority"]);
    }
}
