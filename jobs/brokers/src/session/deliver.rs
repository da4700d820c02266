//! Schedules responses, so that one that is slow or undeliverable holds up no other.
//!
//! The response to a job that ends is a notice in the store. The response to an invalid or repeated message is *unstored*: it
//! is in memory only.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_jobs::{Delivered, Notice, UnixMs};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    Delivery, Link, LinkError, Response, STORE_RETRY_DELAY, SessionState, after, now,
    response::{record_delivery, response_of, send},
};
use crate::Kind;

/// The maximum number of responses that are normally in flight. Each is held in memory, and may have the maximum size.
const SENDING_MAX: usize = 16;

/// The maximum number of responses in flight while they are stalled, for example at a receiver that confirms nothing.
const STALLED_MAX: usize = 128;

/// The total size of stalled responses at which no further one is started, and the limit for all unstored responses.
const BYTES_MAX: usize = 64 << 20;

/// The maximum number of unstored responses that may be queued.
const UNSTORED_MAX: usize = 1024;

/// The delay before resending a response whose connection was lost. A response that is still in flight is never resent.
const RESEND_DELAY: Duration = Duration::from_secs(1);

/// The delay before retrying a response that had no receiver, or an unstored one that could not be sent.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The maximum number of attempts for a response without a receiver: a minute's worth, for clients to reconnect to a
/// restarted broker.
const ATTEMPTS_MAX: u32 = 12;

/// The delay before retrying a response that could not be sent although others can.
const LONG_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The shortest interval between polls for due responses. Responses count as stalled if none completes within it.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The longest interval between polls.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Sends the responses of jobs, also of those that ended while there was no connection.
pub(super) async fn send_stored<L: Link>(
    link: &L,
    state: &SessionState<'_>,
) -> Result<Infallible, LinkError> {
    let mut changes = state.store.changes();
    let bytes = &AtomicUsize::new(0);
    let mut sending = FuturesUnordered::new();
    let mut in_flight = BTreeSet::new();
    let (mut poll_at, mut stalled_at) = (Instant::now(), Instant::now());
    loop {
        let is_busy = sending.len() >= SENDING_MAX;
        let has_capacity = !is_busy || (sending.len() < STALLED_MAX && bytes.load(Relaxed) < BYTES_MAX);
        let next_poll = if is_busy { poll_at.max(stalled_at) } else { poll_at };
        if has_capacity && next_poll <= Instant::now() {
            let (notices, pause) = due(&in_flight, state).await;
            for notice in notices {
                in_flight.insert(notice.id);
                sending.push(async move { (notice.id, deliver_notice(link, &notice, bytes, state).await) });
            }
            (poll_at, stalled_at) = (Instant::now() + pause, Instant::now() + POLL_INTERVAL_MIN);
            continue;
        }
        let soon = Instant::now() + POLL_INTERVAL_MIN;
        tokio::select! {
            Some((id, done)) = sending.next() => {
                in_flight.remove(&id);
                stalled_at = Instant::now() + POLL_INTERVAL_MIN;
                // The response may have been postponed, which the store does not announce as a change.
                poll_at = poll_at.min(Instant::now() + RETRY_DELAY);
                done?;
            }
            () = sleep_until(next_poll), if has_capacity => {}
            // The store has whatever was missed, so one poll covers several changes.
            _ = changes.recv(), if soon < poll_at => {
                poll_at = soon;
                changes = changes.resubscribe();
            }
        }
    }
}

/// Returns a batch of due notices, and the delay before the next poll.
async fn due(in_flight: &BTreeSet<i64>, state: &SessionState<'_>) -> (Vec<Notice>, Duration) {
    let (name, in_flight) = (Some(state.config.name.clone()), in_flight.iter().copied().collect());
    match state.store.notices(name, now(), after(RESEND_DELAY), in_flight).await {
        Ok((notices, _)) if !notices.is_empty() => (notices, Duration::ZERO),
        Ok((_, next)) => {
            let next = next.map(|next| Duration::from_millis(next.saturating_sub(now())));
            (Vec::new(), next.unwrap_or(POLL_INTERVAL_MAX).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX))
        }
        Err(error) => {
            tracing::warn!(broker = state.config.name, %error, "responses wait for the job store");
            (Vec::new(), STORE_RETRY_DELAY)
        }
    }
}

