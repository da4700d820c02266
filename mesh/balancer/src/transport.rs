//! The pool's interface to the network.

use std::{sync::Arc, time::Duration};

use lineside_mesh::{CallFailure, Destination, Link, Mesh, Outbound, Reply, Signs, Transfer};
use lineside_wire::NodeId;
use serde::Serialize;

/// Carries one call to one peer. [`Mesh`] in production, a fake in tests.
pub trait Transport: Send + Sync + 'static {
    /// Makes one call, without a timeout. Dropping the future cancels the call at the peer.
    ///
    /// # Errors
    /// The call failed. The failure indicates whether it may have run.
    fn call<P: Serialize + Send>(
        &self,
        to: Destination,
        call: Outbound<P>,
    ) -> impl Future<Output = Result<Reply, CallFailure>> + Send;

    /// Returns the packet counters of the connection to a peer. `None` means that there is no connection, so a pending
    /// call has not been sent. Runs for every call, and must be cheap.
    fn signs(&self, to: Destination) -> Option<Signs>;

    /// Returns the longest time that a live but idle peer may go without sending a packet.
    fn quiet_max(&self) -> Duration;

    /// Returns the link to a peer, if the transport has links. Runs for every call, and must be cheap.
    fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        let _ = node;
        None
    }

    /// Makes a call with a large payload or response over that link.
    ///
    /// # Errors
    /// Those of [`Self::call`], or the link rejects it.
    fn call_queued<P: Serialize + Send>(
        &self,
        to: Destination,
        call: Outbound<P>,
        transfer: Arc<Transfer>,
    ) -> impl Future<Output = Result<Reply, CallFailure>> + Send {
        drop(transfer);
        self.call(to, call)
    }
}

impl Transport for Mesh {
    fn call<P: Serialize + Send>(
        &self,
        to: Destination,
        call: Outbound<P>,
    ) -> impl Future<Output = Result<Reply, CallFailure>> + Send {
        Self::call(self, to, call)
    }

    fn signs(&self, to: Destination) -> Option<Signs> {
        Self::signs(self, to.node)
    }

    fn quiet_max(&self) -> Duration {
        Self::quiet_max(self)
    }

    fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        Some(self.addresses().links().to(node))
    }

    fn call_queued<P: Serialize + Send>(
        &self,
        to: Destination,
        call: Outbound<P>,
        transfer: Arc<Transfer>,
    ) -> impl Future<Output = Result<Reply, CallFailure>> + Send {
        Self::call_queued(self, to, call, transfer)
    }
}
