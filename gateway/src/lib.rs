//! The HTTP gateway: bridges, limits, errors to status codes.
//!
//! ```text
//!           accept     conn_guard  gateway         route     auth, limit         request_context infer, rpc, ...  Cluster
//! socket ─► TLS? h2? ─► watched ─► id, count ─┬─► which? ─► who? may? too soon? ─► body, place ─► body to call ─► node
//!                                             └─ gRPC ─► grpc: by the same auth, limits, places and deadlines ─►
//! mesh ──► quic: by the same ──────────────────────────────────────────────────────────────────────────────────►
//!        ◄─────────────── answer, errors: status, stable name, words ◄── answer to body ◄──
//! ```
//!
//! A request walks through the files in that order; [`Cluster`] is all that this crate knows of what lies behind. What
//! runs a model ends in one call, whatever its form:
//!
//! | form | files |
//! |---|---|
//! | Open Inference Protocol over REST | `infer`, `oip` (pure), `rest` |
//! | the same over gRPC, with health and reflection | `grpc` |
//! | JSON-RPC 2.0 by `POST` and WebSocket, frames over QUIC: one table of methods | `rpc`, `jsonrpc` (pure), `socket`, `quic` |
//! | images and texts, which the node turns into tensors | `task`, `predict`, `openai` |
//!
//! `jobs` takes any of them for later, and runs it through the same files.
//!
//! `page` is for people: what they see in a browser. `openapi` and `discover` tell clients of all that; `pages` keeps web pages of other hosts out; `codec` unpacks and
//! packs bodies; `text` takes them in other encodings; `explain` and `metrics` tell what became of a request.
//!
//! Limits, each with its reason where it is set: [`GatewayConfig`]. Tensors that come or go as binary data are
//! slices of one buffer, the request's body or the node's answer; padding between them is all that is added or left
//! out.
//!
//! This crate knows no ONNX and no gossip.

mod accept;
mod answer;
mod aside;
mod auth;
mod body;
mod bounded;
mod cluster;
mod codec;
mod config;
mod conn_guard;

mod discover;
mod errors;
mod explain;
pub mod fuzzing;
mod gateway;
mod generate_fields;
mod grpc;
mod head;
mod health;

mod infer;
mod inference;
mod jobs;
mod jsonrpc;
mod limit;
mod metrics;
mod models;
mod oip;
mod ollama;
mod openai;
mod openapi;
mod page;
mod pages;
mod predict;
mod proxies;
mod quic;
mod recent;
mod request_context;
mod request_log;
mod rest;

mod rfc3339;
mod route;
mod router;
mod rpc;
mod schema_refs;
mod server;
mod services;
mod shared;
mod shared_memory;
mod socket;

mod text;
mod tls;
mod trace;

pub use auth::LOGIN_LIFETIME;
pub use cluster::{
    Administration, Change, Cluster, InferenceBackend, Invitation, JobBackend, LogControl, Membership,
    MembershipReport, ModelRegistry, ModelUpload, Order, PushOptions, PushedModel, Sessions, Telemetry,
    TrustReport,
};
pub use config::{GatewayConfig, KeysMode, ModelControl, Tls};
pub use errors::status;
pub use health::Check;
pub use jobs::{Jobs, JobsConfig};
pub use metrics::RequestCounts;
pub use proxies::{InvalidNetwork, Network};
pub use quic::GatewayRpc;
pub use server::{GatewayError, GatewayServer};
pub use services::Services;
pub use shared::Shared;
pub use tls::{WebTls, WebTlsError};
