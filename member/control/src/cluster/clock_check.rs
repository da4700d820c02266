//! Remeasures skewed clocks, since a connection lasts for days but has only one greeting. Also adopts the majority's
//! time if the local clock disagrees.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use lineside_certs::Clock;
use lineside_discovery::{ClusterView, Discovery};
use lineside_mesh::{Destination, Mesh, Outbound};
use lineside_wire::{Greeting, NodeId, decode_part, method};
use tokio::time::{sleep, timeout};

use super::{
    clock_skew::{CLOCK_APART_MAX, ClockSkews, clock_ms},
    local_member::LocalMember,
};

/// Short, so that an operator who corrects a clock soon sees the effect. Costs a small call per skewed member.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Bounds the measurement error, which stays far below any skew that matters.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Remeasures skewed clocks periodically, until it is aborted.
pub async fn check_again(
    skews: Arc<ClockSkews>,
    clock: Clock,
    local: Arc<LocalMember>,
    discovery: Discovery,
    mesh: Mesh,
) -> &'static str {
    loop {
        sleep(CHECK_INTERVAL).await;
        let view = Arc::clone(&discovery.view().borrow());
        for node in skews.apart() {
            let Some(member) = view.active().find(|member| member.node == node) else { continue };
            let to = Destination { node, address: member.address };
            let hello = mesh.call(to, Outbound::new(method::HELLO, local.greeting()));
            // An unresponsive member is measured in the next round, or by its greeting when it returns.
            let Ok(Ok(reply)) = timeout(CALL_TIMEOUT, hello).await else { continue };
            if let Ok(theirs) = decode_part::<Greeting>(&reply.result) {
                // Any warning was already logged at the first greeting.
                let _warning = skews.met(node, theirs.clock_ms, clock_ms());
            }
        }
        follow_majority(&skews, &clock, &view);
    }
}

/// Validates certificates against the majority's time, if the local clock or the recorded time is far from it.
/// Otherwise a briefly wrong clock could leave a recorded time that survives every restart.
fn follow_majority(skews: &ClockSkews, clock: &Clock, view: &ClusterView) {
    let reachable: BTreeSet<NodeId> = view.active().map(|member| member.node).collect();
    let Some(ahead_ms) = skews.agreed(&reachable) else { return };
    let ahead = Duration::from_millis(ahead_ms.unsigned_abs());
    let system = clock.system_time();
    let agreed = if ahead_ms < 0 { system.checked_sub(ahead) } else { system.checked_add(ahead) };
    let Some(agreed) = agreed else { return };
    let apart = clock.now().duration_since(agreed).unwrap_or_else(|error| error.duration());
    if apart > CLOCK_APART_MAX {
        // The warning about the skew was already logged at the greeting.
        tracing::info!(
            apart_s = apart.as_secs(),
            "local clock disagrees with the majority; validating certificates with the majority's time"
        );
        clock.correct(agreed);
    }
}
