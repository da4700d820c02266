//! The errors that clients of the job service get.

use std::time::Duration;

use http::StatusCode;
use lineside_gateway_core::errors::Rejection;
use lineside_jobs::StoreError;

/// When there may be room again in a store that is full: results expire all the time.
const FULL_RETRY: Duration = Duration::from_secs(60);

/// When the servers with the copies may work again: an election takes a few seconds.
const COPIES_RETRY: Duration = Duration::from_secs(5);

/// Why a store did not do it, for its caller.
pub(crate) fn rejection(error: StoreError) -> Rejection {
    let unavailable =
        |name, text| Rejection::new(StatusCode::SERVICE_UNAVAILABLE, name, text).retry_in(FULL_RETRY);
    match error {
        StoreError::Full(why) => {
            let text = format!(
                "the job store is full: {why}; the same request without Prefer: respond-async is served"
            );
            unavailable("STORE_FULL", text)
        }
        reused @ StoreError::KeyReused(_) => {
            Rejection::new(StatusCode::UNPROCESSABLE_ENTITY, "IDEMPOTENCY_KEY_REUSED", reused.to_string())
        }
        StoreError::Unavailable(why) => {
            let text = format!(
                "the job cannot be replicated: {why}; the same request without Prefer: respond-async is \
                 served"
            );
            Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "COPIES_UNAVAILABLE", text).retry_in(COPIES_RETRY)
        }
        broken @ (StoreError::Stale { .. } | StoreError::Broken(_)) => {
            tracing::error!(error = %broken, "the job store is failing");
            unavailable("STORE_BROKEN", broken.to_string())
        }
    }
}

/// One text for what is deleted and for what is somebody else's: whoever guesses learns nothing.
pub(crate) fn gone() -> Rejection {
    let text = "there is no such job any more: it has expired (expires_at), or it is not one of yours";
    Rejection::new(StatusCode::GONE, "JOB_GONE", text)
}

pub(crate) fn unknown_after() -> Rejection {
    Rejection::bad_request("after is not an id in this list: start from the first page")
}
