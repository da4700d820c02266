//! Kafka: consumes requests from a topic, and produces each response to the topic in its request's Spring reply header.
//!
//! ```text
//! TOPIC           requests; each partition is assigned to one member of a consumer group
//! TOPIC.results   responses to requests that name no reply topic
//! ```
//!
//! `login` connects and authenticates. This file consumes and produces.

mod login;

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use krafka::{
    ConsumerRecord, Kafka as Cluster, KrafkaError, Record, TopicInfo,
    admin::{CreateTopicsOptions, NewTopic},
    consumer::{AutoOffsetReset, Consumer, IsolationLevel, OffsetAndMetadata, TopicPartition},
    error::ErrorCode,
    producer::Producer,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc::{self, Receiver, Sender},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    BrokerConfig, InvalidBroker, Member, SaslMechanism,
    request::{Content, PART},
    session::{
        Acknowledgement, CONNECT_TIMEOUT, Connection, Delivery, Link, LinkError, MESSAGE_BYTES_MAX, Message,
        Response,
    },
};

/// The request/reply headers of Spring for Apache Kafka, and of clients that follow its convention.
const REPLY_TOPIC: &str = "kafka_replyTopic";
const REPLY_PARTITION: &str = "kafka_replyPartition";
const CORRELATION: &str = "kafka_correlationId";

/// How many records are prefetched: a batch that is worth one disk flush.
const PREFETCH: i32 = 16;

/// The longest topic name, leaving room for the suffix of the results topic.
const TOPIC_BYTES_MAX: usize = 240;

/// The maximum number of acknowledgements that one offset commit covers.
const COMMIT_BATCH_MAX: usize = 100;

/// The timeout of one poll, and the interval of the cluster's health check.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The delay after a retriable poll error, such as during a partition's leader change.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The group's session timeout, after which a silent member's partitions are reassigned.
const SESSION_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a missing reply topic is cached as missing: the client spaces metadata requests by up to a second.
const MISSING_TOPIC_TTL: Duration = Duration::from_secs(2);

/// A connection to a cluster.
pub(crate) struct Kafka {
    producer: Producer,
    consumer: Arc<Consumer>,
    /// Reply topics that were found missing, and when. Each insertion evicts those older than [`MISSING_TOPIC_TTL`].
    missing: Mutex<HashMap<String, Instant>>,
    /// The partitions and offsets of stored requests, to be committed.
    stored: Sender<(i32, i64)>,
    request_topic: String,
}

/// Connects, and joins the consumer group. Creates the topics if they do not exist.
pub(crate) async fn connect(config: &BrokerConfig, member: &Member) -> Result<Connection<Kafka>, LinkError> {
    let topic = topic(config);
    let setup = async {
        let cluster = login::connect(config).await?;
        create_topics(&cluster, [topic.clone(), results_topic(&topic)]).await;
        // Static membership: a member that returns soon gets its partitions back, without a rebalance.
        let id = format!("{}-{}", member.id, config.name);
        let consumer = cluster
            .consumer(config.consumer_group())
            // Requests in aborted transactions must not run.
            .isolation_level(IsolationLevel::ReadCommitted)
            .group_instance_id(id)
            .session_timeout(SESSION_TIMEOUT)
            .auto_offset_reset(AutoOffsetReset::Earliest)
            .enable_auto_commit(false)
            .max_poll_records(PREFETCH)
            .max_buffered_records(PREFETCH)
            .metrics_push(false);
        let consumer = consumer.build().await.map_err(link_error)?;
        consumer.subscribe([&topic]).await.map_err(link_error)?;
        let producer = cluster.producer().metrics_push(false).build().await.map_err(link_error)?;
        Ok::<_, LinkError>((Arc::new(consumer), producer))
    };
    let outcome = timeout(CONNECT_TIMEOUT, setup).await;
    let (consumer, producer) = outcome.map_err(|_| LinkError("it does not respond in time".to_owned()))??;
    let (sender, messages) = mpsc::channel(1);
    let (stored, acks) = mpsc::channel(COMMIT_BATCH_MAX);
    let mut reader = JoinSet::new();
    reader.spawn(read(Arc::clone(&consumer), topic.clone(), sender));
    reader.spawn(commit(Arc::clone(&consumer), topic.clone(), acks));
    reader.spawn(check_health(Arc::clone(&consumer), topic.clone()));
    let link = Kafka { producer, consumer, missing: Mutex::default(), stored, request_topic: topic };
    Ok(Connection { link, messages, reader })
}

