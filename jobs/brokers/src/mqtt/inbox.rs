//! The queue of received messages that wait to be stored.
//!
//! The reader never blocks on this queue, because it also carries the acknowledgements, the responses and the
//! keep-alive.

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
    health::{Health, Incident},
    request::{Content, InvalidMessage, QOS0_BYTES_MAX},
    session::{LinkError, MESSAGE_BYTES_MAX, Message},
};

/// The maximum number of queued QoS 1 messages, and the Receive Maximum for an MQTT 5 broker. It is large because
/// brokers queue few messages beyond it and drop the rest: Mosquitto queues 1,000.
pub(super) const RECEIVE_MAX: u16 = 20_000;

/// The maximum number of bytes of queued QoS 1 messages: 20 of the longest, which is Mosquitto's in-flight limit for
/// MQTT 3.1.1.
const RECEIVE_BYTES_MAX: u32 = 20 * MESSAGE_BYTES_MAX as u32;

/// The maximum number of queued QoS 0 messages. At their size limit, they total 64 MiB.
const QOS0_MAX: usize = 1000;

/// How long the last acknowledgements have to be sent before a deliberate reconnect.
const FLUSH_DELAY: Duration = Duration::from_secs(1);

/// The status key of the warning about a retained request.
const RETAINED_WARNING: &str = "retained";

/// The packet that acknowledges a message, and the queue capacity that the message holds until then.
pub(super) type Receipt<P> = (P, OwnedSemaphorePermit);

/// A message's delivery guarantee: at least once (QoS 1 and 2), or at most once (QoS 0).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guarantee {
    AtLeastOnce,
    AtMostOnce,
}

impl Guarantee {
    /// Applies the size limit. It is lower for QoS 0, because the broker does not limit the number of those in flight.
    pub(super) fn content(self, payload: Bytes) -> Content {
        let max = if self == Self::AtLeastOnce { MESSAGE_BYTES_MAX } else { QOS0_BYTES_MAX };
        Content::up_to(max, payload)
    }
}

/// The queue of one connection.
pub(super) struct Inbox<P> {
    messages: Sender<Message<Receipt<P>>>,
    /// The capacity for QoS 1, in bytes.
    qos1_bytes: Arc<Semaphore>,
    /// The capacity for QoS 0, in messages.
    qos0_slots: Arc<Semaphore>,
    /// Cancelled when a QoS 1 message did not fit in the queue.
    overrun: CancellationToken,
    health: Arc<Health>,
    topic: String,
}

impl<P> Inbox<P> {
    pub(super) fn new(topic: &str, health: &Arc<Health>) -> (Self, Receiver<Message<Receipt<P>>>) {
        let capacity = (RECEIVE_BYTES_MAX / cost(0)) as usize + QOS0_MAX;
        let (messages, receiver) = mpsc::channel(capacity);
        // If the retained request still exists, the subscription delivers it again.
        health.warn(RETAINED_WARNING, None);
        let inbox = Self {
            messages,
            qos1_bytes: Arc::new(Semaphore::new(RECEIVE_BYTES_MAX as usize)),
            qos0_slots: Arc::new(Semaphore::new(QOS0_MAX)),
            overrun: CancellationToken::new(),
            health: Arc::clone(health),
            topic: topic.to_owned(),
        };
        (inbox, receiver)
    }

