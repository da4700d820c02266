//! Upstreams: servers outside the cluster that answer what the edge cannot.
//!
//! ```text
//! call ─► protocol encodes ─► circuit breaker ─► concurrency limit ─► least connections ─► budget ─► HTTP ─► protocol decodes
//! ```
//!
//! Whether a request may leave, and for which reason, is decided above this crate, by the routes in the gateway's core.
//!
//! **Invariant:** a URL comes from the settings only, and the only key that is sent is the upstream's own. No error holds
//! either.
//!
//! # Files
//!
//! - Whether a response can stand in: `conform.rs`.

#![expect(missing_docs, reason = "items are public for the gateway's other crates only")]

mod admission;
mod breaker;
pub mod budget;
mod call;
mod classify;
pub mod config;
pub mod conform;
mod context_overflow;
mod credentials;
mod dispatch;
mod error;
mod exchange;
mod extensions;
mod lineside;
#[cfg(test)]
mod mock;
mod oip;
mod openai;
mod prediction;
mod probe;
mod send;
pub mod unsure;
mod upstream;

pub use call::{Forwarding, HOPS, UNSURE, UpstreamReply};
pub use error::{UpstreamError, UpstreamFailure};
#[doc(hidden)]
pub use oip::fuzz_response;
pub use openai::{UpstreamStream, fuzzing};
pub use upstream::{Upstream, UpstreamStatus};
