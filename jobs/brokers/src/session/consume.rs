//! Reads messages, stores or rejects each, and acknowledges them in order.

use std::{convert::Infallible, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesOrdered};
use lineside_jobs::StoreError;
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval},
};

use super::{
    Acknowledgement, Link, LinkError, Message, STORE_RETRY_DELAY, SessionState,
    deliver::UnstoredQueue,
    response::response_of,
    submit::{self, WhenFull},
};
use crate::request::Content;

/// The maximum number of messages that are stored concurrently. They share a disk flush.
const STORING_MAX: usize = 32;

/// The total size of those messages at which no further one is read.
const STORING_BYTES_MAX: usize = 64 << 20;

/// How long an acknowledgement waits for its message's immediate response. That response is in memory only, so it should
/// reach the broker first; but its receiver must not hold up the messages behind it.
const RESPONSE_WAIT_MAX: Duration = Duration::from_millis(250);

/// The status key of the problem that the source is paused.
const PAUSED_PROBLEM: &str = "paused";

/// Turns messages into jobs, until the connection is lost.
pub(super) async fn run<L: Link>(
    link: &L,
    mut messages: mpsc::Receiver<Message<L::Receipt>>,
    unstored: &UnstoredQueue,
    state: &SessionState<'_>,
) -> Result<Infallible, LinkError> {
    // Brokers require acknowledgements in message order.
    let mut storing = FuturesOrdered::new();
    let mut bytes = 0;
    // While paused: the bytes of the first message that did not fit in the store.
    let mut bytes_needed: Option<usize> = None;
    let mut capacity_checks = interval(STORE_RETRY_DELAY);
    capacity_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let has_capacity = storing.len() < STORING_MAX && bytes < STORING_BYTES_MAX;
        tokio::select! {
            biased;
            Some((length, (receipt, verdict))) = storing.next() => {
                bytes -= length;
                // Pause before requeuing, or the source would redeliver the message at once.
                if verdict == Acknowledgement::Requeue && bytes_needed.is_none() {
                    tracing::warn!(broker = state.config.name, "messages stay at their source: the job store is full");
                    bytes_needed = Some(length);
                    capacity_checks.reset();
                    link.set_paused(true).await?;
                }
                link.acknowledge(receipt, verdict).await?;
            }
            _ = capacity_checks.tick(), if bytes_needed.is_some() && storing.is_empty() => {
                if state.store.check_room(bytes_needed.unwrap_or_default() as u64).await.is_ok() {
                    bytes_needed = None;
                    state.health.problem(PAUSED_PROBLEM, None);
                    link.set_paused(false).await?;
                }
            }
            // Interrupts a wait for a message that has already begun in the branch below.
            () = state.leaving.cancelled(), if !state.leaving.is_cancelled() => {}
            // A leaving member would hold new messages until it returns, so it leaves them to others.
            Some(message) = messages.recv(), if has_capacity && !state.leaving.is_cancelled() => {
                let length = if let Content::Whole(body) = &message.content { body.len() } else { 0 };
                bytes += length;
                storing.push_back(async move { (length, process::<L>(message, unstored, state).await) });
            }
            // The channel is closed, and the reader reports why.
            else => std::future::pending::<()>().await,
        }
    }
}

async fn process<L: Link>(
    message: Message<L::Receipt>,
    unstored: &UnstoredQueue,
    state: &SessionState<'_>,
) -> (L::Receipt, Acknowledgement) {
    let Message { content, receipt, id, reply_to, expires_in, part } = message;
    let (verdict, response) = match submit::read(content, state) {
        Ok(mut parsed) => {
            parsed.part = part.or(parsed.part);
            let job = submit::new_job(parsed, id, reply_to.clone(), expires_in, state);
            let when_full = if L::CAN_REQUEUE { WhenFull::Fail } else { WhenFull::Wait };
            match submit::submit(job, when_full, state).await {
                // The job had already ended: the sender repeats the message because it missed or lost the response.
                Ok(job) if job.status.is_final() => (Acknowledgement::Accept, response_of(&job, state).await),
                Ok(_) => (Acknowledgement::Accept, None),
                Err(error) => (requeue(&error, state), None),
            }
        }
        Err(response) => (Acknowledgement::Reject, Some(response)),
    };
    if let (Some(to), Some(response)) = (reply_to, response) {
        unstored.send(to, response, RESPONSE_WAIT_MAX, state).await;
    }
    (receipt, verdict)
}

fn requeue(error: &StoreError, state: &SessionState<'_>) -> Acknowledgement {
    state.health.problem(PAUSED_PROBLEM, Some(format!("messages wait at their source: {error}")));
    Acknowledgement::Requeue
}