/// Sends the response of one notice. `bytes` is the total size of all responses in flight.
pub(super) async fn deliver_notice<L: Link>(
    link: &L,
    notice: &Notice,
    bytes: &AtomicUsize,
    state: &SessionState<'_>,
) -> Result<(), LinkError> {
    // The job is running again, and gets a new notice when it ends.
    if !notice.job.status.is_final() {
        settle(notice, None, state).await;
        return Ok(());
    }
    // `None` means that the store failed. The notice becomes due again later.
    let Some(response) = response_of(&notice.job, state).await else { return Ok(()) };
    #[cfg(feature = "mqtt")]
    if let Some(results) = &state.results {
        results.forward(notice, &response);
    }
    bytes.fetch_add(response.body.len(), Relaxed);
    let delivery = send(link, &notice.url, &response, state).await?;
    bytes.fetch_sub(response.body.len(), Relaxed);
    let retry_at = match &delivery {
        Delivery::NoReceiver if notice.attempt < ATTEMPTS_MAX => Some(after(RETRY_DELAY)),
        Delivery::RetryLater(_) => Some(after(LONG_RETRY_DELAY)),
        Delivery::Confirmed
        | Delivery::LeftToSource
        | Delivery::NoReceiver
        | Delivery::TooLarge
        | Delivery::Undeliverable(_) => None,
    };
    let is_reported = delivery == Delivery::NoReceiver && retry_at.is_some() && notice.attempt > 1;
    if !is_reported {
        record_delivery(&delivery, &notice.url, retry_at.is_some(), &response, state);
    }
    if delivery == Delivery::Confirmed {
        // If the store fails, the result is only kept longer.
        drop(state.store.mark_delivered(Delivered::Job(notice.job.id), lineside_jobs::now()).await);
    }
    settle(notice, retry_at, state).await;
    Ok(())
}

async fn settle(notice: &Notice, retry_at: Option<UnixMs>, state: &SessionState<'_>) {
    #[cfg(feature = "mqtt")]
    if let Some(results) = state.results.as_ref().filter(|_| retry_at.is_none()) {
        results.settled(notice.id);
    }
    if let Err(error) = state.store.settle(notice.id, retry_at).await {
        tracing::warn!(job = %notice.job.id, %error, "a response may be sent twice: the job store does not \
            respond");
    }
}

/// The queue of unstored responses.
pub(super) struct UnstoredQueue {
    queue: mpsc::Sender<QueuedResponse>,
    /// The remaining capacity, in bytes.
    capacity: Arc<Semaphore>,
}

/// An unstored response in the queue.
pub(super) struct QueuedResponse {
    to: String,
    response: Response,
    /// Dropped after the first attempt.
    first_attempt: oneshot::Sender<()>,
    permit: OwnedSemaphorePermit,
}

impl UnstoredQueue {
    pub(super) fn new() -> (Self, mpsc::Receiver<QueuedResponse>) {
        let (queue, queued) = mpsc::channel(UNSTORED_MAX);
        (Self { queue, capacity: Arc::new(Semaphore::new(BYTES_MAX)) }, queued)
    }

    /// Queues a response, and waits for its first attempt, but no longer than `within`.
    pub(super) async fn send(
        &self,
        to: String,
        response: Response,
        within: Duration,
        state: &SessionState<'_>,
    ) {
        let bytes = response.body.len().clamp(BYTES_MAX / UNSTORED_MAX, BYTES_MAX);
        let permit = Arc::clone(&self.capacity).acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX));
        // A folder waits without a timeout: nobody resubmits a file whose error they never saw.
        let within = if state.config.kind == Kind::Folder { Duration::MAX } else { within };
        let Ok(Ok(permit)) = timeout(within, permit).await else {
            let full = Delivery::Undeliverable("too many responses wait for the broker".to_owned());
            return record_delivery(&full, &to, false, &response, state);
        };
        let (first_attempt, attempted) = oneshot::channel();
        if self.queue.send(QueuedResponse { to, response, first_attempt, permit }).await.is_ok() {
            let _may_still_be_in_flight = timeout(within, attempted).await;
        }
    }
}

/// Sends unstored responses.
pub(super) async fn send_unstored<L: Link>(
    link: &L,
    mut queued: mpsc::Receiver<QueuedResponse>,
    state: &SessionState<'_>,
) -> Result<Infallible, LinkError> {
    let mut sending = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(response) = queued.recv() => sending.push(send_with_retries(link, response, state)),
            Some(done) = sending.next() => done?,
            else => std::future::pending::<()>().await,
        }
    }
}

async fn send_with_retries<L: Link>(
    link: &L,
    response: QueuedResponse,
    state: &SessionState<'_>,
) -> Result<(), LinkError> {
    let QueuedResponse { to, response, first_attempt, permit: _permit } = response;
    let mut delivery = send(link, &to, &response, state).await?;
    drop(first_attempt);
    let mut attempts = 1;
    while matches!(delivery, Delivery::RetryLater(_))
        && (attempts < ATTEMPTS_MAX || state.config.kind == Kind::Folder)
    {
        record_delivery(&delivery, &to, true, &response, state);
        sleep(if attempts < ATTEMPTS_MAX { RETRY_DELAY } else { LONG_RETRY_DELAY }).await;
        attempts += 1;
        delivery = send(link, &to, &response, state).await?;
    }
    record_delivery(&delivery, &to, false, &response, state);
    Ok(())
}
