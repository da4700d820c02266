//! What this member knows of its cluster, and what the cluster hears of it.

pub(crate) mod address;
pub(crate) mod address_watch;
pub(crate) mod announcements;
pub(crate) mod clock_check;
pub(crate) mod clock_skew;
pub(crate) mod disagreement;
pub(crate) mod fan_out;
pub(crate) mod health;
pub(crate) mod initial_sync;
pub(crate) mod isolated_models;
pub(crate) mod local_member;
pub(crate) mod mesh_adapters;
pub(crate) mod problems;
pub(crate) mod resources;
pub(crate) mod state;
