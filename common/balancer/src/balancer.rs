//! Picks the peer for each attempt, and tracks the health of peers.
//!
//! Pure state, shared by all threads of a process: a snapshot of the candidates, each with atomic counters. A call
//! never waits for a lock. Given the seed, the same sequence of calls always picks the same peers.
//!
//! ```text
//!   healthy ──failure──> ejected ──time passes──> on probation ──response──> slow start ──> healthy
//!                           ^                       │ (at most one call in flight)
//!                           └─twice as long─failure─┘
//! ```
//!
//! `score.rs` predicts a call's time on each peer, `choose.rs` applies the policy, and `probes.rs` renews the estimates
//! of peers that get no calls. `outlier.rs` ejects peers that perform worse than the others. In addition, a broken call
//! ejects its peer at once, and so do several consecutive errors or timeouts.
//!
//! A peer is a *last resort*, leased only when no other is left, if it has never responded or reported its load, was
//! recently busy or timed out, is at its concurrency limit, is silent while calls wait, or is suspect in the member
//! list.
//!
//! When more than half of the peers that could serve a call are ejected, those that still respond get calls again
//! (*panic mode*). When all are ejected, the one whose ejection ends first is leased, so ejection alone never fails a
//! call.
//!
//! A call of a session goes to the peer that holds its state, regardless of load ([`Balancer::lease_of_session`]).

mod affinity;
mod atomic_f32;
mod booking;
mod choose;
mod entry;
mod expiry;
mod lease;
mod models;
mod outlier;
mod peer;
mod probes;
mod replica;
mod run;
mod score;
mod settings;
mod sizes;
mod statistics;
#[cfg(test)]
mod tests;
mod window;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use lineside_util::backoff;
use lineside_wire::{ModelName, ModelVersion, NodeId, timing::PredictedTime};

use crate::{
    Predictions, Roster,
    candidate::{Candidate, Fit, Serves, Wanted},
};
pub(crate) use booking::Booking;
use choose::{Algorithm, Choice, PickContext};
use entry::Entry;
use models::{ModelLatency, Models};
use peer::{Peer, Sample};
use probes::{CALLS_PER_PROBE, ProbeRule};
pub(crate) use probes::{ModelProbe, Probe, ProbeOutcome};
use run::Run;
pub(crate) use score::CallShape;
pub(crate) use sizes::SizeClass;

pub use lease::{Lease, NoLease, Outcome};
pub use settings::{Balancing, Policy};
pub use statistics::{EjectionReason, Panic, PeerStatistics};

/// How long panic mode is reported after its last lease, in microseconds, so that monitoring can observe it.
const PANIC_REPORTED_FOR_US: u64 = 10_000_000;

/// The increment of SplitMix64.
const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// How long a peer counts as full after a busy response without a retry hint.
const FULL_AFTER_BUSY_DEFAULT: Duration = Duration::from_millis(100);

/// Upper bound on the retry hint of a busy response: queues drain faster than any hint can predict.
const FULL_AFTER_BUSY_MAX: Duration = Duration::from_secs(1);

/// How long a silent or stalled peer counts as full. By then QUIC has detected whether it is gone.
const FULL_AFTER_SILENCE: Duration = Duration::from_secs(2);

/// How long a busy response counts as evidence that the cluster is overloaded.
const OVERLOAD_WINDOW: Duration = Duration::from_secs(2);

/// A load balancer with passive health checks: it picks peers, and learns from the outcomes of their calls.
#[derive(Debug)]
pub struct Balancer {
    settings: ArcSwap<Balancing>,
    /// The origin of all `u64` timestamps: see [`Self::timestamp`].
    started: Instant,
    entries: ArcSwap<Vec<Entry>>,
    /// Serialises [`Self::update`]. Calls never take this lock.
    updating: Mutex<()>,
    models: Models,
    /// The number of leases granted, which is also the sequence number of the last one.
    leases: AtomicU64,
    /// The state of the SplitMix64 generator.
    rng_state: AtomicU64,
    /// The clock of the round-robin scheduler. It advances with each lease.
    virtual_time: AtomicU64,
    /// The sequence number of the last lease that was a probe.
    last_probe: AtomicU64,
    /// When outlier detection last ran.
    swept_at: AtomicU64,
    /// The number of leases that overrode an ejection.
    panic_leases: AtomicU64,
    /// When a lease last overrode an ejection.
    panicked_at: AtomicU64,
}

