//! The handle through which a program calls the cluster.

mod connect;
mod expired;
mod join;
mod member_cache;
mod trust_agent;
mod watch;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use lineside_balancer::Pool;
use lineside_certs::Credentials;
use lineside_mesh::{CloseCode, Destination, Mesh};
use lineside_wire::{
    ClusterId, ClusterStatus, Empty, Health, MemberRow, MembersResult, ModelInfo, ModelsResult, NodeId,
    Standing, method,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{net::ToSocketAddrs, task::JoinSet, time::Instant};

use crate::{
    AskError, CallError, ClientIdentity, InferCall, InferReply, InferRequest, IntoIdentity, PeerStatistics,
    Roster, TextRequest, Tries,
};
use connect::Shared;
use member_cache::MemberCache;

pub use connect::ConnectError;
pub use join::{IntoToken, Join, JoinFailure};

/// The timeout of a query such as `cluster.members`, for all attempts together.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to a cluster, through all its gateways. Clones are cheap, and share the connection.
///
/// Its background tasks run on the tokio runtime that created it. They refresh the member list every few seconds and
/// after failures, so the client does not depend on the member that it reached first.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    /// Overrides the pool's retry policy.
    tries: Option<Arc<Tries>>,
}

struct Inner {
    shared: Arc<Shared>,
    identity: ClientIdentity,
    /// The tasks that refresh the member list, its cache and the certificate. Dropping the last clone aborts them.
    _tasks: JoinSet<()>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("node", &self.node()).field("cluster", &self.cluster()).finish()
    }
}

impl Client {
    /// Connects to the first member that responds, and discovers the others from it.
    ///
    /// `identity` is an identity, its directory, or its two files `(certificate, key)`. `addresses` have the form
    /// `"10.0.0.7:7443"`. A program with a token instead of an identity uses [`Client::join`].
    ///
    /// A client's identity directory also caches the members' addresses, which are tried after `addresses`. If none
    /// of them responds, the client looks for its cluster by mDNS. A client
    /// certificate that has expired is renewed here, if one of those members is a CA host (has the CA's key).
    ///
    /// # Errors
    /// The identity is unusable, or no member of its cluster responded.
    pub async fn connect<A: ToSocketAddrs>(
        identity: impl IntoIdentity,
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Self, ConnectError> {
        let identity = identity.into_identity()?;
        let cache = identity.directory().map(MemberCache::load);
        Self::connect_with(identity, addresses, cache).await
    }

    async fn connect_with<A: ToSocketAddrs>(
        identity: ClientIdentity,
        addresses: impl IntoIterator<Item = A>,
        cache: Option<MemberCache>,
    ) -> Result<Self, ConnectError> {
        let seeds =
            connect::resolve_seeds(addresses, cache.as_ref().map_or(&[], MemberCache::addresses)).await?;
        let attempt = async |seeds: Vec<SocketAddr>| {
            expired::renew_if_expired(&identity, &seeds).await?;
            Shared::connect(identity.credentials(), seeds).await
        };
        let shared = match attempt(seeds.clone()).await {
            Err(error) if error.may_have_moved() => {
                match connect::find_others(identity.credentials(), &seeds).await {
                    found if found.is_empty() => return Err(error),
                    found => attempt(found).await?,
                }
            }
            outcome => outcome?,
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&shared).refresh_members(identity.credentials().clone()));
        tasks.spawn(Arc::clone(&shared).fail_back());
        let pool = shared.pool.clone();
        tasks.spawn(async move { pool.probe().await });
        tasks.spawn(trust_agent::run(Arc::clone(&shared), identity.clone()));
        if let Some(mut cache) = cache {
            // The first write is awaited, because a short program could exit before a task gets to it.
            cache.update(&shared.roster.load_full()).await;
            tasks.spawn(cache.run(Arc::clone(&shared)));
        }
        Ok(Self { inner: Arc::new(Inner { shared, identity, _tasks: tasks }), tries: None })
    }

