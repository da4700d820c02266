//! The backend of this process's gateway: its cluster, settings and readiness.

pub(crate) mod backend;
pub mod budgets;
pub mod cluster_limits;
pub mod jobs;
pub(crate) mod known_gateways;
pub(crate) mod management;
pub mod operators;
pub(crate) mod own_node;
pub(crate) mod readiness;
pub mod routing_policy;
pub mod settings;
pub mod setup;
mod tokenize;
pub mod upload;
pub mod usage;
