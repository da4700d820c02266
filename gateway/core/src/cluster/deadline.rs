//! Timeouts of calls to the cluster.

use std::time::Duration;

use lineside_wire::{Fault, FaultCode};
use tokio::time::Instant;

use crate::errors::{REQUEST_TIMEOUT, name_timeout};

/// Time beyond a call's deadline in which the pool's own response, which knows more, may still come.
pub(crate) const GRACE: Duration = Duration::from_millis(250);

/// Waits for what every node is asked.
///
/// # Errors
/// Those of `asked`; or it is late, and those nodes that were told go on.
pub async fn in_time<T>(
    deadline: Instant,
    asked: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    // The cluster keeps the deadline; this only makes sure that no defect there can hold a caller for ever.
    tokio::time::timeout_at(deadline + GRACE, asked).await.unwrap_or_else(|_| {
        let text = "the call timed out before every node had responded; the nodes that received it continue";
        let mut fault = Fault::new(FaultCode::DeadlineExceededRunning, text);
        name_timeout(&mut fault, REQUEST_TIMEOUT);
        Err(fault)
    })
}

/// The shorter of two limits that a client may have named.
pub fn shorter(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}
