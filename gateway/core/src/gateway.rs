//! One shard's view of the gateway.

use std::sync::Arc;

use lineside_wire::Fault;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    auth::{Caller, Cost},
    cluster::Cluster,
    limit::Allowances,
    shared::Shared,
};

/// The cluster as one shard reaches it, and the state that all shards share.
pub struct Gateway {
    pub cluster: Arc<dyn Cluster>,
    pub shared: Arc<Shared>,
    /// Cancelled when the shutdown begins.
    pub leaving: CancellationToken,
    /// Connections that left HTTP behind, and work that outlives its request: the shard waits for them at its end.
    pub sockets: TaskTracker,
}

impl Gateway {
    /// Charges a caller on a protocol that has no headers to tell what is left of its limits.
    ///
    /// # Errors
    /// `RATE_LIMITED`.
    pub fn charge(&self, caller: &Caller, cost: Cost<'_>) -> Result<(), Fault> {
        self.shared.charge(&*self.cluster, caller, cost, &mut Allowances::default()).map_err(Fault::from)
    }
}
