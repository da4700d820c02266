//! The retry policy: decides what follows a failed attempt.
//!
//! Pure: the decision depends only on the failure, the call's history and the time left.
//!
//! | Failure | Executed | Action |
//! |---|---|---|
//! | Draining, unreachable, model missing or not ready | No | Reroute at once to an untried peer |
//! | Busy | No | Reroute at once to an untried peer that does not count as full |
//! | The link would deliver it too late | No | The same, but the peer does not count as full |
//! | Still not connected, or waiting for the link of a stalled peer | No | Cancel the attempt, and reroute to an untried peer |
//! | Connection lost, or internal error | Maybe | Retry once, after a short backoff |
//! | The peer's process died | Maybe | Retry once, without backoff |
//! | A second peer's process died | Maybe | Fail as not retryable: the request may be the cause |
//! | The peer of a retry does not respond to its ping | No | Reroute to an untried peer |
//! | The peer stalled | Maybe | Start a concurrent attempt; the first response wins |
//! | The model failed | Yes | Retry once on another peer, to distinguish bad input from a bad peer |
//! | Too large for the node's memory | – | Reroute at once to an untried peer, which may have more |
//! | Invalid request | – | Fail: every peer would reject it |
//! | Deadline exceeded | – | Fail |
//!
//! The limit on attempts (three by default) counts runs and busy responses. Other attempts ran nothing to its end, and
//! beyond the limit they draw on the retry budget. Once a peer has been lost or has stalled, the next one must respond to
//! a ping before it gets the call. After a connection was lost in silence, its peer may be dialled again.
//!
//! At most two attempts may have run the
//! model. If one of two concurrent attempts is lost, the call waits for the other. While more than half of the peers
//! that could serve a call are busy, it is neither retried nor hedged, unless its peer's process died.
//!
//! # Sessions
//!
//! A call of a session belongs to the peer that holds its state. It is never retried once it may have run, and two
//! failures are handled differently:
//!
//! - Busy: fail. No other peer has the state, and starting anew elsewhere would fork the session.
//! - State not found: reroute to the next peer in the session's order, where the session may have begun before the
//!   current owner joined. The state is reported lost only when no peer has it.
//!
//! A call that carries its own state names no session, and is retried like any other.
//!
//! # Text generation
//!
//! Once a generation has produced tokens, busy nodes do not make it fail: it retries them until its timeout.

mod attempt_failure;
mod stall;
#[cfg(test)]
mod tests;

use std::{num::NonZeroU8, time::Duration};

use lineside_mesh::CallFailure;
use lineside_wire::{CallContext, Executed, InferParams, NodeId};
use smallvec::SmallVec;

use crate::{Outcome, balancer::NoLease, call::CallError};
pub(crate) use attempt_failure::call_error;
use attempt_failure::{AttemptFailure, poison_error};
pub(crate) use stall::{HedgeTimers, Intervention, Liveness, StallDetector, StallTimeouts, intervention};

/// The most attempts of one call that may have run the model. A third would most likely fail like the first two.
const RUNS_MAX: u8 = 2;

/// After this many processes have died while running a call, the call is presumed to be the cause. A single crash could
/// have any cause.
const CRASHES_MAX: u8 = 2;

/// The default limit on attempts. The balancer avoids peers that are known to be full or down, so a third rejection
/// means that the cluster is overloaded, and more attempts would add to its load.
pub(crate) const ATTEMPTS_MAX: NonZeroU8 = NonZeroU8::new(3).expect("3 is not 0");

/// The longest backoff before a retry. Full jitter keeps calls that failed together from retrying together.
const BACKOFF: Duration = Duration::from_millis(10);

/// The pause before peers are dialled again, after all connections were lost in silence. Their addresses may have changed.
pub(crate) const REDIAL_AFTER: Duration = Duration::from_millis(500);

/// The retry hint for the caller if no busy peer gave one.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The most peers that an error's reason names.
const REASONS_MAX: usize = 3;

/// The action after a failed attempt.
#[derive(Clone, Debug)]
pub(crate) enum Next {
    /// Nothing ran: send the call to an untried peer at once.
    Reroute,
    /// The call may have run: retry after the backoff, if the retry budget allows.
    Retry { backoff: Duration },
    /// The model failed: retry once on another peer, if the retry budget allows.
    RetryElsewhere,
    /// Wait for the concurrent attempt.
    Wait,
    /// The call has failed.
    GiveUp(CallError),
}

