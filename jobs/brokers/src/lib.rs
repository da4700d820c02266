//! Request sources other than HTTP: watched folders and message brokers.
//!
//! ```text
//! folder, broker ─message──► session::consume ─► JobStore ─► the gateway runs the job
//!                ◄─response─ session::deliver ◄─────┘ pending responses, until the broker confirms them
//! ```
//!
//! Each message becomes a job, so no source has durable state of its own. The job is on disk before the message is
//! acknowledged, and its response stays pending in the store until the broker has confirmed it. After a crash in
//! between, the message is redelivered or the response is resent. A redelivered message maps to the same job, by its
//! id.
//!
//! | to find | look in |
//! |---|---|
//! | the message formats | `request` |
//! | the order of storing and acknowledging | `session` |
//! | reconnection | `reconnect` |
//! | the sources | `folder`, `kafka`, `mqtt`, `rabbitmq`, `redis` |
//! | URLs, passwords, TLS | `server` |
//!
//! # Adding a source
//!
//! 1. A module whose `connect` returns a [`Connection`](session::Connection): a channel of messages, a
//!    [`Link`](session::Link) that acknowledges messages and sends responses, and the reader task. Ordering, retries
//!    and dropping are left to `session`.
//! 2. A [`Kind`], its match arm in `reconnect`, and a cargo feature here and in `cli`. Its settings are fields of
//!    [`BrokerConfig`], and rows of `member/config/src/brokers.rs`.
//! 3. A test in `tests/brokers` that kills the real server halfway through, and uses a different client library from
//!    ours.
//! 4. A section in `docs/guides/other-brokers.md` with an example that can be copied.
//!
//! This crate knows no HTTP connection and no model: a job is a stored request for one of the gateway's routes.
//!
//! # Files
//!
//! - When a broker's message is acknowledged: `session/consume.rs`.

#![cfg_attr(
    not(all(feature = "kafka", feature = "mqtt", feature = "rabbitmq", feature = "redis")),
    allow(dead_code, reason = "each broker uses a part of what they share")
)]

mod backoff;
mod config;
mod field;
mod folder;
mod health;
mod host;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "mqtt")]
mod mqtt;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
mod reconnect;
#[cfg(feature = "redis")]
mod redis;
mod request;
mod server;
mod session;
#[cfg(any(feature = "mqtt", feature = "redis"))]
mod stall;
mod validation;

pub use config::{BrokerConfig, Finished, InvalidBroker, Kind, SaslMechanism};
pub use health::BrokerStatus;
pub use host::{MODEL_IDENTITY, Member, Models};
pub use reconnect::Brokers;
pub use request::AUTO_ROUTE;
