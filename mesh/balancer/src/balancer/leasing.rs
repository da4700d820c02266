//! The ways to get a lease: by the policy, for an inspection, for a session, or of a given peer.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use lineside_wire::NodeId;

use super::{
    Balancer, Balancing, CallShape, Entry, GOLDEN_GAMMA, Lease, NoLease, Policy, affinity,
    choose::{self, Algorithm, Choice, PickContext},
    lease, micros, mix,
    models::ModelLatency,
    probes::{CALLS_PER_PROBE, ProbeRule},
    run::Run,
    score,
};
use crate::{
    Predictions,
    candidate::{Candidate, Fit, Serves, Wanted},
};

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
    pub(crate) fn lease_for(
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
            !entry.is_excluded(wanted, now) && !peer.counts_as_full(now) && peer.load(now) < calls_max.into();
        let version = |it: &Candidate| it.default_version(wanted, it.find(wanted).1);
        let mut others = entries.iter().map(|entry| &entry.candidate).filter(|other| other.accepts_calls());
        let fits = candidate.accepts_calls()
            && candidate.fit(wanted) == Fit::Ready
            && others.all(|other| version(other) <= version(candidate));
        (fits && has_room && peer.try_acquire(false, now))
            .then(|| self.grant_given(&entries, entry, false, (wanted, call), now))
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
        let mut context =
            self.pick_context(&entries, Wanted::Anything, None, CallShape::default(), self.timestamp(now));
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
        let model = self.model_in_use(entries, wanted, now);
        let mut context = self.pick_context(entries, wanted, model.as_ref(), call, now);
        let skips_peers =
            !tried.is_empty() || matches!(selection, Selection::ByPolicy { skip_full: true, .. });
        if !skips_peers
            && let Some(choice) = &Choice::only(entries, &context)
            && choice.peer.entry.peer.try_acquire(false, now)
        {
            return Ok(self.grant(choice, &context));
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
                return Ok(self.grant(&choice, &context));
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

    /// Builds the lease of a given peer, which has been acquired.
    pub(super) fn grant_given(
        &self,
        entries: &[Entry],
        entry: &Entry,
        on_probation: bool,
        (wanted, call): (Wanted<'_>, CallShape<'_>),
        now: u64,
    ) -> Lease {
        let model = self.model_in_use(entries, wanted, now);
        let context = self.pick_context(entries, wanted, model.as_ref(), call, now);
        self.grant(&Choice::of(entry, on_probation, &context), &context)
    }

    /// Records a pick whose peer has been acquired, and builds its lease.
    fn grant(&self, choice: &Choice<'_>, context: &PickContext<'_>) -> Lease {
        let PickContext { model, call, now, .. } = *context;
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
            latency: model.cloned(),
            run: Run::begin(&choice.peer, call.size, now),
            predictions: Predictions {
                chosen: predicted,
                runner_up: choice.runner_up,
                probe: choice.is_probe,
            },
        }
    }

    /// Returns the entry of the call's model, and creates it if a peer serves the model.
    pub(super) fn model_in_use(
        &self,
        entries: &[Entry],
        wanted: Wanted<'_>,
        now: u64,
    ) -> Option<Arc<ModelLatency>> {
        let name = wanted.model()?;
        let create = || {
            entries.iter().find(|entry| entry.candidate.fit(wanted) != Fit::Unknown)?;
            let model = self.models.get_or_insert(name)?;
            for entry in entries {
                let replicas = &entry.replicas[entry.candidate.versions_of(name)];
                replicas.iter().for_each(|replica| replica.apply_warm_up(&model.sizes));
            }
            Some(model)
        };
        self.models.get(name).or_else(create).inspect(|model| model.used_at.store(now, Relaxed))
    }

    /// Returns the context of a pick that ignores the policy.
    pub(super) fn pick_context<'a>(
        &self,
        entries: &[Entry],
        wanted: Wanted<'a>,
        model: Option<&'a Arc<ModelLatency>>,
        call: CallShape<'a>,
        now: u64,
    ) -> PickContext<'a> {
        let cost_us = model.and_then(|model| model.sizes.cost_us(call.size));
        let tickets = 100 * entries.len().max(1) as u64;
        PickContext {
            algorithm: Algorithm::LeastLoad,
            wanted,
            model,
            call,
            cost_us: cost_us.unwrap_or(score::DEFAULT_COST_US),
            idle_local: None,
            probe_rule: ProbeRule::default(),
            now,
            slow_start: 0,
            ticket: mix(self.leases.load(Relaxed).wrapping_mul(GOLDEN_GAMMA)) % tickets,
            virtual_time: self.virtual_time.load(Relaxed),
        }
    }
}
