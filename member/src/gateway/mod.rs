//! What the gateway of this process stands on: the cluster behind it, its settings, its readiness.

pub(crate) mod backend;
pub(crate) mod budgets;
pub(crate) mod cluster_limits;
pub(crate) mod jobs;
pub(crate) mod operators;
pub(crate) mod own_node;
pub(crate) mod readiness;
pub(crate) mod routing_policy;
pub(crate) mod settings;
pub(crate) mod setup;
mod tokenize;
mod upload;
