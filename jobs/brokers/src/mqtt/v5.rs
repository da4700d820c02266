//! MQTT 5: responses go to the response topic of a request, with its correlation data.

use std::{io::ErrorKind, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use rumqttc_v5::{
    AckMode, AsyncClient, ConnectProperties, ConnectionError, Event, EventLoop, LastWill, MqttOptions,
    Outgoing, Packet, PersistedAckMode, PersistedSession, PubAckReason, Publish, PublishOptions,
    PublishProperties, PublishResult, QoS, SessionStore, SessionStoreError, SessionStoreKey,
};

use super::{
    Address, ConnectSignal, KEEP_ALIVE_SECONDS, NO_SHARED_SUBSCRIPTIONS, OFFLINE, ONLINE, PACKET_BYTES_MAX,
    Topics, client_id, endpoint,
    inbox::{Guarantee, Inbox, RECEIVE_MAX, Receipt},
    link_error, start, unconfirmed,
};
use crate::{
    BrokerConfig, Member,
    health::Health,
    request::PART,
    session::{Acknowledgement, Connection, Delivery, Link, LinkError, Message, Response},
};

/// The maximum number of responses that await the broker's PUBACK. Further ones wait in this client.
const IN_FLIGHT_MAX: u16 = 128;

/// The session expiry, for which the broker keeps messages for an offline member: enough for a long weekend.
const SESSION_EXPIRY_SECONDS: u32 = 7 * 24 * 3600;

/// The maximum number of bytes of a response's packet besides its body, topic and correlation data.
const HEAD_BYTES_MAX: usize = 128;

/// A connection to a broker.
pub(crate) struct Mqtt5 {
    client: AsyncClient,
    topics: Topics,
    /// The broker's maximum packet size.
    packet_bytes_max: usize,
}

/// Connects, subscribes to the requests, and announces that this member is online.
pub(crate) async fn connect(
    config: &BrokerConfig,
    member: &Member,
    health: &Arc<Health>,
) -> Result<Connection<Mqtt5>, LinkError> {
    let topics = Topics::of(config, &member.name);
    let (client, events) = AsyncClient::builder(options(config, member, &topics)?)
        .capacity(256)
        .try_build()
        .map_err(link_error)?;
    let (inbox, messages) = Inbox::new(&topics.requests, health);
    let overrun = inbox.overrun();
    let setup = async {
        let subscribed = client.subscribe_tracked(topics.filter.clone(), QoS::AtLeastOnce).await;
        let subscribed = subscribed.map_err(link_error)?.wait_completion_async().await;
        subscribed.map_err(|error| {
            LinkError(format!("it does not let this member subscribe to {}: {error}", topics.filter))
        })?;
        let options = PublishOptions::new(QoS::AtLeastOnce).retained();
        client.publish(topics.available.clone(), ONLINE, options).await.map_err(link_error)
    };
    let read = |connected| read(events, topics.clone(), connected, inbox);
    let (mut reader, packet_bytes_max) = start(read, setup).await?;
    reader.spawn(overrun);
    Ok(Connection { link: Mqtt5 { client, topics, packet_bytes_max }, messages, reader })
}

fn options(config: &BrokerConfig, member: &Member, topics: &Topics) -> Result<MqttOptions, LinkError> {
    let (connector, login) = endpoint(config)?;
    let mut options = MqttOptions::new(client_id(config, member, topics), connector.host_and_port());
    let mut properties = ConnectProperties::new();
    properties.session_expiry_interval = Some(SESSION_EXPIRY_SECONDS);
    properties.receive_maximum = Some(RECEIVE_MAX);
    options
        .set_connect_properties(properties)
        .set_clean_start(false)
        .set_session_store(EmptySessionStore)
        .set_outgoing_inflight_upper_limit(IN_FLIGHT_MAX)
        .set_unlimited_incoming_packet_size()
        .set_ack_mode(AckMode::Manual)
        .set_keep_alive(KEEP_ALIVE_SECONDS)
        .set_last_will(LastWill::new(topics.available.clone(), OFFLINE, QoS::AtLeastOnce, true, None));
    if let Some((user, password)) = login {
        options.set_credentials(user, password);
    }
    options.set_socket_connector(move |_, _| connector.clone().connect_for_requests());
    Ok(options)
}

/// A session store that always resumes with nothing in flight. Unconfirmed responses are in the job store, and are
/// resent from there.
#[derive(Debug)]
struct EmptySessionStore;

type StoreFuture<'a, T> = BoxFuture<'a, Result<T, SessionStoreError>>;

impl SessionStore for EmptySessionStore {
    fn load<'a>(&'a self, key: &'a SessionStoreKey) -> StoreFuture<'a, Option<PersistedSession>> {
        let session = PersistedSession {
            format_version: 1,
            client_id: key.client_id().to_owned(),
            clean_start: false,
            session_expiry_interval: Some(SESSION_EXPIRY_SECONDS),
            outgoing_inflight_upper_limit: Some(IN_FLIGHT_MAX),
            ack_mode: PersistedAckMode::Manual,
            last_pkid: 0,
            last_puback: 0,
            replay: Vec::new(),
            incoming_qos2: Vec::new(),
        };
        Box::pin(ready(Ok(Some(session))))
    }

    fn save<'a>(&'a self, _: &'a SessionStoreKey, _: &'a PersistedSession) -> StoreFuture<'a, ()> {
        Box::pin(ready(Ok(())))
    }

    fn clear<'a>(&'a self, _: &'a SessionStoreKey) -> StoreFuture<'a, ()> {
        Box::pin(ready(Ok(())))
    }
}

