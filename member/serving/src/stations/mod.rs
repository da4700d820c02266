//! Runs the stations that the settings assign to this member, and finds those of other members.
//!
//! ```text
//! settings, roster ─► placement ─► driver ─► Station ─► inspector ─► the gateway's inference service
//!                                     │          └────► observer ─► metrics, records
//!                                     └─► problems ─► gossip ─► status
//! the camera's last image ─► image_watch ─► status
//! any gateway ─► backend ─► location ─► triggers, live_image ─┬─► directory ─► the station here
//!                   └─────► listing ──────────────────────────┴─► forward ─► its member
//! ```
//!
//! `standby` coordinates the two members of a station with a standby. `overlaps`, `placement`, `problems`, `region`,
//! `rows` and `threshold` are pure. `cameras` serves a CA host while a station is commissioned.

mod backend;
pub mod cameras;
mod directory;
mod driver;
mod forward;
mod image_watch;
mod inspector;
mod listing;
mod live_image;
mod location;
mod metrics;
mod observer;
mod overlaps;
pub mod placement;
pub mod problems;
mod recipe_result;
mod rows;
pub mod standby;
mod teaching_images;
mod triggers;

pub use directory::Directory;
pub use driver::Driver;
pub use forward::serve;
