//! Runs the stations that the settings give this member, and finds those of the others.
//!
//! ```text
//! settings, roster ─► placement ─► driver ─► Station ─► inspector ─► the gateway's inference service
//!                                     │          └────► observer ─► metrics, records
//!                                     └─► problems ─► gossip ─► status
//! any gateway ─► directory ─► the station here, or `stations.forward` to its member
//! ```
//!
//! `placement` and `problems` are pure.

mod directory;
mod driver;
mod inspector;
mod metrics;
mod observer;
mod placement;
mod problems;

pub use directory::{Directory, serve};
pub use driver::Driver;
