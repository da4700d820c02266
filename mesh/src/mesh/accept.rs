//! Accepts incoming connections: admission control, handshake, authentication and `hello`.

use std::{
    collections::HashMap,
    net::SocketAddr,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures_util::FutureExt as _;
use lineside_certs::{PeerIdentity, PeerIdentityError, Refusal, roles};
use lineside_wire::NodeId;
use parking_lot::Mutex;
use quinn::{Connection, ConnectionError, Incoming, VarInt, crypto::rustls::HandshakeData};
use tokio::{sync::Notify, time::timeout};
use tracing::{debug, error, warn};

use crate::{
    CloseCode, JOIN_ALPN,
    config::{CONNECTIONS_MAX, Flow, HANDSHAKES_BEFORE_RETRY, LARGE_MTU_CID_BYTES, PACED_CID_BYTES},
    endpoint,
    enrol::JoinServer,
    error::{close_for, tls_alert},
    handshakes::{HandshakeGuard, Handshakes},
    mesh::Inner,
    panics,
    peer::Peer,
    peer_certificate::identify,
    table::connections_max,
};

/// Runs the accept loop, and restarts it after a panic. Otherwise the member would be unreachable yet appear healthy.
pub(crate) async fn run(inner: Arc<Inner>) {
    while let Err(panic) = AssertUnwindSafe(accept(Arc::clone(&inner))).catch_unwind().await {
        let panic = panics::message(&*panic);
        error!(panic, "the accept loop panicked; restarting it");
    }
}

/// Accepts connections until the endpoint closes, and spawns a task for each handshake.
async fn accept(inner: Arc<Inner>) {
    let handshakes = Handshakes::default();
    while let Some(incoming) = inner.endpoint.accept().await {
        let running = handshakes.running();
        let remote = incoming.remote_address();
        let validated = incoming.remote_address_validated().then(|| remote.ip());
        if !handshakes.has_capacity(validated) || inner.endpoint.open_connections() >= CONNECTIONS_MAX {
            if let Some(times) = inner.admission.overload_log.sample() {
                let open = inner.endpoint.open_connections();
                warn!(%remote, running, open, times, "connection rejected: too many at once");
            }
            incoming.refuse();
            continue;
        }
        if running >= HANDSHAKES_BEFORE_RETRY && incoming.may_retry() && !incoming.remote_address_validated()
        {
            // Only a client that owns its source address can echo the Retry token.
            drop(incoming.retry());
            continue;
        }
        inner.tasks.spawn(handshake(Arc::clone(&inner), incoming, handshakes.begin(validated)));
    }
}

/// Takes one incoming connection through its handshake, authentication and `hello`.
async fn handshake(inner: Arc<Inner>, incoming: Incoming, guard: HandshakeGuard) {
    let remote = incoming.remote_address();
    let step_timeout = inner.context.config.timing.progress;
    let accepted = match (incoming.orig_dst_cid().len(), inner.large_mtu_config.load_full()) {
        (LARGE_MTU_CID_BYTES, Some(server)) => incoming.accept_with(server),
        (PACED_CID_BYTES, Some(server)) => {
            incoming.accept_with(endpoint::with_large_mtu(&server, &inner.context.config, Flow::Paced))
        }
        _ => incoming.accept(),
    };
    let connecting = match accepted {
        Ok(connecting) => connecting,
        Err(error) => return debug!(%remote, %error, "handshake failed"),
    };
    let connection = match timeout(step_timeout, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return inner.admission.log_failure(remote, &error),
        Err(_) => return debug!(%remote, "handshake timed out"),
    };
    drop(guard);
    if negotiated_alpn(&connection).as_deref() == Some(JOIN_ALPN) {
        return Box::pin(inner.admission.join_server.serve(&inner, connection)).await;
    }
    inner.establish(connection, None).await;
}

impl Inner {
    /// Authenticates an incoming connection and waits for its `hello`. Returns the peer's id once it is established.
    pub(crate) async fn establish(
        self: &Arc<Self>,
        connection: Connection,
        hub: Option<NodeId>,
    ) -> Option<NodeId> {
        let remote = connection.remote_address();
        let identity = self.admission.authenticate(self, &connection)?;
        let node = identity.node;
        // An honest hub has checked this, but a hub must not be able to lend the right.
        if hub.is_some() && !roles::may(identity.role, roles::PATH_RELAY) {
            connection.close(VarInt::from(CloseCode::NotAMember), b"a client needs a direct connection");
            return None;
        }
        let Some(pending) = self.admission.admit(&identity) else {
            debug!(%remote, %node, "connection rejected: too many pending hellos from this peer");
            connection.close(VarInt::from(CloseCode::TooManyConnections), b"say hello on the others first");
            return None;
        };
        // The timeout covers a peer that sends no `hello`, and one that grants no stream credit.
        let hello = await_hello(self, connection.clone(), identity, hub);
        let greeted = self.closing.run_until_cancelled(timeout(self.context.config.timing.progress, hello));
        let is_established = greeted.await?.unwrap_or(false);
        drop(pending);
        if !is_established && connection.close_reason().is_none() {
            debug!(%remote, "hello timed out");
            connection.close(VarInt::from(CloseCode::NoHello), b"NoHello");
        }
        is_established.then_some(node)
    }
}

fn negotiated_alpn(connection: &Connection) -> Option<Vec<u8>> {
    connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol
}

/// Starts the connection's driver and waits for the peer's `hello`. Returns `false` if the connection closes first.
async fn await_hello(
    inner: &Arc<Inner>,
    connection: Connection,
    identity: PeerIdentity,
    hub: Option<NodeId>,
) -> bool {
    let greeted = Arc::new(Notify::new());
    let notify = Arc::clone(&greeted);
    let on_greeting = inner.on_greeting();
    let on_greeting = Box::new(move |peer, greeting| {
        on_greeting(peer, greeting);
        notify.notify_one();
    });
    let own_not_after = inner.context.credentials.identity().not_after();
    let started = Peer::start(&inner.context, connection, identity, hub, own_not_after, on_greeting).await;
    let Ok((peer, driver)) = started else { return false };
    inner.supervise(&peer, driver);
    tokio::select! {
        () = greeted.notified() => true,
        _ = peer.connection.closed() => false,
    }
}

/// Admission state for connections that are not yet established. Any host can connect, so memory and logs are bounded.
#[derive(Default)]
pub(crate) struct Admission {
    /// The number of authenticated connections that await `hello`, per peer.
    pending_hellos: Mutex<HashMap<NodeId, usize>>,
    /// Samples the warnings about rejected certificates.
    rejection_log: LogSampler,
    /// Samples the warnings about exceeded connection limits.
    overload_log: LogSampler,
    join_server: JoinServer,
}

/// Limits the logging of an event to its 1st, 2nd, 4th, 8th, ... occurrence.
#[derive(Default)]
struct LogSampler(AtomicU64);

impl LogSampler {
    /// Counts an occurrence, and returns the total if this one should be logged.
    fn sample(&self) -> Option<u64> {
        let count = self.0.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        count.is_power_of_two().then_some(count)
    }
}

impl Admission {
    /// Returns the identity of a trusted peer, or closes the connection. Runs before any application data is read.
    fn authenticate(&self, inner: &Inner, connection: &Connection) -> Option<PeerIdentity> {
        let remote = connection.remote_address();
        let refusal = match identify(connection) {
            Ok(identity) => match inner.check_trust(&identity, connection).refusal() {
                None => return Some(identity),
                Some(refusal) => refusal,
            },
            Err(PeerIdentityError::NoCertificate) => Refusal::Missing,
            Err(
                PeerIdentityError::Unreadable(_)
                | PeerIdentityError::UriCount(_)
                | PeerIdentityError::NotAMember(_),
            ) => Refusal::NotAMember,
        };
        if let Some(times) = self.rejection_log.sample() {
            warn!(%remote, reason = %refusal, times, "connection rejected");
        }
        let (code, reason) = close_for(refusal);
        connection.close(VarInt::from(code), reason.as_bytes());
        None
    }

    /// Counts a connection as awaiting `hello`. Returns `None` if its peer already has too many.
    fn admit(self: &Arc<Self>, identity: &PeerIdentity) -> Option<PendingHello> {
        let mut pending_hellos = self.pending_hellos.lock();
        let count = pending_hellos.entry(identity.node).or_default();
        if connections_max(identity.role) <= *count {
            return None;
        }
        *count += 1;
        Some(PendingHello { node: identity.node, admission: Arc::clone(self) })
    }

    /// Logs a failed handshake. A TLS alert needs an operator's attention, whereas a network error does not.
    fn log_failure(&self, remote: SocketAddr, error: &ConnectionError) {
        let sampled = tls_alert(error)
            .and_then(|alert| Some((Refusal::from_alert(alert), self.rejection_log.sample()?)));
        match sampled {
            Some((reason, times)) => {
                warn!(%remote, %reason, times, "connection rejected: the handshake failed");
            }
            None => debug!(%remote, %error, "the handshake failed"),
        }
    }
}

/// Counts a connection as awaiting `hello` until dropped.
struct PendingHello {
    node: NodeId,
    admission: Arc<Admission>,
}

impl Drop for PendingHello {
    fn drop(&mut self) {
        let mut pending_hellos = self.admission.pending_hellos.lock();
        if let Some(count) = pending_hellos.get_mut(&self.node) {
            *count -= 1;
            if *count == 0 {
                pending_hellos.remove(&self.node);
            }
        }
    }
}
