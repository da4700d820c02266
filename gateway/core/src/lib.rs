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
//!
//! # Files
//!
//! - Endpoint, with its permission, metrics label and OpenAPI text: a row in `endpoints/`, an arm in
//!   `gateway/src/router.rs`.
//! - Who calls, and what it may do: `admission/auth.rs`.
//! - Who needs no key, and who owns what is stored: `admission/auth/keyless.rs`, `admission/auth/owner.rs`.
//! - Rate limits, and their exchange between gateways: `admission/limit.rs`, `admission/limit/exchange.rs`.
//! - Quotas, and who has used what: `admission/quota.rs`, `inference/meter.rs`, `usage.rs`.
//! - Everything between a protocol and the cluster: `inference.rs`.
//! - A large request in chunks: `chunks.rs`; which models allow it, `node/src/opening/chunks.rs`.
//! - Stored responses: whose they are, and which is evicted: `turns.rs`.
//! - What is forwarded during its upload; whether the real call can use that: `inference/streaming.rs`;
//!   `mesh/balancer/src/head_start.rs`.
//! - The edge first, then the targets: `inference/routed.rs`.
//! - Which target follows which failure: `routing/fallback.rs`.
//! - Local-only callers, hops: `admission/egress.rs`.
//! - Unsure predictions: `routing/escalation.rs`, `gateway/upstream/src/unsure.rs`, `node/tasks/src/report.rs`.
//! - Line priority: who grants it, its mark on the wire, and where other work pauses: `inference.rs`,
//!   `common/wire/src/call_context.rs`, `node/runtime/src/line.rs`.
//! - Where every prediction is seen: `inference/observed.rs`, `member/serving/src/stations/observer.rs`.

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
pub mod transport;
pub mod turns;
pub mod usage;
pub mod worker_pool;

pub use lineside_gateway_upstream as upstream;
