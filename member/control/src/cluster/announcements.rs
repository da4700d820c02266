//! Announces changes in this member's load, models and epoch by gossip.

use std::{pin::pin, sync::Arc, time::Duration};

use lineside_discovery::Discovery;
use lineside_node::Node;
use lineside_wire::ModelState;
use tokio::time::{Instant, sleep};

use super::local_member::LocalMember;

/// How often a changed load is announced. Responses also carry the load, without delay.
const LOAD_INTERVAL: Duration = Duration::from_millis(100);

/// Minimum interval between model list updates, per model. Peers fetch the whole list, at half a kilobyte per model, on
/// every change, and a starting node loads its models one by one.
const LIST_INTERVAL_PER_MODEL: Duration = Duration::from_millis(2);

/// How often a gateway checks for a new epoch.
const EPOCH_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps this member's announced state up to date, until it is aborted.
pub async fn announce_changes(
    local: Arc<LocalMember>,
    node: Option<Node>,
    discovery: Discovery,
    caught_up: impl Future<Output = ()>,
) -> &'static str {
    let Some(node) = node else {
        // A gateway by itself has no models and no load of its own.
        local.set_loaded();
        loop {
            follow_epoch(&local, &discovery);
            sleep(EPOCH_INTERVAL).await;
        }
    };
    let mut changed = node.changed();
    let (mut announced_ready, mut has_caught_up) = (false, false);
    let mut caught_up = pin!(caught_up);
    let mut seen = None;
    let mut next_list = Instant::now();
    loop {
        // Read readiness first, so that the announced model list is at least as recent.
        let is_ready = has_caught_up && node.ready();
        let version = (*changed.borrow_and_update(), has_caught_up);
        let is_due = next_list <= Instant::now() || (is_ready && !announced_ready);
        let is_new = is_due && seen.replace(version) != Some(version);
        let next = local.change(|state| {
            state.epoch = discovery.epoch();
            state.load = node.load();
            if is_new {
                (state.models, state.model_loads) = (node.models(), node.load_counts());
                // Until the peers have responded, any of them may have been withdrawn.
                let untried =
                    state.models.iter_mut().filter(|it| !has_caught_up && it.state == ModelState::Ready);
                untried.for_each(|model| model.state = ModelState::Loading);
                let count = u32::try_from(state.models.len()).unwrap_or(u32::MAX);
                next_list = Instant::now() + LIST_INTERVAL_PER_MODEL.saturating_mul(count);
            }
        });
        if let Some(state) = next {
            discovery.own(state);
        }
        if is_ready && !announced_ready {
            announced_ready = true;
            local.set_loaded();
            if node.models().is_empty() {
                tracing::info!(
                    "no models yet: waiting for other nodes' models, or for NAME/1/model.onnx in the repository"
                );
            }
        }
        tokio::select! {
            () = sleep(LOAD_INTERVAL) => {}
            Ok(()) = changed.changed() => {}
            () = &mut caught_up, if !has_caught_up => has_caught_up = true,
        }
    }
}

/// Updates the announced epoch. Peers can force a new one by declaring this member down.
fn follow_epoch(local: &LocalMember, discovery: &Discovery) {
    if let Some(state) = local.change(|state| state.epoch = discovery.epoch()) {
        discovery.own(state);
    }
}
