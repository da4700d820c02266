//! The messages that have arrived and wait to be stored.
//!
//! Their reader never waits for room: it also carries the acknowledgements, the responses and the keep-alive.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{
        OwnedSemaphorePermit, Semaphore,
        mpsc::{self, Receiver, Sender},
    },
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::{
    request::{Content, UNCONFIRMED_BYTES_MAX, Unfit},
    session::{Lost, MESSAGE_BYTES_MAX, Message},
    standing::{Incident, Standing},
};

/// Messages with QoS 1 that may wait, and that an MQTT 5 broker may send ahead of their acknowledgements. Brokers queue few
/// beyond those and drop the rest: Mosquitto queues 1,000.
pub(super) const AHEAD_MAX: u16 = 20_000;

/// Their bytes: as many of the longest as Mosquitto sends ahead with MQTT 3.1.1, which are 20.
const AHEAD_BYTES_MAX: u32 = 20 * MESSAGE_BYTES_MAX as u32;

/// Messages with QoS 0 that may wait. The longest of them are 64 MiB together.
const UNCONFIRMED_MAX: usize = 1000;

/// How long the last acknowledgements get to leave before a deliberate reconnect.
const FLUSH: Duration = Duration::from_secs(1);

/// The topic of the warning about a retained request.
const RETAINED: &str = "retained";

/// What a message is acknowledged with, and the room that it takes until then.
pub(super) type Receipt<P> = (P, OwnedSemaphorePermit);

/// Whether the sender of a message wants it to arrive (QoS 1 and 2), or it may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    Surely,
    Perhaps,
}

impl Wanted {
    /// The broker sends a limited number ahead of the first kind, and of the other as many as there are.
    pub(super) fn content(self, payload: Bytes) -> Content {
        let max = if self == Self::Surely { MESSAGE_BYTES_MAX } else { UNCONFIRMED_BYTES_MAX };
        Content::up_to(max, payload)
    }
}

/// The queue of one connection.
pub(super) struct Waiting<P> {
    messages: Sender<Message<Receipt<P>>>,
    /// For QoS 1, in bytes.
    room: Arc<Semaphore>,
    /// For QoS 0, in messages.
    places: Arc<Semaphore>,
    /// Cancelled when a message with QoS 1 found no room.
    overrun: CancellationToken,
    standing: Arc<Standing>,
    topic: String,
}

impl<P> Waiting<P> {
    pub(super) fn new(topic: &str, standing: &Arc<Standing>) -> (Self, Receiver<Message<Receipt<P>>>) {
        let places = (AHEAD_BYTES_MAX / cost(0)) as usize + UNCONFIRMED_MAX;
        let (messages, taken) = mpsc::channel(places);
        // The subscription brings it again if it is still there.
        standing.warn(RETAINED, None);
        let waiting = Self {
            messages,
            room: Arc::new(Semaphore::new(AHEAD_BYTES_MAX as usize)),
            places: Arc::new(Semaphore::new(UNCONFIRMED_MAX)),
            overrun: CancellationToken::new(),
            standing: Arc::clone(standing),
            topic: topic.to_owned(),
        };
        (waiting, taken)
    }