/// How the peer for an attempt is selected.
#[derive(Clone, Copy, Debug)]
enum Selection<'a> {
    /// By the configured policy, or by the call's affinity key.
    ByPolicy {
        /// Skips peers that count as full.
        skip_full: bool,
        /// Skips peers whose last response is older than this.
        heard_since: u64,
        affinity: Option<&'a str>,
        /// The node in this process, if it could run the call at once.
        idle_local: Option<NodeId>,
    },
    /// By least load, for a call with line priority.
    ForLine { idle_local: Option<NodeId> },
    /// By rendezvous hashing of this session name.
    BySession(&'a str),
}

impl Balancer {
    /// Creates a balancer without candidates. `rng` seeds its random picks and its jitter.
    pub fn new(settings: Balancing, rng: &mut impl rand::Rng, started: Instant) -> Self {
        Self {
            settings: ArcSwap::from_pointee(settings),
            started,
            entries: ArcSwap::default(),
            updating: Mutex::new(()),
            models: Models::default(),
            leases: AtomicU64::new(0),
            rng_state: AtomicU64::new(rng.next_u64()),
            virtual_time: AtomicU64::new(0),
            last_probe: AtomicU64::new(0),
            swept_at: AtomicU64::new(0),
            panic_leases: AtomicU64::new(0),
            panicked_at: AtomicU64::new(0),
        }
    }

    /// Replaces the settings. Counters and current ejections are kept.
    pub fn set(&self, settings: Balancing) {
        let before = self.settings.swap(Arc::new(settings));
        if before.policy != settings.policy {
            // Strides differ between policies, so passes do not carry over.
            self.entries.load().iter().for_each(|entry| entry.peer.reset_pass());
        }
    }

    /// Returns the current settings.
    #[must_use]
    pub fn settings(&self) -> Balancing {
        **self.settings.load()
    }

    /// Replaces the set of candidates. Known peers keep their counters, ejections and leases.
    ///
    /// The ejection of a peer that has restarted, or is back after being down, ends at once, so that one call can probe
    /// it. New and returning peers begin a slow start, unless no other peer has responded yet: then all are equally
    /// cold.
    pub fn update(&self, candidates: Vec<Candidate>, now: Instant) {
        let _guard = self.updating.lock().unwrap_or_else(PoisonError::into_inner);
        let old = self.entries.load();
        let now = self.timestamp(now);
        let is_warm = |entry: &Entry| entry.candidate.accepts_calls() && entry.peer.has_responded();
        let others_are_warm =
            |node: NodeId| old.iter().any(|entry| entry.candidate.node != node && is_warm(entry));
        let old_by_node: HashMap<_, _> = old.iter().map(|entry| (entry.candidate.node, entry)).collect();
        let entries = candidates.into_iter().map(|candidate| {
            let previous = old_by_node.get(&candidate.node);
            let peer = previous.map_or_else(Arc::default, |entry| Arc::clone(&entry.peer));
            let previous_load = previous.and_then(|entry| entry.candidate.load);
            if let Some(load) = candidate.load.filter(|load| previous_load != Some(*load)) {
                peer.on_gossip(load, now);
            }
            let is_new_process = previous.is_none_or(|entry| entry.candidate.epoch < candidate.epoch);
            let was_away = previous.is_none_or(|entry| !entry.candidate.standing.is_present());
            let is_back = was_away && candidate.standing.is_present();
            if is_new_process {
                peer.on_restart();
            }
            if is_new_process || is_back {
                peer.end_ejection(now);
                if others_are_warm(candidate.node) {
                    peer.begin_slow_start(now);
                }
            }
            // What was measured before an outage or a restart may no longer hold.
            Entry::new(candidate, peer, previous.copied().filter(|_| !is_new_process && !is_back))
        });
        self.entries.store(Arc::new(entries.collect()));
    }

