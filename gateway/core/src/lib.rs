//! The core of the gateway: callers, limits, errors, metrics, and the inference service.
//!
//! ```text
//! route ─► auth ─► limit ─► request_context ─► a protocol decodes ─► inference ─► cluster
//! which?   who?    too soon?  body, timeout                          the one way to a model
//! ```
//!
//! [`shared`] holds what all shards have in common, and [`gateway`] is one shard's view of it. [`cluster`] is all that the
//! gateway knows of what lies behind it. Limits, each with its reason where it is set, are in [`config`].
//!
//! **Invariant:** this crate knows no protocol's request or response, no ONNX and no gossip.

#![expect(missing_docs, reason = "items are public for the gateway's other crates only")]

pub mod auth;
pub mod body;
pub mod bounded;
pub mod cluster;
pub mod codec;
pub mod config;
pub mod encoding;
pub mod errors;
pub mod explain;
pub mod gateway;
pub mod headers;
pub mod health;
pub mod inference;
pub mod lenient;
pub mod limit;
pub mod management;
pub mod metrics;
pub mod models;
pub mod observe;
pub mod proxies;
pub mod recent;
pub mod request_context;
pub mod request_log;
pub mod response;
pub mod rfc3339;
pub mod route;
pub mod routing;
pub mod self_wake;
pub mod shared;
pub mod shared_memory;
pub mod timeouts;
pub mod tls;
pub mod trace;
pub mod upstream_report;
pub mod worker_pool;

pub use lineside_gateway_upstream as upstream;
