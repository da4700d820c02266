//! Schedules responses, so that one which is slow or undeliverable holds up no other.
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
use lineside_jobs::{Notice, UnixMs};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    Answer, Delivery, Link, Lost, STORE_AGAIN, SessionState, after, now,
    response::{answer_of, count, send},
};
use crate::Kind;

/// Responses that are sent at one time. Each is in memory, and as long as a response may be.
const SENDING_MAX: usize = 16;

/// Responses that may be under way when those stall, as at a receiver that confirms nothing.
const STALLED_MAX: usize = 128;

/// Bytes of stalled responses from which on no further one is begun; and bytes of all unstored ones.
const BYTES_MAX: usize = 64 << 20;

/// Unstored responses that may wait.
const UNSTORED_MAX: usize = 1024;

/// When a response is given out again whose connection was lost. One that is under way never is.
const RESEND: Duration = Duration::from_secs(1);

/// When an answer is given out again that nobody took.
const AGAIN: Duration = Duration::from_secs(5);

/// How often an answer is given out that nobody takes: for a minute, in which clients come back to a broker that was restarted.
const TRIES_MAX: u32 = 12;

/// When an answer is given out again that could not go, though others can.
const LATER: Duration = Duration::from_secs(60);

/// Shortest time between two looks at what there is to answer. Responses count as stalled when none ends within it.
const LOOK: Duration = Duration::from_millis(20);

/// Longest time without one.
const LOOK_MAX: Duration = Duration::from_secs(60);

/// Sends the responses of jobs, also of those that ended while there was no connection.
pub(super) async fn stored<L: Link>(link: &L, state: &SessionState<'_>) -> Result<Infallible, Lost> {
    let mut changes = state.store.changes();
    let bytes = &AtomicUsize::new(0);
    let mut sent = FuturesUnordered::new();
    let mut under_way = BTreeSet::new();
    let (mut look_at, mut stalled_at) = (Instant::now(), Instant::now());
    loop {
        let is_busy = sent.len() >= SENDING_MAX;
        let has_room = !is_busy || (sent.len() < STALLED_MAX && bytes.load(Relaxed) < BYTES_MAX);
        let next_look = if is_busy { look_at.max(stalled_at) } else { look_at };
        if has_room && next_look <= Instant::now() {
            let (notices, pause) = due(&under_way, state).await;
            for notice in notices {
                under_way.insert(notice.id);
                sent.push(async move { (notice.id, tell(link, &notice, bytes, state).await) });
            }
            (look_at, stalled_at) = (Instant::now() + pause, Instant::now() + LOOK);
            continue;
        }
        let soon = Instant::now() + LOOK;
        tokio::select! {
            Some((id, done)) = sent.next() => {
                under_way.remove(&id);
                stalled_at = Instant::now() + LOOK;
                // It may have been put off, which is no change of its job.
                look_at = look_at.min(Instant::now() + AGAIN);
                done?;
            }
            () = sleep_until(next_look), if has_room => {}
            // Whatever was missed is in the store. Several changes are looked for at once.
            _ = changes.recv(), if soon < look_at => {
                look_at = soon;
                changes = changes.resubscribe();
            }
        }
    }
}

/// Some notices that are due, and how long to wait before the next look.
async fn due(under_way: &BTreeSet<i64>, state: &SessionState<'_>) -> (Vec<Notice>, Duration) {
    let (name, under_way) = (Some(state.config.name.clone()), under_way.iter().copied().collect());
    match state.store.notices(name, now(), after(RESEND), under_way).await {
        Ok((notices, _)) if !notices.is_empty() => (notices, Duration::ZERO),
        Ok((_, next)) => {
            let next = next.map(|next| Duration::from_millis(next.saturating_sub(now())));
            (Vec::new(), next.unwrap_or(LOOK_MAX).clamp(LOOK, LOOK_MAX))
        }
        Err(error) => {
            tracing::warn!(broker = state.config.name, %error, "responses wait for the job store");
            (Vec::new(), STORE_AGAIN)
        }
    }
}

