//! The SWIM state machine: foca and this crate's extensions, without clocks, sockets or tasks.
//!
//! [`Gossip::handle`] takes an event, [`Gossip::poll_output`] returns the resulting actions, and [`Gossip::next_wake`]
//! returns the next deadline. The outputs are deterministic for a given seed.

mod buddy;
mod config;
mod duplicates;
mod health;
mod inbound;
mod leaving;
mod missing;
mod reconcile;

use std::{cell::RefCell, collections::VecDeque, net::SocketAddr, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use foca::{AccumulatingRuntime, Foca, Timer};
use lineside_wire::{ClusterId, MemberState, NodeId, Standing};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IteratorRandom};
use tokio::time::Instant;

use self::{
    buddy::SuspectNotices,
    config::swim_config,
    duplicates::Duplicates,
    health::{LAG_MAX, LocalHealth},
    inbound::RenewalLimiter,
    leaving::LeavePhase,
    missing::ExpectedMembers,
};
use crate::{
    Pace,
    announcements::Announcements,
    codec::Codec,
    counters::GossipCounters,
    fetches::Fetches,
    identity::{ClusterTag, Identity, is_dialable},
    publish::Publisher,
    summary::{MemberSummary, Summaries, SummaryHandler, digests},
    timers::Timers,
    view::{Change, ClusterView, Roster},
};

/// Minimum interval between views that differ only by minor changes, such as load.
const VIEW_INTERVAL: Duration = Duration::from_millis(100);

/// Minimum interval between views that differ only in when a member's last packet arrived.
const LAST_SEEN_INTERVAL: Duration = Duration::from_secs(1);

/// Retry interval for announcing a new epoch, until a peer responds.
const REJOIN_INTERVAL: Duration = Duration::from_secs(1);
/// Number of members that receive each announcement of a new epoch.
const REJOIN_FANOUT: usize = 3;

/// An event for [`Gossip::handle`].
#[derive(Debug)]
pub(crate) enum Input {
    /// A packet arrived on a connection authenticated as `from`.
    Packet { from: NodeId, bytes: Bytes },
    /// An authenticated peer sent its state.
    Greeting(Box<MemberState>),
    /// An [`Output::CheckDuplicate`] found no duplicate at this address.
    NoDuplicateAt(SocketAddr),
    /// An [`Output::Fetch`] completed. `state` is `None` if it failed.
    FetchResult { node: NodeId, state: Option<Box<MemberState>> },
    /// This member's state changed.
    OwnState(Box<MemberState>),
    /// A graceful leave was requested.
    Leave,
    /// The deadline from [`Gossip::next_wake`] passed.
    Wake,
}

/// An action or notification for the driver.
#[derive(Debug)]
pub(crate) enum Output {
    /// This member has a new epoch, which must be persisted before any later packet is sent.
    NewEpoch { epoch: u64 },
    /// Send a packet.
    Send { to: NodeId, address: SocketAddr, packet: Bytes },
    /// Fetch a peer's state.
    Fetch { node: NodeId, address: SocketAddr },
    /// Publish this view.
    View(Arc<ClusterView>),
    /// A peer went down or left.
    MemberGone(NodeId),
    /// A member of the previous run did not return in time, or a peer lists an unknown one as down.
    MemberMissing { node: NodeId, name: String },
    /// Peers force new epochs faster than the limit. Two processes may share our node id.
    EpochConflict,
    /// Two machines have this node id. `known` is the address in the view, so for our own id it is this process.
    Duplicate { node: NodeId, known: SocketAddr, other: SocketAddr },
    /// Our node id was reported at this address. Dial it to verify that.
    CheckDuplicate(SocketAddr),
    /// The graceful leave is complete.
    Left,
}

type Swim = Foca<Identity, Codec, StdRng, SummaryHandler>;

