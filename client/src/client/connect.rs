//! Bootstraps the member list from seed addresses, and keeps it fresh.
//!
//! A client takes no part in gossip. It fetches the list from the first seed that responds, and then polls any member
//! for it. If no member responds, it returns to the seeds, and then asks the network by mDNS.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use lineside_balancer::{Balancer, Balancing, Budget, Candidate, Pool};
use lineside_certs::{Credentials, IdentityError, PeerIdentity, Refusal};
use lineside_mdns::MdnsConfig;
use lineside_mesh::{
    BindError, Destination, DialError, Incoming, Mesh, MeshConfig, Met, Presence, Refuser, Served, Service,
};
use lineside_wire::{
    ClusterId, Empty, Fault, FaultCode, Greeting, MemberRow, MemberState, MembersResult, NodeId,
    PROTOCOL_VERSION, Role, method,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    net::{ToSocketAddrs, lookup_host},
    sync::Notify,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, info};

use super::QUERY_TIMEOUT;
use crate::{AskError, Roster, Standing};

/// The refresh interval of the member list. Gateways rarely change, and calls detect a lost one at once.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(3);

/// The shortest time between two refreshes, however many calls fail.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// The interval between tests of a member's announced address, while calls use another of its networks.
const FAILBACK_INTERVAL: Duration = Duration::from_secs(10);

/// The delay before the next seed is dialled. On a LAN, a healthy member responds well within it.
const SEED_DELAY: Duration = Duration::from_millis(100);

/// The maximum number of seeds, so that a long list does not become a network scan.
const ADDRESSES_MAX: usize = 64;

/// Why a client could not connect.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The identity cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// No socket could be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// An address is invalid, or could not be resolved.
    #[error("an address cannot be used: {0}; write it as host:port, for example 10.0.0.7:7443")]
    Address(#[from] std::io::Error),
    /// No address was given.
    #[error("no address was given: name at least one member, for example 10.0.0.7:7443")]
    NoAddress,
    /// No member of the cluster completed a handshake.
    #[error("no member of the cluster {cluster} could be connected with: {}", describe_dials(tries))]
    NoMember {
        /// The identity's cluster.
        cluster: ClusterId,
        /// The error of each dial.
        tries: Vec<DialError>,
    },
    /// A member completed the handshake, but returned no member list.
    #[error("{address} did not list its members: {error}")]
    Members {
        /// The member's address.
        address: SocketAddr,
        /// Why the query failed.
        error: AskError,
    },
}

impl ConnectError {
    /// Whether the members may be at other addresses. One that has rejected the certificate would do so anywhere.
    pub(super) fn may_have_moved(&self) -> bool {
        match self {
            Self::NoMember { tries, .. } => {
                !tries.iter().any(|error| matches!(error, DialError::Refused { by: Refuser::Peer, .. }))
            }
            Self::Identity(error) => matches!(error, IdentityError::Expired { .. }),
            Self::Bind(_) | Self::Address(_) | Self::NoAddress | Self::Members { .. } => false,
        }
    }
}

/// Returns the addresses at which mDNS announces members, other than the `seeds`.
///
/// Only for a client: a command with a member's or an admin's identity means the member that it names. If all seeds are
/// on loopback, so is the cluster, and no query leaves the machine.
pub(super) async fn find_others(credentials: &Credentials, seeds: &[SocketAddr]) -> Vec<SocketAddr> {
    let identity = credentials.identity();
    if identity.role() != Role::Client {
        return Vec::new();
    }
    let config = MdnsConfig { loopback: seeds.iter().all(|seed| seed.ip().is_loopback()) };
    let found = lineside_mdns::find(config, identity.cluster(), identity.node()).await;
    distinct_addresses(found.into_iter().filter(|address| !seeds.contains(address)))
}

