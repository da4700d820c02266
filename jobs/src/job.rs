//! The stored data of a job.

use aws_lc_rs::digest;
use bytes::Bytes;
use lineside_wire::{CallPriority, NodeId, Priority};
use serde::{Deserialize, Serialize};

use crate::{JobId, UnixMs};

/// The prefix of a keyless owner's encoding. It has the length of a node id, so that 0.7.0 stores and forwards it, and no
/// random id begins like it.
const KEYLESS_PREFIX: [u8; 6] = [0; 6];

/// A client, as the owner of jobs, files, webhook secrets, stored responses and sequences.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    /// The programs on a gateway's own machine that send no key. What was stored without an owner is theirs.
    #[default]
    Loopback,
    /// Any other client without a key of the cluster; see [`Self::keyless`].
    Keyless([u8; 16]),
    /// The holder of an API key: the key's id, never the key.
    Key([u8; 8]),
    /// The holder of a certificate.
    Certificate(NodeId),
}

impl Owner {
    /// Returns the client without a key whose address and name have this hash.
    #[must_use]
    pub fn keyless(hash: [u8; 10]) -> Self {
        let mut bytes = [0; 16];
        bytes[..KEYLESS_PREFIX.len()].copy_from_slice(&KEYLESS_PREFIX);
        bytes[KEYLESS_PREFIX.len()..].copy_from_slice(&hash);
        Self::Keyless(bytes)
    }

    /// Whether a key or a certificate proves who the owner is.
    #[must_use]
    pub const fn is_verified(&self) -> bool {
        matches!(self, Self::Key(_) | Self::Certificate(_))
    }

    /// Returns the stored encoding.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Loopback => &[],
            Self::Keyless(bytes) => bytes,
            Self::Key(id) => id,
            Self::Certificate(node) => node.as_bytes(),
        }
    }

    /// Decodes an owner; `None` if the length is invalid.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        match bytes.len() {
            0 => Some(Self::Loopback),
            8 => bytes.try_into().ok().map(Self::Key),
            16 if bytes.starts_with(&KEYLESS_PREFIX) => bytes.try_into().ok().map(Self::Keyless),
            16 => bytes.try_into().ok().map(|node| Self::Certificate(NodeId::from_bytes(node))),
            _ => None,
        }
    }
}

/// The HTTP request that a job executes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The HTTP method, such as `POST`.
    pub method: String,
    /// Path and query.
    pub target: String,
    /// The headers that affect the response. Never includes the API key.
    pub headers: Vec<(String, String)>,
    /// The body, as received.
    pub body: Bytes,
}

impl Request {
    /// Hashes the request for idempotency checks. Headers are excluded, because proxies change them.
    #[must_use]
    pub fn fingerprint(&self) -> [u8; 32] {
        let mut hash = digest::Context::new(&digest::SHA256);
        for part in [self.method.as_bytes(), b" ", self.target.as_bytes(), b"\n", &self.body] {
            hash.update(part);
        }
        hash.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

/// The HTTP response to a job's request, identical to what a synchronous caller would get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// The headers, as names and values.
    pub headers: Vec<(String, String)>,
    /// The unmodified body.
    pub body: Bytes,
}

/// The destination of a job's notifications.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    /// An HTTP URL, or an address at the broker.
    pub url: String,
    /// The broker that delivers the notifications; `None` for HTTP.
    pub broker: Option<String>,
    /// Whether to notify when the job starts.
    pub at_start: bool,
    /// Whether to notify when the job ends.
    pub at_end: bool,
    /// Whether the end is reported only if the job has an output.
    #[serde(default)]
    pub output_only: bool,
    /// See [`Notice::retried_at`](crate::Notice::retried_at). It is here so that a takeover keeps it.
    #[serde(default)]
    pub retried_at: UnixMs,
}

/// The distance between the ranks of two owners' priorities.
pub(crate) const RANKS_APART: i64 = 512;

/// Returns the sort key in the queue: by the owner's priority, and then by the job's, of which 1 comes first and 0 last.
pub(crate) fn rank(CallPriority { client, requested }: CallPriority) -> i64 {
    rank_before(client) + if requested == 0 { 256 } else { i64::from(requested) }
}

/// Returns the rank just before the first of an owner with this priority. It is 0 for the default.
pub(crate) const fn rank_before(owner: Priority) -> i64 {
    (owner as i64 - Priority::Normal as i64) * RANKS_APART
}

/// The inverse of [`rank`].
pub(crate) fn priority_of(rank: i64) -> CallPriority {
    let client = Priority::ALL.into_iter().rfind(|owner| rank_before(*owner) < rank).unwrap_or_default();
    CallPriority { client, requested: rank.rem_euclid(RANKS_APART).try_into().unwrap_or(0) }
}

