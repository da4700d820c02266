//! Stations with a standby: both members run one, and each polls the other's heartbeat.
//!
//! ```text
//! own node, settings ─► hash ─┐
//! the station ────────────────┼─► pairs ⇄ takeover ─► the station, status, keepalived's check
//! the other's heartbeat ──────┘     ▲
//! a call, a switch, a shutdown ─► switch
//! a push ─► changes
//! ```
//!
//! `hash` and `takeover` are pure. Nothing is stored, so a member that restarts knows that it may have missed a change.

pub mod changes;
mod hash;
pub(super) mod pairs;
pub mod switch;
pub(super) mod takeover;
