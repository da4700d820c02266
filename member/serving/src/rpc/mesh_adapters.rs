//! Connects the mesh and discovery: passes greetings and packets to discovery, and dials and packets to the mesh.

use std::{io, net::SocketAddr, pin::Pin, sync::Arc};

use bytes::Bytes;
use lineside_certs::{PeerIdentity, Refusal};
use lineside_discovery::{Carrier, Discovery, GreetError};
use lineside_member_control::cluster::clock_skew::{self, ClockSkews, SkewWarning};
use lineside_mesh::{CallFailure, Destination, DialError, Mesh, Outbound, Presence};
use lineside_trust::Refusals;
use lineside_wire::{Empty, Greeting, MemberState, NodeId, decode_part, method};
use tokio::{runtime::Handle, time::timeout};
use tokio_util::task::TaskTracker;

use crate::rpc::service::MemberService;

/// The timeout for a member's ping or state response. An established connection responds in well under a millisecond.
const STATE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// Represents this member to its peers on a mesh. The listening mesh and each shard's mesh have one.
pub struct MemberPresence {
    pub service: Arc<MemberService>,
    pub skews: Arc<ClockSkews>,
}

impl MemberPresence {
    /// Returns discovery once it runs. Greetings that arrive earlier are dropped, and gossip delivers their state
    /// again.
    fn discovery(&self) -> Option<&Discovery> {
        self.service.cluster_state.get()?.discovery()
    }
}

impl Presence for MemberPresence {
    fn greeting(&self) -> Greeting {
        self.service.local.greeting()
    }

    fn met(&self, peer: &PeerIdentity, greeting: &Greeting, _remote: SocketAddr) {
        if greeting.member.is_some() {
            let skew = self.skews.met(peer.node, greeting.clock_ms, clock_skew::clock_ms());
            skew.inspect(|skew| log_clock_skew(peer, *skew));
        }
        if let (Some(discovery), Some(member)) = (self.discovery(), &greeting.member) {
            discovery.met(member.clone());
        }
    }

    // Nothing to do: calls detect the loss themselves, and SWIM probes again.
    fn lost(&self, _node: NodeId) {}

    fn gossip(&self, from: NodeId, packet: Bytes) {
        if let Some(discovery) = self.discovery() {
            discovery.packet(from, packet);
        }
    }
}

/// Logs whose clock is wrong. Certificates are validated against clocks, so the skew eventually matters.
fn log_clock_skew(peer: &PeerIdentity, skew: SkewWarning) {
    match skew {
        SkewWarning::Theirs(ahead_ms) => tracing::warn!(
            node = %peer.node, name = peer.name, ahead_s = ahead_ms / 1000,
            "a peer's clock differs from the local clock: set whichever is wrong"
        ),
        SkewWarning::Ours(ahead_ms) => tracing::warn!(
            others_ahead_s = ahead_ms / 1000,
            "this machine's clock differs from those of most members: set it"
        ),
    }
}

/// Carries discovery's packets and dials over the listening mesh.
///
/// Discovery calls from its own thread. Connections live on the network runtime, so everything that may open one is
/// started there.
pub struct MeshCarrier {
    pub mesh: Mesh,
    pub net: Handle,
    pub tasks: TaskTracker,
    /// Records where certificates were rejected, for the trust agent.
    pub refusals: Refusals,
}

type ResultFuture<T, E> = Pin<Box<dyn Future<Output = Result<T, E>> + Send>>;

impl MeshCarrier {
    fn spawn_on_network<T: Send + 'static, E: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
        make_error: fn(String) -> E,
    ) -> ResultFuture<T, E> {
        let task = self.tasks.spawn_on(work, &self.net);
        Box::pin(async move {
            task.await.unwrap_or_else(|_| Err(make_error("this member is stopping".to_owned())))
        })
    }
}

impl Carrier for MeshCarrier {
    fn send(&self, to: NodeId, address: SocketAddr, packet: Bytes) {
        let _runtime_guard = self.net.enter();
        self.mesh.send_gossip(Destination { node: to, address }, packet);
    }

    fn greet(
        &self,
        address: SocketAddr,
        expect: Option<NodeId>,
    ) -> ResultFuture<Option<MemberState>, GreetError> {
        let mesh = self.mesh.clone();
        let refusals = self.refusals.clone();
        let greeting = async move {
            let met = mesh.greet(address, expect).await.map_err(|error| {
                refusals.note(&error);
                to_greet_error(&error)
            })?;
            // The connection may be old, and its peer gone. Ping the member before reporting it as alive.
            if met.greeting.member.is_some() {
                let to = Destination { node: met.identity.node, address };
                let response =
                    timeout(STATE_TIMEOUT, mesh.call(to, Outbound::new(method::PING, Empty {}))).await;
                match response {
                    Ok(Ok(_) | Err(CallFailure::Fault { .. })) => {}
                    Ok(Err(lost)) => return Err(GreetError::Failed(lost.to_string())),
                    Err(_) => {
                        return Err(GreetError::Failed(format!("no response within {STATE_TIMEOUT:?}")));
                    }
                }
            }
            Ok(met.greeting.member)
        };
        self.spawn_on_network(greeting, GreetError::Failed)
    }

    fn fetch(&self, node: NodeId, address: SocketAddr) -> ResultFuture<MemberState, io::Error> {
        let mesh = self.mesh.clone();
        let state = async move {
            let call = Outbound::new(method::MEMBER_STATE, Empty {});
            let response = timeout(STATE_TIMEOUT, mesh.call(Destination { node, address }, call)).await;
            let reply = response
                .map_err(|_| io::Error::other(format!("no response within {STATE_TIMEOUT:?}")))?
                .map_err(io::Error::other)?;
            decode_part(&reply.result).map_err(|fault| io::Error::other(fault.message))
        };
        self.spawn_on_network(state, io::Error::other)
    }
}

/// Classifies a dial error: `Failed` is worth a retry soon, and `Stranger` is not.
fn to_greet_error(error: &DialError) -> GreetError {
    let text = error.to_string();
    match error {
        // Whichever side's certificate has expired will soon renew it.
        DialError::Refused { refusal: Refusal::Expired, .. } => GreetError::Failed(text),
        DialError::WrongNode { .. }
        | DialError::Refused { .. }
        | DialError::NoIdentity { .. }
        | DialError::OtherCluster { .. } => GreetError::Stranger(text),
        DialError::Timeout { .. }
        | DialError::NoGreeting { .. }
        | DialError::Unreachable { .. }
        | DialError::Backoff { .. }
        | DialError::Closed => GreetError::Failed(text),
    }
}
