//! A replica store on NATS with JetStream, 2.12 or newer. One stream keeps the latest message of each subject.
//!
//! A publish during an election is rejected or lost. It is retried with the same message id, which the servers
//! deduplicate.

mod connection;
mod timeouts;

use std::{error::Error as _, sync::Arc, time::Duration};

use async_nats::jetstream::{
    Context,
    context::{PublishError, PublishErrorKind},
    message::PublishMessage,
    stream::{DirectGetErrorKind, RawMessageErrorKind, Stream},
};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use lineside_wire::ClusterId;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::{Instant, sleep};

use self::timeouts::Timeouts;
use super::{
    NatsConfig, Record, ReplicaStore, ReplicationError, ReplicationStatus, Reply, replicas::PIECE_BYTES,
};

/// How long an operation is retried: an election takes up to five seconds. Once an outage has lasted this long,
/// operations fail fast.
const RETRY_TIMEOUT: Duration = Duration::from_secs(8);

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The header by which the servers deduplicate messages.
const MESSAGE_ID: &str = "Nats-Msg-Id";

/// A [`ReplicaStore`] backed by one stream.
pub(super) struct Nats {
    /// The name of the stream.
    name: String,
    /// The prefix of the stream's subjects.
    prefix: String,
    link: RwLock<Link>,
    timeouts: Timeouts,
}

/// The client handles for requests to the stream.
#[derive(Clone)]
struct Handle {
    context: Context,
    stream: Stream,
}

/// The state of the connection to the servers.
struct Link {
    /// `None` once replication is disabled.
    config: Option<Arc<NatsConfig>>,
    handle: Option<Handle>,
    status: ReplicationStatus,
    /// When the current outage began.
    down_since: Option<Instant>,
    /// Since when some replica has been lagging.
    behind_since: Option<Instant>,
}

impl Nats {
    pub(super) fn new(cluster: ClusterId, config: NatsConfig) -> Self {
        // Half of the id is enough to distinguish clusters, and keeps file names short.
        let cluster: String = cluster.to_string().chars().take(16).collect();
        let link = Link {
            status: status(&config),
            config: Some(Arc::new(config)),
            handle: None,
            down_since: Some(Instant::now()),
            behind_since: None,
        };
        Self {
            name: format!("lineside-jobs-{cluster}"),
            prefix: format!("lineside.jobs.{cluster}"),
            link: RwLock::new(link),
            timeouts: Timeouts::default(),
        }
    }

