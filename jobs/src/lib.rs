//! Jobs: requests that are stored, run when there is spare capacity, and whose responses are fetched later.
//!
//! ```text
//! caller ─submit─► JobStore ─claim─► Runner ─run─► Work (the gateway's own routes)
//!        ◄─get, changes─┘    ◄──end─────┘
//! ```
//!
//! A [`JobStore`] persists jobs and orders the queue; [`SqliteStore`] is the embedded implementation. The [`Runner`]
//! claims jobs while the cluster has spare capacity. Jobs are opaque to this crate: a job is a stored HTTP request, and
//! its result is the response.
//!
//! | Guarantee | Mechanism |
//! |---|---|
//! | An accepted job is durable | [`JobStore::submit`] returns after the flush |
//! | A job runs at least once, and its result is stored once | [`JobStore::end`] accepts only the latest attempt |
//! | A hung attempt does not block its job for ever | Its lease expires unless a thread renews it |
//! | A notification is retried until acknowledged | It is stored in the same transaction as the change it reports |
//! | With replication, a job survives the loss of its machine | It is replicated before [`JobStore::submit`] returns |
//! | No failure is silent | Every attempt's error is kept with the job until it is deleted |
//!
//! # Files
//!
//! - Which job starts next: `runner/scheduler.rs`, then `sqlite/table/fair_queue.rs`.
//! - Takeover of a lost machine's jobs: `replication/rules.rs`.

#![cfg_attr(
    not(feature = "replication"),
    allow(dead_code, reason = "some helpers serve the NATS client alone")
)]

mod clock;
mod head;
mod id;
mod job;
mod replication;
mod retry;
mod runner;
mod server;
mod sqlite;
mod store;
mod unix_time;

pub use clock::{Clock, now};
pub use id::{InvalidJobId, JobId};
pub use job::{Answer, Attempt, Document, Job, Kind, NewDocument, NewJob, Owner, Request, Status, Webhook};
pub use replication::{
    Elsewhere, NatsConfig, Password, Replica, ReplicaState, ReplicationSecret, ReplicationStatus, Replicator,
    check_replication, check_servers,
};
pub use retry::{ATTEMPTS_MAX, Outcome};
pub use runner::{Runner, Work};
pub use server::{
    SERVER_VARIABLE, ServerConfig, ServerError, ServerPorts, ServerProgramError, find_server_program,
    run_server,
};
pub use sqlite::{Limits, SqliteStore, changes_since};
pub use store::{
    BatchTimes, Claim, Delivered, Ended, JobStore, Later, Notice, Page, PendingWebhook, Position, StoreError,
    Ticket,
};
pub use unix_time::UnixMs;