    /// Queues a message. `is_retained`: the broker sent it for the subscription, not because it was just published.
    pub(super) fn put(&self, mut message: Message<P>, wanted: Wanted, is_retained: bool) {
        let bytes = if let Content::Whole(body) = &message.content { Some(body.len()) } else { None };
        if is_retained {
            self.standing.warn(RETAINED, Some(self.retained_warning()));
            // No response either: an error would overwrite the result that it had when it was published.
            message.content = Content::Rejected { why: Unfit::Retained, id: Bytes::new() };
            message.reply_to = None;
        } else if bytes == Some(0) {
            // This is how a retained message is deleted.
            self.standing.warn(RETAINED, None);
        }
        let room = match wanted {
            // Acknowledgements go in order, so none may follow one that is left out.
            Wanted::Surely if self.overrun.is_cancelled() => return,
            Wanted::Surely => Arc::clone(&self.room).try_acquire_many_owned(cost(bytes.unwrap_or(0))),
            Wanted::Perhaps => Arc::clone(&self.places).try_acquire_owned(),
        };
        match (room, wanted) {
            (Ok(room), _) => {
                let Message { content, receipt, id, reply_to, expires_in, part } = message;
                let message = Message { content, receipt: (receipt, room), id, reply_to, expires_in, part };
                let _fails_only_without_a_session = self.messages.try_send(message);
            }
            (Err(_), Wanted::Surely) => self.overrun.cancel(),
            (Err(_), Wanted::Perhaps) => {
                let why =
                    format!("more than {UNCONFIRMED_MAX} with QoS 0 waited to be stored: publish with QoS 1");
                tracing::warn!(topic = self.topic, why, "a request was dropped");
                self.standing.refused.fetch_add(1, Relaxed);
                self.standing.report(Incident::RequestDropped, why);
            }
        }
    }

    /// Ends when messages found no room and all others are acknowledged. The broker sends those again to a new connection.
    pub(super) fn overrun(&self) -> impl Future<Output = Lost> + Send + use<P> {
        let (overrun, room) = (self.overrun.clone(), Arc::clone(&self.room));
        async move {
            overrun.cancelled().await;
            drop(room.acquire_many(AHEAD_BYTES_MAX).await);
            sleep(FLUSH).await;
            Lost("it sent more messages at once than fit in memory: reconnecting for the rest".to_owned())
        }
    }

    fn retained_warning(&self) -> String {
        format!(
            "the broker retains a request on {}, which is not run because it comes again at each connection: publish \
             requests without `retain`, and delete this one with an empty retained message",
            self.topic
        )
    }
}

/// The room that a message takes. A short one counts as more, which limits their number.
fn cost(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX).max(AHEAD_BYTES_MAX / u32::from(AHEAD_MAX))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::BrokerConfig;

    fn message(body: Bytes) -> Message<()> {
        let reply_to = Some("results".to_owned());
        Message {
            content: Content::Whole(body),
            receipt: (),
            id: None,
            reply_to,
            expires_in: None,
            part: None,
        }
    }

    #[tokio::test]
    async fn what_may_be_lost_is_dropped_visibly_and_leaves_room_for_the_rest() {
        let standing = Arc::default();
        let (waiting, taken) = Waiting::new("add/infer", &standing);
        for _ in 0..UNCONFIRMED_MAX + 2 {
            waiting.put(message("{}".into()), Wanted::Perhaps, false);
        }
        for _ in 0..AHEAD_MAX {
            waiting.put(message("{}".into()), Wanted::Surely, false);
        }
        assert_eq!(taken.len(), UNCONFIRMED_MAX + usize::from(AHEAD_MAX));
        let status = standing.status(&BrokerConfig::default());
        assert_eq!(status.refused, 2);
        assert!(status.problem.unwrap().contains("requests dropped: 2"));
    }

    #[tokio::test(start_paused = true)]
    async fn after_an_overrun_the_connection_ends_once_all_before_it_are_acknowledged() {
        let (waiting, mut taken) = Waiting::new("add/infer", &Arc::default());
        let longest = Bytes::from(vec![0; MESSAGE_BYTES_MAX]);
        for _ in 0..21 {
            waiting.put(message(longest.clone()), Wanted::Surely, false);
        }
        drop(taken.try_recv());
        waiting.put(message("{}".into()), Wanted::Surely, false);
        assert_eq!(taken.len(), 19);

        let mut overrun = Box::pin(waiting.overrun());
        assert!((&mut overrun).now_or_never().is_none());
        sleep(FLUSH * 2).await;
        assert!((&mut overrun).now_or_never().is_none());
        while taken.try_recv().is_ok() {}
        assert!(overrun.await.0.contains("reconnecting"));
    }
}