    /// Queues a message. `is_retained` means that the broker sent it for the subscription, not because it was just
    /// published.
    pub(super) fn put(&self, mut message: Message<P>, guarantee: Guarantee, is_retained: bool) {
        let bytes = if let Content::Whole(body) = &message.content { Some(body.len()) } else { None };
        if is_retained {
            self.health.warn(RETAINED_WARNING, Some(self.retained_warning()));
            // No response either: an error would overwrite the result from when the request was first published.
            message.content = Content::Rejected { why: InvalidMessage::Retained, id: Bytes::new() };
            message.reply_to = None;
        } else if bytes == Some(0) {
            // This is how a retained message is deleted.
            self.health.warn(RETAINED_WARNING, None);
        }
        let permit = match guarantee {
            // Acknowledgements are ordered, so no message may be queued after one that was skipped.
            Guarantee::AtLeastOnce if self.overrun.is_cancelled() => return,
            Guarantee::AtLeastOnce => {
                Arc::clone(&self.qos1_bytes).try_acquire_many_owned(cost(bytes.unwrap_or(0)))
            }
            Guarantee::AtMostOnce => Arc::clone(&self.qos0_slots).try_acquire_owned(),
        };
        match (permit, guarantee) {
            (Ok(permit), _) => {
                let Message { content, receipt, id, reply_to, expires_in, part } = message;
                let message = Message { content, receipt: (receipt, permit), id, reply_to, expires_in, part };
                let _fails_only_without_a_session = self.messages.try_send(message);
            }
            (Err(_), Guarantee::AtLeastOnce) => self.overrun.cancel(),
            (Err(_), Guarantee::AtMostOnce) => {
                let why = format!("more than {QOS0_MAX} with QoS 0 waited to be stored: publish with QoS 1");
                tracing::warn!(topic = self.topic, why, "a request was dropped");
                self.health.refused.fetch_add(1, Relaxed);
                self.health.report(Incident::RequestDropped, why);
            }
        }
    }

    /// Completes after an overrun, once all queued messages are acknowledged. The broker redelivers the skipped
    /// messages on the next connection.
    pub(super) fn overrun(&self) -> impl Future<Output = LinkError> + Send + use<P> {
        let (overrun, qos1_bytes) = (self.overrun.clone(), Arc::clone(&self.qos1_bytes));
        async move {
            overrun.cancelled().await;
            drop(qos1_bytes.acquire_many(RECEIVE_BYTES_MAX).await);
            sleep(FLUSH_DELAY).await;
            LinkError(
                "it sent more messages at once than fit in memory: reconnecting for the rest".to_owned(),
            )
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

/// Returns the capacity that a message uses. A short message counts as a minimum size, which limits their number.
fn cost(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX).max(RECEIVE_BYTES_MAX / u32::from(RECEIVE_MAX))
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
    async fn excess_qos_0_messages_are_dropped_visibly_and_leave_room_for_qos_1() {
        let health = Arc::default();
        let (inbox, receiver) = Inbox::new("add/infer", &health);
        for _ in 0..QOS0_MAX + 2 {
            inbox.put(message("{}".into()), Guarantee::AtMostOnce, false);
        }
        for _ in 0..RECEIVE_MAX {
            inbox.put(message("{}".into()), Guarantee::AtLeastOnce, false);
        }
        assert_eq!(receiver.len(), QOS0_MAX + usize::from(RECEIVE_MAX));
        let status = health.status(&BrokerConfig::default());
        assert_eq!(status.refused, 2);
        assert!(status.problem.unwrap().contains("requests dropped: 2"));
    }

    #[tokio::test(start_paused = true)]
    async fn after_an_overrun_the_connection_ends_once_all_before_it_are_acknowledged() {
        let (inbox, mut receiver) = Inbox::new("add/infer", &Arc::default());
        let longest = Bytes::from(vec![0; MESSAGE_BYTES_MAX]);
        for _ in 0..21 {
            inbox.put(message(longest.clone()), Guarantee::AtLeastOnce, false);
        }
        drop(receiver.try_recv());
        inbox.put(message("{}".into()), Guarantee::AtLeastOnce, false);
        assert_eq!(receiver.len(), 19);

        let mut overrun = Box::pin(inbox.overrun());
        assert!((&mut overrun).now_or_never().is_none());
        sleep(FLUSH_DELAY * 2).await;
        assert!((&mut overrun).now_or_never().is_none());
        while receiver.try_recv().is_ok() {}
        assert!(overrun.await.0.contains("reconnecting"));
    }
}
