//! Timeouts of calls to the cluster.

use std::time::Duration;

use lineside_wire::{Fault, FaultCode};
use tokio::time::Instant;

use crate::errors::{REQUEST_TIMEOUT, name_timeout};

/// Time beyond a call's deadline in which the pool's own, more informative response may still arrive.
pub(crate) const GRACE: Duration = Duration::from_millis(250);

/// Waits for a query to all nodes, until shortly after `deadline`.
///
/// # Errors
/// The query fails or times out. After a timeout, the nodes that have received it continue.
pub async fn in_time<T>(
    deadline: Instant,
    query: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    // The cluster enforces the deadline. This only ensures that a bug there cannot block a caller for ever.
    tokio::time::timeout_at(deadline + GRACE, query).await.unwrap_or_else(|_| {
        let text = "the call timed out before every node had responded; the nodes that received it continue";
        let mut fault = Fault::new(FaultCode::DeadlineExceededRunning, text);
        name_timeout(&mut fault, REQUEST_TIMEOUT);
        Err(fault)
    })
}

/// Returns the shorter of two optional timeouts.
pub fn shorter(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}