/// Describes the failed dials. Rejected certificates come first, because they need an operator's action. Each such
/// reason appears once, since all members reject a certificate alike.
fn describe_dials(errors: &[DialError]) -> String {
    let mut rejections: Vec<(Refuser, Refusal, String)> = Vec::new();
    let mut others = Vec::new();
    for error in errors {
        match error {
            DialError::Refused { address, by, refusal } => {
                match rejections.iter_mut().find(|(side, reason, _)| (side, reason) == (by, refusal)) {
                    Some((_, _, text)) => text.push_str(&format!("; the same at {address}")),
                    None => rejections.push((*by, *refusal, error.to_string())),
                }
            }
            DialError::Timeout { .. }
            | DialError::WrongNode { .. }
            | DialError::NoIdentity { .. }
            | DialError::OtherCluster { .. }
            | DialError::NoGreeting { .. }
            | DialError::Unreachable { .. }
            | DialError::Backoff { .. }
            | DialError::Closed => others.push(error.to_string()),
        }
    }
    let rejections = rejections.into_iter().map(|(_, _, text)| text);
    rejections.chain(others).collect::<Vec<_>>().join("; ")
}

/// Resolves `names`, and appends the `cached` addresses. Fails only if that yields no address at all.
pub(super) async fn resolve_seeds<A: ToSocketAddrs>(
    names: impl IntoIterator<Item = A>,
    cached: &[SocketAddr],
) -> Result<Vec<SocketAddr>, ConnectError> {
    let mut resolved = Vec::new();
    let mut last_error = ConnectError::NoAddress;
    for name in names {
        match lookup_host(name).await {
            Ok(addresses) => resolved.extend(addresses),
            // DNS may be down while the other addresses work.
            Err(error) => {
                debug!(%error, "cannot resolve a seed");
                last_error = error.into();
            }
        }
    }
    let seeds = distinct_addresses(resolved.iter().chain(cached).copied());
    if seeds.is_empty() { Err(last_error) } else { Ok(seeds) }
}

/// Returns the first [`ADDRESSES_MAX`] distinct addresses, in order.
pub(super) fn distinct_addresses(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut seen = BTreeSet::new();
    addresses.filter(|address| seen.insert(*address)).take(ADDRESSES_MAX).collect()
}

/// Why a seed returned no member list.
enum SeedFailure {
    Dial(DialError),
    Members { address: SocketAddr, error: AskError },
}

/// State shared between the client and its background tasks.
pub(super) struct Shared {
    pub(super) pool: Pool<Mesh>,
    pub(super) roster: ArcSwap<Roster>,
    /// Notified when a failure suggests that the member list is stale.
    pub(super) stale: Arc<Notify>,
    /// Notified when the member list was updated.
    pub(super) updated: Notify,
    seeds: Vec<SocketAddr>,
    peers: Arc<Peers>,
}

impl Shared {
    /// Opens a QUIC endpoint, and fetches the first member list from `seeds`.
    pub(super) async fn connect(
        credentials: &Credentials,
        seeds: Vec<SocketAddr>,
    ) -> Result<Arc<Self>, ConnectError> {
        let stale = Arc::new(Notify::new());
        let updated = Notify::new();
        let identity = credentials.identity();
        let cluster = identity.cluster();
        let peers = Arc::new(Peers { cluster, stale: Arc::clone(&stale), connections: Mutex::default() });
        let presence = Arc::clone(&peers) as Arc<dyn Presence>;
        let mesh = Mesh::bind(MeshConfig::dialling(), credentials.clone(), presence, Arc::new(RejectAll))?;
        let now = Instant::now().into_std();
        let balancer = Balancer::new(Balancing::default(), &mut rand::rng(), now);
        let pool = Pool::new(mesh, Arc::new(balancer), Arc::new(Budget::new(now)));
        let roster = ArcSwap::from_pointee(Roster::empty(cluster, identity.node()));
        let shared = Arc::new(Self { pool, roster, stale, updated, seeds, peers });
        let result = shared.bootstrap(&shared.seeds).await;
        if result.is_err() {
            shared.pool.transport().shutdown().await;
        }
        result.map(|()| shared)
    }