/// One member's membership state.
pub(crate) struct Gossip {
    swim: Swim,
    pace: Pace,
    health: LocalHealth,
    runtime: AccumulatingRuntime<Identity>,
    timers: Timers<Timer<Identity>>,
    codec: Codec,
    own: MemberState,
    /// The [`digests`] of `own`: state, shared models and extensions.
    own_digests: [u64; 3],
    roster: Roster,
    summaries: Rc<RefCell<Summaries>>,
    publisher: Publisher,
    announcements: Announcements,
    /// When to announce our new epoch next. Cleared once a peer responds.
    rejoin_at: Option<Instant>,
    fetches: Fetches,
    expected: Option<ExpectedMembers>,
    /// Limits the epochs that peers force by declaring us down.
    down_renewals: RenewalLimiter,
    /// Limits the epochs that peers force by addressing us with a higher one.
    catch_up_renewals: RenewalLimiter,
    duplicates: Duplicates,
    suspect_notices: SuspectNotices,
    leave_phase: LeavePhase,
    /// The most urgent change since the last published view.
    change: Change,
    /// Whether a member's last-seen time changed since the last published view.
    seen_changed: bool,
    view_published_at: Instant,
    rng: StdRng,
    outputs: VecDeque<Output>,
    counters: GossipCounters,
}

impl Gossip {
    /// Creates a member without peers, in the epoch of `own`.
    pub(crate) fn new(
        cluster: ClusterId,
        pace: Pace,
        own: MemberState,
        now: Instant,
        mut rng: StdRng,
    ) -> Self {
        let tag = ClusterTag::of(cluster);
        let codec = Codec::new(tag);
        let identity = Identity::new(tag, own.node, own.address, own.epoch);
        let summaries = Rc::new(RefCell::new(Summaries::new(own.node)));
        let swim = Foca::with_custom_broadcast(
            identity,
            swim_config(pace, 0),
            StdRng::from_rng(&mut rng),
            codec,
            SummaryHandler(Rc::clone(&summaries)),
        );
        Self {
            swim,
            pace,
            health: LocalHealth::new(pace.interval),
            runtime: AccumulatingRuntime::new(),
            timers: Timers::new(),
            codec,
            own_digests: digests(&own),
            roster: Roster::new(cluster, &own, now),
            own,
            summaries,
            publisher: Publisher::new(),
            announcements: Announcements::default(),
            rejoin_at: None,
            fetches: Fetches::default(),
            expected: None,
            down_renewals: RenewalLimiter::default(),
            catch_up_renewals: RenewalLimiter::default(),
            duplicates: Duplicates::default(),
            suspect_notices: SuspectNotices::default(),
            leave_phase: LeavePhase::NotStarted,
            change: Change::Major,
            seen_changed: false,
            view_published_at: now,
            rng,
            outputs: VecDeque::new(),
            counters: GossipCounters::default(),
        }
    }

    /// Processes an event and all timers that are due.
    pub(crate) fn handle(&mut self, input: Input, now: Instant) {
        if self.leave_phase == LeavePhase::Done {
            return;
        }
        match input {
            Input::Packet { from, bytes } => self.on_packet(from, &bytes, now),
            Input::Greeting(state) => self.on_greeting(&state, now),
            Input::NoDuplicateAt(address) => self.on_duplicate_gone(address, now),
            Input::FetchResult { node, state } => self.on_fetch_result(node, state, now),
            Input::OwnState(state) => self.on_own_state(*state, now),
            Input::Leave => self.leave(now),
            Input::Wake => {}
        }
        self.handle_timers(now);
        self.reconcile(now);
    }

    /// Returns the next output. Call it until it returns `None`.
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the deadline for the next [`Input::Wake`].
    pub(crate) fn next_wake(&self, now: Instant) -> Option<Instant> {
        if self.leave_phase == LeavePhase::Done {
            return None;
        }
        // Only deadlines that this phase acts on count. Any other would stay due and make the driver spin.
        let (leaving, publishes, announces) = match self.leave_phase {
            LeavePhase::NotStarted | LeavePhase::Done => (None, true, true),
            LeavePhase::Notice { until } => (Some(until), true, false),
            LeavePhase::Linger { next, .. } => (Some(next), false, false),
        };
        let publish = (publishes && !self.is_alone()).then(|| self.publisher.next_wake(now));
        let announce = if announces {
            self.announcements.next_wake().into_iter().chain(self.rejoin_at).min()
        } else {
            None
        };
        let view = match (self.change, self.seen_changed) {
            (Change::None, false) => None,
            (Change::None, true) => Some(self.view_published_at + LAST_SEEN_INTERVAL),
            (Change::Minor | Change::Major, _) => Some(self.view_published_at + VIEW_INTERVAL),
        };
        let health = self.health.next_wake();
        let deadlines =
            [self.timers.next(), self.fetches.next_wake(now), self.duplicates.next_wake(), health];
        let missing = self.expected.as_ref().map(|expected| expected.until);
        deadlines.into_iter().chain([leaving, publish, announce, view, missing]).flatten().min()
    }

