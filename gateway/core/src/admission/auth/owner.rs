//! Ownership and visibility of jobs.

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
    /// Creates a caller without a connection, which is already authenticated and charged: the owner of a running job,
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

    /// Sets the caller's egress restrictions from `headers`.
    #[must_use]
    pub fn with_headers(self, headers: &HeaderMap) -> Self {
        Self { egress: Egress::of(headers), ..self }
    }

    /// Returns the caller for the calls of one batch, of which `paid` are already charged.
    #[must_use]
    pub fn in_batch(&self, paid: u64) -> Self {
        Self { batch: Some(Batch::new(self.charged, paid)), ..self.clone() }
    }

    /// Keeps the caller's requests in the cluster if `is_local_only`.
    #[must_use]
    pub fn local_only(self, is_local_only: bool) -> Self {
        Self { egress: self.egress.forbid(is_local_only), ..self }
    }

    /// Whether the request itself forbids upstreams, and not only its key.
    pub const fn asks_local_only(&self) -> bool {
        self.egress.is_local_only
    }

    /// Returns the combined egress restrictions of the request's headers and the caller's key.
    pub fn egress(&self) -> Egress {
        self.egress.forbid(self.is_local_only())
    }

    /// The name of the caller's key or certificate; empty without one.
    pub fn name(&self) -> &str {
        match &self.who {
            Who::Key(key) => &key.name,
            Who::Certificate(peer) => &peer.name,
            Who::Anonymous | Who::Internal { .. } => "",
        }
    }

    /// Returns the API key in `headers`, if the cluster did not issue it and the caller has no certificate.
    pub(crate) fn unverified_name<'a>(&self, headers: &'a HeaderMap) -> Option<&'a [u8]> {
        super::presented_key(headers).filter(|_| matches!(self.who, Who::Anonymous))
    }

    /// Returns the owner of the jobs that the caller submits.
    pub fn owner(&self) -> Owner {
        match &self.who {
            Who::Anonymous => Owner::Anybody,
            Who::Key(key) => Owner::Key(*key.id),
            Who::Certificate(peer) => Owner::Certificate(peer.node),
            Who::Internal { owner, .. } => *owner,
        }
    }

    /// Whether the caller operates the cluster, and so sees all jobs: an admin, a member, which has them on its disk,
    /// or a key with `jobs.all` and all models.
    pub fn is_operator(&self) -> bool {
        match &self.who {
            Who::Anonymous => false,
            Who::Key(key) => key.may_call(gateway_method::JOBS_ALL) && !self.is_scoped(),
            Who::Certificate(peer) => peer.role != Role::Client,
            Who::Internal { is_operator, .. } => *is_operator,
        }
    }

    /// Whether the caller's requests and jobs must not be sent to an upstream.
    pub fn is_local_only(&self) -> bool {
        match &self.who {
            Who::Key(key) => key.is_local_only(),
            // Another gateway passes on only the id of a key, so its restriction is assumed.
            Who::Internal { owner, .. } => matches!(owner, Owner::Key(_)),
            Who::Anonymous | Who::Certificate(_) => false,
        }
    }

    /// Whether the caller may see a job of this owner.
    pub fn sees(&self, owner: Owner) -> bool {
        self.is_operator() || self.owner() == owner
    }
}
