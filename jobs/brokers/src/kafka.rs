//! Kafka: requests from a topic, answers to the topic that each names in the header of Spring.
//!
//! ```text
//! TOPIC           requests; each partition is one member's of a consumer group
//! TOPIC.results   answers to those that name no topic
//! ```
//!
//! `login` connects; requests are read and answers sent here.

mod login;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use krafka::{
    ConsumerRecord, Kafka as Cluster, KrafkaError, Record, TopicInfo,
    admin::{CreateTopicsOptions, NewTopic},
    consumer::{AutoOffsetReset, Consumer, IsolationLevel, OffsetAndMetadata, TopicPartition},
    error::ErrorCode,
    producer::Producer,
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc::{self, Receiver, Sender},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    BrokerConfig, Member, SaslMechanism,
    request::{Content, PART},
    session::{
        Acknowledgement, Answer, CONNECT_WITHIN, Connection, Delivery, Link, Lost, MESSAGE_BYTES_MAX, Message,
    },
};

/// Headers of Spring, and of those who do as it does.
const REPLY_TOPIC: &str = "kafka_replyTopic";
const REPLY_PARTITION: &str = "kafka_replyPartition";
const CORRELATION: &str = "kafka_correlationId";

/// Requests that are read ahead: as many as are worth one flush of the disk.
const AHEAD: i32 = 16;

/// Longest name of a topic, with room for the one of its answers.
const TOPIC_BYTES_MAX: usize = 240;

/// Offsets that are committed at one time.
const DONE_MAX: usize = 100;

/// How long one question for requests waits, and how often the cluster is asked whether it is there.
const LOOK: Duration = Duration::from_secs(5);

/// When the cluster is asked again that could not answer a moment ago, as while a partition moves.
const AGAIN: Duration = Duration::from_secs(1);

/// After so long without a word, a member's partitions are another's.
const SESSION: Duration = Duration::from_secs(15);

/// How long a reply topic that was missing is not asked for again: the client spaces such requests by up to a second.
const MISSING_FOR: Duration = Duration::from_secs(2);

/// A connection to a cluster.
pub(crate) struct Kafka {
    producer: Producer,
    consumer: Arc<Consumer>,
    /// Reply topics that were missing, and when: at most those that were asked for within [`MISSING_FOR`].
    missing: Mutex<HashMap<String, Instant>>,
    /// Partitions and offsets of requests that are stored.
    stored: Sender<(i32, i64)>,
    requests: String,
}

/// Connects, and takes requests as one of a group. Topics are made if they are not there.
pub(crate) async fn connect(config: &BrokerConfig, member: &Member) -> Result<Connection<Kafka>, Lost> {
    let topic = topic(config);
    let begin = async {
        let cluster = login::connect(config).await?;
        make(&cluster, [topic.clone(), results(&topic)]).await;
        // By the id, a member that comes back soon has its partitions again, and no other has to let go of its own.
        let id = format!("{}-{}", member.id, config.name);
        let consumer = cluster
            .consumer(config.consumer_group())
            // A request in an aborted transaction was never made.
            .isolation_level(IsolationLevel::ReadCommitted)
            .group_instance_id(id)
            .session_timeout(SESSION)
            .auto_offset_reset(AutoOffsetReset::Earliest)
            .enable_auto_commit(false)
            .max_poll_records(AHEAD)
            .max_buffered_records(AHEAD)
            .metrics_push(false);
        let consumer = consumer.build().await.map_err(lost)?;
        consumer.subscribe([&topic]).await.map_err(lost)?;
        let producer = cluster.producer().metrics_push(false).build().await.map_err(lost)?;
        Ok::<_, Lost>((Arc::new(consumer), producer))
    };
    let begun = timeout(CONNECT_WITHIN, begin).await;
    let (consumer, producer) = begun.map_err(|_| Lost("it does not respond in time".to_owned()))??;
    let (found, messages) = mpsc::channel(1);
    let (stored, done) = mpsc::channel(DONE_MAX);
    let mut reader = JoinSet::new();
    reader.spawn(read(Arc::clone(&consumer), topic.clone(), found));
    reader.spawn(commit(Arc::clone(&consumer), topic.clone(), done));
    reader.spawn(watch(Arc::clone(&consumer), topic.clone()));
    let link = Kafka { producer, consumer, missing: Mutex::default(), stored, requests: topic };
    Ok(Connection { link, messages, reader })
}