/// A job to submit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewJob {
    /// The submitting caller.
    pub owner: Owner,
    /// The model to run.
    pub model: String,
    /// The model version, if the request specifies one.
    pub version: Option<String>,
    /// The request to execute.
    pub request: Request,
    /// The priority, where 1 is the highest. 0 means unspecified, and comes last.
    pub priority: u8,
    /// The earliest start time.
    pub scheduled_at: Option<UnixMs>,
    /// The deadline at which the job is cancelled, even if it is running.
    pub cancel_at: Option<UnixMs>,
    /// A key chosen by the caller. Resubmitting with the same key returns the same job.
    pub idempotency_key: Option<String>,
    /// Where to send notifications.
    pub webhook: Option<Webhook>,
    /// The number of the job's batch, and the job's custom id within it.
    pub part_of: Option<(u64, String)>,
}

/// The kind of a document, which callers store alongside their jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An uploaded file.
    File,
    /// A batch of jobs that were submitted together.
    Batch,
}

impl Kind {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Batch => "batch",
        }
    }
}

/// A document to store.
#[derive(Clone, Debug)]
pub struct NewDocument {
    /// The kind of document.
    pub kind: Kind,
    /// The caller that owns the document.
    pub owner: Owner,
    /// The document's metadata, as JSON.
    pub head: String,
    /// The document's content.
    pub body: Bytes,
    /// When the document is deleted.
    pub expires_at: UnixMs,
    /// The number for the document's id, if jobs already refer to it as their batch.
    pub number: Option<u64>,
}

/// A stored document, without its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    /// The document's cluster-wide id, in the format of a job id.
    pub id: JobId,
    /// The kind of document.
    pub kind: Kind,
    /// The caller that owns the document.
    pub owner: Owner,
    /// The document's metadata, as JSON.
    pub head: String,
    /// When the document was stored.
    pub created_at: UnixMs,
    /// When the document is deleted.
    pub expires_at: UnixMs,
    /// The size of the content, in bytes.
    pub bytes: u64,
}

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The job is waiting for its scheduled time or its next retry.
    Delayed,
    /// The job is queued.
    Waiting,
    /// The job is running on a node.
    Running,
    /// The job succeeded, and its response can be fetched.
    Succeeded,
    /// The job failed. It is retained with every attempt's error, and can be retried manually.
    Failed,
    /// The job was cancelled by its owner or at its deadline.
    Canceled,
}

impl Status {
    pub(crate) const ALL: [Self; 6] =
        [Self::Delayed, Self::Waiting, Self::Running, Self::Succeeded, Self::Failed, Self::Canceled];

    /// Returns the state's name in the store.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Delayed => "delayed",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Canceled => "canceled",
        }
    }

    /// Whether the state is terminal, so that only a manual retry can change it.
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Canceled)
    }
}

/// A failed attempt to run a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The attempt number, from 1.
    pub number: u32,
    /// When the attempt ended.
    pub ended_at: UnixMs,
    /// Why the attempt failed.
    pub reason: String,
}

/// A job's metadata, without its request and response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// The job's id in the local store.
    pub id: JobId,
    /// The job's original id, if this member took it over from another.
    pub known_as: Option<JobId>,
    /// The caller that submitted the job.
    pub owner: Owner,
    /// The model to run.
    pub model: String,
    /// The model version, if the request specifies one.
    pub version: Option<String>,
    /// The job's state.
    pub status: Status,
    /// The priority, where 1 is the highest and 0 comes last.
    pub priority: u8,
    /// When the job was submitted.
    pub created_at: UnixMs,
    /// The earliest start time, if the job was delayed.
    pub scheduled_at: Option<UnixMs>,
    /// The deadline at which the job is cancelled, unless it has ended.
    pub cancel_at: Option<UnixMs>,
    /// When the first attempt started.
    pub started_at: Option<UnixMs>,
    /// When the job succeeded, failed or was cancelled.
    pub ended_at: Option<UnixMs>,
    /// When the job and its result are deleted.
    pub expires_at: Option<UnixMs>,
    /// The number of the latest attempt; 0 before the first.
    pub attempt: u32,
    /// The number of attempts since submission or the last manual retry.
    pub tries: u32,
    /// The failed attempts.
    pub attempts: Vec<Attempt>,
    /// The caller's id for the job within its batch.
    pub custom_id: Option<String>,
    /// The number of servers that hold a replica, in addition to the member's own disk.
    pub copies: u8,
    /// The number of the model's jobs that are certain to start earlier, capped at 10,000. Only set for a waiting job
    /// that is fetched individually.
    pub ahead: Option<u64>,
    /// The sequence number of the job's latest change. The sequence is shared by all jobs in the store.
    pub change: u64,
}

impl Job {
    /// Returns the id by which the caller knows the job.
    #[must_use]
    pub fn name(&self) -> JobId {
        self.known_as.unwrap_or(self.id)
    }
}
