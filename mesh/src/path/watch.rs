//! Tests the path to each member before a call needs it, and again while it is not direct.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{
    StreamExt as _,
    future::{join_all, ready},
    stream::FuturesUnordered,
};
use lineside_certs::{roles, server_name_of};
use lineside_wire::{Empty, NodeId, decode_part};
use quinn::{Endpoint, EndpointConfig};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    CloseCode, Destination, Outbound, PathKind, config::CONNECTION_ATTEMPT_DELAY, endpoint::dialling_socket,
    mesh::Inner, runtime::Runtime,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum interval between tests of a path that is not direct, and the interval between searches for duplicates.
const RETEST_INTERVAL_MAX: Duration = Duration::from_secs(20);

/// Maximum tests per poll. Each takes a socket and a handshake.
const TESTS_MAX: usize = 32;

/// The result of `path.process`.
#[derive(Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) process: u64,
}

/// Decides which paths to test. Pure.
#[derive(Default)]
struct Schedule(BTreeMap<NodeId, Tested>);

struct Tested {
    epoch: u64,
    at: Instant,
    /// When the path was last direct, or new.
    direct_at: Instant,
}

impl Schedule {
    /// Returns the tests that are due for `members`, each with its epoch. They count as made.
    fn due(
        &mut self,
        members: &[(Destination, u64)],
        is_direct: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> Vec<Destination> {
        let mut before = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        for &(to, epoch) in members {
            // A new address comes with a new epoch.
            let Some(mut tested) = before.remove(&to.node).filter(|tested| tested.epoch == epoch) else {
                due.push((None, to, epoch));
                continue;
            };
            if is_direct(to.node) {
                tested.direct_at = now;
            // A brief outage is over at the next poll, whereas a firewall stays.
            } else if tested.at + ((now - tested.direct_at) / 4).min(RETEST_INTERVAL_MAX) <= now {
                due.push((Some(tested.at), to, epoch));
            }
            self.0.insert(to.node, tested);
        }
        due.sort_by_key(|(tested_at, ..)| *tested_at);
        due.truncate(TESTS_MAX);
        for &(_, to, epoch) in &due {
            self.0.entry(to.node).or_insert(Tested { epoch, at: now, direct_at: now }).at = now;
        }
        due.into_iter().map(|(_, to, _)| to).collect()
    }
}

impl Inner {
    /// Runs [`Mesh::watch_paths`](crate::Mesh::watch_paths).
    pub(crate) async fn watch_paths(
        self: &Arc<Self>,
        members: impl Fn() -> Vec<(Destination, u64)>,
    ) -> Infallible {
        let book = &self.context.config.addresses;
        let (mut schedule, mut searched_at) = (Schedule::default(), Instant::now());
        loop {
            sleep(POLL_INTERVAL).await;
            let members = members();
            let nodes: BTreeSet<_> = members.iter().map(|(to, _)| to.node).collect();
            self.paths().state().undialable.retain(|node, _| nodes.contains(node));
            let due = schedule.due(&members, |node| book.path(node) == PathKind::Direct, Instant::now());
            join_all(due.into_iter().map(|to| self.test_path(to))).await;
            if RETEST_INTERVAL_MAX <= searched_at.elapsed() {
                searched_at = Instant::now();
                let search = |node| async move { Some((node, self.find_duplicate(node).await?)) };
                let found = join_all(nodes.into_iter().map(search)).await;
                self.paths().state().duplicates = found.into_iter().flatten().collect();
            }
        }
    }

    async fn test_path(self: &Arc<Self>, to: Destination) {
        // A new port shows what a gateway's shards and commands will find. A firewall may pass the listener's packets
        // only because the member has just dialled that.
        let opened = dialling_socket().1;
        let opened = opened
            .and_then(|socket| Endpoint::new(EndpointConfig::default(), None, socket, Arc::new(Runtime)));
        let Ok(endpoint) = opened else { return };
        // It may be the member that cannot dial.
        let connect = async {
            if self.table.find(to.node).is_none() {
                drop(self.connect(to).await);
            }
        };
        let book = &self.context.config.addresses;
        let tried = book.candidates(to);
        let (reached, ()) = tokio::join!(self.first_handshake(&endpoint, to.node, &tried), connect);
        let Some(address) = reached else {
            self.borrow(to.node).await;
            let mut state = self.paths().state();
            let known = state.undialable.entry(to.node).or_default();
            // Every candidate may have been one of this machine's own addresses.
            known.tried = if tried.is_empty() { vec![to.address] } else { tried };
            known.failures = known.failures.saturating_add(1);
            return;
        };
        self.paths().state().undialable.remove(&to.node);
        self.table.to(to.node).iter().for_each(|peer| peer.is_inbound_path.store(false, Ordering::Relaxed));
        book.record_success(Destination { address, ..to });
        book.record_test(Destination { address, ..to }, true);
    }

