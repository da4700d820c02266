//! Tells gossip what changes on this member: its load, its models, its epoch.

use std::{sync::Arc, time::Duration};

use lineside_discovery::Discovery;
use lineside_node::Node;
use tokio::time::{Instant, sleep};

use super::local_member::LocalMember;

/// How often gossip is told a load that changed; answers carry it too, at once.
const LOAD_EVERY: Duration = Duration::from_millis(100);

/// Shortest time between two lists of models, for each model on them: at every change the others fetch the whole list, of
/// half a kilobyte a model, while a node that starts loads one after the other.
const LIST_EVERY_PER_MODEL: Duration = Duration::from_millis(2);

/// How often a gateway looks whether it has another epoch.
const EPOCH_EVERY: Duration = Duration::from_millis(100);

/// Keeps what this process says of itself true, until it is aborted.
pub async fn announce_changes(
    local: Arc<LocalMember>,
    node: Option<Node>,
    discovery: Discovery,
) -> &'static str {
    let Some(node) = node else {
        // A gateway by itself has no models and no load of its own.
        local.set_loaded();
        loop {
            follow_epoch(&local, &discovery);
            sleep(EPOCH_EVERY).await;
        }
    };
    let mut changed = node.changed();
    let mut told = false;
    let mut seen = None;
    let mut next_list = Instant::now();
    loop {
        // First: what the models are told to be must be at least as new.
        let is_ready = node.ready();
        let version = *changed.borrow_and_update();
        let is_due = next_list <= Instant::now() || (is_ready && !told);
        let is_new = is_due && seen.replace(version) != Some(version);
        let next = local.change(|state| {
            state.epoch = discovery.epoch();
            state.load = node.load();
            if is_new {
                state.models = node.models();
                let count = u32::try_from(state.models.len()).unwrap_or(u32::MAX);
                next_list = Instant::now() + LIST_EVERY_PER_MODEL.saturating_mul(count);
            }
        });
        if let Some(state) = next {
            discovery.own(state);
        }
        if is_ready && !told {
            told = true;
            local.set_loaded();
            if node.models().is_empty() {
                tracing::info!(
                    "no models yet: waiting for other nodes' models, or for NAME/1/model.onnx in the repository"
                );
            }
        }
        tokio::select! {
            () = sleep(LOAD_EVERY) => {}
            Ok(()) = changed.changed() => {}
        }
    }
}

/// Others may force another epoch on this member, by declaring it down: what it says of itself must be of that epoch.
fn follow_epoch(local: &LocalMember, discovery: &Discovery) {
    if let Some(state) = local.change(|state| state.epoch = discovery.epoch()) {
        discovery.own(state);
    }
}
