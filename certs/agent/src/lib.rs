//! Keeps a process trusted, and trusting the right ones: the one agent that renews certificates and follows trust
//! lists, for members and for client programs.
//!
//! ```text
//!   Host: members, and the lists that they go by ─► lists ──── trust.get ───► a member ──► verified ─┐
//!   LocalAuthority: a list that was signed in this process ──────────────────────────────────────────┼─► Credentials
//!   clock ─► schedule: due ──── certs.renew ──► LocalAuthority, or members with the key ─────────────┤    └─► every mesh
//!   the certificate is over, or refused ─► expired ── enrol.renew, on the joiners' connection ───────┘
//!                                                                        saving ─► Store ─► disk
//! ```
//!
//! What to do when is decided in `lists`, `schedule`, `expired` and `saving`, which are pure: time and chance come from
//! outside. [`Agent`] begins it, and never waits itself: what may take its time is a job beside its loop, with an end.
//! So neither a silent member nor a disk that hangs holds up a revocation.
//!
//! This crate knows no model and no HTTP.

mod agent;
mod ask;
mod expired;
mod host;
mod lists;
mod saving;
mod schedule;
mod successor;
mod tell;

pub use agent::Agent;
pub use ask::Holders;
pub use expired::{ExpiredAnswer, NotRenewed, Refusals, renew_expired};
pub use host::{Host, LocalAuthority, Parts, Peer, Store};
