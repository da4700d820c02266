//! Asks the peers for the desired state after a start or a stall, for a bounded time.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_discovery::Discovery;
use lineside_mesh::{CallFailure, Destination};
use lineside_wire::{NodeId, Standing};
use tokio::time::{Instant, sleep};

use super::{Desired, Peers, exchange::pages, has_lapsed, now_ms};

/// How long a member waits for peers that it has not heard from. The machines of a plant often start together.
const ALONE_AFTER: Duration = Duration::from_millis(800);

/// How long it waits for a peer that it takes for running.
const SILENT_AFTER: Duration = Duration::from_secs(3);

/// How long it waits for further responses after the first peer that is not behind, which may have been alone.
const GRACE: Duration = Duration::from_millis(100);

/// The interval at which new peers are asked, and those that could not be reached.
const ASK_INTERVAL: Duration = Duration::from_millis(50);

impl Desired {
    /// Returns the time at which this member was no longer behind.
    pub(super) async fn catch_up(&self, peers: &Peers) -> u64 {
        loop {
            if let Some(now) = self.ask_all(peers).await {
                return now;
            }
        }
    }

    /// Returns `None` if this member has stalled again, which outdates the responses.
    async fn ask_all(&self, peers: &Peers) -> Option<u64> {
        let (started, mut ran_at) = (Instant::now(), now_ms());
        let (mut asked, mut responded) = (BTreeSet::new(), BTreeSet::new());
        let (mut calls, mut current_at) = (FuturesUnordered::new(), None);
        loop {
            if has_lapsed(std::mem::replace(&mut ran_at, now_ms())) {
                return None;
            }
            let mut is_any_present = false;
            for (to, is_present) in known(peers) {
                is_any_present |= is_present && !responded.contains(&to.node);
                if asked.insert((to.node, to.address)) {
                    calls.push(self.ask(peers, to));
                }
            }
            let is_complete = asked.iter().all(|(node, _)| responded.contains(node));
            let until = match current_at {
                _ if is_complete && !(asked.is_empty() && peers.has_seeds) => started,
                Some(at) => at + GRACE,
                None => started + if is_any_present { SILENT_AFTER } else { ALONE_AFTER },
            };
            if until <= Instant::now() {
                return Some(ran_at);
            }
            tokio::select! {
                Some((node, is_behind)) = calls.next() => {
                    responded.insert(node);
                    current_at = current_at.or_else(|| (!is_behind).then(Instant::now));
                }
                () = sleep(ASK_INTERVAL) => {}
            }
        }
    }

    /// Merges a peer's state once it responds. Returns whether that may be behind too.
    async fn ask(&self, peers: &Peers, to: Destination) -> (NodeId, bool) {
        loop {
            match pages(&peers.mesh, to).await {
                Ok(pages) => {
                    self.merge(|state| pages.iter().for_each(|page| state.merge_page(page)));
                    return (to.node, pages.iter().any(|page| page.is_behind));
                }
                // Up to 0.7.0, only members that share their models respond.
                Err(CallFailure::Fault { fault, .. }) if !fault.retryable => return (to.node, true),
                Err(_) => sleep(ASK_INTERVAL).await,
            }
        }
    }
}

/// Returns the other members, each with whether it is present. Those of the previous run may not be listed yet.
fn known(Peers { own, cluster_state, .. }: &Peers) -> Vec<(Destination, bool)> {
    let roster = cluster_state.roster();
    let listed = roster
        .rows()
        .iter()
        .map(|row| (row.node, row.address, row.state.parse().is_ok_and(Standing::is_present)));
    let awaited = cluster_state.discovery().into_iter().flat_map(Discovery::awaited);
    let all = listed.chain(awaited.map(|member| (member.node, member.address, false)));
    let others = all.filter(|(node, ..)| node != own && !cluster_state.is_revoked(*node));
    others.map(|(node, address, is_present)| (Destination { node, address }, is_present)).collect()
}
