//! Whether a gateway that has just started knows the members that there are. Pure.
//!
//! Members come one after the other, within a quarter of a second as a rule: a dial, a list from whoever answers, and a
//! question to each of the listed ones for its models. Before that, a model that nobody is known to have may serve all the
//! same.

use std::time::Duration;

use lineside_discovery::ClusterView;
use tokio::time::Instant;

/// How long no further member has to come. Gossip lists all of a large cluster within a few rounds of 200 ms.
const QUIET: Duration = Duration::from_millis(300);

/// How long somebody is looked for. A dial takes milliseconds, and a response by mDNS a fifth of a second.
const ALONE_AFTER: Duration = Duration::from_secs(2);

/// The end in any case: one member that does not say what it serves must not make every wrong name a "try again".
const AT_LAST: Duration = Duration::from_secs(10);

/// Decides whether the member list of a start is complete, by when it last grew.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InitialSync {
    started: Instant,
    grown: Instant,
    listed: usize,
    /// There is somebody to be found: a seed, a member of the last run, or whoever answers by mDNS.
    looks: bool,
}

impl InitialSync {
    pub(crate) fn new(looks: bool, now: Instant) -> Self {
        Self { started: now, grown: now, listed: 0, looks }
    }

    /// Takes in who is listed now.
    pub(crate) fn saw(&mut self, view: &ClusterView, now: Instant) {
        if self.listed < view.members.len() {
            self.listed = view.members.len();
            self.grown = now;
        }
    }

    /// Whether the list was complete by `now`. What is true once stays so.
    pub(crate) fn is_complete(&self, view: &ClusterView, now: Instant) -> bool {
        let mut others = view.active().filter(|member| member.node != view.own).peekable();
        if self.started + AT_LAST <= now {
            true
        } else if others.peek().is_none() {
            !self.looks || self.started + ALONE_AFTER <= now
        } else {
            self.grown + QUIET <= now && others.all(|member| member.state.is_some())
        }
    }
}
