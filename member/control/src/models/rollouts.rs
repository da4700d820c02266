//! Coordinates canary rollouts: one node's decision applies to all, and none starts before its peers have the version.
//!
//! A canary that was copied into the repository first meets the known bad parts, as a pushed one has before.

use std::sync::Arc;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_balancer::Roster;
use lineside_node::{Node, RolloutWord, VersionFiles, VersionId};
use lineside_wire::{
    MemberRow, MemberState, ModelName, ModelState, ModelVersion, NodeId, Standing, versions::has_labels,
};

use super::{KnownBadOrder, KnownBadParts};
use crate::cluster::state::ClusterState;

/// For each model with a local rollout, the members that have yet to load the new version.
type PendingMembers = Vec<(ModelName, Vec<String>)>;

/// Passes the peers' rollout states to the local node on every change, until it is aborted.
pub async fn follow(
    node: Node,
    own: NodeId,
    cluster_state: Arc<ClusterState>,
    known_bad: Arc<KnownBadParts>,
) -> &'static str {
    let mut members = cluster_state.changed();
    let mut models = node.changed();
    let mut previous = None;
    // The canaries' files whose replay has begun, and those whose replay has ended.
    let (mut begun, mut ended) = (Vec::<Arc<VersionFiles>>::new(), Vec::new());
    let mut replays = FuturesUnordered::new();
    loop {
        members.borrow_and_update();
        models.borrow_and_update();
        let running = node.rollouts();
        let roster = cluster_state.roster();
        let mut files = if running.is_empty() { Vec::new() } else { node.version_files() };
        files.retain(|files| running.contains(&(files.name.clone(), files.version)));
        [&mut begun, &mut ended].into_iter().for_each(|known| known.retain(|known| files.contains(known)));
        for (name, version) in &running {
            let files = files.iter().find(|files| files.name == *name);
            let is_cleared = files.is_some_and(|files| files.is_copy || ended.contains(files));
            node.hold_canary(&VersionId { name: name.clone(), version: *version }, !is_cleared);
            // The replay finds both versions in the member list.
            let is_listed = roster
                .models()
                .iter()
                .any(|it| it.name == *name && it.version == *version && !it.is_stable());
            if let Some(files) = files.filter(|files| is_listed && !is_cleared && !begun.contains(files)) {
                begun.push(Arc::clone(files));
                replays.push(replay(
                    &known_bad,
                    KnownBadOrder::new(&roster, name, *version, None),
                    Arc::clone(files),
                ));
            }
        }
        let now = (peer_rollouts(&roster, own), pending_members(&roster, own, &running, &files), running);
        if previous.as_ref() != Some(&now) {
            node.rollouts_elsewhere(&now.0, &now.1);
            previous = Some(now);
        }
        tokio::select! {
            changed = members.changed() => if changed.is_err() { return "the roster" },
            changed = models.changed() => if changed.is_err() { return "the node" },
            Some((files, objection)) = replays.next() => {
                if let Some(objection) = objection.filter(|_| node.version_files().contains(&files)) {
                    node.fail_canary(&VersionId { name: files.name.clone(), version: files.version }, objection);
                }
                ended.push(files);
            }
        }
    }
}

/// Returns a canary's files, and the objection to them.
async fn replay(
    known_bad: &KnownBadParts,
    order: Option<KnownBadOrder>,
    files: Arc<VersionFiles>,
) -> (Arc<VersionFiles>, Option<String>) {
    let Some(order) = order else { return (files, None) };
    let objection = Box::pin(known_bad.objection(&order)).await;
    let objection = objection.unwrap_or_else(|error| Some(error.to_string()));
    (files, objection)
}

/// Returns the other members with their announced states.
fn others(roster: &Roster, own: NodeId) -> impl Iterator<Item = (&MemberRow, &MemberState)> {
    let others = roster.rows().iter().filter(move |row| row.node != own);
    others.filter_map(|row| Some((row, row.member.as_ref()?)))
}

fn peer_rollouts(roster: &Roster, own: NodeId) -> Vec<RolloutWord> {
    let models =
        others(roster, own).flat_map(|(row, member)| member.models.iter().map(move |model| (row, model)));
    let peer_rollouts = models.filter_map(|(row, model)| {
        Some(RolloutWord {
            member: row.name.clone(),
            name: model.name.clone(),
            version: model.version,
            info: model.engine.as_ref()?.rollout.clone()?,
        })
    });
    peer_rollouts.collect()
}

/// Returns the members that each rollout waits for. Only those that share models and have the labels count, since no
/// others get the version automatically.
fn pending_members(
    roster: &Roster,
    own: NodeId,
    running: &[(ModelName, ModelVersion)],
    files: &[Arc<VersionFiles>],
) -> PendingMembers {
    let shares = |member: &MemberState| member.shared.is_some() && !member.draining;
    let is_up = |row: &MemberRow| row.state.parse().is_ok_and(Standing::is_present);
    let own_shares = roster.rows().iter().find(|row| row.node == own);
    let own_shares = own_shares.and_then(|row| row.member.as_ref()).is_some_and(shares);
    let lacks = |member: &MemberState, name: &ModelName, version: ModelVersion| {
        let mut versions = member.models.iter().filter(|model| model.name == *name);
        let is_decided = |state: ModelState| matches!(state, ModelState::Ready | ModelState::Unavailable);
        versions.clone().any(|model| model.state == ModelState::Ready)
            && !versions.any(|model| model.version == version && is_decided(model.state))
    };
    let pending_for = |(name, version): &(ModelName, ModelVersion)| {
        let others = others(roster, own).filter(|(row, member)| own_shares && is_up(row) && shares(member));
        let place = files.iter().find(|files| files.name == *name).map_or("", |files| &files.place);
        let pending_members =
            others.filter(|(_, member)| has_labels(&member.labels, place) && lacks(member, name, *version));
        (name.clone(), pending_members.map(|(row, _)| row.name.clone()).collect())
    };
    running.iter().map(pending_for).collect()
}

#[cfg(test)]
mod tests {
    use lineside_wire::{
        ModelInfo, SharedModels,
        testing::{list, row},
    };

    use super::*;

    fn model(version: u64, state: ModelState) -> ModelInfo {
        ModelInfo {
            name: "weld".parse().unwrap(),
            version: ModelVersion(version),
            state,
            reason: None,
            inputs: Vec::new(),
            outputs: Vec::new(),
            slots: 1,
            tasks: Vec::new(),
            engine: None,
        }
    }

    #[test]
    fn a_rollout_waits_for_members_that_copy_the_version_and_for_nobody_else() {
        let sharing = |name: &str, models| {
            let mut row = row(name, models);
            row.member.as_mut().unwrap().shared = Some(Box::new(SharedModels::default()));
            row
        };
        let old = || model(1, ModelState::Ready);
        let rows = vec![
            sharing("press", vec![old(), model(2, ModelState::Ready)]),
            sharing("weld", vec![old()]),
            sharing("paint", vec![old(), model(2, ModelState::Loading)]),
            sharing("glue", vec![old(), model(2, ModelState::Unavailable)]),
            sharing("hall", Vec::new()),
            row("alone", vec![old()]),
        ];
        let own = rows[0].node;
        let roster = Roster::new(list(rows));
        let name: ModelName = "weld".parse().unwrap();
        let pending_members = pending_members(&roster, own, &[(name.clone(), ModelVersion(2))], &[]);
        assert_eq!(pending_members, [(name, vec!["paint".to_owned(), "weld".to_owned()])]);
    }
}
