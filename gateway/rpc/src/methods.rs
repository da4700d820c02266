//! The methods of the gateway: the same names, params and results over HTTP, WebSocket and QUIC.
//!
//! A method is a function and a row in [`table`]. Its params' struct decodes and describes them. [`json`] serves the
//! table as JSON-RPC.

mod cluster;
pub mod generation;
pub mod json;
pub(crate) mod models;
pub(crate) mod requests;
mod services;
pub mod table;
mod tasks;
mod upstreams;
pub(crate) mod usage;

pub use json::answer;
