//! Runs the stations that the settings give this member, and finds those of the others.
//!
//! ```text
//! settings, roster ─► placement ─► driver ─► Station ─► inspector ─► the gateway's inference service
//!                                     │          └────► observer ─► metrics, records
//!                                     └─► problems ─► gossip ─► status
//! the camera's last image ─► image_watch ─► status
//! any gateway ─► directory ─► the station here, or `stations.forward` to its member
//! ```
//!
//! `standby` adds what two members of one station need.
//! `overlaps`, `placement`, `problems`, `region` and `threshold` are pure. `cameras` serves a CA host while a station is commissioned.

pub mod cameras;
mod directory;
mod driver;
mod image_watch;
mod inspector;
mod metrics;
mod observer;
mod overlaps;
pub mod placement;
pub mod problems;
mod region;
pub mod standby;
mod threshold;

pub use directory::{Directory, serve};
pub use driver::Driver;
