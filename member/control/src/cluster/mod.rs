//! This member's view of its cluster, and its announcements.

pub mod address;
pub mod address_watch;
pub mod announcements;
pub mod brokers;
pub mod clock_check;
pub mod clock_skew;
pub(crate) mod disagreement;
pub mod down_members;
pub mod fan_out;
pub(crate) mod initial_sync;
pub mod isolated_models;
mod known_models;
pub mod local_member;
pub mod resources;
pub mod state;