/// Validates the Kafka settings.
pub(crate) fn check(config: &BrokerConfig) -> Result<(), InvalidBroker> {
    let topic = topic(config);
    if topic.len() > TOPIC_BYTES_MAX || !topic.bytes().all(is_topic_byte) {
        return Err(InvalidBroker::Setting(format!(
            "a topic of Kafka has at most {TOPIC_BYTES_MAX} letters, digits, '.', '_' and '-', unlike {topic:?}"
        )));
    }
    let has_user = login::servers(&config.url)?.first().is_some_and(|server| server.user.is_some());
    if config.sasl_mechanism != SaslMechanism::Auto && !has_user {
        return Err(InvalidBroker::Setting(
            "sasl_mechanism needs a user in url, as in kafkas://line-4@broker.lan".to_owned(),
        ));
    }
    Ok(())
}

fn is_topic_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-')
}

fn topic(config: &BrokerConfig) -> String {
    config.topic.clone().unwrap_or_else(|| format!("lineside.{}", config.model))
}

fn link_error(error: impl std::fmt::Display) -> LinkError {
    LinkError(error.to_string())
}

/// Returns the topic for responses to requests that name no reply topic.
fn results_topic(topic: &str) -> String {
    format!("{topic}.results")
}

/// Creates topics with the cluster's defaults. Errors are only logged: creation may be forbidden or unnecessary, and a
/// missing topic is reported when it is used.
async fn create_topics(cluster: &Cluster, topics: [String; 2]) {
    let admin = cluster.admin();
    let topics: Vec<_> = topics.into_iter().filter_map(|topic| NewTopic::new(topic, -1, -1).ok()).collect();
    if let Err(error) = admin.create_topics(topics, CreateTopicsOptions::default()).await {
        tracing::debug!(%error, "cannot create topics");
    }
    let _best_effort = admin.close().await;
}

/// Reads requests until the connection is lost.
async fn read(consumer: Arc<Consumer>, topic: String, sender: Sender<Message<(i32, i64)>>) -> LinkError {
    loop {
        match consumer.poll(POLL_INTERVAL).await {
            Ok(records) => {
                for record in records {
                    if sender.send(message(record, &topic)).await.is_err() {
                        return link_error("the message channel is closed");
                    }
                }
            }
            Err(error) if error.is_retriable() => sleep(RETRY_DELAY).await,
            Err(error) => return link_error(error),
        }
    }
}

/// Returns when the cluster is unreachable or lacks the topic. The client alone would retry silently.
async fn check_health(consumer: Arc<Consumer>, topic: String) -> LinkError {
    loop {
        sleep(POLL_INTERVAL).await;
        match timeout(CONNECT_TIMEOUT, consumer.fetch_metadata(Some(&topic))).await {
            Ok(Ok(metadata)) if metadata.topics.is_empty() => {
                return LinkError(format!("it has no topic {topic}, and does not let this member create it"));
            }
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return link_error(error),
            Err(_) => return link_error("it does not respond any more"),
        }
    }
}

/// Commits the offsets of stored requests.
async fn commit(consumer: Arc<Consumer>, topic: String, mut stored: Receiver<(i32, i64)>) -> LinkError {
    let mut acks = Vec::new();
    while stored.recv_many(&mut acks, COMMIT_BATCH_MAX).await > 0 {
        // Acknowledgements arrive in offset order, so a partition's last one covers all earlier ones.
        let next = acks.drain(..).map(|(partition, offset)| (partition, offset + 1));
        let next = next.collect::<HashMap<_, _>>().into_iter().map(|(partition, offset)| {
            (TopicPartition::new(&*topic, partition), OffsetAndMetadata::new(offset))
        });
        // The next commit covers a failed one, or the partition was reassigned and its new owner repeats a few
        // requests.
        if let Err(error) = consumer.commit_offsets(next).await {
            tracing::debug!(topic, %error, "cannot commit offsets; requests may be redelivered");
        }
    }
    link_error("the acknowledgement channel is closed")
}

/// A response's destination, as stored with its job. Bytes are hex-encoded.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Address {
    topic: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    partition: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    correlation: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
}

