//! The core of the gateway, in the order of a request.
//!
//! ```text
//! transport ─► endpoints ─► admission ─► request_context ─► (a protocol) ─► inference ─► routing ─► dispatch ─► cluster
//! TLS, body    which path   auth and      body, timeout      decodes        one way to   upstreams  one call    trait
//!                           rate limits                                     a model
//! ```
//!
//! [`telemetry`] counts and traces each step. [`gateway`] builds the components and is one shard's view of them; only
//! [`request_context`], [`request_log`] and [`inference`] use it, and every other component holds just the handles that
//! it needs. Limits, each with its reason, are in [`config`].
//!
//! Rate limits ([`admission::limit`]) use GCRA, which is equivalent to a token bucket, with two departures: a request
//! larger than the burst is admitted and leaves a debt, and cluster-wide limits exchange grow-only counters between
//! gateways instead of using a central store. The concurrency limit enforces equal shares per client, but only once
//! three quarters of its permits are in use.
//!
//! **Invariant:** this crate knows no protocol's request or response, no ONNX and no gossip.

#![expect(missing_docs, reason = "items are public for the gateway's other crates only")]

pub mod admission;
mod chunks;
pub mod cluster;
pub mod config;
pub mod dispatch;
pub mod endpoints;
pub mod errors;
pub mod flight;
pub mod gateway;
pub mod inference;
pub mod json;
pub mod request_context;
pub mod request_log;
pub mod routing;
pub mod telemetry;
pub mod time;
pub mod transport;
pub mod turns;
pub mod worker_pool;

pub use lineside_gateway_upstream as upstream;