/// Sends the response of one notice. `bytes` counts those of all responses under way.
pub(super) async fn tell<L: Link>(
    link: &L,
    notice: &Notice,
    bytes: &AtomicUsize,
    state: &SessionState<'_>,
) -> Result<(), Lost> {
    // It runs again: its next end has a notice of its own.
    if !notice.job.status.is_final() {
        settle(notice, None, state).await;
        return Ok(());
    }
    // Without an answer, its store fails: it is told again later.
    let Some(answer) = answer_of(&notice.job, state).await else { return Ok(()) };
    #[cfg(feature = "mqtt")]
    if let Some(results) = &state.results {
        results.take(notice, &answer);
    }
    bytes.fetch_add(answer.body.len(), Relaxed);
    let delivery = send(link, &notice.url, &answer, state).await?;
    bytes.fetch_sub(answer.body.len(), Relaxed);
    let again_at = match &delivery {
        Delivery::Nobody if notice.attempt < TRIES_MAX => Some(after(AGAIN)),
        Delivery::Later(_) => Some(after(LATER)),
        Delivery::Confirmed
        | Delivery::Repeated
        | Delivery::Nobody
        | Delivery::TooLarge
        | Delivery::Impossible(_) => None,
    };
    let is_reported = delivery == Delivery::Nobody && again_at.is_some() && notice.attempt > 1;
    if !is_reported {
        count(&delivery, &notice.url, again_at.is_some(), &answer, state);
    }
    settle(notice, again_at, state).await;
    Ok(())
}

async fn settle(notice: &Notice, again_at: Option<UnixMs>, state: &SessionState<'_>) {
    #[cfg(feature = "mqtt")]
    if let Some(results) = state.results.as_ref().filter(|_| again_at.is_none()) {
        results.settled(notice.id);
    }
    if let Err(error) = state.store.settle(notice.id, again_at).await {
        tracing::warn!(job = %notice.job.id, %error, "a response may be sent twice: the job store does not \
            respond");
    }
}

/// The queue of unstored responses.
pub(super) struct Unstored {
    queue: mpsc::Sender<Queued>,
    /// In bytes.
    room: Arc<Semaphore>,
}

/// One of them.
pub(super) struct Queued {
    to: String,
    answer: Answer,
    /// Dropped after the first attempt.
    first_attempt: oneshot::Sender<()>,
    room: OwnedSemaphorePermit,
}

impl Unstored {
    pub(super) fn new() -> (Self, mpsc::Receiver<Queued>) {
        let (queue, queued) = mpsc::channel(UNSTORED_MAX);
        (Self { queue, room: Arc::new(Semaphore::new(BYTES_MAX)) }, queued)
    }

    /// Queues a response, and waits for its first attempt, but no longer than `within`.
    pub(super) async fn send(&self, to: String, answer: Answer, within: Duration, state: &SessionState<'_>) {
        let bytes = answer.body.len().clamp(BYTES_MAX / UNSTORED_MAX, BYTES_MAX);
        let room = Arc::clone(&self.room).acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX));
        // Nobody hands a file in again whose error was never seen.
        let within = if state.config.kind == Kind::Folder { Duration::MAX } else { within };
        let Ok(Ok(room)) = timeout(within, room).await else {
            let full = Delivery::Impossible("too many responses wait for the broker".to_owned());
            return count(&full, &to, false, &answer, state);
        };
        let (first_attempt, attempted) = oneshot::channel();
        if self.queue.send(Queued { to, answer, first_attempt, room }).await.is_ok() {
            let _may_still_be_under_way = timeout(within, attempted).await;
        }
    }
}

/// Sends unstored responses.
pub(super) async fn unstored<L: Link>(
    link: &L,
    mut queued: mpsc::Receiver<Queued>,
    state: &SessionState<'_>,
) -> Result<Infallible, Lost> {
    let mut sent = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(response) = queued.recv() => sent.push(retry(link, response, state)),
            Some(done) = sent.next() => done?,
            else => std::future::pending::<()>().await,
        }
    }
}

async fn retry<L: Link>(link: &L, response: Queued, state: &SessionState<'_>) -> Result<(), Lost> {
    let Queued { to, answer, first_attempt, room: _room } = response;
    let mut delivery = send(link, &to, &answer, state).await?;
    drop(first_attempt);
    let mut tries = 1;
    while matches!(delivery, Delivery::Later(_)) && (tries < TRIES_MAX || state.config.kind == Kind::Folder) {
        count(&delivery, &to, true, &answer, state);
        sleep(if tries < TRIES_MAX { AGAIN } else { LATER }).await;
        tries += 1;
        delivery = send(link, &to, &answer, state).await?;
    }
    count(&delivery, &to, false, &answer, state);
    Ok(())
}