fn message(record: ConsumerRecord, request_topic: &str) -> Message<(i32, i64)> {
    let header = |name: &str| record.header(name).flatten();
    let partition =
        header(REPLY_PARTITION).and_then(|bytes| Some(i32::from_be_bytes((&**bytes).try_into().ok()?)));
    let reply_topic = header(REPLY_TOPIC).map(|topic| String::from_utf8_lossy(topic).into_owned());
    let address = Address {
        // The partition applies only to an explicit reply topic.
        partition: partition.filter(|_| reply_topic.is_some()),
        topic: reply_topic.unwrap_or_else(|| results_topic(request_topic)),
        correlation: header(CORRELATION).map(hex::encode),
        key: record.key.as_ref().map(hex::encode),
    };
    let position = || format!("{}/{}", record.partition, record.offset).into_bytes();
    Message {
        id: Some(header(CORRELATION).map_or_else(position, |bytes| bytes.to_vec())),
        receipt: (record.partition, record.offset),
        reply_to: Some(serde_json::to_string(&address).expect("texts")),
        expires_in: None,
        part: header(PART).map(|part| String::from_utf8_lossy(part).into_owned()),
        content: Content::up_to(MESSAGE_BYTES_MAX, record.value.unwrap_or_default()),
    }
}

impl Address {
    fn record(&self, response: &Response) -> Record {
        let bytes = |digits: &Option<String>| {
            digits.as_deref().and_then(|digits| hex::decode(digits).ok()).map(Bytes::from)
        };
        let mut record =
            Record::new(&*self.topic, response.body.clone()).header("status", response.status.to_string());
        if let Some(job) = response.job {
            record = record.header("job", job.to_string());
        }
        if let Some(correlation) = bytes(&self.correlation) {
            record = record.header(CORRELATION, correlation);
        }
        if let Some(key) = bytes(&self.key) {
            record = record.key(key);
        }
        if let Some(partition) = self.partition {
            record = record.partition(partition);
        }
        record
    }
}

impl Kafka {
    /// Whether the topic and the partition exist. The producer would wait a minute for them to appear.
    async fn exists(&self, address: &Address) -> Result<bool, KrafkaError> {
        if self.missing.lock().get(&address.topic).is_some_and(|since| since.elapsed() < MISSING_TOPIC_TTL) {
            return Ok(false);
        }
        let metadata = self.consumer.fetch_metadata(Some(&address.topic)).await?;
        let partitions = metadata.topics.first().map_or(0, TopicInfo::partition_count);
        if partitions == 0 {
            let mut missing = self.missing.lock();
            missing.retain(|_, since| since.elapsed() < MISSING_TOPIC_TTL);
            missing.insert(address.topic.clone(), Instant::now());
        }
        Ok(usize::try_from(address.partition.unwrap_or(0)).is_ok_and(|partition| partition < partitions))
    }
}

impl Link for Kafka {
    type Receipt = (i32, i64);

    async fn acknowledge(&self, position: (i32, i64), _verdict: Acknowledgement) -> Result<(), LinkError> {
        self.stored.send(position).await.map_err(link_error)
    }

    async fn respond(&self, to: &str, response: &Response) -> Result<Delivery, LinkError> {
        let address: Address = match serde_json::from_str(to) {
            Ok(address) => address,
            Err(error) => return Ok(Delivery::Undeliverable(error.to_string())),
        };
        // The response would be consumed as a request, in an endless loop.
        if address.topic == self.request_topic {
            return Ok(Delivery::Undeliverable("the response would go to the request topic".to_owned()));
        }
        if address.topic.is_empty() || !address.topic.bytes().all(is_topic_byte) {
            return Ok(Delivery::Undeliverable("that is not a valid topic name".to_owned()));
        }
        if response.body.len() > MESSAGE_BYTES_MAX {
            return Ok(Delivery::TooLarge);
        }
        match self.exists(&address).await {
            Ok(true) => {}
            Ok(false) => return Ok(Delivery::NoReceiver),
            Err(error) => return classify_error(&error),
        }
        match self.producer.send(address.record(response)).await {
            Ok(_) => Ok(Delivery::Confirmed),
            Err(error) => classify_error(&error),
        }
    }
}

/// Classifies the error of a response that the cluster did not accept.
fn classify_error(error: &KrafkaError) -> Result<Delivery, LinkError> {
    match error {
        KrafkaError::UnknownTopic { .. }
        | KrafkaError::Broker { code: ErrorCode::UnknownTopicOrPartition, .. } => Ok(Delivery::NoReceiver),
        KrafkaError::Broker {
            code: ErrorCode::TopicAuthorizationFailed | ErrorCode::InvalidTopic, ..
        }
        | KrafkaError::Config { .. } => Ok(Delivery::Undeliverable(error.to_string())),
        // A cluster does not announce its size limit, and each topic may have a lower one.
        KrafkaError::Broker { code: ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge, .. } => {
            Ok(Delivery::TooLarge)
        }
        _ if error.is_retriable() || error.is_fatal() => Err(link_error(error)),
        _ => Ok(Delivery::RetryLater(error.to_string())),
    }
}

#[cfg(test)]
mod tests;
