//! Connects the trust agent to this member's cluster view, storage and announced state. The agent's logic is in
//! `lineside-trust`.

use std::{io, path::PathBuf, sync::Arc, time::SystemTime};

use futures_util::future::BoxFuture;
use lineside_certs::{Clock, IDENTITY_DIRECTORY, Identity, IdentityError, Issued, PeerIdentity, Trust};
use lineside_discovery::{ClusterView, Discovery};
use lineside_member_config::Config;
use lineside_mesh::Enrolment;
use lineside_trust::{Host, LocalAuthority, Peer, Store};
use lineside_wire::{Enrolled, Fault, RenewParams, SignedTrust};
use tokio::sync::watch;

use super::{ca_worker::CaHandle, trust_metrics::TrustMetrics};
use crate::{
    cluster::local_member::{LocalMember, describe},
    data_dir::state_directory,
};

/// This member, as its trust agent sees it.
pub struct MemberHost {
    local: Arc<LocalMember>,
    discovery: Discovery,
    metrics: Arc<TrustMetrics>,
    views: watch::Receiver<Arc<ClusterView>>,
}

impl MemberHost {
    pub fn new(local: Arc<LocalMember>, discovery: Discovery, metrics: Arc<TrustMetrics>) -> Self {
        let views = discovery.view();
        Self { local, discovery, metrics, views }
    }
}

impl Host for MemberHost {
    fn peers(&self) -> Vec<Peer> {
        let view = self.views.borrow();
        let others = view.active().filter(|member| member.node != view.own);
        let peer = |member: &Arc<lineside_discovery::Member>| Peer {
            node: member.node,
            address: member.address,
            trust: member.trust,
            has_key: member.state.as_ref().is_some_and(|state| state.authority),
        };
        others.map(peer).collect()
    }

    async fn changed(&mut self) -> bool {
        self.views.changed().await.is_ok()
    }

    fn adopted(&self, identity: &Identity, has_key: bool) {
        if let Some(state) = self.local.change(|state| describe(state, identity, has_key)) {
            self.discovery.own(state);
        }
    }

    fn tried(&self, is_renewed: bool) {
        self.metrics.count(is_renewed);
    }
}

impl LocalAuthority for CaHandle {
    fn is_open(&self) -> bool {
        Self::is_open(self)
    }

    fn is_held(&self) -> bool {
        Self::is_held(self)
    }

    fn resume(&self, newest: SignedTrust) {
        Self::resume(self, newest);
    }

    fn enrolment(&self) -> Arc<dyn Enrolment> {
        Arc::new(self.clone())
    }

    fn lists(&self) -> watch::Receiver<Option<SignedTrust>> {
        Self::lists(self)
    }

    fn merge(&self, list: SignedTrust) -> bool {
        Self::merge(self, list)
    }

    fn renew(
        &self,
        holder: PeerIdentity,
        params: RenewParams,
    ) -> BoxFuture<'static, Result<Enrolled, Fault>> {
        Self::renew(self, holder, params)
    }
}

/// The trust agent's storage on a member.
#[derive(Debug)]
pub struct MemberStore {
    /// The identity's directory.
    pub identity: PathBuf,
    /// The state directory, which holds the last recorded time.
    pub state: PathBuf,
}

impl MemberStore {
    pub fn of(config: &Config) -> Self {
        Self { identity: config.data_dir().join(IDENTITY_DIRECTORY), state: state_directory(config) }
    }
}

impl Store for MemberStore {
    /// Always `None`, because only one process can use a member's data directory.
    fn renewed_by_another(&self, _present: &Identity) -> Option<Identity> {
        None
    }

    fn store_renewed(&self, issued: &Issued) -> Result<(), IdentityError> {
        Identity::store_renewed(&self.identity, issued)
    }

    fn store_trust(&self, trust: &Trust) -> Result<(), IdentityError> {
        Identity::store_trust(&self.identity, trust)
    }

    fn keep_time(&self, clock: &Clock, not_after: SystemTime) -> io::Result<()> {
        clock.keep(&self.state, not_after)
    }
}
