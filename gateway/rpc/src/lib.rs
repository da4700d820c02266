//! JSON-RPC in the gateway: one table of [`methods`] over HTTP, WebSocket ([`socket`]) and QUIC ([`quic`]).
//!
//! [`jsonrpc`] is the pure envelope, and `discover` describes the methods. The web UI is one of their clients: [`feed`]
//! builds its updates, [`manage`] has the methods for operators, and [`commissioning`] those for engineers.
//! [`services`] joins the core with the layers above it: jobs, [`stations`] and the feed.
//!
//! # Files
//!
//! - JSON-RPC method, on all three wires: a function, and a row in `methods/table.rs`.
//! - The web UI: `gateway/web/`, fed by `feed.rs`.

#![expect(missing_docs, reason = "items are public for the gateway's other crates only")]

pub mod commissioning;
pub mod dependents;
pub mod discover;
pub mod feed;
mod handler;
mod inspect;
pub mod jsonrpc;
pub mod manage;
pub mod methods;
pub mod quic;
pub mod records;
pub mod services;
pub mod socket;
pub mod stations;