    fn link(&self) -> RwLockReadGuard<'_, Link> {
        self.link.read()
    }

    fn link_mut(&self) -> RwLockWriteGuard<'_, Link> {
        self.link.write()
    }

    /// Switches to different servers or addresses. The old connection is used until the new one works.
    pub(super) fn change(&self, config: NatsConfig) {
        let mut link = self.link_mut();
        if link.config.as_deref() != Some(&config) {
            link.status.servers = config.names().to_vec();
            link.status.is_managed = !config.members.is_empty();
            if link.config.replace(Arc::new(config)).is_none() {
                // Replication was disabled, so the new servers get the full retry timeout.
                link.down_since = Some(Instant::now());
            }
        }
    }

    /// Closes the connection when replication is disabled.
    pub(super) fn disconnect(&self) {
        let mut link = self.link_mut();
        link.config = None;
        link.handle = None;
        link.status = ReplicationStatus::default();
    }

    fn subject(&self, key: &str) -> String {
        format!("{}.{key}", self.prefix)
    }

    /// Returns the handle, or `None` while connecting. Fails after `deadline`, or if the outage has lasted too long.
    fn handle(&self, deadline: Instant) -> Result<Option<Handle>, ReplicationError> {
        let link = self.link();
        let now = Instant::now();
        let is_down =
            link.config.is_none() || link.down_since.is_some_and(|since| since + RETRY_TIMEOUT <= now);
        if is_down || deadline <= now {
            let why = link.status.problem.clone();
            let why = why.unwrap_or_else(|| "the job replication servers do not respond".to_owned());
            return Err(ReplicationError::Unavailable(why));
        }
        Ok(link.handle.clone())
    }

    /// Retries `operation`, which moves up to `bytes`, until it succeeds or [`RETRY_TIMEOUT`] expires.
    async fn retry<T, F: Future<Output = Result<T, String>>>(
        &self,
        bytes: usize,
        operation: impl Fn(Stream) -> F,
    ) -> Result<T, ReplicationError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            if let Some(Handle { stream, .. }) = self.handle(deadline)? {
                match self.timeouts.run(bytes, operation(stream)).await.transpose() {
                    Ok(Some(response)) => return Ok(response),
                    failure => tracing::debug!(error = failure.err(), "retrying a NATS request"),
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Reads a subject's latest message from the leader, since followers may lag.
    async fn latest(stream: Stream, subject: String) -> Result<Option<(Record, Option<String>)>, String> {
        match stream.raw_message_builder().last_by_subject(subject).send().await {
            Ok(message) => {
                let id = message.headers.get(MESSAGE_ID).map(|id| id.as_str().to_owned());
                Ok(Some((Record { value: message.payload, revision: message.sequence }, id)))
            }
            Err(error) if error.kind() == RawMessageErrorKind::NoMessageFound => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn publish(
        &self,
        subject: String,
        value: Bytes,
        expected: Option<u64>,
        keep_for: Option<Duration>,
    ) -> Result<u64, ReplicationError> {
        let (id, bytes) = (format!("{:032x}", rand::random::<u128>()), value.len());
        let mut message = PublishMessage::build().payload(value).message_id(&id).expected_stream(&self.name);
        if let Some(expected) = expected {
            message = message.expected_last_subject_sequence(expected);
        }
        if let Some(keep_for) = keep_for {
            message = message.ttl(keep_for);
        }
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut is_retry = false;
        let mut refused = None;
        loop {
            let handle = self.handle(deadline).map_err(|error| refused.take().unwrap_or(error))?;
            if let Some(Handle { context, .. }) = handle {
                let send = async { context.send_publish(subject.clone(), message.clone()).await?.await };
                let stored = self.timeouts.run(bytes, send).await;
                match stored.unwrap_or_else(|| Err(PublishErrorKind::TimedOut.into())) {
                    Ok(stored) => return Ok(stored.sequence),
                    Err(error) if error.kind() == PublishErrorKind::WrongLastSequence => {
                        // The conflicting write may be an earlier attempt whose acknowledgement was lost.
                        let latest = if is_retry {
                            self.retry(bytes, |stream| Self::latest(stream, subject.clone())).await?
                        } else {
                            None
                        };
                        let own = latest.filter(|(_, stored)| stored.as_ref() == Some(&id));
                        return own.map(|(record, _)| record.revision).ok_or(ReplicationError::Conflict);
                    }
                    Err(error) if error.kind() == PublishErrorKind::MaxPayloadExceeded => {
                        let why = "NATS rejects messages of 600 KiB: give max_payload its usual value (1MB)";
                        return Err(ReplicationError::Unavailable(why.to_owned()));
                    }
                    Err(error) => {
                        tracing::debug!(%error, "resending a message to NATS");
                        refused = refusal(&error);
                    }
                }
                is_retry = true;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Extracts the reason why the servers rejected a message, such as a full disk.
fn refusal(error: &PublishError) -> Option<ReplicationError> {
    let why = error.source()?.downcast_ref::<async_nats::jetstream::Error>()?;
    Some(ReplicationError::Unavailable(format!("the job replication servers reject jobs: {why}")))
}

/// Returns the status before the first connection.
fn status(config: &NatsConfig) -> ReplicationStatus {
    ReplicationStatus {
        servers: config.names().to_vec(),
        is_managed: !config.members.is_empty(),
        ..ReplicationStatus::default()
    }
}

impl ReplicaStore for Nats {
    fn read(&self, key: String) -> Reply<'_, Option<Record>> {
        let subject = self.subject(&key);
        // Pieces of large bodies are immutable, so any replica that has them can serve the read.
        let is_piece = !key.ends_with(".head") && !key.starts_with("member.");
        Box::pin(self.retry(if is_piece { PIECE_BYTES } else { 0 }, move |stream| {
            let subject = subject.clone();
            async move {
                if is_piece {
                    match stream.direct_get_last_for_subject(subject.clone()).await {
                        Ok(found) => {
                            return Ok(Some(Record { value: found.payload, revision: found.sequence }));
                        }
                        Err(error) if error.kind() == DirectGetErrorKind::NotFound => {}
                        Err(error) => return Err(error.to_string()),
                    }
                }
                Ok(Self::latest(stream, subject).await?.map(|(record, _)| record))
            }
        }))
    }

    fn write(
        &self,
        key: String,
        value: Bytes,
        expected: Option<u64>,
        keep_for: Option<Duration>,
    ) -> Reply<'_, u64> {
        Box::pin(self.publish(self.subject(&key), value, expected, keep_for))
    }

    fn remove(&self, key_prefix: String) -> Reply<'_, ()> {
        let filter = format!("{}.>", self.subject(&key_prefix));
        Box::pin(self.retry(0, move |stream| {
            let purge = stream.purge().filter(filter.clone());
            async move { purge.await.map(drop).map_err(|error| error.to_string()) }
        }))
    }

    fn keys(&self, filter: String) -> Reply<'_, Vec<String>> {
        let filter = self.subject(&filter);
        Box::pin(self.retry(PIECE_BYTES, move |stream| {
            let filter = filter.clone();
            async move {
                let subjects = stream.info_with_subjects(filter).await.map_err(|error| error.to_string())?;
                let subjects: Vec<_> = subjects.try_collect().await.map_err(|error| error.to_string())?;
                let key = |subject: &str| subject.get(self.prefix.len() + 1..).map(ToOwned::to_owned);
                Ok(subjects.iter().filter_map(|(subject, _)| key(subject)).collect())
            }
        }))
    }

    fn check_available(&self) -> Result<(), ReplicationError> {
        self.handle(Instant::now() + RETRY_TIMEOUT).map(drop)
    }

    fn epoch(&self) -> Option<i128> {
        let handle = self.link().handle.clone()?;
        Some(handle.stream.cached_info().created.unix_timestamp_nanos())
    }

    fn status(&self) -> ReplicationStatus {
        self.link().status.clone()
    }
}
