//! The methods that this member serves to peers and commands.

pub(crate) mod client_policy;
mod cluster_watch;
mod holdings;
pub mod mesh_adapters;
mod rollout;
pub mod service;
