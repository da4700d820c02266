//! RabbitMQ: consumes requests from a quorum queue, and publishes each response to its request's reply queue.
//!
//! There are two connections. During a memory or disk alarm, RabbitMQ stops reading from those that publish; the other one
//! still acknowledges requests, which frees the broker's memory.

mod consumer;
mod transport;

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::{Stream, StreamExt as _};
use lapin::{
    Acker, BasicProperties, Channel, Confirmation, Connection as Amqp, ConnectionProperties,
    ConnectionStatus, Event,
    message::Delivery as Incoming,
    options::{BasicAckOptions, BasicPublishOptions, BasicRejectOptions, ConfirmSelectOptions},
    types::{AMQPValue, FieldTable},
    uri::{AMQPAuthority, AMQPQueryString, AMQPScheme, AMQPUri, AMQPUserInfo, SASLMechanism},
};
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, task::JoinSet, time::timeout};

use self::consumer::{PREFETCH, Subscription};
use crate::{
    BrokerConfig,
    health::Health,
    request::{Content, PART},
    server::{Server, password},
    session::{
        Acknowledgement, CONNECT_TIMEOUT, Connection, Delivery, Link, LinkError, MESSAGE_BYTES_MAX, Message,
        Response,
    },
};

/// The plaintext and TLS schemes, with their default ports.
pub(crate) const SCHEMES: [(&str, u16); 2] = [("amqp", 5672), ("amqps", 5671)];

/// The AMQP heartbeat timeout, by which a dead connection is detected.
const HEARTBEAT_SECONDS: u16 = 15;

/// The delivery mode of a message that survives a broker restart.
const PERSISTENT: u8 = 2;

/// The status key of the problem that the broker has an alarm.
const BLOCKED_PROBLEM: &str = "blocked";

/// The connections to a broker.
pub(crate) struct Rabbit {
    requests: Subscription,
    responses: Channel,
    /// Kept only because they close when dropped.
    _connections: [Amqp; 2],
}

/// Connects, and consumes the queue. Creates the queue if it does not exist.
pub(crate) async fn connect(
    config: &BrokerConfig,
    health: &Arc<Health>,
) -> Result<Connection<Rabbit>, LinkError> {
    let outcome = timeout(CONNECT_TIMEOUT, setup(config, health)).await;
    outcome.map_err(|_| LinkError("it does not respond in time".to_owned()))?
}

async fn setup(config: &BrokerConfig, health: &Arc<Health>) -> Result<Connection<Rabbit>, LinkError> {
    let mut reader = JoinSet::new();
    let publishing = open(config, "responses").await?;
    let responses = publishing.create_channel().await.map_err(link_error)?;
    responses.confirm_select(ConfirmSelectOptions::default()).await.map_err(link_error)?;

    let consuming = open(config, "requests").await?;
    let queue = config.queue.clone().unwrap_or_else(|| format!("lineside.{}", config.model));
    let (sender, messages) = mpsc::channel(PREFETCH.into());
    let (requests, read) = Subscription::open(&consuming, queue, sender).await?;
    reader.spawn(read);
    for connection in [&publishing, &consuming] {
        reader.spawn(watch(connection.events_listener(), connection.status().clone(), Arc::clone(health)));
    }
    let link = Rabbit { requests, responses, _connections: [publishing, consuming] };
    Ok(Connection { link, messages, reader })
}

async fn open(config: &BrokerConfig, purpose: &str) -> Result<Amqp, LinkError> {
    let name = format!("lineside {} {purpose}", config.name);
    let properties = || ConnectionProperties::default().with_connection_name(name.clone().into());
    let server = Server::of(&config.url, SCHEMES).map_err(|error| LinkError(error.to_string()))?;
    let tls = server.tls(config).map_err(|error| LinkError(error.to_string()))?;
    let uri = uri(config, &server)?;
    let mut first_error = None;
    // Without a user in the URL, the certificate identifies one, if the broker has the plugin for that.
    if config.cert_file.is_some() && server.user.is_none() {
        let mut uri = uri.clone();
        uri.query.auth_mechanism = Some(SASLMechanism::External);
        match transport::connect(server.clone(), tls.clone(), uri, properties()).await {
            Ok(connection) => return Ok(connection),
            Err(error) => first_error = Some(error),
        }
    }
    let connected = transport::connect(server, tls, uri, properties()).await;
    connected.map_err(|error| link_error(first_error.unwrap_or(error)))
}

/// Reports alarms until the connection is lost. It detects the loss even without a consumer or a response in flight.
async fn watch(
    events: impl Stream<Item = Event>,
    status: ConnectionStatus,
    health: Arc<Health>,
) -> LinkError {
    let mut events = pin!(events);
    while let Some(event) = events.next().await {
        match event {
            Event::ConnectionBlocked(why) => {
                tracing::warn!(why, "RabbitMQ has blocked the connection for responses");
                let problem = format!(
                    "responses wait: RabbitMQ has blocked all publishers ({why}). See `rabbitmq-diagnostics alarms`"
                );
                health.problem(BLOCKED_PROBLEM, Some(problem));
            }
            Event::ConnectionUnblocked => health.problem(BLOCKED_PROBLEM, None),
            // A failed check for the queue's existence closes only its own channel.
            Event::Error(error) if !status.connected() => return link_error(error),
            _ => {}
        }
    }
    link_error("it ended the connection")
}