    /// Learns what a [`Candidate`] does not say about its models, such as their sessions. Call it after each
    /// [`Self::update`], with the roster that the candidates came from.
    pub fn describe_models(&self, roster: &Roster) {
        let members = roster.rows().iter().filter_map(|row| Some((row.node, row.member.as_ref()?)));
        let members: HashMap<_, _> = members.collect();
        for entry in self.entries.load().iter() {
            members.get(&entry.candidate.node).into_iter().for_each(|member| entry.describe(&member.models));
        }
    }

    /// Leases the peer that the policy picks among those that offer `wanted` and are not in `tried`.
    ///
    /// # Errors
    /// No peer is eligible.
    pub fn lease(&self, wanted: Wanted<'_>, tried: &[NodeId], now: Instant) -> Result<Lease, NoLease> {
        self.lease_for(None, wanted, tried, now)
    }

    /// Leases the first peer in the rendezvous order of `affinity` that is neither full nor ejected. Without an
    /// affinity key, this is [`Self::lease`].
    ///
    /// # Errors
    /// No peer is eligible.
    pub fn lease_for(
        &self,
        affinity: Option<&str>,
        wanted: Wanted<'_>,
        tried: &[NodeId],
        now: Instant,
    ) -> Result<Lease, NoLease> {
        self.lease_preferring_local(|| None, affinity, wanted, tried, CallShape::default(), now)
    }

    /// Leases like [`Self::lease_for`], but prefers the idle in-process node that `idle_local` returns, if any.
    pub(crate) fn lease_preferring_local(
        &self,
        idle_local: impl FnOnce() -> Option<NodeId>,
        affinity: Option<&str>,
        wanted: Wanted<'_>,
        tried: &[NodeId],
        call: CallShape<'_>,
        now: Instant,
    ) -> Result<Lease, NoLease> {
        let entries = self.entries.load();
        // With a single peer, the lookup could not change the result.
        let idle_local = if entries.len() > 1 { idle_local() } else { None };
        let selection = Selection::ByPolicy { skip_full: false, heard_since: 0, affinity, idle_local };
        self.lease_among(&entries, wanted, tried, selection, call, now)
    }

    /// Leases the least loaded peer for a call with line priority, whatever the policy.
    ///
    /// A full peer stays eligible, since such a call passes its limits. The call is never picked as a probe.
    pub(crate) fn lease_for_line(
        &self,
        idle_local: Option<NodeId>,
        wanted: Wanted<'_>,
        tried: &[NodeId],
        call: CallShape<'_>,
        now: Instant,
    ) -> Result<Lease, NoLease> {
        self.lease_among(&self.entries.load(), wanted, tried, Selection::ForLine { idle_local }, call, now)
    }

    /// Leases the owner of `session` among the peers that offer `wanted` and are not in `tried`.
    ///
    /// All balancers with the same candidates pick the same peer, regardless of load. A peer that is down, or ejected
    /// as broken or leaving, is skipped for the next in the session's rendezvous order.
    ///
    /// # Errors
    /// No peer is eligible. The error is [`NoLease::NotServing`] if an ejected peer was skipped, since that peer may
    /// own the session.
    pub fn lease_of_session(
        &self,
        session: &str,
        wanted: Wanted<'_>,
        tried: &[NodeId],
        now: Instant,
    ) -> Result<Lease, NoLease> {
        self.lease_owner(session, wanted, tried, CallShape::default(), now)
    }

