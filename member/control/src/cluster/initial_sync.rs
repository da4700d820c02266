//! Decides whether a gateway that has just started has discovered all members. Pure.
//!
//! Members appear one by one, usually within a quarter of a second: a dial, a member list from the first peer, and a
//! query to each listed member for its models. Until then, an unknown model may well be served somewhere.

use std::time::Duration;

use lineside_discovery::ClusterView;
use tokio::time::Instant;

/// How long the list must stop growing. Gossip covers a large cluster within a few rounds of 200 ms.
const QUIET_PERIOD: Duration = Duration::from_millis(300);

/// How long to wait for a first peer. A dial takes milliseconds, and an mDNS response a fifth of a second.
const ALONE_AFTER: Duration = Duration::from_secs(2);

/// Overall timeout. A member that never reports its models must not make every unknown model name a retryable error.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Decides whether the initial member list is complete, by when it last grew.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InitialSync {
    started: Instant,
    grown_at: Instant,
    listed: usize,
    /// Whether there may be peers to find: seeds, members of the previous run, or mDNS responders.
    expects_peers: bool,
}

impl InitialSync {
    pub(crate) fn new(expects_peers: bool, now: Instant) -> Self {
        Self { started: now, grown_at: now, listed: 0, expects_peers }
    }

    /// Records whether the member list has grown.
    pub(crate) fn observe(&mut self, view: &ClusterView, now: Instant) {
        if self.listed < view.members.len() {
            self.listed = view.members.len();
            self.grown_at = now;
        }
    }

    /// Whether the list is complete at `now`. The caller latches the first true result.
    pub(crate) fn is_complete(&self, view: &ClusterView, now: Instant) -> bool {
        let mut others = view.active().filter(|member| member.node != view.own).peekable();
        if self.started + SYNC_TIMEOUT <= now {
            true
        } else if others.peek().is_none() {
            !self.expects_peers || self.started + ALONE_AFTER <= now
        } else {
            self.grown_at + QUIET_PERIOD <= now && others.all(|member| member.state.is_some())
        }
    }
}
