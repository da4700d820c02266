//! The interfaces between the agent and the process that runs it.

use std::{net::SocketAddr, sync::Arc, time::SystemTime};

use futures_util::future::BoxFuture;
use lineside_certs::{Clock, Credentials, Identity, IdentityError, Issued, PeerIdentity, Trust};
use lineside_mesh::{Destination, Enrolment, Mesh};
use lineside_wire::{Enrolled, Fault, NodeId, RenewParams, SignedTrust, TrustStamp};
use tokio::sync::watch;

use crate::Refusals;

/// The agent's view of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The member's id.
    pub node: NodeId,
    /// The member's QUIC address.
    pub address: SocketAddr,
    /// The version and hash of the trust list that the member advertises.
    pub trust: TrustStamp,
    /// Whether the member is a CA host, and can therefore renew certificates.
    pub has_key: bool,
}

impl Peer {
    pub(crate) const fn destination(&self) -> Destination {
        Destination { node: self.node, address: self.address }
    }
}

/// The member or client that runs the agent.
pub trait Host: Send + 'static {
    /// Returns the other members that are currently in the cluster.
    fn peers(&self) -> Vec<Peer>;

    /// Waits until the peers may have changed. Returns `false` if no more changes will follow. Cancel-safe.
    fn changed(&mut self) -> impl Future<Output = bool> + Send;

    /// Reports that a new certificate or trust list is in effect, or that the local CA has opened or closed. `has_key`
    /// is whether this process is a CA host.
    fn adopted(&self, identity: &Identity, has_key: bool);

    /// Reports the outcome of a renewal attempt.
    fn tried(&self, is_renewed: bool);
}

/// The cluster's CA in a process that can be a CA host.
pub trait LocalAuthority: Send + Sync + 'static {
    /// Returns whether the CA accepts requests. It opens when this process receives the key, and closes when the
    /// cluster rotates to another one.
    fn is_open(&self) -> bool;

    /// Returns whether the CA was restored from a backup, and waits for [`Self::resume`].
    fn is_held(&self) -> bool;

    /// Queues the end of the hold, given the cluster's newest list. Does nothing if the CA's queue is full.
    fn resume(&self, newest: SignedTrust);

    /// Returns the CA as the service for joining machines.
    fn enrolment(&self) -> Arc<dyn Enrolment>;

    /// Subscribes to the trust lists that the CA signs. The last one is sent again when the CA opens or closes.
    fn lists(&self) -> watch::Receiver<Option<SignedTrust>>;

    /// Queues a list from another CA host for merging. Returns `false` if the CA's queue is full.
    fn merge(&self, list: SignedTrust) -> bool;

    /// Renews a certificate.
    fn renew(&self, holder: PeerIdentity, params: RenewParams)
    -> BoxFuture<'static, Result<Enrolled, Fault>>;
}

/// Persistent storage for the identity. Methods run on a separate thread and may block.
pub trait Store: Send + Sync + 'static {
    /// Returns the stored identity if another process has renewed it: it names the same member and expires later.
    fn renewed_by_another(&self, current: &Identity) -> Option<Identity>;

    /// Atomically replaces the stored certificate and key.
    ///
    /// # Errors
    /// The write failed.
    fn store_renewed(&self, issued: &Issued) -> Result<(), IdentityError>;

    /// Writes a newer trust list.
    ///
    /// # Errors
    /// The write failed.
    fn store_trust(&self, trust: &Trust) -> Result<(), IdentityError>;

    /// Saves the time for the next start, if the store supports that. `not_after` is the certificate's expiry.
    ///
    /// # Errors
    /// The write failed.
    fn keep_time(&self, clock: &Clock, not_after: SystemTime) -> std::io::Result<()>;
}

/// The dependencies of an [`Agent`](crate::Agent).
pub struct Parts<H> {
    /// The process that runs the agent.
    pub host: H,
    /// The credentials that the agent updates.
    pub credentials: Credentials,
    /// The transport for calls to peers.
    pub mesh: Mesh,
    /// Persistent storage for the identity.
    pub store: Arc<dyn Store>,
    /// The cluster's CA, if this process can be a CA host.
    pub authority: Option<Arc<dyn LocalAuthority>>,
    /// Addresses at which either side rejected the other's certificate.
    pub refusals: Refusals,
    /// Whether the agent renews the certificate. `false` for an admin certificate, which is reissued instead, and for a
    /// client that borrows a member's identity, which that member renews.
    pub renews: bool,
}
