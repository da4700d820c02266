//! Isolates the models that other nodes isolate, because an input that crashed their process may come here next.

use std::sync::Arc;

use lineside_balancer::Roster;
use lineside_node::Node;
use lineside_wire::{Isolation, NodeId};

use super::state::ClusterState;

/// Passes the other nodes' isolated models to the local node on every change, until it is aborted.
pub async fn follow(node: Node, own: NodeId, cluster_state: Arc<ClusterState>) -> &'static str {
    let mut changed = cluster_state.changed();
    let mut previous = Vec::new();
    loop {
        changed.borrow_and_update();
        let isolated = isolated(&cluster_state.roster(), own);
        if isolated != previous {
            node.isolated_elsewhere(&isolated);
            previous = isolated;
        }
        if changed.changed().await.is_err() {
            return "the roster";
        }
    }
}

/// The models that other nodes isolate, by the hashes of their files.
fn isolated(roster: &Roster, own: NodeId) -> Vec<(String, Isolation)> {
    let others = roster.rows().iter().filter(|row| row.node != own);
    let models = others.filter_map(|row| row.member.as_ref()).flat_map(|member| &member.models);
    let engines = models.filter_map(|model| model.engine.as_deref());
    engines.filter_map(|engine| Some((engine.sha256.clone(), engine.isolation.clone()?))).collect()
}