    /// Returns the first address at which a member proves its identity. Without a `hello`, the member sends no call
    /// over a connection that is about to close.
    async fn first_handshake(
        &self,
        endpoint: &Endpoint,
        node: NodeId,
        addresses: &[SocketAddr],
    ) -> Option<SocketAddr> {
        let config = &self.dial_config.load_full();
        let name = &server_name_of(node, config.identity.cluster());
        let attempts = (0..).zip(addresses).map(|(index, &address)| async move {
            sleep(CONNECTION_ATTEMPT_DELAY * index).await;
            let connecting = endpoint.connect_with(config.client.clone(), address, name).ok()?;
            let connection = timeout(self.context.config.timing.connect, connecting).await.ok()?.ok()?;
            connection.close(CloseCode::Bye.into(), b"a test of the path");
            Some(address)
        });
        attempts.collect::<FuturesUnordered<_>>().filter_map(ready).next().await
    }

    /// Returns the address of a second process that responds as `node`. Gossip cannot tell cloned machines apart if
    /// they announce the same address, each behind its own NAT.
    async fn find_duplicate(&self, node: NodeId) -> Option<SocketAddr> {
        let direct = self.table.to(node).into_iter().filter(|peer| peer.hub.is_none());
        let by_ip: BTreeMap<_, _> = direct.map(|peer| (peer.remote.ip(), peer)).collect();
        if by_ip.len() < 2 {
            return None;
        }
        let calls = by_ip.values().map(|peer| async move {
            let call = peer.call(Outbound::new(roles::PATH_PROCESS, Empty {}));
            let reply = timeout(self.context.config.timing.connect, call).await.ok()?.ok()?;
            Some((decode_part::<Process>(&reply.result).ok()?.process, peer.remote))
        });
        let mut processes = join_all(calls).await.into_iter().flatten();
        let (first, _) = processes.next()?;
        processes.find(|(process, _)| *process != first).map(|(_, address)| address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(n: u8, epoch: u64) -> (Destination, u64) {
        (Destination { node: NodeId::from_bytes([n; 16]), address: ([10, 0, 0, n], 7443).into() }, epoch)
    }

    /// The seconds in which a member is tested. `state` gives its epoch, and whether its path is direct.
    fn tested(seconds: u64, state: impl Fn(u64) -> (u64, bool)) -> Vec<u64> {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        let is_tested = |second: &u64| {
            let (epoch, is_direct) = state(*second);
            !schedule.due(&[member(1, epoch)], |_| is_direct, start + Duration::from_secs(*second)).is_empty()
        };
        (0..seconds).filter(is_tested).collect()
    }

    #[test]
    fn a_direct_path_is_tested_once_in_each_epoch() {
        assert_eq!(tested(1000, |second| (second / 400, true)), [0, 400, 800]);
    }

    #[test]
    fn a_broken_path_is_tested_less_and_less_often_up_to_a_bound() {
        let seconds = tested(240, |second| (1, second <= 100));
        assert_eq!(
            seconds,
            [0, 101, 102, 103, 104, 106, 108, 111, 115, 120, 127, 136, 148, 164, 184, 204, 224]
        );
    }

    #[test]
    fn no_member_of_a_large_cluster_waits_for_the_retests_of_others() {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        let members: Vec<_> = (0..=255).map(|n| member(n, 1)).collect();
        let polls =
            (0..8).flat_map(|second| schedule.due(&members, |_| false, start + Duration::from_secs(second)));
        assert!(polls.eq(members.iter().map(|(to, _)| *to)));
    }
}
