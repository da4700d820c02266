//! MQTT 5: answers go to the response topic of a request, with its correlation data.

use std::{io::ErrorKind, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use rumqttc_v5::{
    AckMode, AsyncClient, ConnectProperties, ConnectionError, Event, EventLoop, LastWill, MqttOptions,
    Packet, PersistedAckMode, PersistedSession, PubAckReason, Publish, PublishOptions, PublishProperties,
    PublishResult, QoS, SessionStore, SessionStoreError, SessionStoreKey,
};

use super::{
    Address, Connected, KEEP_ALIVE_SECONDS, NO_SHARED_SUBSCRIPTIONS, OFFLINE, ONLINE, PACKET_BYTES_MAX,
    Topics, client_id, lost, start, unconfirmed,
    waiting::{AHEAD_MAX, Receipt, Waiting, Wanted},
    way,
};
use crate::{
    BrokerConfig, Member,
    request::PART,
    session::{Acknowledgement, Answer, Connection, Delivery, Link, Lost, Message},
    standing::Standing,
};

/// Answers that the broker may owe a confirmation for; further ones wait in this client.
const UNCONFIRMED_MAX: u16 = 128;

/// How long the broker keeps messages for a member that is off: a long weekend.
const SESSION_SECONDS: u32 = 7 * 24 * 3600;

/// Bytes of an answer's packet beside its body, topic and correlation data, at most.
const HEAD_BYTES_MAX: usize = 128;

/// A connection to a broker.
pub(crate) struct Mqtt5 {
    client: AsyncClient,
    topics: Topics,
    /// Longest packet that the broker takes.
    packet_bytes_max: usize,
}

/// Connects, subscribes to the requests, and says that this member is there.
pub(crate) async fn connect(
    config: &BrokerConfig,
    member: &Member,
    standing: &Arc<Standing>,
) -> Result<Connection<Mqtt5>, Lost> {
    let topics = Topics::of(config, &member.name);
    let (client, events) =
        AsyncClient::builder(options(config, member, &topics)?).capacity(256).try_build().map_err(lost)?;
    let (found, messages) = Waiting::new(&topics.requests, standing);
    let overrun = found.overrun();
    let begin = async {
        let subscribed = client.subscribe_tracked(topics.filter.clone(), QoS::AtLeastOnce).await;
        let subscribed = subscribed.map_err(lost)?.wait_completion_async().await;
        subscribed.map_err(|error| {
            Lost(format!("it does not let this member subscribe to {}: {error}", topics.filter))
        })?;
        let options = PublishOptions::new(QoS::AtLeastOnce).retained();
        client.publish(topics.available.clone(), ONLINE, options).await.map_err(lost)
    };
    let read = |connected| read(events, topics.clone(), connected, found);
    let (mut reader, packet_bytes_max) = start(read, begin).await?;
    reader.spawn(overrun);
    Ok(Connection { link: Mqtt5 { client, topics, packet_bytes_max }, messages, reader })
}

fn options(config: &BrokerConfig, member: &Member, topics: &Topics) -> Result<MqttOptions, Lost> {
    let (door, login) = way(config)?;
    let mut options = MqttOptions::new(client_id(config, member, topics), door.place());
    let mut properties = ConnectProperties::new();
    properties.session_expiry_interval = Some(SESSION_SECONDS);
    properties.receive_maximum = Some(AHEAD_MAX);
    options
        .set_connect_properties(properties)
        .set_clean_start(false)
        .set_session_store(NothingUnderWay)
        .set_outgoing_inflight_upper_limit(UNCONFIRMED_MAX)
        .set_unlimited_incoming_packet_size()
        .set_ack_mode(AckMode::Manual)
        .set_keep_alive(KEEP_ALIVE_SECONDS)
        .set_last_will(LastWill::new(topics.available.clone(), OFFLINE, QoS::AtLeastOnce, true, None));
    if let Some((user, password)) = login {
        options.set_credentials(user, password);
    }
    options.set_socket_connector(move |_, _| door.clone().connect());
    Ok(options)
}

/// What this client has to go on with when the broker still has its session: nothing. What was sent and not confirmed is in
/// the store of jobs, and sent anew.
#[derive(Debug)]
struct NothingUnderWay;

type Stored<'a, T> = BoxFuture<'a, Result<T, SessionStoreError>>;

impl SessionStore for NothingUnderWay {
    fn load<'a>(&'a self, key: &'a SessionStoreKey) -> Stored<'a, Option<PersistedSession>> {
        let session = PersistedSession {
            format_version: 1,
            client_id: key.client_id().to_owned(),
            clean_start: false,
            session_expiry_interval: Some(SESSION_SECONDS),
            outgoing_inflight_upper_limit: Some(UNCONFIRMED_MAX),
            ack_mode: PersistedAckMode::Manual,
            last_pkid: 0,
            last_puback: 0,
            replay: Vec::new(),
            incoming_qos2: Vec::new(),
        };
        Box::pin(ready(Ok(Some(session))))
    }

    fn save<'a>(&'a self, _: &'a SessionStoreKey, _: &'a PersistedSession) -> Stored<'a, ()> {
        Box::pin(ready(Ok(())))
    }

    fn clear<'a>(&'a self, _: &'a SessionStoreKey) -> Stored<'a, ()> {
        Box::pin(ready(Ok(())))
    }
}

