//! RabbitMQ: requests from a quorum queue, answers to the queue that each names.

mod transport;

use std::time::Duration;

use futures_util::StreamExt as _;
use lapin::{
    Acker, BasicProperties, Channel, Confirmation, Connection as Amqp, ConnectionProperties, Consumer,
    message::Delivery as Incoming,
    options::{
        BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, BasicRejectOptions,
        ConfirmSelectOptions, QueueDeclareOptions,
    },
    types::{AMQPValue, FieldTable},
    uri::{AMQPAuthority, AMQPQueryString, AMQPScheme, AMQPUri, AMQPUserInfo},
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc::{self, Sender},
    task::JoinSet,
    time::timeout,
};

use crate::{
    BrokerConfig,
    request::Content,
    server::{Server, password},
    session::{
        Answer, CONNECT_WITHIN, Connection, Delivery, Link, Lost, MESSAGE_BYTES_MAX, Message, Verdict,
    },
};

/// Plain and with TLS, with their usual ports.
pub(crate) const SCHEMES: [(&str, u16); 2] = [("amqp", 5672), ("amqps", 5671)];

/// Messages that the broker sends ahead of their acknowledgements: as many as are worth one flush of the disk.
const PREFETCH: u16 = 16;

/// After so many seconds without a word the connection is given up.
const HEARTBEAT_SECONDS: u16 = 15;

/// What marks a message that outlives a restart of the broker.
const PERSISTENT: u8 = 2;

/// A connection to a broker.
pub(crate) struct Rabbit {
    channel: Channel,
    /// Closes when it is dropped.
    _connection: Amqp,
}

/// Connects, and consumes the queue, which is made if it is not there.
pub(crate) async fn connect(config: &BrokerConfig) -> Result<Connection<Rabbit>, Lost> {
    let begun = timeout(CONNECT_WITHIN, begin(config)).await;
    let (connection, channel, consumer) =
        begun.map_err(|_| Lost("it does not respond in time".to_owned()))??;
    let (found, messages) = mpsc::channel(PREFETCH.into());
    let mut reader = JoinSet::new();
    reader.spawn(read(consumer, found));
    Ok(Connection { link: Rabbit { channel, _connection: connection }, messages, reader })
}

async fn begin(config: &BrokerConfig) -> Result<(Amqp, Channel, Consumer), Lost> {
    let properties =
        ConnectionProperties::default().with_connection_name(format!("lineside {}", config.name).into());
    let server = Server::of(&config.url, SCHEMES).map_err(Lost)?;
    let tls = server.tls(config).map_err(Lost)?;
    let uri = uri(config, &server)?;
    let connection = transport::connect(server, tls, uri, properties).await.map_err(lost)?;
    let queue = config.queue.clone().unwrap_or_else(|| format!("lineside.{}", config.model));
    // A queue that is there stays as its owner made it; to ask for it in another way would be an error.
    let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
    let asked = connection.create_channel().await.map_err(lost)?;
    let is_there = asked.queue_declare(queue.as_str().into(), passive, FieldTable::default()).await.is_ok();
    let channel = connection.create_channel().await.map_err(lost)?;
    if !is_there {
        let mut quorum = FieldTable::default();
        quorum.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
        channel.queue_declare(queue.as_str().into(), durable, quorum).await.map_err(lost)?;
    }
    channel.confirm_select(ConfirmSelectOptions::default()).await.map_err(lost)?;
    channel.basic_qos(PREFETCH, BasicQosOptions::default()).await.map_err(lost)?;
    let options = BasicConsumeOptions::default();
    let consumer =
        channel.basic_consume(queue.as_str().into(), "".into(), options, FieldTable::default()).await;
    Ok((connection, channel, consumer.map_err(lost)?))
}