/// The retry state of one call.
#[derive(Clone, Debug)]
pub(crate) struct History {
    /// Whether the call belongs to a session. Such a call may change state on its node, and nodes do not deduplicate by
    /// idempotency key, so it is resent only if nothing ran.
    has_session: bool,
    attempts_max: NonZeroU8,
    tried: SmallVec<NodeId, 1>,
    attempts: u8,
    /// Attempts that ran nothing to its end, and do not count towards the limit.
    refunded: u8,
    /// Whether a peer was lost or has stalled. The same cause may have struck others.
    saw_outage: bool,
    /// Whether a connection was lost although its peer's process may live.
    saw_silence: bool,
    /// Attempts that may have run the model.
    runs: u8,
    /// Attempts during which the peer's process died.
    crashes: u8,
    /// Attempts that were rejected as busy.
    busy: usize,
    /// The shortest retry hint of the busy peers.
    retry_after: Option<Duration>,
    /// What the last busy peer said.
    busy_reason: String,
    /// The last rejection by a node's link. It says more than that the node is busy.
    link_full: Option<Box<CallError>>,
    /// The error of the last node that had too little memory for the input.
    too_large: Option<Box<CallError>>,
    /// Attempts at peers without the model.
    not_found: usize,
    /// Why peers were unavailable, for at most [`REASONS_MAX`] of them.
    reasons: Vec<String>,
    reasons_omitted: usize,
    /// The error of the last attempt whose response was lost.
    broken: Option<CallError>,
    /// The error of the last peer that did not have the session's state.
    no_state: Option<CallError>,
    /// The first model failure. It is more informative than any later error, and takes precedence.
    model_failed: Option<CallError>,
}

impl History {
    /// Creates the state of a call before its first attempt.
    #[must_use]
    pub(crate) fn new(context: &CallContext, attempts_max: NonZeroU8) -> Self {
        Self {
            attempts_max,
            has_session: context.session.is_some(),
            tried: SmallVec::new(),
            attempts: 0,
            refunded: 0,
            saw_outage: false,
            saw_silence: false,
            runs: 0,
            crashes: 0,
            busy: 0,
            retry_after: None,
            busy_reason: String::new(),
            link_full: None,
            too_large: None,
            not_found: 0,
            reasons: Vec::new(),
            reasons_omitted: 0,
            broken: None,
            no_state: None,
            model_failed: None,
        }
    }

    /// Returns the peers attempted so far, including those with an attempt in flight.
    #[must_use]
    pub(crate) fn tried(&self) -> &[NodeId] {
        &self.tried
    }

    /// Returns whether a peer has rejected the call as busy.
    #[must_use]
    pub(crate) const fn saw_busy(&self) -> bool {
        self.busy > 0
    }

    /// Returns whether a peer lacked the model, or could not be reached.
    #[must_use]
    pub(crate) const fn saw_unavailable(&self) -> bool {
        self.not_found > 0 || !self.reasons.is_empty()
    }

    /// Returns whether a node had too little memory for the call.
    #[must_use]
    pub(crate) const fn saw_too_large(&self) -> bool {
        self.too_large.is_some()
    }

    /// Returns whether the next peer must respond to a ping before it gets the call.
    #[must_use]
    pub(crate) const fn saw_outage(&self) -> bool {
        self.saw_outage
    }

    /// Records that the peer of an attempt in flight has stalled.
    pub(crate) const fn on_stall(&mut self) {
        self.saw_outage = true;
    }

    /// Returns whether the next attempt exceeds the limit, and is possible only because others ran nothing.
    #[must_use]
    pub(crate) const fn is_beyond_limit(&self) -> bool {
        self.attempts_max.get() <= self.attempts
    }

    /// Returns whether the peers may be dialled again once all have been tried.
    #[must_use]
    pub(crate) fn may_redial(&self, left: Duration) -> bool {
        self.saw_silence && self.may_retry() && !self.saw_busy() && REDIAL_AFTER < left
    }

    /// Returns the error of a call that the retry budget keeps from an untried peer, which might have run it.
    #[must_use]
    pub(crate) fn denied(mut self, params: &InferParams) -> CallError {
        self.reasons.extend(self.too_large.take().map(|error| error.to_string()));
        self.reasons.push("the retry budget allows no further attempt".to_owned());
        self.give_up(params)
    }

    /// Returns the number of attempts started.
    #[must_use]
    pub(crate) const fn attempts(&self) -> u8 {
        self.attempts
    }

    /// Returns whether a second attempt may start while one is in flight.
    #[must_use]
    pub(crate) const fn may_hedge(&self) -> bool {
        // The attempt in flight is not in `runs` yet, so both it and the new one must fit.
        !self.has_session && self.runs + 2 <= RUNS_MAX && !self.is_exhausted()
    }

    /// Returns whether the model may run once more.
    const fn may_retry(&self) -> bool {
        !self.has_session && self.runs < RUNS_MAX && !self.is_exhausted()
    }