    /// Fetches the member list from the first seed that responds. Dials are staggered as in Happy Eyeballs (RFC 8305):
    /// a dead seed costs one delay, and a healthy one spares the others a handshake.
    async fn bootstrap(&self, seeds: &[SocketAddr]) -> Result<(), ConnectError> {
        let attempts = (0..).zip(seeds).map(|(index, &address)| async move {
            sleep(SEED_DELAY * index).await;
            let peer = self.pool.transport().greet(address, None).await.map_err(SeedFailure::Dial)?;
            self.fetch_members(&peer).await.map_err(|error| SeedFailure::Members { address, error })
        });
        let mut attempts: FuturesUnordered<_> = attempts.collect();
        let mut dial_errors = Vec::new();
        let mut query_error = None;
        while let Some(result) = attempts.next().await {
            match result {
                Ok(()) => return Ok(()),
                Err(SeedFailure::Dial(error)) => dial_errors.push(error),
                Err(SeedFailure::Members { address, error }) => {
                    query_error = Some(ConnectError::Members { address, error });
                }
            }
        }
        // A seed that completed the handshake got furthest, so its error is the most informative.
        Err(query_error.unwrap_or(ConnectError::NoMember { cluster: self.peers.cluster, tries: dial_errors }))
    }

    /// Fetches the member list from a peer that has completed the handshake, and applies it.
    async fn fetch_members(&self, peer: &Met) -> Result<(), AskError> {
        let to = Destination { node: peer.identity.node, address: peer.address };
        let deadline = Instant::now() + QUERY_TIMEOUT;
        loop {
            match self.pool.ask_at(to, method::CLUSTER_MEMBERS, &Empty {}, deadline).await {
                // Right after a join, the member may lack this client's policy for a moment.
                Err(AskError::Refused { fault, .. })
                    if fault.code == FaultCode::Unreachable
                        && Instant::now() + REFRESH_INTERVAL_MIN < deadline =>
                {
                    sleep(REFRESH_INTERVAL_MIN).await;
                }
                outcome => return outcome.map(|list| self.update(list)),
            }
        }
    }

    /// Refreshes the member list periodically and after failures, until the task is aborted.
    pub(super) async fn refresh_members(self: Arc<Self>, credentials: Credentials) {
        loop {
            let _stale_or_due = timeout(REFRESH_INTERVAL, self.stale.notified()).await;
            match self.pool.ask(method::CLUSTER_MEMBERS, &Empty {}, QUERY_TIMEOUT).await {
                Ok(list) => self.update(list),
                Err(error) => {
                    debug!(%error, "cannot refresh the member list; trying the seeds");
                    if self.bootstrap(&self.seeds).await.is_err()
                        && let Err(error) =
                            self.bootstrap(&find_others(&credentials, &self.seeds).await).await
                    {
                        debug!(%error, "no member responded; keeping the member list");
                    }
                }
            }
            sleep(REFRESH_INTERVAL_MIN).await;
        }
    }

    /// Moves calls back to each member's announced address once that works again. Never returns.
    pub(super) async fn fail_back(self: Arc<Self>) {
        loop {
            sleep(FAILBACK_INTERVAL).await;
            let announced = |Connection { address, member }: &Connection| {
                // A seed is the program's own choice of network.
                let is_fallback = |member: &&MemberState| {
                    member.addresses.contains(address) && !self.seeds.contains(address)
                };
                let member = member.as_ref().filter(is_fallback)?;
                Some(Destination { node: member.node, address: member.address })
            };
            let due = Vec::from_iter(self.peers.connections().values().filter_map(announced));
            join_all(due.into_iter().map(|to| self.pool.transport().test_address(to))).await;
        }
    }

    /// Applies a member list to the roster and the balancer.
    pub(super) fn update(&self, mut list: MembersResult) {
        let connections = self.peers.connections();
        // The member that responded can take calls even if it is missing from its own list.
        if list.members.iter().all(|row| row.node != list.answered_by)
            && let Some(Connection { address, member: Some(member) }) = connections.get(&list.answered_by)
        {
            list.members.push(row_of(*address, member));
        }
        for row in &mut list.members {
            if let Some(member) = &row.member {
                self.pool.transport().addresses().learn(member);
            }
            // The dialled address is known to work, while the advertised one may be on another network.
            if let Some(connection) = connections.get(&row.node) {
                row.address = connection.address;
            }
        }
        drop(connections);
        let roster = Roster::new(list);
        let gateways = roster.gateways();
        let has_gateway = gateways.iter().any(|gateway| gateway.standing.is_present() && !gateway.draining);
        let candidates = if has_gateway { with_fallback(gateways, roster.nodes()) } else { roster.nodes() };
        self.pool.balancer().update(candidates, Instant::now().into_std());
        self.pool.balancer().describe_models(&roster);
        let previous = self.roster.swap(Arc::new(roster));
        self.updated.notify_one();
        if previous.rows().is_empty() {
            info!(members = self.roster.load().rows().len(), "connected to the cluster");
        }
    }