/// Who comes in, and to what. The way there is the server's.
fn uri(config: &BrokerConfig, server: &Server) -> Result<AMQPUri, Lost> {
    let Server { host, port, user, path, .. } = server.clone();
    let userinfo = match user {
        Some(username) => {
            AMQPUserInfo { username, password: password(config.password_file.as_deref()).map_err(Lost)? }
        }
        // RabbitMQ's own, which it lets in from its own machine only.
        None => AMQPUserInfo { username: "guest".to_owned(), password: "guest".to_owned() },
    };
    Ok(AMQPUri {
        scheme: AMQPScheme::AMQP,
        authority: AMQPAuthority { userinfo, host, port },
        vhost: if path.is_empty() { "/".to_owned() } else { path },
        query: AMQPQueryString { heartbeat: Some(HEARTBEAT_SECONDS), ..AMQPQueryString::default() },
    })
}

fn lost(error: impl std::fmt::Display) -> Lost {
    Lost(error.to_string())
}

async fn read(mut consumer: Consumer, found: Sender<Message<Acker>>) -> Lost {
    while let Some(delivery) = consumer.next().await {
        let delivery = match delivery {
            Ok(delivery) => delivery,
            Err(error) => return lost(error),
        };
        if found.send(message(delivery)).await.is_err() {
            break;
        }
    }
    Lost("the queue was deleted, or its consumer cancelled".to_owned())
}

/// Where an answer goes, as it is kept with its job.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Address {
    queue: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    correlation: Option<String>,
}

fn message(delivery: Incoming) -> Message<Acker> {
    let Incoming { properties, data, acker, .. } = delivery;
    let text = |text: &Option<lapin::types::ShortString>| text.as_ref().map(|text| text.as_str().to_owned());
    let correlation = text(properties.correlation_id());
    let id = text(properties.message_id()).or_else(|| correlation.clone());
    let address = text(properties.reply_to()).map(|queue| Address { queue, correlation });
    let expires_ms = text(properties.expiration()).and_then(|time| time.parse().ok());
    Message {
        content: Content::up_to(MESSAGE_BYTES_MAX, data.into()),
        receipt: acker,
        id: id.map(String::into_bytes),
        reply_to: address.map(|address| serde_json::to_string(&address).expect("texts")),
        expires_in: expires_ms.map(Duration::from_millis),
    }
}

impl Link for Rabbit {
    type Receipt = Acker;

    async fn acknowledge(&self, acker: Acker, verdict: Verdict) -> Result<(), Lost> {
        let done = match verdict {
            Verdict::Taken => acker.ack(BasicAckOptions::default()).await,
            // Where the queue has a dead letter exchange, it is looked at there.
            Verdict::Refused => acker.reject(BasicRejectOptions { requeue: false }).await,
        };
        done.map(drop).map_err(lost)
    }

    async fn answer(&self, to: &str, answer: &Answer) -> Result<Delivery, Lost> {
        let address: Address = match serde_json::from_str(to) {
            Ok(address) => address,
            Err(error) => return Ok(Delivery::Impossible(error.to_string())),
        };
        let answer = answer.clone().up_to(MESSAGE_BYTES_MAX);
        let mut headers = FieldTable::default();
        headers.insert("status".into(), AMQPValue::LongInt(answer.status.into()));
        if let Some(job) = answer.job {
            headers.insert("job".into(), AMQPValue::LongString(job.to_string().into()));
        }
        let mut properties = BasicProperties::default()
            .with_content_type("application/json".into())
            .with_delivery_mode(PERSISTENT)
            .with_headers(headers);
        if let Some(correlation) = address.correlation {
            properties = properties.with_correlation_id(correlation.into());
        }
        // Without this, an answer to a queue that is gone is confirmed, and dropped.
        let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
        let queue = address.queue.into();
        let sent = self.channel.basic_publish("".into(), queue, options, &answer.body, properties).await;
        match sent.map_err(lost)?.await.map_err(lost)? {
            Confirmation::Ack(None) => Ok(Delivery::Confirmed),
            Confirmation::Ack(Some(_)) => Ok(Delivery::Nobody),
            // A queue that is full refuses it.
            Confirmation::Nack(_) => {
                Ok(Delivery::Later("the response queue accepts no messages now".to_owned()))
            }
            Confirmation::NotRequested => Err(Lost("it confirms nothing".to_owned())),
        }
    }
}