    /// Returns whether no peer is alive or suspect.
    pub(crate) fn is_alone(&self) -> bool {
        self.swim.num_members() == 0
    }

    /// Returns whether `node` is alive or suspect in the local view.
    pub(crate) fn is_active(&self, node: NodeId) -> bool {
        self.roster.get(node).is_some_and(|member| member.standing.is_present())
    }

    pub(crate) fn counters(&self) -> &GossipCounters {
        &self.counters
    }

    fn on_greeting(&mut self, state: &MemberState, now: Instant) {
        if !is_dialable(state.address) {
            // Receivers would reject every packet that contains this address.
            self.counters.malformed += 1;
            return;
        }
        if state.node == self.own.node {
            return self.on_own_id_greeting(state, now);
        }
        let cluster = self.swim.identity().cluster;
        self.correct_stale_epoch(state);
        self.announcements.schedule(Identity::new(cluster, state.node, state.address, state.epoch), now);
        self.store_state(state, now);
    }

    /// Announces to the highest known identity of a peer that lost its epoch counter, so that it skips past that epoch
    /// at once. Otherwise it would step through stale epochs one by one.
    fn correct_stale_epoch(&mut self, state: &MemberState) {
        if self.leave_phase != LeavePhase::NotStarted {
            return;
        }
        let later = {
            let mut known = self.swim.iter_membership_state().map(foca::Member::id);
            known.find(|known| known.node == state.node && state.epoch < known.epoch).cloned()
        };
        if let Some(later) = later
            && let Err(error) = self.swim.announce(later, &mut self.runtime)
        {
            tracing::debug!(%error, "failed to send a peer its last epoch");
        }
    }

    fn on_fetch_result(&mut self, node: NodeId, state: Option<Box<MemberState>>, now: Instant) {
        let state = state.filter(|state| state.node == node && node != self.own.node);
        self.fetches.finish(node, state.is_some(), now, &mut self.rng);
        if let Some(state) = state {
            self.store_state(&state, now);
        }
    }

    fn store_state(&mut self, state: &MemberState, now: Instant) {
        let summaries = self.summaries.borrow();
        let change = self.roster.set_state(state.clone(), summaries.get(state.node), now);
        self.change = self.change.max(change);
    }

    fn on_own_state(&mut self, state: MemberState, now: Instant) {
        if self.leave_phase != LeavePhase::NotStarted {
            return; // A later state could only undo the leave notice.
        }
        // The caller controls neither the node id nor the epoch.
        let state = MemberState { node: self.own.node, epoch: self.own.epoch, ..state };
        let digest = digests(&state);
        if digest != self.own_digests {
            self.own_digests = digest;
            self.publisher.set_urgent();
        }
        self.publisher.on_change(&self.own, &state);
        let moved = state.address != self.own.address;
        if moved {
            self.duplicates.on_own_address_change(self.own.node, self.own.address, state.address, now);
        }
        // No digest covers the addresses. A new epoch makes all peers fetch the state instead.
        let has_new_address = state.all_addresses().any(|new| self.own.all_addresses().all(|old| old != new));
        let ignoring_load = MemberState { load: self.own.load, revision: self.own.revision, ..state.clone() };
        self.change = self.change.max(if ignoring_load == self.own { Change::Minor } else { Change::Major });
        self.own = state;
        if moved || has_new_address {
            self.renew(self.own.address, self.own.epoch.saturating_add(1), now);
        }
        self.roster.set_own(&self.own, Standing::Alive, now);
    }

    /// Switches to a new identity, if `epoch` is higher than the current one.
    fn renew(&mut self, address: SocketAddr, epoch: u64, now: Instant) {
        let Some(next) = self.swim.identity().renewed(address, epoch) else { return };
        self.rejoin_at = Some(now);
        if let Err(error) = self.swim.change_identity(next, &mut self.runtime) {
            tracing::debug!(%error, "failed to change identity");
        }
    }