    /// Returns a client with another retry policy: the number of attempts, the stall timeout and the hedged models. It
    /// shares its connections and its retry budget with all other clones.
    ///
    /// ```no_run
    /// # async fn run(client: lineside_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    ///
    /// use lineside_client::Tries;
    ///
    /// // The slowest calls of this model are also sent to a second gateway, and the first response wins.
    /// let hedge = vec!["weld-seam".parse()?];
    /// // Over a radio link a live gateway may be silent for longer than on a wire.
    /// let stall_after = Some(Duration::from_secs(1));
    /// let client = client.with_tries(Tries { stall_after, hedge, ..Tries::default() });
    /// # drop(client);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_tries(self, tries: Tries) -> Self {
        Self { tries: Some(Arc::new(tries)), ..self }
    }

    /// Starts a request that runs a model on tensors.
    pub fn infer(&self, model: &str) -> InferRequest {
        InferRequest::new(self.clone(), model)
    }

    /// Starts a request that generates text with a language model.
    pub fn generate(&self, model: &str) -> TextRequest {
        TextRequest::new(self.clone(), model)
    }

    /// Sends an inference that is already encoded.
    ///
    /// # Errors
    /// No member responded in time. The error indicates why, and whether the model may have run.
    pub async fn infer_raw(&self, call: InferCall) -> Result<InferReply, CallError> {
        let result = self.pool().infer(&call, self.tries.clone(), None).await;
        // A lost or unavailable peer suggests that the member list is stale.
        match &result {
            Err(CallError::NoNode { .. } | CallError::Lost { .. }) => self.inner.shared.stale.notify_one(),
            Err(
                CallError::UnknownModel { .. }
                | CallError::UnknownVersion { .. }
                | CallError::AllBusy { .. }
                | CallError::Late { .. }
                | CallError::Refused { .. },
            )
            | Ok(_) => {}
        }
        result.map_err(|error| self.with_path_advice(error))
    }

    /// Adds what to do to the error of a call whose nodes are alive, but could not be dialled.
    pub(crate) fn with_path_advice(&self, mut error: CallError) -> CallError {
        let CallError::NoNode { model, reason } = &mut error else { return error };
        let (roster, book) = (self.roster(), self.pool().transport().addresses());
        let is_undialled = |row: &&MemberRow| {
            let mut models = row.member.iter().flat_map(|member| &member.models);
            row.state == Standing::Alive.as_str()
                && book.failure(row.node).is_some()
                && models.any(|own| own.name == *model)
        };
        if let Some(row) = roster.rows().iter().find(is_undialled) {
            reason.push_str(&format!(
                ". {} is alive, but this program cannot dial it, as behind NAT or a firewall. Call through a gateway: run \
                 `lineside gateway` on a machine that both can reach",
                row.name
            ));
        }
        error
    }

    /// Fetches a gateway's member list, which includes members that are down.
    ///
    /// # Errors
    /// No member responded.
    pub async fn members(&self) -> Result<MembersResult, AskError> {
        self.ask(method::CLUSTER_MEMBERS, &Empty {}).await
    }

    /// Fetches the cluster's models and a gateway's routes, sorted by name and version.
    ///
    /// # Errors
    /// No member responded.
    pub async fn models(&self) -> Result<Vec<ModelInfo>, AskError> {
        // `models.list` is not enough: without a gateway a node responds, and lists only its own models.
        let mut models = Roster::new(self.members().await?).models().to_vec();
        let listed: Result<ModelsResult, _> = self.ask(method::MODELS_LIST, &Empty {}).await;
        let mut routed = listed.map(|listed| listed.models).unwrap_or_default();
        routed.retain(|routed| models.iter().all(|model| model.name != routed.name));
        models.append(&mut routed);
        models.sort_by(|one, other| (&one.name, one.version).cmp(&(&other.name, other.version)));
        Ok(models)
    }

    /// Fetches the cluster's counts of members, models and calls.
    ///
    /// # Errors
    /// No member responded.
    pub async fn status(&self) -> Result<ClusterStatus, AskError> {
        self.ask(method::CLUSTER_STATUS, &Empty {}).await
    }

    /// Fetches a gateway's view of whether the cluster accepts requests.
    ///
    /// # Errors
    /// No member responded.
    pub async fn health(&self) -> Result<Health, AskError> {
        self.ask(method::HEALTH, &Empty {}).await
    }

    /// Measures the round-trip time to a member, including the handshake if there is no connection yet.
    ///
    /// # Errors
    /// The member is unknown, or did not respond.
    pub async fn ping(&self, node: NodeId) -> Result<Duration, AskError> {
        let start = Instant::now();
        let Empty {} = self.ask_member(node, method::PING, &Empty {}).await?;
        Ok(start.elapsed())
    }

    /// Sends a JSON-RPC notification to one member, such as a line for its [`log`](lineside_certs::roles::LOG).
    ///
    /// Delivery is at most once, and there is no response, not even a rejection. [`Self::tell`] is acknowledged.
    ///
    /// # Errors
    /// No member was reachable within five seconds, or the notification exceeds 16 KiB. Nothing was sent.
    pub async fn notify<P: Serialize + Sync>(
        &self,
        method: &'static str,
        params: &P,
    ) -> Result<(), AskError> {
        self.inner.shared.pool.notify(method, params, QUERY_TIMEOUT).await
    }

    /// Calls a method on any member and discards the result. Delivery is at least once: if the response is lost,
    /// another member is called.
    ///
    /// # Errors
    /// No member responded, or one rejected the call.
    pub async fn tell<P: Serialize + Sync>(&self, method: &'static str, params: &P) -> Result<(), AskError> {
        let _result: serde::de::IgnoredAny = self.ask(method, params).await?;
        Ok(())
    }

    /// Calls an idempotent method on any gateway, with failover to the other gateways and then to the nodes.
    ///
    /// # Errors
    /// No member responded within five seconds, or one rejected the call.
    pub async fn ask<P: Serialize + Sync, R: DeserializeOwned>(
        &self,
        method: &'static str,
        params: &P,
    ) -> Result<R, AskError> {
        self.inner.shared.pool.ask(method, params, QUERY_TIMEOUT).await
    }

    /// Calls a method on one member, without failover.
    ///
    /// # Errors
    /// The member is unknown, did not respond within five seconds, or rejected the call.
    pub async fn ask_member<P: Serialize + Sync, R: DeserializeOwned>(
        &self,
        node: NodeId,
        method: &'static str,
        params: &P,
    ) -> Result<R, AskError> {
        let roster = self.roster();
        let row = roster.rows().iter().find(|row| row.node == node).ok_or(AskError::UnknownMember(node))?;
        let (to, deadline) = (Destination { node, address: row.address }, Instant::now() + QUERY_TIMEOUT);
        self.inner.shared.pool.ask_at(to, method, params, deadline).await.map_err(|error| match error {
            AskError::Broken { node, reason } if !row.name.is_empty() => {
                AskError::Broken { node, reason: reason.replace(&node.to_string(), &row.name) }
            }
            error => error,
        })
    }

    /// Returns the member list of the last refresh.
    #[must_use]
    pub fn roster(&self) -> Arc<Roster> {
        self.inner.shared.roster.load_full()
    }

    /// Returns the load balancer's statistics for each peer: the gateways, and the nodes as a fallback.
    #[must_use]
    pub fn statistics(&self) -> std::collections::BTreeMap<NodeId, PeerStatistics> {
        self.pool().balancer().statistics(Instant::now().into_std())
    }

    /// Returns the underlying pool.
    #[doc(hidden)]
    #[must_use]
    pub fn pool(&self) -> &Pool<Mesh> {
        &self.inner.shared.pool
    }

    /// Returns a handle to the current certificate and trust list, which follows their renewals.
    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        self.inner.identity.credentials()
    }

    /// Returns the cluster's id.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.credentials().identity().cluster()
    }

    /// Returns the id in this client's certificate.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.credentials().identity().node()
    }

    /// Closes all connections, and waits up to a second for the peers to be notified. Calls in flight fail, also those
    /// of other clones. Dropping the last clone closes the connections without waiting.
    pub async fn close(self) {
        self.inner.shared.pool.transport().shutdown().await;
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        for node in self.shared.connected() {
            self.shared.pool.transport().close_peer(node, CloseCode::Bye);
        }
    }
}