/// Checks what is set.
pub(crate) fn check(config: &BrokerConfig) -> Result<(), String> {
    let topic = topic(config);
    if topic.len() > TOPIC_BYTES_MAX || !topic.bytes().all(is_legal) {
        return Err(format!(
            "a topic of Kafka has at most {TOPIC_BYTES_MAX} letters, digits, '.', '_' and '-', unlike {topic:?}"
        ));
    }
    let has_user = login::servers(&config.url)?.first().is_some_and(|server| server.user.is_some());
    if config.sasl_mechanism != SaslMechanism::Auto && !has_user {
        return Err("sasl_mechanism needs a user in url, as in kafkas://line-4@broker.lan".to_owned());
    }
    Ok(())
}

fn is_legal(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-')
}

fn topic(config: &BrokerConfig) -> String {
    config.topic.clone().unwrap_or_else(|| format!("lineside.{}", config.model))
}

fn lost(error: impl std::fmt::Display) -> Lost {
    Lost(error.to_string())
}

/// The topic for answers to requests that name none.
fn results(topic: &str) -> String {
    format!("{topic}.results")
}

/// Makes topics as this cluster makes them. That may be forbidden, and needless: whoever reads them is told.
async fn make(cluster: &Cluster, topics: [String; 2]) {
    let admin = cluster.admin();
    let topics: Vec<_> = topics.into_iter().filter_map(|topic| NewTopic::new(topic, -1, -1).ok()).collect();
    if let Err(error) = admin.create_topics(topics, CreateTopicsOptions::default()).await {
        tracing::debug!(%error, "cannot create topics");
    }
    let _nothing_is_open = admin.close().await;
}

/// Reads requests until the connection is lost.
async fn read(consumer: Arc<Consumer>, topic: String, found: Sender<Message<(i32, i64)>>) -> Lost {
    loop {
        match consumer.poll(LOOK).await {
            Ok(records) => {
                for record in records {
                    if found.send(message(record, &topic)).await.is_err() {
                        return lost("the message channel is closed");
                    }
                }
            }
            Err(error) if error.is_retriable() => sleep(AGAIN).await,
            Err(error) => return lost(error),
        }
    }
}

/// Tells when the cluster is gone: its client would go on asking without a word.
async fn watch(consumer: Arc<Consumer>, topic: String) -> Lost {
    loop {
        sleep(LOOK).await;
        match timeout(CONNECT_WITHIN, consumer.fetch_metadata(Some(&topic))).await {
            Ok(Ok(told)) if told.topics.is_empty() => {
                return Lost(format!("it has no topic {topic}, and does not let this member create it"));
            }
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return lost(error),
            Err(_) => return lost("it does not respond any more"),
        }
    }
}

/// Tells the group how far requests are stored.
async fn commit(consumer: Arc<Consumer>, topic: String, mut stored: Receiver<(i32, i64)>) -> Lost {
    let mut done = Vec::new();
    while stored.recv_many(&mut done, DONE_MAX).await > 0 {
        // They come in the order of their offsets, so that the last one of a partition speaks for all before it.
        let next = done.drain(..).map(|(partition, offset)| (partition, offset + 1));
        let next = next.collect::<HashMap<_, _>>().into_iter().map(|(partition, offset)| {
            (TopicPartition::new(&*topic, partition), OffsetAndMetadata::new(offset))
        });
        // The next one makes up for it, or another member has the partition by now, and does the last few again.
        if let Err(error) = consumer.commit_offsets(next).await {
            tracing::debug!(topic, %error, "cannot commit offsets; requests may be redelivered");
        }
    }
    lost("the acknowledgement channel is closed")
}

/// Where an answer goes, as it is kept with its job; bytes as hexadecimal digits.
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

