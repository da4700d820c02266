//! Ways in and out for requests beside HTTP: watched folders, and the brokers that a plant has.
//!
//! ```text
//! folder, broker ─message─► session::take ─► JobStore ─► the gateway runs the job
//!                ◄─answer── session::give ◄────┘ what is to be told, until the broker has it
//! ```
//!
//! A message becomes a job, so none of these ways keeps anything: the job is on the disk before the message is
//! acknowledged, and its answer is struck off the store's list only when the broker has confirmed it. A process that ends
//! in between does one of the two again; the same message is then the same job, by its own id.
//!
//! | to find | look in |
//! |---|---|
//! | what a message must be | `request` |
//! | the order of storing and acknowledging | `session` |
//! | when it is connected again | `reconnect` |
//! | the ways | `folder`, `kafka`, `mqtt`, `rabbitmq`, `redis` |
//! | URLs, passwords, TLS | `server` |
//!
//! # How a way is added
//!
//! 1. A module with a `connect` that gives a [`Connection`](session::Connection): a channel of messages, a
//!    [`Link`](session::Link) that acknowledges messages and sends answers, and the task that reads. It promises no more
//!    than that; what is done in which order, again, or not at all is `session`'s.
//! 2. A [`Kind`], its arm in `reconnect`, and a cargo feature here and in `cli`. Settings of its own are fields of
//!    [`BrokerConfig`], and rows of `member/config/src/brokers.rs`.
//! 3. A story in `tests/brokers` with the real server, which is killed half way, and another client library than ours.
//! 4. A section in `docs/guides/other-brokers.md` with an example that can be copied.
//!
//! This crate knows no HTTP connection and no model: a job is a stored request for one of the gateway's routes.

#![cfg_attr(
    not(all(feature = "kafka", feature = "mqtt", feature = "rabbitmq", feature = "redis")),
    allow(dead_code, reason = "each broker uses a part of what they share")
)]

mod backoff;
mod config;
mod field;
mod folder;
mod hash;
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
mod standing;
mod validation;

pub use config::{BrokerConfig, Finished, Kind, SaslMechanism};
pub use host::{MODEL_IDENTITY, Member, Models};
pub use reconnect::Brokers;
pub use request::AUTO_ROUTE;
pub use standing::BrokerStatus;