    /// Leases like [`Self::lease_of_session`], for a call of a known size.
    pub(crate) fn lease_owner(
        &self,
        session: &str,
        wanted: Wanted<'_>,
        tried: &[NodeId],
        call: CallShape<'_>,
        now: Instant,
    ) -> Result<Lease, NoLease> {
        self.lease_among(&self.entries.load(), wanted, tried, Selection::BySession(session), call, now)
    }

    /// Leases `node`, if it can take the call, runs no predecessor, and its load is below `calls_max`.
    pub(crate) fn lease_node(
        &self,
        node: NodeId,
        calls_max: u32,
        wanted: Wanted<'_>,
        call: CallShape<'_>,
        now: Instant,
    ) -> Option<Lease> {
        let now = self.timestamp(now);
        let entries = self.entries.load();
        let entry = entries.iter().find(|entry| entry.candidate.node == node)?;
        let Entry { candidate, peer, .. } = entry;
        let has_room =
            !peer.is_excluded(now) && !peer.counts_as_full(now) && peer.load(now) < calls_max.into();
        let version = |it: &Candidate| it.default_version(wanted, it.find(wanted).1);
        let mut others = entries.iter().map(|entry| &entry.candidate).filter(|other| other.accepts_calls());
        let fits = candidate.accepts_calls()
            && candidate.fit(wanted) == Fit::Ready
            && others.all(|other| version(other) <= version(candidate));
        (fits && has_room && peer.try_acquire(false, now)).then(|| {
            let (context, model) = self.pick_context(&entries, wanted, call, now);
            self.grant(&Choice::of(entry, false, &context), &context, model)
        })
    }

    /// Returns whether `node` has the model but runs a release without structured output.
    pub(crate) fn ignores_schemas(
        &self,
        node: NodeId,
        model: &ModelName,
        version: Option<ModelVersion>,
    ) -> bool {
        let wanted = Wanted::ModelWithSchema(model, version);
        let entries = self.entries.load();
        let entry = entries.iter().find(|entry| entry.candidate.node == node);
        entry.is_some_and(|entry| entry.candidate.fit(wanted) == Fit::NoSchemas)
    }

    /// Leases like [`Self::lease`], but skips peers that count as full.
    ///
    /// Used after a busy response. A peer that was just busy would reject the call too, and in an overloaded cluster
    /// every call would use up all its attempts.
    pub(crate) fn lease_not_full(
        &self,
        wanted: Wanted<'_>,
        tried: &[NodeId],
        call: CallShape<'_>,
        now: Instant,
    ) -> Result<Lease, NoLease> {
        let selection =
            Selection::ByPolicy { skip_full: true, heard_since: 0, affinity: None, idle_local: None };
        self.lease_among(&self.entries.load(), wanted, tried, selection, call, now)
    }

    /// Leases like [`Self::lease_not_full`], among the peers that have responded since `since`.
    pub(crate) fn lease_responsive(
        &self,
        since: Instant,
        wanted: Wanted<'_>,
        tried: &[NodeId],
        call: CallShape<'_>,
        now: Instant,
    ) -> Result<Lease, NoLease> {
        let heard_since = self.timestamp(since);
        let selection =
            Selection::ByPolicy { skip_full: true, heard_since, affinity: None, idle_local: None };
        self.lease_among(&self.entries.load(), wanted, tried, selection, call, now)
    }

    /// Returns whether any peer outside `tried` could be leased.
    pub(crate) fn has_untried(&self, tried: &[NodeId], now: Instant) -> bool {
        let selection =
            Selection::ByPolicy { skip_full: false, heard_since: 0, affinity: None, idle_local: None };
        let entries = self.entries.load();
        let (mut context, _) =
            self.pick_context(&entries, Wanted::Anything, CallShape::default(), self.timestamp(now));
        self.choose(&entries, tried, selection, &mut context).is_some()
    }

