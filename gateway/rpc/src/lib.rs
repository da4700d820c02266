//! JSON-RPC in the gateway: one table of [`methods`] over HTTP, WebSocket ([`socket`]) and QUIC ([`quic`]).
//!
//! [`jsonrpc`] is the pure envelope, and `discover` describes the methods. The web UI is a client of them: [`feed`] builds
//! its updates, and [`manage`] has an operator's methods, and [`commissioning`] an engineer's.
//! [`services`] joins the core with what lies above it, the jobs, the [`stations`] and that feed.

#![expect(missing_docs, reason = "items are public for the gateway's other crates only")]

pub mod commissioning;
pub mod dependents;
pub mod discover;
pub mod feed;
pub mod jsonrpc;
pub mod manage;
pub mod methods;
pub mod quic;
pub mod services;
pub mod socket;
pub mod stations;
