//! The gRPC service over real sockets, backed by the fake cluster.

use lineside_gateway_grpc::messages as inference;

#[allow(
    clippy::all,
    clippy::semicolon_if_nothing_returned,
    dead_code,
    missing_docs,
    unreachable_pub,
    reason = "made by `just grpc-code`, by rules of its own"
)]
#[rustfmt::skip]
#[path = "generated/inference.rs"]
mod generated;

pub(crate) mod client;
mod infer;
mod limits;
mod models;
mod permissions;
mod stream;
mod tools;
mod wires;