    /// Picks a peer and acquires it. Every lease but that of a named peer goes through here.
    fn lease_among(
        &self,
        entries: &[Entry],
        wanted: Wanted<'_>,
        tried: &[NodeId],
        selection: Selection<'_>,
        call: CallShape<'_>,
        now: Instant,
    ) -> Result<Lease, NoLease> {
        let now = self.timestamp(now);
        let (mut context, model) = self.pick_context(entries, wanted, call, now);
        let skips_peers =
            !tried.is_empty() || matches!(selection, Selection::ByPolicy { skip_full: true, .. });
        if !skips_peers
            && let Some(choice) = &Choice::only(entries, &context)
            && choice.peer.entry.peer.try_acquire(false, now)
        {
            return Ok(self.grant(choice, &context, model));
        }
        loop {
            let Some(choice) = self.choose(entries, tried, selection, &mut context) else {
                let excluded = match selection {
                    Selection::ByPolicy { .. } | Selection::ForLine { .. } => None,
                    Selection::BySession(_) => affinity::excluded(entries, wanted, tried, now),
                };
                return Err(excluded.map_or_else(
                    || lease::no_lease(entries, wanted),
                    |entry| NoLease::NotServing {
                        reason: format!("{} is ejected after a failed call", entry.candidate.name),
                    },
                ));
            };
            // Fails if another thread has just taken the single probe of a probation. Then pick again.
            if choice.peer.entry.peer.try_acquire(choice.on_probation, now) {
                return Ok(self.grant(&choice, &context, model));
            }
        }
    }

