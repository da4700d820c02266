//! Who a caller is: as the owner of what it stores, and in records and logs.

use std::net::Ipv4Addr;

use http::HeaderMap;
use lineside_certs::ApiKeyId;
use lineside_jobs::Owner;
use lineside_wire::{ClientPolicy, RequestClient, Role, gateway_method};

use super::{Caller, Who};
use crate::{
    admission::{
        egress::Egress,
        limit::{Batch, ClientKey},
    },
    transport::proxies,
};

impl Caller {
    /// Creates a caller without a connection, which is already authenticated and charged: the owner of a running job,
    /// or the client of another gateway.
    pub fn internal(owner: Owner, is_operator: bool) -> Self {
        Self {
            address: Ipv4Addr::UNSPECIFIED.into(),
            who: Who::Internal { owner, is_operator },
            account: None,
            charged: ClientKey::Paid,
            batch: None,
            is_peer: false,
            egress: Egress::default(),
        }
    }

    /// Returns the headers in which a job's stored request keeps the caller's address and egress restrictions.
    pub fn stored_headers(&self) -> impl Iterator<Item = (String, String)> + use<> {
        self.egress().stored().chain([(proxies::FORWARDED_FOR.to_string(), self.address.to_string())])
    }

    /// Restores what [`Self::stored_headers`] has kept.
    #[must_use]
    pub fn with_stored(self, headers: &HeaderMap) -> Self {
        let address = proxies::last_hop(headers).unwrap_or(self.address);
        Self { address, egress: Egress::of(headers), ..self }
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
            Who::Anonymous(_) | Who::Internal { .. } => {
                self.account.as_ref().map_or("", |account| &account.name)
            }
        }
    }

    /// Describes the caller for a record or a log. `None` for the member itself, as for a station's request.
    pub fn client(&self) -> Option<RequestClient> {
        let (name, id) = match &self.who {
            Who::Key(key) => (Some(key.name.clone()), Some(ApiKeyId(*key.id).to_string())),
            Who::Certificate(peer) => (Some(peer.name.clone()), Some(peer.node.to_string())),
            Who::Internal { owner: Owner::Certificate(node), .. } => (None, Some(node.to_string())),
            // An unverified name may be another service's secret.
            Who::Anonymous(_) | Who::Internal { .. } => (None, None),
        };
        let address = Some(self.address.to_canonical()).filter(|address| !address.is_unspecified());
        (id.is_some() || address.is_some()).then_some(RequestClient { name, id, address })
    }

    /// Returns the owner of what the caller stores.
    pub fn owner(&self) -> Owner {
        match &self.who {
            Who::Key(key) => Owner::Key(*key.id),
            Who::Certificate(peer) => Owner::Certificate(peer.node),
            Who::Anonymous(owner) | Who::Internal { owner, .. } => *owner,
        }
    }

    /// Whether the caller operates the cluster, and so sees all jobs: an admin, a member, which has them on its disk,
    /// or a key with `jobs.all` and all models.
    pub fn is_operator(&self) -> bool {
        match &self.who {
            Who::Anonymous(_) => false,
            Who::Key(_) => {
                self.policy(|it| it.methods.allows(gateway_method::JOBS_ALL) && !it.is_scoped()) == Some(true)
            }
            Who::Certificate(peer) => peer.role != Role::Client,
            Who::Internal { is_operator, .. } => *is_operator,
        }
    }

    /// Whether the caller's requests and jobs must not be sent to an upstream.
    pub fn is_local_only(&self) -> bool {
        // Another gateway passes on only the id of a key, so its restriction is assumed.
        let is_forwarded_key = matches!(self.who, Who::Internal { owner: Owner::Key(_), .. });
        self.policy(|policy| policy.methods.local_only).unwrap_or(is_forwarded_key)
    }

    /// Reads the caller's present policy, if it has one.
    #[inline]
    pub fn policy<T>(&self, read: impl FnOnce(&ClientPolicy) -> T) -> Option<T> {
        self.account.as_ref().map(|account| read(&account.terms().policy))
    }

    /// Whether the caller may use a job, file or batch of this owner, whose id it has.
    ///
    /// Without a key, the id is the proof: such a client's address can change, and differ from gateway to gateway.
    pub fn sees(&self, owner: Owner) -> bool {
        !owner.is_verified() || self.owner() == owner || self.is_operator()
    }
}