    fn handle_timers(&mut self, now: Instant) {
        self.account_for_lag(now);
        let mut due = self.timers.take_due(now);
        // After a stall several timers are due at once, and foca requires them in its own order.
        due.sort();
        for timer in due {
            if self.is_refuted(&timer) {
                continue;
            }
            if let Err(error) = self.swim.handle_timer(timer, &mut self.runtime) {
                tracing::debug!(%error, "failed to handle a gossip timer");
            }
        }
        self.mark_missing(now);
        self.announce(now);
        self.publish(now);
        self.advance_leave(now);
    }

    /// Measures timer lag, before any timer fires. Suspicion timeouts are extended by it, because a refutation may be
    /// waiting in our own queue.
    fn account_for_lag(&mut self, now: Instant) {
        let lag = self.timers.next().map_or(Duration::ZERO, |due| now.saturating_duration_since(due));
        if lag > LAG_MAX {
            self.timers.postpone(lag, |timer| matches!(timer, Timer::ChangeSuspectToDown { .. }));
        }
        self.health.decay(now);
        self.health.on_timer_lag(lag, now);
        self.apply_health();
    }

    /// Scales foca's suspicion timeout by the local health level.
    fn apply_health(&mut self) {
        let level = self.health.level();
        if level == self.counters.health_level {
            return;
        }
        self.counters.health_level = level;
        if let Err(error) = self.swim.set_config(swim_config(self.pace, level)) {
            tracing::debug!(%error, level, "failed to update the suspicion timeout");
        }
    }

    /// Returns whether `timer` ends a suspicion that was already refuted. Foca 2.0 keeps such a member alive but still
    /// sends it a down notice, which costs it an epoch.
    fn is_refuted(&self, timer: &Timer<Identity>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        let mut members = self.swim.iter_membership_state();
        !members.any(|member| member.id() == member_id && member.incarnation() == *incarnation)
    }

    fn announce(&mut self, now: Instant) {
        let swim = &self.swim;
        self.announcements.retain(|target| {
            let is_listed = |member: &foca::Member<Identity>| {
                member.id().node == target.node && target.epoch <= member.id().epoch
            };
            !swim.iter_members().any(is_listed)
        });
        if self.leave_phase != LeavePhase::NotStarted {
            return;
        }
        let mut due = self.announcements.take_due(now, &mut self.rng);
        due.extend(self.rejoin_targets(now));
        for target in due {
            if let Err(error) = self.swim.announce(target, &mut self.runtime) {
                tracing::debug!(%error, "failed to send an announcement");
            }
        }
    }

    /// Returns the peers to announce our new epoch to now.
    ///
    /// Foca gossips a new identity once and then waits for a packet. Peers that list a duplicate's identity would never
    /// send one.
    fn rejoin_targets(&mut self, now: Instant) -> Vec<Identity> {
        if self.rejoin_at.take_if(|at| *at <= now).is_none() || self.is_alone() {
            return Vec::new();
        }
        self.rejoin_at = Some(now + REJOIN_INTERVAL.mul_f64(self.rng.random_range(0.8..1.2)));
        let members = self.swim.iter_members().map(|member| member.id().clone());
        members.sample(&mut self.rng, REJOIN_FANOUT)
    }

    fn publish(&mut self, now: Instant) {
        let due = !self.is_alone() && self.publisher.next_wake(now) <= now;
        if !due || matches!(self.leave_phase, LeavePhase::Linger { .. }) {
            return;
        }
        let urgent = self.publisher.is_urgent();
        let epoch = self.swim.identity().epoch;
        let relayed = self.summaries.borrow().own_relayed(epoch);
        let summary = MemberSummary {
            node: self.own.node,
            epoch,
            sequence: self.publisher.publish(relayed, now),
            revision: self.own.revision,
            draining: self.own.draining,
            cordoned: self.own.cordoned,
            leaving: self.leave_phase != LeavePhase::NotStarted,
            gateway: self.own.gateway,
            load: self.own.load,
            digest: self.own_digests[0],
            trust: self.own.trust,
            shared: self.own_digests[1],
            extensions: self.own_digests[2],
        };
        let queued = self.swim.add_broadcast(&summary.encode());
        let sent = if urgent { self.swim.broadcast(&mut self.runtime) } else { Ok(()) };
        if let Err(error) = queued.and(sent) {
            tracing::debug!(%error, "failed to publish a summary");
        }
        self.roster.set_own(&self.own, Standing::Alive, now);
        self.change = self.change.max(Change::Minor);
    }
}
