//! Reads messages, has each stored or rejected, and acknowledges them in their order.

use std::{convert::Infallible, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesOrdered};
use lineside_jobs::StoreError;
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval},
};

use super::{
    Acknowledgement, Link, Lost, Message, STORE_AGAIN, SessionState,
    give::Unstored,
    response::answer_of,
    submit::{self, WhenFull},
};
use crate::request::Content;

/// Messages that are stored at one time: they share a flush of the disk.
const STORED_MAX: usize = 32;

/// Bytes of such messages from which on no further one is read.
const STORED_BYTES_MAX: usize = 64 << 20;

/// How long an acknowledgement waits for its message's immediate response. That response is in memory only, so it should
/// reach the broker first; but its receiver must not hold up the messages behind it.
const RESPONSE_WITHIN: Duration = Duration::from_millis(250);

/// The topic of the problem that a paused source has.
const PAUSED: &str = "paused";

/// Makes jobs of messages.
pub(super) async fn take<L: Link>(
    link: &L,
    mut messages: mpsc::Receiver<Message<L::Receipt>>,
    unstored: &Unstored,
    state: &SessionState<'_>,
) -> Result<Infallible, Lost> {
    // Brokers want acknowledgements in the order of their messages.
    let mut stored = FuturesOrdered::new();
    let mut bytes = 0;
    // While paused: the bytes of the first message that found no room.
    let mut room_needed: Option<usize> = None;
    let mut room_checks = interval(STORE_AGAIN);
    room_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let has_room = stored.len() < STORED_MAX && bytes < STORED_BYTES_MAX;
        tokio::select! {
            biased;
            Some((length, (receipt, verdict))) = stored.next() => {
                bytes -= length;
                // The pause comes first: the source would deliver the message again at once.
                if verdict == Acknowledgement::Requeue && room_needed.is_none() {
                    tracing::warn!(broker = state.config.name, "messages stay at their source: the job store is full");
                    room_needed = Some(length);
                    room_checks.reset();
                    link.set_paused(true).await?;
                }
                link.acknowledge(receipt, verdict).await?;
            }
            _ = room_checks.tick(), if room_needed.is_some() && stored.is_empty() => {
                if state.store.check_room(room_needed.unwrap_or_default() as u64).await.is_ok() {
                    room_needed = None;
                    state.standing.problem(PAUSED, None);
                    link.set_paused(false).await?;
                }
            }
            // It ends the wait for a message that has begun below.
            () = state.leaving.cancelled(), if !state.leaving.is_cancelled() => {}
            // A member that leaves would keep what it takes now until it comes back: others can have it.
            Some(message) = messages.recv(), if has_room && !state.leaving.is_cancelled() => {
                let length = if let Content::Whole(body) = &message.content { body.len() } else { 0 };
                bytes += length;
                stored.push_back(async move { (length, one::<L>(message, unstored, state).await) });
            }
            // The reader says why it ended.
            else => std::future::pending::<()>().await,
        }
    }
}

async fn one<L: Link>(
    message: Message<L::Receipt>,
    unstored: &Unstored,
    state: &SessionState<'_>,
) -> (L::Receipt, Acknowledgement) {
    let Message { content, receipt, id, reply_to, expires_in, part } = message;
    let (verdict, answer) = match submit::read(content, state) {
        Ok(mut asked) => {
            asked.part = part.or(asked.part);
            let job = submit::new_job(asked, id, reply_to.clone(), expires_in, state);
            let when_full = if L::CAN_REQUEUE { WhenFull::Fail } else { WhenFull::Wait };
            match submit::submit(job, when_full, state).await {
                // It was there before: whoever sends it again did not get the answer, or lost it.
                Ok(job) if job.status.is_final() => (Acknowledgement::Accept, answer_of(&job, state).await),
                Ok(_) => (Acknowledgement::Accept, None),
                Err(error) => (requeue(&error, state), None),
            }
        }
        Err(answer) => (Acknowledgement::Reject, Some(answer)),
    };
    if let (Some(to), Some(answer)) = (reply_to, answer) {
        unstored.send(to, answer, RESPONSE_WITHIN, state).await;
    }
    (receipt, verdict)
}

fn requeue(error: &StoreError, state: &SessionState<'_>) -> Acknowledgement {
    state.standing.problem(PAUSED, Some(format!("messages wait at their source: {error}")));
    Acknowledgement::Requeue
}