/// Drives the connection, and reads from it, until it breaks.
async fn read(
    mut events: EventLoop,
    topics: Topics,
    mut connected: Connected,
    found: Waiting<Publish>,
) -> Lost {
    loop {
        match events.poll().await {
            Ok(Event::Incoming(Packet::ConnAck(ack))) => {
                let properties = ack.properties.as_ref();
                let has_shared = properties.and_then(|told| told.shared_subscription_available) != Some(0);
                if topics.filter != topics.requests && !has_shared {
                    return lost(NO_SHARED_SUBSCRIPTIONS);
                }
                let bytes_max = properties.and_then(|told| told.max_packet_size?.try_into().ok());
                connected.tell(bytes_max.unwrap_or(PACKET_BYTES_MAX));
            }
            Ok(Event::Incoming(Packet::Publish(publish))) => {
                let wanted = if publish.qos == QoS::AtMostOnce { Wanted::Perhaps } else { Wanted::Surely };
                let is_retained = publish.retain;
                found.put(message(publish, wanted, &topics), wanted, is_retained);
            }
            Ok(Event::Incoming(Packet::Disconnect(why))) => {
                return Lost(format!("it ended the connection: {:?}", why.reason_code));
            }
            Ok(_) => {}
            Err(error) if connected.is_awaited() && is_other_version(&error) => {
                return Lost(format!("{error}. If the broker has no MQTT 5, set kind = \"mqtt-3.1.1\""));
            }
            Err(error) => return lost(error),
        }
    }
}

/// Whether a broker without MQTT 5 could have caused it: it answers in its own version, or just closes the connection.
fn is_other_version(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::MqttState(_) => true,
        ConnectionError::Io(error) => {
            matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::UnexpectedEof)
        }
        _ => false,
    }
}

fn message(mut publish: Publish, wanted: Wanted, topics: &Topics) -> Message<Publish> {
    let properties = publish.properties.take().unwrap_or_default();
    let correlation = properties.correlation_data.as_ref();
    let address =
        Address::new(properties.response_topic.unwrap_or_else(|| topics.results.clone()), correlation);
    Message {
        content: wanted.content(std::mem::take(&mut publish.payload)),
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
        (publish, room): Self::Receipt,
        _verdict: Acknowledgement,
    ) -> Result<(), Lost> {
        drop(room);
        self.client.ack(&publish).await.map_err(lost)
    }

    async fn answer(&self, to: &str, answer: &Answer) -> Result<Delivery, Lost> {
        let address = match self.topics.address(to) {
            Ok(address) => address,
            Err(why) => return Ok(Delivery::Impossible(why)),
        };
        let correlation = address.correlation();
        let head = HEAD_BYTES_MAX + address.topic.len() + correlation.as_ref().map_or(0, Bytes::len);
        if head + answer.body.len() > self.packet_bytes_max {
            return Ok(Delivery::TooLarge);
        }
        let mut told = vec![("status".to_owned(), answer.status.to_string())];
        told.extend(answer.job.map(|job| ("job".to_owned(), job.to_string())));
        let properties = PublishProperties {
            content_type: Some("application/json".to_owned()),
            correlation_data: correlation,
            user_properties: told,
            ..PublishProperties::default()
        };
        let options = PublishOptions::new(QoS::AtLeastOnce).properties(properties);
        let sent = self.client.publish_tracked(address.topic, answer.body.clone(), options).await;
        match sent.map_err(unconfirmed)?.wait_async().await.map_err(unconfirmed)? {
            PublishResult::Qos1(ack) => Ok(match ack.reason {
                PubAckReason::Success => Delivery::Confirmed,
                PubAckReason::NoMatchingSubscribers => Delivery::Nobody,
                // A broker that is full, or begins, may take it in a while.
                reason @ (PubAckReason::QuotaExceeded
                | PubAckReason::UnspecifiedError
                | PubAckReason::ImplementationSpecificError) => {
                    Delivery::Later(format!("the broker accepts no messages now: {reason:?}"))
                }
                reason => Delivery::Impossible(format!("the broker rejects it: {reason:?}")),
            }),
            other => Err(Lost(format!("it sent an unexpected acknowledgement: {other:?}"))),
        }
    }
}