/// Returns the credentials and the virtual host. The scheme is always plain, because `transport` provides TLS.
fn uri(config: &BrokerConfig, server: &Server) -> Result<AMQPUri, LinkError> {
    let Server { host, port, user, path, .. } = server.clone();
    let userinfo = match user {
        Some(username) => AMQPUserInfo {
            username,
            password: password(config.password_file.as_deref())
                .map_err(|error| LinkError(error.to_string()))?,
        },
        // RabbitMQ's default user, which it accepts from localhost only.
        None => AMQPUserInfo { username: "guest".to_owned(), password: "guest".to_owned() },
    };
    Ok(AMQPUri {
        scheme: AMQPScheme::AMQP,
        authority: AMQPAuthority { userinfo, host, port },
        vhost: if path.is_empty() { "/".to_owned() } else { path },
        query: AMQPQueryString { heartbeat: Some(HEARTBEAT_SECONDS), ..AMQPQueryString::default() },
    })
}

fn link_error(error: impl std::fmt::Display) -> LinkError {
    LinkError(error.to_string())
}

/// A response's destination, as stored with its job.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Address {
    queue: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    correlation: Option<String>,
}

fn message(delivery: Incoming) -> Message<Acker> {
    let Incoming { properties, data, acker, .. } = delivery;
    let text = |text: &Option<lapin::types::ShortString>| text.as_ref().map(|text| text.as_str().to_owned());
    let id = text(properties.message_id()).or_else(|| text(properties.correlation_id()));
    let correlation = text(properties.correlation_id()).or_else(|| id.clone());
    let address = text(properties.reply_to()).map(|queue| Address { queue, correlation });
    let expires_ms = text(properties.expiration()).and_then(|time| time.parse().ok());
    Message {
        content: Content::up_to(MESSAGE_BYTES_MAX, data.into()),
        receipt: acker,
        id: id.map(String::into_bytes),
        reply_to: address.map(|address| serde_json::to_string(&address).expect("texts")),
        expires_in: expires_ms.map(Duration::from_millis),
        part: properties
            .headers()
            .as_ref()
            .and_then(|headers| headers.inner().get(PART)?.as_long_string())
            .map(ToString::to_string),
    }
}

impl Link for Rabbit {
    type Receipt = Acker;

    const CAN_REQUEUE: bool = true;

    async fn acknowledge(&self, acker: Acker, verdict: Acknowledgement) -> Result<(), LinkError> {
        let done = match verdict {
            Acknowledgement::Requeue => acker.reject(BasicRejectOptions { requeue: true }).await,
            Acknowledgement::Accept => acker.ack(BasicAckOptions::default()).await,
            // If the queue has a dead letter exchange, the message can be inspected there.
            Acknowledgement::Reject => acker.reject(BasicRejectOptions { requeue: false }).await,
        };
        done.map_err(link_error)?;
        if verdict == Acknowledgement::Accept { self.requests.record_stored().await } else { Ok(()) }
    }

    async fn set_paused(&self, is_paused: bool) -> Result<(), LinkError> {
        if is_paused { self.requests.pause().await } else { self.requests.resume().await }
    }

    async fn respond(&self, to: &str, response: &Response) -> Result<Delivery, LinkError> {
        let address: Address = match serde_json::from_str(to) {
            Ok(address) => address,
            Err(error) => return Ok(Delivery::Undeliverable(error.to_string())),
        };
        if response.body.len() > MESSAGE_BYTES_MAX {
            return Ok(Delivery::TooLarge);
        }
        let mut headers = FieldTable::default();
        headers.insert("status".into(), AMQPValue::LongInt(response.status.into()));
        if let Some(job) = response.job {
            headers.insert("job".into(), AMQPValue::LongString(job.to_string().into()));
        }
        let mut properties = BasicProperties::default()
            .with_content_type("application/json".into())
            .with_delivery_mode(PERSISTENT)
            .with_headers(headers);
        if let Some(correlation) = address.correlation {
            properties = properties.with_correlation_id(correlation.into());
        }
        // Without `mandatory`, a response to a deleted queue is confirmed and dropped.
        let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
        let queue = address.queue.into();
        let sent = self.responses.basic_publish("".into(), queue, options, &response.body, properties).await;
        match sent.map_err(link_error)?.await.map_err(link_error)? {
            Confirmation::Ack(None) => Ok(Delivery::Confirmed),
            Confirmation::Ack(Some(_)) => Ok(Delivery::NoReceiver),
            // A full queue rejects the response.
            Confirmation::Nack(_) => {
                Ok(Delivery::RetryLater("the response queue accepts no messages now".to_owned()))
            }
            Confirmation::NotRequested => Err(LinkError("publisher confirms are not enabled".to_owned())),
        }
    }
}