    /// Returns whether an unsent attempt may be cancelled in favour of another peer.
    #[must_use]
    pub(crate) const fn may_reroute(&self) -> bool {
        // It will not count, so the attempts before it decide.
        let counted = self.attempts.saturating_sub(self.refunded).saturating_sub(1);
        !self.has_session
            && 1 < self.attempts_max.get()
            && counted < self.attempts_max.get()
            && self.attempts < u8::MAX
    }

    /// Records the start of an attempt, and returns its zero-based number.
    pub(crate) fn begin(&mut self, node: NodeId) -> u8 {
        if !self.tried.contains(&node) {
            self.tried.push(node);
        }
        let number = self.attempts;
        self.attempts = self.attempts.saturating_add(1);
        number
    }

    /// Records a failed attempt. Returns the outcome to report to the balancer, and the next action.
    ///
    /// `has_concurrent` is whether another attempt is still in flight, `left` is the time until the deadline, and
    /// `jitter`, in `[0, 1)`, scales the backoff.
    pub(crate) fn on_failure(
        &mut self,
        failure: CallFailure,
        has_concurrent: bool,
        left: Duration,
        jitter: f64,
    ) -> (Outcome, Next) {
        let kind = AttemptFailure::of(&failure);
        let outcome = kind.outcome(&failure);
        (outcome, self.decide(kind, failure, has_concurrent, left, jitter))
    }

    /// Records an attempt that its link has rejected, unsent. The balancer gets no report of it.
    pub(crate) fn on_link_full(&mut self, failure: CallFailure, is_gateway: bool) -> Next {
        // A client's program knows overload as `AllBusy`.
        if !is_gateway {
            self.link_full = Some(Box::new(call_error(failure.clone(), self.attempts)));
        }
        self.decide(AttemptFailure::of(&failure), failure, false, Duration::ZERO, 0.0)
    }

    fn decide(
        &mut self,
        kind: AttemptFailure,
        failure: CallFailure,
        has_concurrent: bool,
        left: Duration,
        jitter: f64,
    ) -> Next {
        match kind {
            AttemptFailure::Busy { retry_after } => {
                if let CallFailure::Fault { fault, .. } = failure {
                    self.busy_reason = fault.message;
                }
                self.busy += 1;
                self.retry_after = [self.retry_after, retry_after].into_iter().flatten().min();
                return Next::Reroute;
            }
            AttemptFailure::ModelNotFound => self.not_found += 1,
            AttemptFailure::NoState if self.has_session => {
                self.no_state = Some(call_error(failure, self.attempts));
            }
            // The state of a session is on one node.
            AttemptFailure::TooLargeForNode if !self.has_session => {
                self.too_large = Some(Box::new(call_error(failure, self.attempts)));
            }
            AttemptFailure::Leaving | AttemptFailure::NotReady | AttemptFailure::NothingSent => {
                if self.reasons.len() < REASONS_MAX {
                    self.reasons.push(failure.to_string());
                } else {
                    self.reasons_omitted += 1;
                }
            }
            AttemptFailure::Broken => return self.after_broken(failure, has_concurrent, left, jitter),
            AttemptFailure::ModelFailed => return self.after_model_failure(failure, has_concurrent),
            AttemptFailure::Timeout(executed) if has_concurrent => {
                self.runs += u8::from(executed != Executed::No);
                return Next::Wait;
            }
            AttemptFailure::Timeout(executed) => return Next::GiveUp(self.timeout_error(executed)),
            AttemptFailure::LostByGateway if has_concurrent => {
                self.runs += 1;
                self.broken = Some(call_error(failure, self.attempts));
                return Next::Wait;
            }
            AttemptFailure::NoState
            | AttemptFailure::TooLargeForNode
            | AttemptFailure::LostByGateway
            | AttemptFailure::Permanent => {
                let error = call_error(failure, self.attempts);
                return Next::GiveUp(self.final_error(error));
            }
        }
        // A limit of 1 disables failover.
        self.refunded = self.refunded.saturating_add((self.attempts_max.get() > 1).into());
        Next::Reroute
    }

    fn after_broken(
        &mut self,
        failure: CallFailure,
        has_concurrent: bool,
        left: Duration,
        jitter: f64,
    ) -> Next {
        self.runs += 1;
        let has_died = matches!(failure, CallFailure::Lost { died: true, .. });
        self.crashes += u8::from(has_died);
        self.saw_outage = true;
        self.saw_silence |= matches!(failure, CallFailure::Lost { died: false, .. });
        let is_poison = self.crashes >= CRASHES_MAX;
        let error = if is_poison {
            poison_error(&failure, self.attempts)
        } else {
            call_error(failure, self.attempts)
        };
        // Backoff protects a peer that may recover. A dead peer's calls go to others, which gain nothing from it.
        let backoff = if has_died { Duration::ZERO } else { BACKOFF.mul_f64(jitter) };
        if has_concurrent {
            self.broken = Some(error);
            return Next::Wait;
        }
        if !self.may_retry() || left <= backoff {
            return Next::GiveUp(self.final_error(error));
        }
        self.broken = Some(error);
        Next::Retry { backoff }
    }

