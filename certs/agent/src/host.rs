//! What the agent is told and given by the process whose certificate it keeps.

use std::{net::SocketAddr, sync::Arc, time::SystemTime};

use futures_util::future::BoxFuture;
use lineside_certs::{Clock, Credentials, Identity, IdentityError, Issued, PeerIdentity, Trust};
use lineside_mesh::{Destination, Mesh};
use lineside_wire::{Enrolled, Fault, NodeId, RenewParams, SignedTrust, TrustStamp};
use tokio::sync::watch;

use crate::Refusals;

/// A member that takes part, as far as the agent needs to know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its id.
    pub node: NodeId,
    /// Where it is reached.
    pub address: SocketAddr,
    /// The trust list that it goes by.
    pub trust: TrustStamp,
    /// Whether it has the authority's key, and so renews certificates.
    pub has_key: bool,
}

impl Peer {
    pub(crate) const fn destination(&self) -> Destination {
        Destination { node: self.node, address: self.address }
    }
}

/// The process that the agent works for.
pub trait Host: Send + 'static {
    /// The other members that take part now.
    fn peers(&self) -> Vec<Peer>;

    /// Waits until there may be others; false when nothing will change any more. Cancel-safe.
    fn changed(&mut self) -> impl Future<Output = bool> + Send;

    /// Another certificate or trust list is in force. `has_key` says whether the authority in this process still
    /// serves.
    fn adopted(&self, identity: &Identity, has_key: bool);

    /// A try to renew the certificate has ended.
    fn tried(&self, is_renewed: bool);
}

/// The cluster's authority, where its key is in this process.
pub trait LocalAuthority: Send + Sync + 'static {
    /// Whether it serves: it closes when the cluster's authority moved on without the key here.
    fn is_open(&self) -> bool;

    /// Every list that it signs. Closed when it is.
    fn lists(&self) -> watch::Receiver<Option<SignedTrust>>;

    /// Has it take in a list that came from elsewhere; false when it has too much to do now.
    fn merge(&self, list: SignedTrust) -> bool;

    /// Renews a certificate.
    fn renew(&self, holder: PeerIdentity, params: RenewParams)
    -> BoxFuture<'static, Result<Enrolled, Fault>>;
}

/// Where the identity is kept. Called on a thread of its own: a disk may take its time.
pub trait Store: Send + Sync + 'static {
    /// The same member's certificate, valid for longer, that another process with the same files has renewed meanwhile.
    fn renewed_by_another(&self, present: &Identity) -> Option<Identity>;

    /// Writes a renewed certificate over the one before, whole or not at all.
    ///
    /// # Errors
    /// It cannot be written.
    fn store_renewed(&self, issued: &Issued) -> Result<(), IdentityError>;

    /// Writes a newer trust list.
    ///
    /// # Errors
    /// It cannot be written.
    fn store_trust(&self, trust: &Trust) -> Result<(), IdentityError>;

    /// Keeps the time for the next start, where that is done. `not_after` is the end of the certificate.
    ///
    /// # Errors
    /// It cannot be written.
    fn keep_time(&self, clock: &Clock, not_after: SystemTime) -> std::io::Result<()>;
}

/// What an agent is made of.
pub struct Parts<H> {
    /// The process.
    pub host: H,
    /// Its identity, which the agent replaces.
    pub credentials: Credentials,
    /// By which members are asked.
    pub mesh: Mesh,
    /// Where the identity is kept.
    pub store: Arc<dyn Store>,
    /// The cluster's authority, where its key is in this process.
    pub authority: Option<Arc<dyn LocalAuthority>>,
    /// Members that refused this process's certificate, or whose certificate it refused.
    pub refusals: Refusals,
    /// Whether this process renews the certificate: an admin's is issued anew, and a member's is the member's business.
    pub renews: bool,
}
