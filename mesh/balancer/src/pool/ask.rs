//! Queries that any member can serve, such as members, models and health.

use std::time::Duration;

use futures_util::future::join_all;
use lineside_mesh::{CallFailure, Destination, Mesh, Outbound};
use lineside_wire::{CallContext, Fault, MemberRow, NodeId, decode_part, method};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, timeout_at};

use super::{Pool, destination, micros};
use crate::{Outcome, Wanted, transport::Transport};

/// The timeout of one attempt while other members remain to be tried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The error of a call other than an inference, such as listing members or submitting a job.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AskError {
    /// No member is available to send the call to.
    #[error("no known member can respond; is one running, and is its address right?")]
    NoMember,
    /// The requested member is not in the member list.
    #[error("{0} is not a known member; `lineside members` lists them")]
    UnknownMember(NodeId),
    /// The call timed out. For a job submission, this also covers a connection lost after sending: in both cases the
    /// job may have been accepted.
    #[error("no response within {within:.0?}")]
    Late {
        /// The timeout.
        within: Duration,
    },
    /// The last member tried was unreachable, lost the connection or sent an invalid response.
    #[error("{reason}")]
    Broken {
        /// The member that was called.
        node: NodeId,
        /// A description of the failure.
        reason: String,
    },
    /// A member responded with an error.
    #[error("{}", fault.message)]
    Refused {
        /// The member that was called.
        node: NodeId,
        /// The member's error.
        fault: Fault,
    },
}

impl From<CallFailure> for AskError {
    fn from(failure: CallFailure) -> Self {
        let reason = failure.to_string();
        match failure {
            CallFailure::Fault { node, fault, .. } => Self::Refused { node, fault },
            CallFailure::Unreachable { node, .. }
            | CallFailure::Lost { node, .. }
            | CallFailure::Invalid { node, .. } => Self::Broken { node, reason },
        }
    }
}

impl Outcome {
    /// Returns the outcome to report to the balancer for the result of a query.
    pub const fn of_query<R>(result: &Result<R, AskError>) -> Self {
        match result {
            Ok(_) | Err(AskError::Refused { .. }) => Self::Heard,
            Err(AskError::Late { .. }) => Self::Late,
            Err(AskError::NoMember | AskError::UnknownMember(_) | AskError::Broken { .. }) => Self::Failed,
        }
    }
}

impl<T: Transport> Pool<T> {
    /// Sends a query to any candidate, and fails over if it does not respond.
    ///
    /// The method must be idempotent. The exception is a job submission, which is not retried once it may have arrived.
    ///
    /// # Errors
    /// No member responded within `within`, or one responded with an error.
    pub async fn ask<P, R>(&self, method: &'static str, params: &P, within: Duration) -> Result<R, AskError>
    where
        P: Serialize + Sync,
        R: DeserializeOwned,
    {
        let start = Instant::now();
        let deadline = start + within;
        let mut tried = Vec::new();
        let mut error = AskError::NoMember;
        while Instant::now() < deadline {
            let now = Instant::now();
            let Ok(lease) = self.balancer.lease(Wanted::Anything, &tried, now.into_std()) else {
                return Err(error);
            };
            tried.push(lease.node());
            let until = now + self.attempt_timeout(&tried, deadline - now);
            let result = self.ask_at(destination(&lease), method, params, until).await;
            self.report(lease, Outcome::of_query(&result));
            match result {
                // The job may have been accepted, and another gateway would create a duplicate.
                Err(late @ AskError::Late { .. }) if method == method::JOBS_SUBMIT => return Err(late),
                Err(
                    retryable @ (AskError::Late { .. }
                    | AskError::Broken { .. }
                    | AskError::NoMember
                    | AskError::UnknownMember(_)),
                ) => error = retryable,
                result => return result,
            }
        }
        Err(AskError::Late { within })
    }

    /// Returns the timeout for the last member in `tried`: all the time `left`, or at most two seconds if another
    /// member could be tried next.
    pub fn attempt_timeout(&self, tried: &[NodeId], left: Duration) -> Duration {
        if self.balancer.has_untried(tried, Instant::now().into_std()) {
            left.min(ATTEMPT_TIMEOUT)
        } else {
            left
        }
    }

    /// Sends a query to several members at once, and returns the outcome for each, in their order.
    pub async fn ask_all<'a, P, R>(
        &self,
        rows: impl IntoIterator<Item = &'a MemberRow>,
        method: &'static str,
        params: &P,
        within: Duration,
    ) -> Vec<(&'a MemberRow, Result<R, AskError>)>
    where
        P: Serialize + Sync,
        R: DeserializeOwned,
    {
        let until = Instant::now() + within;
        join_all(
            rows.into_iter().map(async |row| (row, self.ask_at(row.into(), method, params, until).await)),
        )
        .await
    }

    /// Sends a query to one member, without failover.
    ///
    /// # Errors
    /// The member was unreachable, did not respond before `until`, or responded with an error.
    pub async fn ask_at<P, R>(
        &self,
        to: Destination,
        method: &'static str,
        params: &P,
        until: Instant,
    ) -> Result<R, AskError>
    where
        P: Serialize + Sync,
        R: DeserializeOwned,
    {
        let within = until.saturating_duration_since(Instant::now());
        let timeout_us = Some(micros(within));
        let context = CallContext { timeout_us, ..CallContext::default() };
        let call = Outbound { context, ..Outbound::new(method, params) };
        let node = to.node;
        match timeout_at(until, self.transport.call(to, call)).await {
            Err(_) => Err(AskError::Late { within }),
            Ok(Ok(reply)) => decode_part(&reply.result)
                .map_err(|fault| AskError::Broken { node, reason: format!("{node}: {fault}") }),
            // As after a timeout, the job may or may not have been accepted.
            Ok(Err(CallFailure::Lost { sent: true, .. })) if method == method::JOBS_SUBMIT => {
                Err(AskError::Late { within })
            }
            Ok(Err(failure)) => Err(failure.into()),
        }
    }
}

impl Pool<Mesh> {
    /// Sends a notification to one candidate, and fails over only if nothing could be sent.
    ///
    /// # Errors
    /// No member was reachable within `within`, or the notification is too large.
    pub async fn notify<P: Serialize + Sync>(
        &self,
        method: &'static str,
        params: &P,
        within: Duration,
    ) -> Result<(), AskError> {
        let deadline = Instant::now() + within;
        let mut tried = Vec::new();
        let mut error = AskError::NoMember;
        while Instant::now() < deadline {
            let now = Instant::now().into_std();
            let Ok(lease) = self.balancer.lease(Wanted::Anything, &tried, now) else { return Err(error) };
            tried.push(lease.node());
            match timeout_at(deadline, self.transport.notify(destination(&lease), method, params)).await {
                // Sending proves nothing about the member's health, so the lease is dropped without a report.
                Ok(Ok(())) => return Ok(()),
                Ok(Err(failure @ CallFailure::Fault { .. })) => return Err(failure.into()),
                Ok(Err(failure)) => {
                    self.report(lease, Outcome::Failed);
                    error = failure.into();
                }
                Err(_) => self.report(lease, Outcome::Late),
            }
        }
        Err(AskError::Late { within })
    }
}
