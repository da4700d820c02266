//! Fetches the list of down members once, from one peer. A new or restarted member would otherwise miss them and their
//! models, and report the cluster as healthy.

use std::{sync::Arc, time::Duration};

use lineside_discovery::Discovery;
use lineside_mesh::{Destination, Mesh, Outbound};
use lineside_wire::{Empty, MembersResult, Standing, decode_part, method};
use tokio::time::{sleep, timeout};

use super::local_member::LocalMember;

/// Pause before each attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Longest wait for the peer's list.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Fetches the down members, then idles until it is aborted.
pub async fn learn(local: Arc<LocalMember>, discovery: Discovery, mesh: Mesh) -> &'static str {
    let mut attempt = 0;
    let list = loop {
        sleep(RETRY_INTERVAL).await;
        attempt += 1;
        let Some(to) = peer(&discovery, attempt) else { continue };
        let call = mesh.call(to, Outbound::new(method::CLUSTER_MEMBERS, Empty {}));
        if let Ok(Ok(reply)) = timeout(CALL_TIMEOUT, call).await
            && let Ok(list) = decode_part::<MembersResult>(&reply.result)
        {
            break list;
        }
    };
    let mut down = Vec::new();
    for row in list.members {
        // A down member with this member's name is the machine that it replaces.
        if row.state == Standing::Down.as_str() && row.name != local.state().name {
            down.extend(row.member);
        }
    }
    discovery.learn_down(down).await;
    std::future::pending().await
}

/// Returns the live peers in turn.
fn peer(discovery: &Discovery, attempt: usize) -> Option<Destination> {
    let view = Arc::clone(&discovery.view().borrow());
    let peers: Vec<_> = view.active().filter(|member| member.node != view.own).collect();
    let member = peers.get(attempt.checked_rem(peers.len())?)?;
    Some(Destination { node: member.node, address: member.address })
}