/// Polls the connection and queues incoming requests, until it breaks.
async fn read(
    mut events: EventLoop,
    topics: Topics,
    mut connected: ConnectSignal,
    inbox: Inbox<Publish>,
) -> LinkError {
    loop {
        match events.poll().await {
            Ok(Event::Incoming(Packet::ConnAck(ack))) => {
                let properties = ack.properties.as_ref();
                let has_shared =
                    properties.and_then(|broker| broker.shared_subscription_available) != Some(0);
                if topics.filter != topics.requests && !has_shared {
                    return link_error(NO_SHARED_SUBSCRIPTIONS);
                }
                let bytes_max = properties.and_then(|broker| broker.max_packet_size?.try_into().ok());
                connected.notify(bytes_max.unwrap_or(PACKET_BYTES_MAX));
            }
            Ok(Event::Incoming(Packet::Publish(publish))) => {
                let guarantee = if publish.qos == QoS::AtMostOnce {
                    Guarantee::AtMostOnce
                } else {
                    Guarantee::AtLeastOnce
                };
                let is_retained = publish.retain;
                inbox.put(message(publish, guarantee, &topics), guarantee, is_retained);
            }
            Ok(Event::Incoming(Packet::Disconnect(why))) => {
                return LinkError(format!("it ended the connection: {:?}", why.reason_code));
            }
            // The stream's own timeout replaces the wait for the response.
            Ok(Event::Outgoing(Outgoing::PingReq)) => {
                drop(events.state.handle_incoming_packet(Packet::PingResp));
            }
            Ok(_) => {}
            Err(error) if connected.is_awaited() && is_version_mismatch(&error) => {
                return LinkError(format!("{error}. If the broker has no MQTT 5, set kind = \"mqtt-3.1.1\""));
            }
            Err(error) => return link_error(error),
        }
    }
}

/// Whether a broker without MQTT 5 could have caused the error: it responds in its own version, or closes the
/// connection.
fn is_version_mismatch(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::MqttState(_) => true,
        ConnectionError::Io(error) => {
            matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::UnexpectedEof)
        }
        _ => false,
    }
}

fn message(mut publish: Publish, guarantee: Guarantee, topics: &Topics) -> Message<Publish> {
    let properties = publish.properties.take().unwrap_or_default();
    let correlation = properties.correlation_data.as_ref();
    let address =
        Address::new(properties.response_topic.unwrap_or_else(|| topics.results.clone()), correlation);
    Message {
        content: guarantee.content(std::mem::take(&mut publish.payload)),
        id: correlation.map(|correlation| correlation.to_vec()),
        receipt: publish,
        reply_to: Some(address.to_text()),
        expires_in: properties.message_expiry_interval.map(|seconds| Duration::from_secs(seconds.into())),
        part: properties.user_properties.into_iter().find(|(name, _)| name == PART).map(|(_, part)| part),
    }
}

impl Link for Mqtt5 {
    type Receipt = Receipt<Publish>;

    async fn acknowledge(
        &self,
        (publish, permit): Self::Receipt,
        _verdict: Acknowledgement,
    ) -> Result<(), LinkError> {
        drop(permit);
        self.client.ack(&publish).await.map_err(link_error)
    }

    async fn respond(&self, to: &str, response: &Response) -> Result<Delivery, LinkError> {
        let address = match self.topics.address(to) {
            Ok(address) => address,
            Err(why) => return Ok(Delivery::Undeliverable(why.to_string())),
        };
        let correlation = address.correlation();
        let head = HEAD_BYTES_MAX + address.topic.len() + correlation.as_ref().map_or(0, Bytes::len);
        if head + response.body.len() > self.packet_bytes_max {
            return Ok(Delivery::TooLarge);
        }
        let mut user_properties = vec![("status".to_owned(), response.status.to_string())];
        user_properties.extend(response.job.map(|job| ("job".to_owned(), job.to_string())));
        let properties = PublishProperties {
            content_type: Some("application/json".to_owned()),
            correlation_data: correlation,
            user_properties,
            ..PublishProperties::default()
        };
        let options = PublishOptions::new(QoS::AtLeastOnce).properties(properties);
        let sent = self.client.publish_tracked(address.topic, response.body.clone(), options).await;
        match sent.map_err(unconfirmed)?.wait_async().await.map_err(unconfirmed)? {
            PublishResult::Qos1(ack) => Ok(match ack.reason {
                PubAckReason::Success => Delivery::Confirmed,
                PubAckReason::NoMatchingSubscribers => Delivery::NoReceiver,
                // A broker that is full or starting may accept the response later.
                reason @ (PubAckReason::QuotaExceeded
                | PubAckReason::UnspecifiedError
                | PubAckReason::ImplementationSpecificError) => {
                    Delivery::RetryLater(format!("the broker accepts no messages now: {reason:?}"))
                }
                reason => Delivery::Undeliverable(format!("the broker rejects it: {reason:?}")),
            }),
            other => Err(LinkError(format!("it sent an unexpected acknowledgement: {other:?}"))),
        }
    }
}
