//! The trust agent: renews the certificate of a member or client, and keeps its trust list up to date.
//!
//! The *trust list* is the signed, versioned list of the cluster's CAs and revocations. A *CA host* is a member that
//! has the CA's key.
//!
//! ```text
//!   a peer advertises a newer list ─────► list_sync ── trust.get ───► that peer ────────────┐
//!   the local CA signs a list ──────────────────────────────────────────────────────────────┼─► Credentials ─► mesh
//!   renewal is due ─────────────────────► schedule ── certs.renew ──► local CA or CA host ──┤        │
//!   certificate expired or rejected ────► expired ─── enrol.renew ──► CA host ──────────────┘     persist ─► Store
//! ```
//!
//! The modules `list_sync`, `schedule`, `expired` and `persist` make their decisions in pure structs, which take time
//! and randomness as arguments. [`Agent`] drives them, and runs all I/O in separate tasks, so that an unresponsive peer
//! or disk cannot delay a revocation.
//!
//! # Algorithms
//!
//! * Trust lists spread by **pull-based anti-entropy**: gossip carries a list's version and hash, and a process that is
//!   behind fetches the list. Fetches are **hedged** after 250 ms, with **exponential backoff** per peer. The first
//!   fetch goes to a peer with the highest version, but hedges go to any peer that is ahead, since advertised versions
//!   are unverified.
//! * **Early renewal with jitter**, at 40 to 50 % of the certificate's lifetime and always with a new key. Retries use
//!   a constant jittered interval instead of backoff, and are brought forward when a CA host appears.
//! * An expired certificate is renewed by **proof of possession** of its key, with jittered exponential backoff.
//! * Persistence is **write-behind**: a certificate or trust list takes effect before it is on disk.
//!
//! This crate depends on no model format or HTTP.

mod agent;
mod expired;
mod host;
mod list_sync;
mod log;
mod offers;
mod persist;
mod rpc;
mod schedule;
mod successor;

pub use agent::Agent;
pub use expired::{ExpiredAnswer, NotRenewed, Refusals, renew_expired};
pub use host::{Host, LocalAuthority, Parts, Peer, Store};
pub use rpc::{Holders, Offer, TrustCallError};
