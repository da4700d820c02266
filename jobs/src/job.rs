//! What is stored of a job.

use bytes::Bytes;
use lineside_wire::NodeId;
use serde::{Deserialize, Serialize};

use crate::{JobId, UnixMs};

/// Who made a job, and may see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    /// Somebody for whom nobody vouches.
    #[default]
    Anybody,
    /// The holder of an API key: the key's id, never the key.
    Key([u8; 8]),
    /// The holder of a certificate.
    Certificate(NodeId),
}

impl Owner {
    /// As a store keeps it. The lengths tell the kinds apart.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Anybody => &[],
            Self::Key(id) => id,
            Self::Certificate(node) => node.as_bytes(),
        }
    }

    /// The owner that these bytes are, if they are one.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        match bytes.len() {
            0 => Some(Self::Anybody),
            8 => bytes.try_into().ok().map(Self::Key),
            16 => bytes.try_into().ok().map(|node| Self::Certificate(NodeId::from_bytes(node))),
            _ => None,
        }
    }
}

/// The request that a job stands for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// `POST`, for example.
    pub method: String,
    /// Path and query.
    pub target: String,
    /// Those that its answer depends on. Never the one with the key.
    pub headers: Vec<(String, String)>,
    /// As it came.
    pub body: Bytes,
}

/// The answer to a request, as its caller would have had it at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// Names and values.
    pub headers: Vec<(String, String)>,
    /// As it was made.
    pub body: Bytes,
}

/// Who wants to be told of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    /// `http://…`, or what the broker calls an address.
    pub url: String,
    /// The broker that carries it there; `None`: a request by HTTP.
    pub broker: Option<String>,
    /// Whether to tell that it runs.
    pub at_start: bool,
    /// Whether to tell that it ended.
    pub at_end: bool,
    /// Whether the end is reported only if the job has an output.
    #[serde(default)]
    pub output_only: bool,
    /// See [`Notice::retried_at`](crate::Notice::retried_at). It is here so that a takeover keeps it.
    #[serde(default)]
    pub retried_at: UnixMs,
}

/// Where a priority stands in the queue: 1 first, 0 last.
pub(crate) fn rank(priority: u8) -> i64 {
    if priority == 0 { 256 } else { i64::from(priority) }
}

/// A job that is handed in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewJob {
    /// Whose it is.
    pub owner: Owner,
    /// The model that it runs.
    pub model: String,
    /// Its version, where the request names one.
    pub version: Option<String>,
    /// What it sends.
    pub request: Request,
    /// 1 is the highest; 0, of a request that names none, comes last.
    pub priority: u8,
    /// It does not run before.
    pub scheduled_at: Option<UnixMs>,
    /// It is cancelled then, whether it runs or not.
    pub cancel_at: Option<UnixMs>,
    /// The caller's name for it: handed in again under the same name, it is the same job.
    pub idempotency_key: Option<String>,
    /// Who is told of it.
    pub webhook: Option<Webhook>,
    /// The batch that it is part of, and its name there.
    pub part_of: Option<(u64, String)>,
}

/// What callers keep beside their jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A file that was handed in.
    File,
    /// A batch: jobs that were handed in together.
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

/// Something that is to be kept.
#[derive(Clone, Debug)]
pub struct NewDocument {
    /// What it is.
    pub kind: Kind,
    /// Whose it is.
    pub owner: Owner,
    /// What its replicator says of it.
    pub head: String,
    /// Its content.
    pub body: Bytes,
    /// When it is deleted.
    pub expires_at: UnixMs,
    /// The last part of its id, where jobs name it already as their batch.
    pub number: Option<u64>,
}

/// Something that is kept, without its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    /// Names it everywhere, like a job.
    pub id: JobId,
    /// What it is.
    pub kind: Kind,
    /// Whose it is.
    pub owner: Owner,
    /// What its replicator says of it.
    pub head: String,
    /// When it was handed in.
    pub created_at: UnixMs,
    /// When it is deleted.
    pub expires_at: UnixMs,
    /// How long its content is.
    pub bytes: u64,
}

/// How far a job is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// Not before its time, or before the next try.
    Delayed,
    /// It runs when its turn comes.
    Waiting,
    /// A node works on it.
    Running,
    /// Its answer can be fetched.
    Succeeded,
    /// Kept with every reason, for a person to run it again.
    Failed,
    /// By its owner, or because its time was over.
    Canceled,
}

impl Status {
    pub(crate) const ALL: [Self; 6] =
        [Self::Delayed, Self::Waiting, Self::Running, Self::Succeeded, Self::Failed, Self::Canceled];

    /// The word in the store.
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

    /// Whether nothing more happens to it by itself.
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Canceled)
    }
}

/// One try to run a job that came to nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Counts from 1.
    pub number: u32,
    /// When it was given up.
    pub ended_at: UnixMs,
    /// Why it came to nothing.
    pub reason: String,
}

/// A job without what it sends and gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// Names it in its store.
    pub id: JobId,
    /// Its id everywhere else, where another member took it and this one has taken it over.
    pub known_as: Option<JobId>,
    /// Whose it is.
    pub owner: Owner,
    /// The model that it runs.
    pub model: String,
    /// Its version, where the request names one.
    pub version: Option<String>,
    /// How far it is.
    pub status: Status,
    /// 1 is the highest; 0 comes last.
    pub priority: u8,
    /// When it was handed in.
    pub created_at: UnixMs,
    /// When it may run, if that was not at once.
    pub scheduled_at: Option<UnixMs>,
    /// When it is cancelled, if it has not ended.
    pub cancel_at: Option<UnixMs>,
    /// When it ran first.
    pub started_at: Option<UnixMs>,
    /// When it succeeded, failed or was cancelled.
    pub ended_at: Option<UnixMs>,
    /// When it is deleted, with its result.
    pub expires_at: Option<UnixMs>,
    /// The latest try; 0 before the first.
    pub attempt: u32,
    /// Tries since it was handed in, or since a person had it run again.
    pub tries: u32,
    /// What came of the tries that failed.
    pub attempts: Vec<Attempt>,
    /// Its name in its batch.
    pub custom_id: Option<String>,
    /// Servers that have a copy of it, beside the disk of its member.
    pub copies: u8,
    /// Jobs of its model that certainly start before it, 10,000 at most; `None` unless it waits and was asked for by itself.
    pub ahead: Option<u64>,
    /// Grows with every change of any job in its store.
    pub change: u64,
}

impl Job {
    /// The id by which its caller knows it.
    #[must_use]
    pub fn name(&self) -> JobId {
        self.known_as.unwrap_or(self.id)
    }
}