    /// Returns the members with an open connection.
    pub(super) fn connected(&self) -> Vec<NodeId> {
        self.peers.connections().keys().copied().collect()
    }
}

/// Appends the nodes to the gateways, so that calls survive the last gateway even before gossip reports it down. The
/// nodes are marked as suspect, which makes the balancer pick them only if no other peer is left.
fn with_fallback(mut gateways: Vec<Candidate>, nodes: Vec<Candidate>) -> Vec<Candidate> {
    for mut node in nodes {
        // A member can be both a gateway and a node.
        if gateways.iter().all(|gateway| gateway.node != node.node) {
            if node.standing == Standing::Alive {
                node.standing = Standing::Suspect;
            }
            gateways.push(node);
        }
    }
    gateways
}

/// Builds a member list row from a member's greeting.
fn row_of(address: SocketAddr, member: &MemberState) -> MemberRow {
    MemberRow {
        name: member.name.clone(),
        role: Some(member.role),
        member: Some(member.clone()),
        ..MemberRow::new(member.node, address, Standing::Alive)
    }
}

/// An open connection to a member.
struct Connection {
    /// The address that was dialled.
    address: SocketAddr,
    /// The state that the member sent in its greeting, the first message after the handshake.
    member: Option<MemberState>,
}

/// Tracks the members that this client is connected with, from the mesh's [`Presence`] callbacks.
struct Peers {
    cluster: ClusterId,
    stale: Arc<Notify>,
    /// One entry per connection, which the mesh limits. Never locked on the path of a call.
    connections: Mutex<BTreeMap<NodeId, Connection>>,
}

impl Peers {
    fn connections(&self) -> MutexGuard<'_, BTreeMap<NodeId, Connection>> {
        self.connections.lock()
    }
}

impl Presence for Peers {
    fn greeting(&self) -> Greeting {
        Greeting { protocol: PROTOCOL_VERSION, cluster: self.cluster, member: None, clock_ms: 0 }
    }

    fn met(&self, peer: &PeerIdentity, greeting: &Greeting, remote: SocketAddr) {
        self.connections().insert(peer.node, Connection { address: remote, member: greeting.member.clone() });
    }

    fn lost(&self, node: NodeId) {
        self.connections().remove(&node);
        self.stale.notify_one();
    }

    /// Does nothing: a client takes no part in gossip.
    fn gossip(&self, _from: NodeId, _packet: Bytes) {}
}

/// Rejects all incoming calls: a client serves no method.
struct RejectAll;

impl Service for RejectAll {
    fn serve(&self, call: Incoming) -> Served {
        let fault = Fault::new(FaultCode::MethodNotFound, "this is a client: it serves nothing");
        call.reply.fail(&fault, None);
        Served::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_certificate_is_told_once_and_before_what_did_not_answer() {
        let at = |last| SocketAddr::from(([10, 0, 0, last], 7443));
        let refused =
            |last| DialError::Refused { address: at(last), by: Refuser::Peer, refusal: Refusal::Revoked };
        let silent = DialError::Timeout { address: at(9), within: Duration::from_secs(1) };
        let cluster = ClusterId::from_bytes([7; 16]);
        let error = ConnectError::NoMember { cluster, tries: vec![silent, refused(7), refused(8)] };
        let text = error.to_string();
        assert_eq!(text.matches("rejected your certificate").count(), 1, "{text}");
        assert_eq!(text.matches("was revoked").count(), 1, "{text}");
        let place = |what: &str| text.find(what).unwrap_or_else(|| panic!("{what}: {text}"));
        assert!(place("10.0.0.7") < place("10.0.0.8") && place("10.0.0.8") < place("10.0.0.9"), "{text}");
    }
}
