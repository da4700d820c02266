//! Consumes the request queue, and stops while the job store is full.
//!
//! RabbitMQ requeues a message that stays unacknowledged for `consumer_timeout`, and deletes one that it has requeued
//! more often than the queue's delivery limit. So no message is held while it cannot be stored.

use std::sync::Arc;

use futures_util::StreamExt as _;
use lapin::{
    Acker, Channel, Connection, Consumer,
    options::{BasicCancelOptions, BasicConsumeOptions, BasicQosOptions, QueueDeclareOptions},
    types::{AMQPValue, FieldTable, ShortString},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc::{self, Receiver, Sender};

use super::{link_error, message};
use crate::session::{LinkError, Message};

/// The prefetch count: a batch that is worth one disk flush.
pub(super) const PREFETCH: u16 = 16;

/// A delivery limit that is never reached. RabbitMQ 4 has 20 by default, and its -1 for none is not valid in RabbitMQ 3.
const DELIVERY_LIMIT: i32 = i32::MAX;

/// The subscription to the request queue.
pub(super) struct Subscription {
    channel: Channel,
    queue: String,
    /// Passes consumers to [`read`], which drains them in order.
    consumers: Sender<Consumer>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The tag of the active consumer.
    tag: Option<ShortString>,
    /// How many more messages are consumed with a prefetch of 1.
    singles: u16,
}

impl Subscription {
    /// Consumes the queue, and creates it if it does not exist. The returned future forwards its messages.
    pub(super) async fn open(
        connection: &Connection,
        queue: String,
        sender: Sender<Message<Acker>>,
    ) -> Result<(Self, impl Future<Output = LinkError> + Send + use<>), LinkError> {
        // An existing queue stays as its owner declared it: redeclaring it with other arguments would be an error.
        let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
        let probe_channel = connection.create_channel().await.map_err(link_error)?;
        let exists =
            probe_channel.queue_declare(queue.as_str().into(), passive, FieldTable::default()).await.is_ok();
        let channel = connection.create_channel().await.map_err(link_error)?;
        if !exists {
            let mut arguments = FieldTable::default();
            arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
            arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(DELIVERY_LIMIT));
            let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
            channel.queue_declare(queue.as_str().into(), durable, arguments).await.map_err(link_error)?;
        }
        // Capacity for every consumer that can start while an earlier one's messages are still being read.
        let (consumers, consumer_receiver) = mpsc::channel(PREFETCH.into());
        let subscription = Self { channel, queue, consumers, state: Arc::default() };
        subscription.consume(PREFETCH).await?;
        let reader = read(consumer_receiver, Arc::clone(&subscription.state), sender);
        Ok((subscription, reader))
    }

    /// Cancels the consumer. Messages that it has already received are still forwarded.
    pub(super) async fn pause(&self) -> Result<(), LinkError> {
        let State { tag, .. } = std::mem::take(&mut *lock(&self.state));
        let Some(tag) = tag else { return Ok(()) };
        self.channel.basic_cancel(tag, BasicCancelOptions::default()).await.map_err(link_error)
    }

    /// Resumes with a prefetch of 1: the store may have capacity for only one message, and each requeue counts towards
    /// the delivery limit of a queue that somebody else declared.
    pub(super) async fn resume(&self) -> Result<(), LinkError> {
        lock(&self.state).singles = PREFETCH;
        self.consume(1).await
    }

    /// Records that a message was stored, and restores the full prefetch once enough have been.
    pub(super) async fn record_stored(&self) -> Result<(), LinkError> {
        let is_last_single = {
            let mut state = lock(&self.state);
            let singles = state.singles;
            state.singles = singles.saturating_sub(1);
            singles == 1
        };
        if is_last_single {
            self.pause().await?;
            self.consume(PREFETCH).await?;
        }
        Ok(())
    }

    async fn consume(&self, prefetch: u16) -> Result<(), LinkError> {
        self.channel.basic_qos(prefetch, BasicQosOptions::default()).await.map_err(link_error)?;
        let (queue, options) = (self.queue.as_str().into(), BasicConsumeOptions::default());
        let consumer = self.channel.basic_consume(queue, "".into(), options, FieldTable::default()).await;
        let consumer = consumer.map_err(link_error)?;
        lock(&self.state).tag = Some(consumer.tag());
        self.consumers.send(consumer).await.map_err(|_| link_error("the message channel is closed"))
    }
}

async fn read(
    mut consumers: Receiver<Consumer>,
    state: Arc<Mutex<State>>,
    sender: Sender<Message<Acker>>,
) -> LinkError {
    while let Some(mut consumer) = consumers.recv().await {
        while let Some(delivery) = consumer.next().await {
            let delivery = match delivery {
                Ok(delivery) => delivery,
                Err(error) => return link_error(error),
            };
            if sender.send(message(delivery)).await.is_err() {
                return link_error("the message channel is closed");
            }
        }
        if lock(&state).tag == Some(consumer.tag()) {
            break;
        }
    }
    link_error("the queue was deleted, or its consumer cancelled")
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock()
}
