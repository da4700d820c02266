//! Active/standby failover for stations: both members of a pair run the station, and each polls the other's heartbeat.
//!
//! ```text
//! own node, settings ─► hash, sources ─┐          store
//! the station ─────────────────────────┼─► pairs ⇄ takeover ─► the station, report, virtual_ip
//! the other's heartbeat ───────────────┘     ▲        └ revision, isolation, impairment
//! a call, a shutdown, local ─► switch ───────┘
//! a push ─► changes: may it be made? ─► confirmation: has it arrived?
//! ```
//!
//! `hash`, `takeover`, `revision`, `isolation` and `impairment` are pure. The *peer* is the pair's other member, and a
//! member is *alone* while its peer does not respond.

pub mod changes;
pub mod confirmation;
mod hash;
pub(super) mod heartbeat;
mod impairment;
mod isolation;
pub mod local;
pub(super) mod pairs;
mod report;
mod revision;
pub(super) mod sources;
pub(super) mod store;
pub mod switch;
mod takeover;
pub mod virtual_ip;

/// Why a station's two members cannot take a change or a switch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PairError {
    /// A member is absent, or not ready.
    #[error("{0}")]
    Unavailable(String),
    /// A model that the station needs is not there.
    #[error("{0}")]
    Model(String),
    /// The members have not confirmed it.
    #[error("{0}")]
    Unconfirmed(String),
}
