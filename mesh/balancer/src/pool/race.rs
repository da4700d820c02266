//! Drives one inference: retries failed attempts, and races a second attempt against a stalled or slow one.
//!
//! ```text
//!   attempt ─┬─ response ──> done; any other attempt is cancelled
//!            ├─ failure ───> History: reroute, retry, wait for the other attempt, or fail
//!            ├─ alarm ─────> StallDetector, HedgeTimers: wait, add an attempt, or replace this one
//!            └─ deadline ──> timeout
//! ```
//!
//! [`History`] and [`StallDetector`] make the decisions. All timeouts of a call share one [`Alarm`], which registers no
//! timer if the response is immediate.

mod head_start;

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use futures_util::future::BoxFuture;
use lineside_mesh::{CallFailure, Demand, Destination, Outbound, PartialCall, Transfer};
use lineside_wire::{CallContext, Executed, InferParams, NodeId, method};
use tokio::time::Instant;
use tracing::{Instrument, debug, debug_span};

use super::{
    DEADLINE_GRACE, Pool, STALL_AFTER_MIN, Tries, decode_reply, destination,
    in_flight::{Attempt, AttemptResult, InFlight},
    link_watch::{LINK_CHECK_INTERVAL, LinkWatch},
    micros, own_load,
};
use crate::{
    Alarm, Outcome, Wanted,
    attempt_record::outcome_of,
    balancer::Lease,
    budget::Why,
    call::{CallError, InferCall, InferReply},
    failover::{
        HedgeTimers, History, Intervention, Liveness, Next, REDIAL_AFTER, StallDetector, StallTimeouts,
        intervention,
    },
    transit::Transit,
    transport::Transport,
};

/// The driver's next action after an event.
enum Step {
    /// Wait for the next event.
    Wait,
    /// Start an attempt on the leased peer.
    Begin(Lease, Why),
    /// Retry after this delay.
    Backoff(Duration),
    /// End the call.
    Done(Result<InferReply, CallError>),
}

/// The state of one call across its attempts.
struct Race<'a, T> {
    pool: &'a Pool<T>,
    tries: &'a Tries,
    call: &'a InferCall,
    transit: Option<&'a Transit>,
    demand: Option<Box<Demand>>,
    /// What a head start has sent to the first attempt's peer.
    partial: Option<Box<PartialCall>>,
    history: History,
    stall_timeouts: Option<StallTimeouts>,
    /// The deadline plus its grace period.
    expires_at: Instant,
    timers: HedgeTimers,
    /// Whether a concurrent attempt has been denied. The denial is counted once, but the attempt is requested again,
    /// because a call whose peer hangs would otherwise time out.
    is_denied: bool,
    /// The leases of attempts whose model failed. They count against their peers only if another peer succeeds.
    model_failures: Vec<Lease>,
}

/// Runs one call.
pub(super) async fn run<T: Transport>(
    pool: &Pool<T>,
    tries: Arc<Tries>,
    call: &InferCall,
    transit: Option<&Transit>,
) -> Result<InferReply, CallError> {
    let now = Instant::now();
    pool.budget.deposit(now.into_std());
    let mut race = Race::new(pool, &tries, call, transit, now);
    let mut in_flight = InFlight::new(&pool.balancer);
    let mut alarm = Alarm::default();
    match if race.demand.is_some() {
        race.lease_after_head_start(now)
    } else {
        race.next_lease(Why::First, now)
    } {
        Step::Begin(lease, why) => in_flight.add(race.start(lease, why, now)),
        Step::Done(result) => return result,
        Step::Wait | Step::Backoff(_) => unreachable!("`next_lease` begins an attempt or ends the call"),
    }
    loop {
        let wake = race.next_wake(&mut in_flight);
        // Poll the attempts first, so that a response wins over an expired timer.
        let mut step = poll_fn(|cx| match in_flight.poll(cx) {
            Poll::Ready((attempt, Ok(reply))) => Poll::Ready(race.on_response(*attempt, reply, &in_flight)),
            Poll::Ready((attempt, Err(failure))) => {
                Poll::Ready(race.on_failure(*attempt, failure, &mut in_flight))
            }
            Poll::Pending => alarm.poll(wake, cx).map(|()| race.on_alarm(&mut in_flight)),
        })
        .await;
        if let Step::Backoff(backoff) = step {
            let until = Instant::now() + backoff;
            poll_fn(|cx| alarm.poll(until, cx)).await;
            step = race.next_lease(Why::Repeat, Instant::now());
        }
        match step {
            Step::Begin(lease, why) => in_flight.add(race.start(lease, why, Instant::now())),
            Step::Wait | Step::Backoff(_) => {}
            Step::Done(result) => {
                race.finish(&mut in_flight, result.is_ok());
                return result;
            }
        }
    }
}