    fn after_model_failure(&mut self, failure: CallFailure, has_concurrent: bool) -> Next {
        self.runs += 1;
        let error = call_error(failure, self.attempts);
        self.model_failed.get_or_insert_with(|| error.clone());
        if has_concurrent {
            return Next::Wait;
        }
        if !self.may_retry() {
            return Next::GiveUp(self.final_error(error));
        }
        Next::RetryElsewhere
    }

    /// Returns the error for the caller: the first model failure if there was one, otherwise `error`.
    fn final_error(&self, error: CallError) -> CallError {
        self.model_failed.clone().map_or(error, |failed| with_attempts(failed, self.attempts))
    }

    /// Returns whether further attempts are ruled out, even if untried peers remain.
    #[must_use]
    pub(crate) const fn is_exhausted(&self) -> bool {
        let counted = self.attempts.saturating_sub(self.refunded);
        self.attempts_max.get() <= counted
            || self.attempts == u8::MAX
            || (self.has_session && self.saw_busy())
    }

    /// Makes all peers eligible again, and refunds the attempts that ran nothing. Returns `false` if the attempts that
    /// may have run already reach the limit.
    pub(crate) fn reset_tried(&mut self) -> bool {
        if self.attempts_max.get() <= self.runs {
            return false;
        }
        self.tried.clear();
        (self.attempts, self.refunded) = (self.runs, 0);
        self.busy = 0;
        true
    }

    /// Returns the error of a call whose retry was denied.
    #[must_use]
    pub(crate) fn give_up(self, params: &InferParams) -> CallError {
        self.no_peer_error(params, NoLease::Exhausted)
    }

    /// Returns the error of a call for which no peer is left. Of its failures, the most informative comes first.
    #[must_use]
    pub(crate) fn no_peer_error(mut self, params: &InferParams, no_lease: NoLease) -> CallError {
        let model = params.model.clone();
        if let Some(error) = self.model_failed.take().or_else(|| self.broken.take()) {
            return with_attempts(error, self.attempts);
        }
        if let Some(error) = self.link_full.take() {
            return with_attempts(*error, self.attempts);
        }
        if self.busy > 0 {
            let retry_after = self.retry_after.unwrap_or(RETRY_AFTER);
            return CallError::AllBusy { model, nodes: self.busy, retry_after, reason: self.busy_reason };
        }
        // After the busy peers, since one of them may have the memory.
        if let Some(error) = self.too_large.take() {
            return with_attempts(*error, self.attempts);
        }
        if !self.reasons.is_empty() {
            let more = if self.reasons_omitted == 0 {
                String::new()
            } else {
                format!("; and {} more", self.reasons_omitted)
            };
            return CallError::NoNode { model, reason: self.reasons.join("; ") + &more };
        }
        // An ejected peer that was skipped may hold the state. Then the error must be retryable instead.
        if let Some(lost) = self.no_state.take().filter(|_| !matches!(no_lease, NoLease::NotServing { .. })) {
            return with_attempts(lost, self.attempts);
        }
        match (no_lease, params.version) {
            (NoLease::UnknownVersion, Some(version)) => CallError::UnknownVersion { model, version },
            (NoLease::Unknown | NoLease::UnknownVersion, _) => CallError::UnknownModel { model },
            (NoLease::NotServing { reason }, _) => CallError::NoNode { model, reason },
            (NoLease::Exhausted, Some(version)) if self.not_found > 0 => {
                CallError::UnknownVersion { model, version }
            }
            (NoLease::Exhausted, None) if self.not_found > 0 => CallError::UnknownModel { model },
            (NoLease::Exhausted, _) => CallError::NoNode {
                model,
                reason: "every node that has it is ejected after failures".to_owned(),
            },
        }
    }

    /// Returns the error of a call that timed out. `executed` describes its last attempt.
    #[must_use]
    pub(crate) fn timeout_error(&self, executed: Executed) -> CallError {
        let executed = if self.runs > 0 { Executed::Maybe } else { executed };
        self.final_error(CallError::Late { attempts: self.attempts, executed })
    }
}

/// Updates the number of attempts in an earlier error.
fn with_attempts(error: CallError, attempts: u8) -> CallError {
    match error {
        CallError::Lost { node, reason, .. } => CallError::Lost { node, reason, attempts },
        CallError::Refused { node, fault, .. } => CallError::Refused { node, fault, attempts },
        CallError::Late { executed, .. } => CallError::Late { executed, attempts },
        CallError::UnknownModel { .. }
        | CallError::UnknownVersion { .. }
        | CallError::NoNode { .. }
        | CallError::AllBusy { .. } => error,
    }
}