    /// Picks a peer without acquiring it, and completes `context` for that.
    fn choose<'a>(
        &self,
        entries: &'a [Entry],
        tried: &[NodeId],
        selection: Selection<'_>,
        context: &mut PickContext<'_>,
    ) -> Option<Choice<'a>> {
        let now = context.now;
        let (skip_full, heard_since, affinity, idle_local) = match selection {
            Selection::ByPolicy { skip_full, heard_since, affinity, idle_local } => {
                (skip_full, heard_since, affinity, idle_local)
            }
            Selection::ForLine { idle_local } => (false, 0, None, idle_local),
            Selection::BySession(session) => {
                let (entry, on_probation) = affinity::choose(entries, session, context.wanted, tried, now)?;
                return Some(Choice::of(entry, on_probation, context));
            }
        };
        let Balancing { policy, slow_start, .. } = self.settings();
        let is_line = matches!(selection, Selection::ForLine { .. });
        let policy = if is_line { Policy::LeastLoad } else { policy };
        context.algorithm = Algorithm::of(policy, affinity, || self.next_random());
        context.slow_start = micros(slow_start);
        context.idle_local = idle_local.filter(|_| matches!(context.algorithm, Algorithm::LeastLoad));
        // A call that was already attempted is not risked as a probe.
        let may_risk = tried.is_empty() && affinity.is_none();
        let has_budget = self.last_probe.load(Relaxed) + CALLS_PER_PROBE <= self.leases.load(Relaxed);
        context.probe_rule =
            ProbeRule { is_ordinary: may_risk && !is_line, may_probe: may_risk && has_budget };
        let skip = |entry: &Entry, queued_calls| {
            tried.contains(&entry.candidate.node)
                || (skip_full && entry.peer.counts_as_full_without(queued_calls, now))
                || entry.peer.heard_at() < heard_since
        };
        choose::choose(entries, skip, context)
    }

    /// Records a pick whose peer has been acquired, and builds its lease.
    fn grant(
        &self,
        choice: &Choice<'_>,
        context: &PickContext<'_>,
        model: Option<Arc<ModelLatency>>,
    ) -> Lease {
        let PickContext { wanted, call, now, .. } = *context;
        let Entry { candidate, peer, .. } = choice.peer.entry;
        let sequence = self.leases.fetch_add(1, Relaxed) + 1;
        peer.set_last_leased(sequence);
        if choice.pass != 0 {
            peer.advance_pass(choice.pass);
            self.virtual_time.fetch_add(choice.time_step, Relaxed);
        }
        if choice.in_panic {
            self.panic_leases.fetch_add(1, Relaxed);
            self.panicked_at.fetch_max(now, Relaxed);
        }
        if let Some(replica) = choice.peer.replica.filter(|_| choice.is_probe) {
            self.last_probe.store(sequence, Relaxed);
            replica.expiry.back_off(now);
        }
        if choice.peer.score.transfer_us > 0.0 {
            peer.link_expiry.renew(now);
            peer.link_expiry.reset_backoff();
        }
        let predicted = choice.peer.score.shown(candidate.node);
        peer.predicted_us.fetch_add(predicted.run_us.into(), Relaxed);
        Lease {
            node: candidate.node,
            address: candidate.address,
            leased_at: now,
            peer: Arc::clone(peer),
            is_gateway: matches!(candidate.serves, Serves::Anything),
            is_load_optional: choice.is_load_optional,
            has_yielded: false,
            link_delay: Duration::ZERO,
            // Only a model that a peer serves gets an entry.
            latency: model.or_else(|| self.models.get_or_insert(wanted.model()?)),
            run: Run::begin(&choice.peer, call.size, now),
            predictions: Predictions {
                chosen: predicted,
                runner_up: choice.runner_up,
                probe: choice.is_probe,
            },
        }
    }

    /// Releases a lease and records the outcome of its attempt.
    pub fn report(&self, mut lease: Lease, outcome: Outcome, now: Instant) {
        let now = self.timestamp(now);
        if matches!(outcome, Outcome::Heard) {
            lease.record_no_result(now);
        }
        let peer = Arc::clone(&lease.peer);
        let (leased_at, predicted, explained_us) =
            (lease.leased_at, lease.time_at_peer(), lease.run.explained_us);
        let (latency, has_yielded, link_delay) = (lease.latency.take(), lease.has_yielded, lease.link_delay);
        // Release first, because the load that the peer reported no longer includes this call.
        drop(lease);
        match outcome {
            Outcome::Answered { load, took } => {
                let explained_us = explained_us.or(load.map(|load| load.call_us.into())).unwrap_or(0);
                let explained_us = explained_us.saturating_add(peer.round_trip_us());
                let relative_latency = latency
                    .and_then(|latency| latency.add(took.saturating_sub(link_delay), explained_us))
                    .filter(|_| !has_yielded);
                peer.on_success(Sample { load, took, relative_latency }, leased_at, now);
            }
            Outcome::Heard => peer.on_response(now),
            Outcome::Erred => {
                let failures = peer.on_error(leased_at, now);
                self.eject_if_failing(failures, &peer, leased_at, now);
            }
            Outcome::Full { load, retry_after } => {
                let wait = retry_after.unwrap_or(FULL_AFTER_BUSY_DEFAULT).min(FULL_AFTER_BUSY_MAX);
                peer.on_busy(load, now, now + micros(wait));
            }
            Outcome::Leaving => {
                peer.on_response(now);
                self.eject(&peer, EjectionReason::Leaving, leased_at, now);
            }
            Outcome::Late | Outcome::Overtaken | Outcome::Abandoned => {
                let model_p99 = latency.and_then(|latency| Some(latency.percentile(99)?.max(predicted)));
                let is_overdue = peer.is_overdue(model_p99, leased_at + micros(link_delay), now);
                // A caller that cancels early is no evidence against the peer.
                if matches!(outcome, Outcome::Abandoned) && !is_overdue {
                    return;
                }
                // Nor is a call whose time went to the link.
                if !is_overdue && !link_delay.is_zero() {
                    return peer.count_ended(matches!(outcome, Outcome::Late));
                }
                let failures = peer.on_timeout(model_p99, leased_at, now, now + micros(FULL_AFTER_SILENCE));
                // The statistics count every timeout, but a cancelled attempt only if its peer seems to hang.
                if failures.is_some() || matches!(outcome, Outcome::Late) {
                    peer.count_failure();
                }
                self.eject_if_failing(failures.unwrap_or(0), &peer, leased_at, now);
            }
            Outcome::Failed => {
                peer.on_broken(leased_at, now);
                self.eject(&peer, EjectionReason::Broken, leased_at, now);
            }
        }
        self.sweep(now);
    }

    /// Records that the peer of a pending attempt has stalled. It counts as full, so new calls prefer other peers.
    pub fn report_stall(&self, lease: &Lease, now: Instant) {
        let now = self.timestamp(now);
        lease.peer.on_stall(now, now + micros(FULL_AFTER_SILENCE));
    }

    /// Returns when any attempt last found the peer of `lease` stalled.
    pub(crate) fn stalled_at(&self, lease: &Lease) -> Option<Instant> {
        let at = lease.peer.stalled_at();
        (at != 0).then(|| self.started + Duration::from_micros(at))
    }

    /// Returns whether more than half of the peers that offer `wanted` were recently busy. Retrying a call that may
    /// have run would then add to the overload.
    pub(crate) fn is_overloaded(&self, wanted: Wanted<'_>, now: Instant) -> bool {
        let now = self.timestamp(now);
        let entries = self.entries.load();
        let serves = |entry: &&Entry| {
            let fit = entry.candidate.fit(wanted);
            entry.candidate.accepts_calls() && matches!(fit, Fit::Ready | Fit::OnDemand)
        };
        let mut serving = 0;
        let mut busy = 0;
        for entry in entries.iter().filter(serves) {
            serving += 1;
            busy += usize::from(entry.peer.was_busy(micros(OVERLOAD_WINDOW), now));
        }
        serving < 2 * busy
    }

    /// Returns a percentile of the recent latency of `model` over all peers, or `None` before its first response.
    #[must_use]
    pub fn model_latency(&self, model: &ModelName, percent: u64) -> Option<Duration> {
        self.models.get(model).and_then(|latency| latency.percentile(percent))
    }

    /// Returns the expected length of the response to a request of `bytes`, or 0 if none was ever large.
    pub(crate) fn response_bytes(&self, model: &ModelName, bytes: usize) -> usize {
        self.models.response_bytes(model, bytes)
    }

    /// Returns the length of the model's last request.
    pub(crate) fn last_request_bytes(&self, model: &ModelName) -> usize {
        self.models.get(model).map_or(0, |model| model.last_bytes.load(Relaxed) as usize)
    }

    /// Returns a call's predicted time on each node that could take it, unless no node has run its model.
    pub(crate) fn predictions(
        &self,
        wanted: Wanted<'_>,
        call: CallShape<'_>,
        now: Instant,
    ) -> Vec<PredictedTime> {
        let entries = self.entries.load();
        let (context, model) = self.pick_context(&entries, wanted, call, self.timestamp(now));
        let is_known = model.is_some_and(|model| model.sizes.cost_us(call.size).is_some());
        let serving = entries.iter().filter(|entry| {
            is_known
                && entry.candidate.accepts_calls()
                && matches!(entry.candidate.fit(wanted), Fit::Ready | Fit::OnDemand)
        });
        serving
            .map(|entry| Choice::of(entry, false, &context).peer.score.shown(entry.candidate.node))
            .collect()
    }

    /// Returns a candidate's name.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<String> {
        self.entries
            .load()
            .iter()
            .find(|entry| entry.candidate.node == node)
            .map(|entry| entry.candidate.name.to_string())
    }

    /// Returns the statistics of each candidate.
    #[must_use]
    pub fn statistics(&self, now: Instant) -> BTreeMap<NodeId, PeerStatistics> {
        let now = self.timestamp(now);
        let entries = self.entries.load();
        let calls: u64 = entries.iter().map(|entry| entry.peer.counts(now).calls()).sum();
        let slow_start = micros(self.settings().slow_start);
        let statistics = entries.iter().map(|Entry { candidate, peer, .. }| {
            let share = peer.counts(now).calls() * 100 / calls.max(1);
            let share = u8::try_from(share).unwrap_or(100);
            (candidate.node, PeerStatistics { share, ..peer.statistics(slow_start, now) })
        });
        statistics.collect()
    }

    /// Returns each candidate's load: this balancer's calls in flight, plus those of other callers as last reported.
    #[must_use]
    pub fn loads(&self, now: Instant) -> BTreeMap<NodeId, u64> {
        let now = self.timestamp(now);
        self.entries
            .load()
            .iter()
            .map(|Entry { candidate, peer, .. }| (candidate.node, peer.load(now)))
            .collect()
    }

    /// Returns the state of panic mode.
    #[must_use]
    pub fn panic(&self, now: Instant) -> Panic {
        let panicked_at = self.panicked_at.load(Relaxed);
        let is_on = panicked_at != 0 && self.timestamp(now) <= panicked_at + PANIC_REPORTED_FOR_US;
        Panic { is_on, leases: self.panic_leases.load(Relaxed) }
    }

    /// Returns the candidates of the last [`Self::update`].
    #[must_use]
    pub fn candidates(&self) -> Vec<Candidate> {
        self.entries.load().iter().map(|entry| entry.candidate.clone()).collect()
    }

    /// Ejects a peer whose consecutive failures have reached the limit. On probation the limit is one.
    fn eject_if_failing(&self, failures: u32, peer: &Peer, leased_at: u64, now: u64) {
        let at_limit = u32::from(self.settings().eject_failures.get()) <= failures;
        if at_limit || (failures > 0 && peer.is_on_probation()) {
            self.eject(peer, EjectionReason::Errors, leased_at, now);
        }
    }

    /// Ejects a peer for a time that doubles with each consecutive ejection.
    fn eject(&self, peer: &Peer, reason: EjectionReason, leased_at: u64, now: u64) {
        // Calls that fail together have one cause, and eject the peer only once.
        let Some(ejections) = peer.begin_ejection(reason, leased_at, now) else { return };
        let (shortest, longest) = self.settings().ejection_times();
        let time = backoff::exponential(shortest, ejections.saturating_sub(1), longest);
        // Jitter of ±20 %, so that gateways that lost a node together do not return to it together.
        let jittered = time.mul_f64(0.8 + 0.4 * self.random_fraction()).min(longest);
        peer.set_ejected_until(now + micros(jittered), now);
    }

    /// Returns the context of a pick that ignores the policy, and the entry of the call's model.
    fn pick_context<'a>(
        &self,
        entries: &[Entry],
        wanted: Wanted<'a>,
        call: CallShape<'a>,
        now: u64,
    ) -> (PickContext<'a>, Option<Arc<ModelLatency>>) {
        let model = wanted.model().and_then(|model| self.models.get(model));
        let cost_us = model.as_ref().and_then(|model| model.sizes.cost_us(call.size));
        let tickets = 100 * entries.len().max(1) as u64;
        let context = PickContext {
            algorithm: Algorithm::LeastLoad,
            wanted,
            call,
            cost_us: cost_us.unwrap_or(score::DEFAULT_COST_US),
            idle_local: None,
            probe_rule: ProbeRule::default(),
            now,
            slow_start: 0,
            ticket: mix(self.leases.load(Relaxed).wrapping_mul(GOLDEN_GAMMA)) % tickets,
            virtual_time: self.virtual_time.load(Relaxed),
        };
        (context, model)
    }

    /// Returns a random number in `[0, 1)` from the seeded generator.
    pub fn random_fraction(&self) -> f64 {
        (self.next_random() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Returns the next output of SplitMix64.
    fn next_random(&self) -> u64 {
        mix(self.rng_state.fetch_add(GOLDEN_GAMMA, Relaxed).wrapping_add(GOLDEN_GAMMA))
    }

    /// Converts `now` to microseconds since the start, plus one so that 0 can mean "never".
    fn timestamp(&self, now: Instant) -> u64 {
        micros(now.saturating_duration_since(self.started)) + 1
    }
}

/// Applies the SplitMix64 finaliser.
const fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// Saturates at half of `u64::MAX`, so that adding a time to the result cannot overflow.
fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX / 2)
}