fn message(record: ConsumerRecord, requests: &str) -> Message<(i32, i64)> {
    let header = |name: &str| record.header(name).flatten();
    let partition =
        header(REPLY_PARTITION).and_then(|bytes| Some(i32::from_be_bytes((&**bytes).try_into().ok()?)));
    let reply_topic = header(REPLY_TOPIC).map(|topic| String::from_utf8_lossy(topic).into_owned());
    let address = Address {
        // It is one of the topic that is named.
        partition: partition.filter(|_| reply_topic.is_some()),
        topic: reply_topic.unwrap_or_else(|| results(requests)),
        correlation: header(CORRELATION).map(hex::encode),
        key: record.key.as_ref().map(hex::encode),
    };
    let place = || format!("{}/{}", record.partition, record.offset).into_bytes();
    Message {
        id: Some(header(CORRELATION).map_or_else(place, |bytes| bytes.to_vec())),
        receipt: (record.partition, record.offset),
        reply_to: Some(serde_json::to_string(&address).expect("texts")),
        expires_in: None,
        part: header(PART).map(|part| String::from_utf8_lossy(part).into_owned()),
        content: Content::up_to(MESSAGE_BYTES_MAX, record.value.unwrap_or_default()),
    }
}

impl Address {
    fn record(&self, answer: &Answer) -> Record {
        let bytes = |digits: &Option<String>| {
            digits.as_deref().and_then(|digits| hex::decode(digits).ok()).map(Bytes::from)
        };
        let mut record =
            Record::new(&*self.topic, answer.body.clone()).header("status", answer.status.to_string());
        if let Some(job) = answer.job {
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
    /// Whether the topic and the partition are there. The producer would wait a minute for them to appear.
    async fn has(&self, address: &Address) -> Result<bool, KrafkaError> {
        if self.missing().get(&address.topic).is_some_and(|since| since.elapsed() < MISSING_FOR) {
            return Ok(false);
        }
        let told = self.consumer.fetch_metadata(Some(&address.topic)).await?;
        let partitions = told.topics.first().map_or(0, TopicInfo::partition_count);
        if partitions == 0 {
            let mut missing = self.missing();
            missing.retain(|_, since| since.elapsed() < MISSING_FOR);
            missing.insert(address.topic.clone(), Instant::now());
        }
        Ok(usize::try_from(address.partition.unwrap_or(0)).is_ok_and(|partition| partition < partitions))
    }

    fn missing(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.missing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Link for Kafka {
    type Receipt = (i32, i64);

    async fn acknowledge(&self, place: (i32, i64), _verdict: Acknowledgement) -> Result<(), Lost> {
        self.stored.send(place).await.map_err(lost)
    }

    async fn answer(&self, to: &str, answer: &Answer) -> Result<Delivery, Lost> {
        let address: Address = match serde_json::from_str(to) {
            Ok(address) => address,
            Err(error) => return Ok(Delivery::Impossible(error.to_string())),
        };
        // It would come back as a request, and so on.
        if address.topic == self.requests {
            return Ok(Delivery::Impossible("the response would go to the request topic".to_owned()));
        }
        if address.topic.is_empty() || !address.topic.bytes().all(is_legal) {
            return Ok(Delivery::Impossible("that is not a valid topic name".to_owned()));
        }
        if answer.body.len() > MESSAGE_BYTES_MAX {
            return Ok(Delivery::TooLarge);
        }
        match self.has(&address).await {
            Ok(true) => {}
            Ok(false) => return Ok(Delivery::Nobody),
            Err(error) => return refused(&error),
        }
        match self.producer.send(address.record(answer)).await {
            Ok(_) => Ok(Delivery::Confirmed),
            Err(error) => refused(&error),
        }
    }
}

/// What becomes of an answer that the cluster did not take.
fn refused(error: &KrafkaError) -> Result<Delivery, Lost> {
    match error {
        KrafkaError::UnknownTopic { .. }
        | KrafkaError::Broker { code: ErrorCode::UnknownTopicOrPartition, .. } => Ok(Delivery::Nobody),
        KrafkaError::Broker {
            code: ErrorCode::TopicAuthorizationFailed | ErrorCode::InvalidTopic, ..
        }
        | KrafkaError::Config { .. } => Ok(Delivery::Impossible(error.to_string())),
        // A cluster does not say how much it takes, and each topic may take less.
        KrafkaError::Broker { code: ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge, .. } => {
            Ok(Delivery::TooLarge)
        }
        _ if error.is_retriable() || error.is_fatal() => Err(lost(error)),
        _ => Ok(Delivery::Later(error.to_string())),
    }
}

#[cfg(test)]
mod tests;
