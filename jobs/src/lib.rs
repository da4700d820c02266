//! Jobs: requests that are stored, run when there is room, and answered later.
//!
//! ```text
//! caller ─submit─► JobStore ─claim─► Runner ─run─► Work (the gateway's own routes)
//!        ◄─get, changes─┘    ◄──end─────┘
//! ```
//!
//! A [`JobStore`] keeps jobs and decides whose turn it is; [`SqliteStore`] is the one that needs no other program. The
//! [`Runner`] takes them out while the cluster has nothing better to do. What a job does is not known here: it is a stored
//! HTTP request, and its result is the answer to that request.
//!
//! | promise | kept by |
//! |---|---|
//! | what was accepted is on the disk | [`JobStore::submit`] returns after the flush |
//! | a job runs at least once, and its result is stored once | each try has a number; [`JobStore::end`] takes only the latest |
//! | a try that hangs does not hold its job for ever | its lease ends unless a thread renews it |
//! | who wants to be told is told until it answers | what is to be told is stored with the change that it tells of |
//! | where servers are set up for it, a job survives its machine | its copy is there before [`JobStore::submit`] returns |
//! | nothing fails in silence | every try's reason is kept with the job until it is deleted |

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
    SERVER_VARIABLE, ServerConfig, ServerPorts, ServerProgramError, find_server_program, run_server,
};
pub use sqlite::{Limits, SqliteStore, changes_since};
pub use store::{
    BatchTimes, Claim, Ended, JobStore, Later, Notice, Page, PendingWebhook, Position, StoreError, Ticket,
};
pub use unix_time::UnixMs;
