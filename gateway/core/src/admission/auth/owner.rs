//! Whose a job is, and who may see it.

use std::net::Ipv4Addr;

use http::HeaderMap;
use lineside_jobs::Owner;
use lineside_wire::{Role, gateway_method};

use super::{Caller, Who};
use crate::admission::{
    egress::Egress,
    limit::{Batch, ClientKey},
};

impl Caller {
    /// A caller without a connection of its own, who was authenticated and charged before: the owner of a job that runs,
    /// or the client of another gateway.
    pub fn internal(who: Who) -> Self {
        Self {
            address: Ipv4Addr::LOCALHOST.into(),
            who,
            charged: ClientKey::Paid,
            batch: None,
            is_peer: false,
            egress: Egress::default(),
        }
    }

    /// The same caller, with what these headers say about leaving the cluster.
    #[must_use]
    pub fn with_headers(self, headers: &HeaderMap) -> Self {
        Self { egress: Egress::of(headers), ..self }
    }

    /// The same caller for the calls of one batch, of which it has already been charged `paid`.
    #[must_use]
    pub fn in_batch(&self, paid: u64) -> Self {
        Self { batch: Some(Batch::new(self.charged, paid)), ..self.clone() }
    }

    /// The same caller, whose requests stay in the cluster if `is_local_only`.
    #[must_use]
    pub fn local_only(self, is_local_only: bool) -> Self {
        Self { egress: self.egress.forbid(is_local_only), ..self }
    }

    /// Whether the request itself forbids upstreams, and not only its key.
    pub const fn asks_local_only(&self) -> bool {
        self.egress.is_local_only
    }

    /// Whether its requests may leave the cluster, by their headers and its key.
    pub fn egress(&self) -> Egress {
        self.egress.forbid(self.is_local_only())
    }

    /// The name of its key or certificate; empty without one.
    pub fn name(&self) -> &str {
        match &self.who {
            Who::Key(key) => &key.name,
            Who::Certificate(peer) => &peer.name,
            Who::Anonymous | Who::Internal { .. } => "",
        }
    }

    /// The API key in its request's `headers`, if that is not one of the cluster and the caller has no certificate.
    pub(crate) fn unverified_name<'a>(&self, headers: &'a HeaderMap) -> Option<&'a [u8]> {
        super::shown(headers).filter(|_| matches!(self.who, Who::Anonymous))
    }

    /// Whose the jobs are that it hands in.
    pub fn owner(&self) -> Owner {
        match &self.who {
            Who::Anonymous => Owner::Anybody,
            Who::Key(key) => Owner::Key(*key.id),
            Who::Certificate(peer) => Owner::Certificate(peer.node),
            Who::Internal { owner, .. } => *owner,
        }
    }

    /// Whether it looks after the cluster, and sees everybody's jobs: an admin, a member, which has them on its disk, or a
    /// key with `jobs.all` and all models.
    pub fn is_operator(&self) -> bool {
        match &self.who {
            Who::Anonymous => false,
            Who::Key(key) => key.may_call(gateway_method::JOBS_ALL) && !self.is_scoped(),
            Who::Certificate(peer) => peer.role != Role::Client,
            Who::Internal { is_operator, .. } => *is_operator,
        }
    }

    /// Whether its requests and jobs must not leave for an upstream.
    pub fn is_local_only(&self) -> bool {
        match &self.who {
            Who::Key(key) => key.is_local_only(),
            // Another gateway passes on only the id of a key, so its restriction is assumed.
            Who::Internal { owner, .. } => matches!(owner, Owner::Key(_)),
            Who::Anonymous | Who::Certificate(_) => false,
        }
    }

    /// Whether it may see a job of this owner.
    pub fn sees(&self, owner: Owner) -> bool {
        self.is_operator() || self.owner() == owner
    }
}