impl<'a, T: Transport> Race<'a, T> {
    fn new(
        pool: &'a Pool<T>,
        tries: &'a Tries,
        call: &'a InferCall,
        transit: Option<&'a Transit>,
        now: Instant,
    ) -> Self {
        let stall_timeouts = tries.stall_after.map(|stall_after| StallTimeouts {
            stall_after: stall_after.max(STALL_AFTER_MIN),
            quiet_max: pool.transport.quiet_max(),
        });
        Self {
            pool,
            tries,
            call,
            transit,
            demand: pool.demand(call, transit.map_or(0, |transit| transit.caller), now),
            partial: None,
            history: History::new(&call.context, tries.attempts_max),
            stall_timeouts,
            expires_at: call.deadline,
            timers: HedgeTimers::default(),
            is_denied: false,
            model_failures: Vec::new(),
        }
    }

    const fn wanted(&self) -> Wanted<'a> {
        Wanted::Model(&self.call.params.model, self.call.params.version)
    }

    /// Leases a peer while no attempt is in flight. Ends the call if no time or no peer is left.
    fn next_lease(&self, why: Why, now: Instant) -> Step {
        if self.call.deadline <= now {
            return Step::Done(Err(self.history.timeout_error(Executed::No)));
        }
        let leased = self.pool.with_call_shape(self.call, self.demand.as_deref(), now, |shape| {
            self.pool.lease(self.call, &self.history, why == Why::Repeat, shape, now)
        });
        match leased {
            Ok(lease) => Step::Begin(lease, why),
            Err(no_lease) => Step::Done(Err(self.history.clone().no_peer_error(&self.call.params, no_lease))),
        }
    }

    /// Starts an attempt, in this process if the peer is the local node.
    fn start(&mut self, lease: Lease, why: Why, now: Instant) -> Box<Attempt<'a>> {
        let to = destination(&lease);
        let attempt = self.history.begin(to.node);
        self.pool.budget.counters().count_attempt(why);
        let left = self.call.deadline.saturating_duration_since(now);
        // The grace period is at most a quarter of the time left, so that a short deadline is not overrun by much.
        self.expires_at = self.call.deadline + DEADLINE_GRACE.min(left / 4);
        if why == Why::First {
            let hedge = self.tries.hedge_delay(self.call, &self.pool.balancer);
            self.timers = HedgeTimers::new(hedge, lease.is_gateway, now.into_std());
        }
        let span =
            debug_span!("try", model = %self.call.params.model, node = %to.node, attempt, why = why.name());
        let call = self.call;
        let (timeout_us, is_load_optional) = (Some(micros(left)), lease.is_load_optional);
        let context = CallContext { timeout_us, attempt, is_load_optional, ..call.context.clone() };
        let own = self.pool.own_node.as_ref().filter(|own| own.node() == to.node);
        let mut is_released = None;
        let (future, stall, link) =
            match own.and_then(|own| own.infer(&call.params, &call.payload, &context)) {
                // An in-process call has no connection that could stall.
                Some(future) => (future, StallDetector::new(None, None, now.into_std()), None),
                None if self.partial.is_some() => self.complete_partial(to, now),
                None => {
                    let signs = self.stall_timeouts.and_then(|_| self.pool.transport.signs(to));
                    let link =
                        self.pool.transport.link(to.node).map(|link| {
                            LinkWatch::new(link, self.demand.as_deref().copied().map(Transfer::new))
                        });
                    let transfer = link.as_ref().and_then(|link| link.transfer.clone());
                    let mut future = self.send(to, context, transfer);
                    if self.history.saw_outage() {
                        let (pool, is_released) =
                            (self.pool, Arc::clone(is_released.insert(Arc::<AtomicBool>::default())));
                        future = Box::pin(async move {
                            pool.ping(to).await?;
                            is_released.store(true, Relaxed);
                            future.await
                        });
                    }
                    (future, StallDetector::new(self.stall_timeouts, signs, now.into_std()), link)
                }
            };
        Box::new(Attempt {
            future: future.instrument(span),
            lease,
            why,
            started_at: now,
            stall,
            is_released,
            link,
            transit: self.transit,
        })
    }

    /// Sends an attempt over the network.
    fn send(
        &self,
        to: Destination,
        context: CallContext,
        transfer: Option<Arc<Transfer>>,
    ) -> BoxFuture<'a, AttemptResult> {
        let (transport, InferCall { params, payload, .. }) = (&self.pool.transport, self.call);
        Box::pin(async move {
            let outbound = Outbound { method: method::INFER, context, params, payload: payload.clone() };
            let reply = match transfer {
                Some(transfer) => Box::pin(transport.call_queued(to, outbound, transfer)).await?,
                None => transport.call(to, outbound).await?,
            };
            decode_reply(reply, to.node).map_err(|reason| CallFailure::Invalid { node: to.node, reason })
        })
    }

    /// Returns the earliest of the call's timeouts.
    fn next_wake(&self, in_flight: &mut InFlight<'_>) -> Instant {
        let earlier = |wake: Instant, at: Option<_>| at.map_or(wake, |at| wake.min(Instant::from_std(at)));
        let link_check = self.demand.as_ref().map(|_| (Instant::now() + LINK_CHECK_INTERVAL).into_std());
        in_flight
            .iter_mut()
            .map(|attempt| attempt.stall.next_check())
            .fold(earlier(earlier(self.expires_at, link_check), self.timers.next()), earlier)
    }

    fn on_failure(
        &mut self,
        attempt: Attempt<'_>,
        failure: CallFailure,
        in_flight: &mut InFlight<'_>,
    ) -> Step {
        let why = attempt.why;
        debug!(model = %self.call.params.model, attempt = self.history.attempts(), %failure, "attempt failed");
        self.timers = HedgeTimers::default();
        let has_died = matches!(failure, CallFailure::Lost { died: true, .. });
        let left = self.call.deadline.saturating_duration_since(Instant::now());
        let jitter = self.pool.balancer.random_fraction();
        let is_link_full = attempt.link.as_ref().is_some_and(LinkWatch::is_rejected);
        attempt.record_failure(if is_link_full { "LINK_BUSY" } else { outcome_of(&failure) });
        let next = if is_link_full {
            // The lease is dropped without a report: the peer has not seen the call, and has room for small ones.
            let next = self.history.on_link_full(failure, attempt.lease.is_gateway);
            drop(attempt.lease);
            next
        } else {
            let (outcome, next) = self.history.on_failure(failure, !in_flight.is_empty(), left, jitter);
            match outcome {
                // `finish` reports this lease, once it is known whether another peer succeeds.
                Outcome::Erred => self.model_failures.push(attempt.lease),
                outcome => self.pool.report(attempt.lease, outcome),
            }
            next
        };
        match next {
            Next::GiveUp(error) => Step::Done(Err(error)),
            Next::Wait => Step::Wait,
            Next::Reroute if in_flight.is_empty() => self.reroute(left),
            Next::Reroute => {
                if why == Why::Slow {
                    // The second attempt ran nothing, and the first is still overdue.
                    self.timers = HedgeTimers::expired(Instant::now().into_std());
                }
                self.intervene(in_flight)
            }
            Next::Retry { .. } if !self.try_retry(Why::Repeat, has_died) => self.give_up(),
            Next::Retry { backoff: Duration::ZERO } => self.next_lease(Why::Repeat, Instant::now()),
            Next::Retry { backoff } => Step::Backoff(backoff),
            // Lease first, so that no budget is spent if there is no other peer.
            Next::RetryElsewhere => match self.next_lease(Why::Opinion, Instant::now()) {
                Step::Begin(..) if !self.try_retry(Why::Opinion, false) => self.give_up(),
                step => step,
            },
        }
    }

    /// Continues a call whose only attempt ran nothing.
    fn reroute(&self, left: Duration) -> Step {
        // A route keeps the rest of the time for its targets.
        let may_redial = self.history.may_redial(left)
            && !self.call.params.parameters.contains_key(InferParams::QUEUE_TIMEOUT);
        match self.next_lease(Why::Moved, Instant::now()) {
            Step::Begin(..) if !self.pool.try_reroute(&self.history) => {
                Step::Done(Err(self.history.clone().denied(&self.call.params)))
            }
            Step::Done(_) if may_redial && self.try_retry(Why::Repeat, false) => Step::Backoff(REDIAL_AFTER),
            step => step,
        }
    }

    fn give_up(&self) -> Step {
        Step::Done(Err(self.history.clone().give_up(&self.call.params)))
    }

    /// Returns whether an attempt is still unsent. Its connection may have opened since the last stall check.
    fn is_unsent(&self, attempt: &Attempt<'_>) -> bool {
        let connected = || self.pool.transport.signs(destination(&attempt.lease)).is_some();
        attempt.is_released.as_ref().is_some_and(|is_released| !is_released.load(Relaxed))
            || attempt.link.as_ref().is_some_and(LinkWatch::is_waiting)
            || (attempt.stall.liveness() == Liveness::Unsent && !connected())
    }

    fn on_response(&self, mut attempt: Attempt<'_>, mut reply: InferReply, in_flight: &InFlight<'_>) -> Step {
        let now = Instant::now();
        let took = now - attempt.started_at;
        attempt.settle_link_time(took, &reply.report);
        let Attempt { mut lease, why, .. } = attempt;
        let parameters = &mut reply.result.parameters;
        lease.has_yielded =
            !parameters.is_empty() && parameters.remove(lineside_wire::InferResult::YIELDED).is_some();
        if let Some(transit) = self.transit {
            transit.set_predictions(lease.predictions);
        }
        let (balancer, now) = (&self.pool.balancer, now.into_std());
        let rows = self.call.params.inputs.first().and_then(|input| input.shape.first().copied());
        let request = (self.call.payload.length(), rows.unwrap_or(1));
        balancer.record_response(&mut lease, request, (reply.payload.len(), &reply.report), now);
        let load = own_load(&reply.report, lease.node());
        balancer.report(lease, Outcome::Answered { load, took }, now);
        if why == Why::Hedge && !in_flight.is_empty() {
            self.pool.budget.counters().hedges_won.increment();
        }
        // A gateway reports its own attempts. Add those made at other peers.
        reply.report.attempts =
            reply.report.attempts.saturating_add(self.history.attempts().saturating_sub(1));
        Step::Done(Ok(reply))
    }

    fn on_alarm(&mut self, in_flight: &mut InFlight<'_>) -> Step {
        let now = Instant::now();
        let pool = self.pool;
        in_flight.iter_mut().for_each(|attempt| attempt.discount_link_time(&mut self.timers, now));
        if self.expires_at <= now {
            let unsent = in_flight.iter_mut().all(|attempt| self.is_unsent(attempt));
            let executed = if unsent { Executed::No } else { Executed::Maybe };
            while let Some(attempt) = in_flight.pop("TIMEOUT") {
                pool.report(attempt.lease, Outcome::Late);
            }
            return Step::Done(Err(self.history.timeout_error(executed)));
        }
        for Attempt { lease, stall, .. } in in_flight.iter_mut() {
            if stall.next_check().is_none_or(|at| now.into_std() < at) {
                continue;
            }
            let signs = pool.transport.signs(destination(lease));
            if stall.check(signs, pool.balancer.stalled_at(lease), now.into_std()) {
                debug!(model = %self.call.params.model, node = %lease.node(), "peer stalled");
                pool.balancer.report_stall(lease, now.into_std());
                self.history.on_stall();
                pool.budget.counters().stalls.increment();
            }
        }
        self.intervene(in_flight)
    }

    /// Starts a second attempt, if one is due and another peer can take it.
    fn intervene(&mut self, in_flight: &mut InFlight<'_>) -> Step {
        let now = Instant::now();
        if in_flight.only().is_none() {
            // An expired timer that stayed armed would fire in a busy loop.
            self.timers = HedgeTimers::default();
        }
        let stuck = || in_flight.iter().find(|attempt| self.is_stuck(attempt));
        let Some(only) = in_flight.only().or_else(stuck) else { return Step::Wait };
        let liveness = match only.stall.liveness() {
            Liveness::Unsent if !self.is_unsent(only) => Liveness::Alive,
            Liveness::Stalled if self.is_unsent(only) => Liveness::Unsent,
            liveness => liveness,
        };
        self.timers.resolve(|| only.lease.model_tail_latency(), now.into_std());
        let action = intervention(&self.history, liveness, &mut self.timers, now.into_std());
        if self.call.deadline <= now {
            return Step::Wait;
        }
        let why = match action {
            Intervention::Wait => return Step::Wait,
            Intervention::Replace => Why::Moved,
            Intervention::Race(why) => why,
        };
        let balancer = &self.pool.balancer;
        let wanted = self.wanted();
        let tried = self.history.tried();
        let alternative = self.pool.with_call_shape(self.call, self.demand.as_deref(), now, |shape| {
            let now = now.into_std();
            // The same outage may have silenced other peers, so prefer those that have responded since.
            let responsive = balancer.lease_responsive(only.stall.last_activity(), wanted, tried, shape, now);
            responsive.or_else(|_| {
                if self.call.context.is_line() {
                    balancer.lease_for_line(None, wanted, tried, shape, now)
                } else {
                    balancer.lease_not_full(wanted, tried, shape, now)
                }
            })
        });
        match alternative {
            Ok(_) if action == Intervention::Replace && !self.pool.try_reroute(&self.history) => {}
            Ok(lease) if action == Intervention::Replace => {
                self.cancel_unsent(in_flight, only.lease.node());
                return Step::Begin(lease, why);
            }
            Ok(lease) if self.try_withdraw(why, false) => return Step::Begin(lease, why),
            Ok(_) if !self.is_denied => {
                self.is_denied = true;
                self.pool.budget.counters().refused.increment();
            }
            Ok(_) | Err(_) => {}
        }
        // A stall needs no such timer, because its check is periodic.
        if why == Why::Slow {
            self.timers.postpone(now.into_std());
        }
        Step::Wait
    }

    /// Returns whether an attempt is still unsent, and its peer has shown no sign of life in time.
    fn is_stuck(&self, attempt: &Attempt<'_>) -> bool {
        attempt.stall.liveness() != Liveness::Alive && self.is_unsent(attempt)
    }

    /// Cancels the attempt at `node`. The caller has checked that it is unsent.
    fn cancel_unsent(&mut self, in_flight: &mut InFlight<'_>, node: NodeId) {
        if let Some(attempt) = in_flight.pop_if("UNSENT", |attempt| attempt.lease.node() == node) {
            let Attempt { lease, started_at, .. } = *attempt;
            let reason = format!("no connection within {:?}", started_at.elapsed());
            let unsent = CallFailure::Lost { node: lease.node(), sent: false, died: false, reason };
            // Ignore the outcome, which would eject the peer: a slow handshake may still succeed.
            let (_, _) = self.history.on_failure(unsent, false, Duration::ZERO, 0.0);
            self.pool.balancer.report_stall(&lease, Instant::now().into_std());
            self.pool.report(lease, Outcome::Late);
        }
    }

    /// Takes a retry or a hedge from the budget, unless the cluster is overloaded.
    ///
    /// Overload is ignored if the peer's process `has_died`: its work is lost, so a retry adds no load. A call with
    /// line priority ignores it too, since it waits for no other work.
    fn try_withdraw(&self, why: Why, has_died: bool) -> bool {
        let now = Instant::now().into_std();
        let budget = &self.pool.budget;
        (has_died || self.call.context.is_line() || !self.pool.balancer.is_overloaded(self.wanted(), now))
            && if why == Why::Hedge { budget.withdraw_hedge(now) } else { budget.withdraw_retry(now) }
    }

    /// Calls [`Self::try_withdraw`], and counts a denial.
    fn try_retry(&self, why: Why, has_died: bool) -> bool {
        let allowed = self.try_withdraw(why, has_died);
        if !allowed {
            self.pool.budget.counters().refused.increment();
        }
        allowed
    }

    /// Cancels the remaining attempts, and reports all outstanding leases to the balancer.
    fn finish(&mut self, in_flight: &mut InFlight<'_>, succeeded: bool) {
        while let Some(attempt) = in_flight.pop("OVERTAKEN") {
            let stalled = attempt.stall.liveness() == Liveness::Stalled;
            self.pool.report(attempt.lease, if stalled { Outcome::Late } else { Outcome::Overtaken });
        }
        for lease in self.model_failures.drain(..) {
            let outcome = if succeeded { Outcome::Erred } else { Outcome::Heard };
            if succeeded {
                self.pool.budget.counters().overruled.increment();
            }
            self.pool.report(lease, outcome);
        }
    }
}
