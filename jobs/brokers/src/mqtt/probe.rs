//! Finds out whether an MQTT 3.1.1 broker has shared subscriptions. That version has no flag for it: RabbitMQ and NATS grant
//! such a subscription, and deliver nothing.

use std::{future::pending, sync::Arc, time::Duration};

use rumqttc_v4::{AsyncClient, Event, EventLoop, Packet, PublishOptions, QoS, SubscribeFilter};
use tokio::time::timeout;

use super::{GROUP, NO_SHARED_SUBSCRIPTIONS, Way, v3};
use crate::{
    session::{CONNECT_WITHIN, Lost},
    standing::Standing,
};

/// The topic of this problem.
pub(super) const UNSHARED: &str = "unshared";

/// How much later than the plain message the shared one may arrive, though it was sent first.
const LAG_MAX: Duration = Duration::from_secs(2);

/// Probes below `topic`, and reports a broker without them. It never ends the connection that it runs beside: it has one of
/// its own, as a broker may close a connection that uses a topic without permission.
pub(super) async fn run(way: Way, client_id: String, topic: String, standing: Arc<Standing>) -> Lost {
    if timeout(CONNECT_WITHIN, lacks_them(way, client_id, &topic)).await == Ok(Some(true)) {
        standing.problem(UNSHARED, Some(NO_SHARED_SUBSCRIPTIONS.to_owned()));
    }
    pending().await
}

/// Sends one message to a shared subscription, and one to a plain one. If neither arrives, that proves nothing.
async fn lacks_them(way: Way, client_id: String, topic: &str) -> Option<bool> {
    let mut options = v3::options(way, client_id);
    options.set_clean_session(true);
    let (client, mut events) = AsyncClient::builder(options).capacity(4).try_build().ok()?;
    let (shared, plain) = (format!("{topic}/shared"), format!("{topic}/plain"));
    let filters = [format!("$share/{GROUP}/{shared}"), plain.clone()];
    let filters = filters.map(|filter| SubscribeFilter::new(filter, QoS::AtMostOnce));
    client.subscribe_many(filters).await.ok()?;
    while !matches!(events.poll().await.ok()?, Event::Incoming(Packet::SubAck(_))) {}
    for topic in [&shared, &plain] {
        client.publish(topic.clone(), "", PublishOptions::new(QoS::AtMostOnce)).await.ok()?;
    }
    if next_is(&mut events, &shared).await? {
        return Some(false);
    }
    Some(timeout(LAG_MAX, next_is(&mut events, &shared)).await.is_err())
}

/// Whether the next message has this topic.
async fn next_is(events: &mut EventLoop, topic: &str) -> Option<bool> {
    loop {
        if let Event::Incoming(Packet::Publish(publish)) = events.poll().await.ok()? {
            return Some(publish.topic == topic.as_bytes());
        }
    }
}
