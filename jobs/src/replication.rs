//! Job replication, which lets other members finish the jobs of a lost machine.
//!
//! ```text
//! SqliteStore ─replicate─► Copies ─► ReplicaStore: a replicated key-value store with compare-and-set (NATS)
//! Replicator ─lost replicas, takeovers, outcomes─► Copies        rules: which member holds a job (pure)
//! ```
//!
//! The replica store (the *engine* in the settings) runs nothing. A job stays in the database of the member that
//! accepted it, and that member runs it. If the member is down, the first other member to replace the job's *holder* in
//! the replica store takes the job over. The first *end record*, which holds a job's outcome, wins.

mod address;
#[cfg_attr(not(feature = "replication"), path = "replication/disabled.rs")]
mod nats;
mod replicas;
mod replicator;
mod rules;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

pub use address::{NatsConfig, Password, ReplicationSecret, check_servers};
pub(crate) use replicas::{End, Replicas};
pub use replicator::{Elsewhere, Replicator};

const NO_REPLICATION: &str =
    "this lineside was built without job replication: build it with `--features replication`";

/// Checks that this build can replicate jobs.
///
/// # Errors
/// The build lacks the `replication` feature.
pub fn check_replication() -> Result<(), String> {
    if cfg!(feature = "replication") { Ok(()) } else { Err(NO_REPLICATION.to_owned()) }
}

/// The future returned by [`ReplicaStore`] operations.
pub(crate) type Reply<'a, T> = BoxFuture<'a, Result<T, ReplicationError>>;

/// A failed [`ReplicaStore`] operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReplicationError {
    /// The record was modified concurrently.
    #[error("it was modified concurrently")]
    Conflict,
    /// Too few usable servers respond. The operation may or may not have taken effect.
    #[error("{0}")]
    Unavailable(String),
}

/// A value and its revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) value: Bytes,
    pub(crate) revision: u64,
}

/// A replicated key-value store. Keys are dot-separated tokens. Every operation finishes in bounded time.
pub(crate) trait ReplicaStore: Send + Sync + 'static {
    /// Reads a record, as committed by a majority of the servers.
    fn read(&self, key: String) -> Reply<'_, Option<Record>>;

    /// Writes a record to the disks of a majority, and returns its new revision. It expires after `keep_for`.
    ///
    /// With `expected`, the write only succeeds if that is the current revision, where 0 means that no record exists.
    fn write(
        &self,
        key: String,
        value: Bytes,
        expected: Option<u64>,
        keep_for: Option<Duration>,
    ) -> Reply<'_, u64>;

    /// Deletes all records whose keys start with the tokens in `prefix`.
    fn remove(&self, prefix: String) -> Reply<'_, ()>;

    /// Lists the keys that match `filter`, in which `*` matches any one token.
    fn keys(&self, filter: String) -> Reply<'_, Vec<String>>;

    /// Fails fast if the servers have been unresponsive for a while.
    fn check_available(&self) -> Result<(), ReplicationError>;

    /// Returns the store's creation time as an opaque value. If it changes, the store was recreated and lost its
    /// records.
    fn epoch(&self) -> Option<i128>;

    fn status(&self) -> ReplicationStatus;
}

/// The status of the job replication servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationStatus {
    /// The servers' configured addresses, or the names of the members that run them.
    pub servers: Vec<String>,
    /// Whether cluster members run the servers.
    pub is_managed: bool,
    /// The replication factor; 0 before the first connection.
    pub copies: u8,
    /// Whether jobs are currently being replicated.
    pub is_up: bool,
    /// The servers that hold replicas, as reported by the leader; empty before the first connection.
    pub replicas: Vec<Replica>,
    /// The current problem and its remedy.
    pub problem: Option<String>,
}

/// A server that holds job replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The server's name, or that of the member that runs it.
    pub name: String,
    /// Whether the server is up to date.
    pub state: ReplicaState,
}

/// The synchronisation state of a replication server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// The server is up to date.
    Current,
    /// The server is catching up.
    Behind,
    /// The server does not respond.
    Off,
}
