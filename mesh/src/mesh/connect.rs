//! Dials peers, registers established connections, and cleans up closed ones.

use std::{net::SocketAddr, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use lineside_certs::{PeerIdentity, Refusal, TrustDecision, server_name_of, server_name_of_any_member};
use lineside_wire::{Greeting, NodeId, decode_part, method};
use quinn::{Connection, Endpoint};
use tokio::time::{Instant, timeout};
use tracing::{debug, error, info};

use crate::{
    CallFailure, CloseCode, Destination, DialError, Outbound, Refuser,
    config::{CLOSE_REASON_TIMEOUT, CONNECTION_ATTEMPT_DELAY},
    dial::{Dials, Target},
    error::close_for,
    greeting,
    mesh::Inner,
    panics,
    peer::{OnGreeting, Peer},
    peer_certificate::{identify, peer_chain},
};

impl Inner {
    /// Races a member's addresses (Happy Eyeballs). If all fail, returns the error of the preferred one.
    pub(crate) async fn connect(self: &Arc<Self>, to: Destination) -> Result<Arc<Peer>, DialError> {
        let book = &self.context.config.addresses;
        let candidates = book.candidates(to);
        let mut remaining = candidates.iter().copied();
        let mut attempts = FuturesUnordered::new();
        let reason = "this machine has that address itself".to_owned();
        let mut preferred_error = DialError::Unreachable { address: to.address, reason };
        loop {
            if let Some(address) = remaining.next() {
                attempts.push(self.connect_at(address, Some(to.node)).map(move |result| (address, result)));
            }
            let delay = if remaining.len() == 0 { Duration::MAX } else { CONNECTION_ATTEMPT_DELAY };
            match timeout(delay, attempts.next()).await {
                Ok(Some((address, Ok(peer)))) => {
                    book.record_success(Destination { address, ..to });
                    return Ok(peer);
                }
                Ok(Some((address, Err(error)))) if candidates.first() == Some(&address) => {
                    preferred_error = error;
                }
                Ok(Some((_, Err(_)))) | Err(_) => {}
                Ok(None) => break,
            }
        }
        match preferred_error {
            // The member did respond, so the address is not at fault.
            DialError::Refused {
                refusal: Refusal::Expired | Refusal::Revoked | Refusal::RetiredAuthority,
                ..
            } => {}
            DialError::NoGreeting { .. } if book.is_outdated(to.node) => {}
            _ if candidates.is_empty() => book.record_failure(to.node, vec![to.address], Instant::now()),
            _ => book.record_failure(to.node, candidates, Instant::now()),
        }
        Err(preferred_error)
    }

    /// Dials exactly `address`.
    pub(crate) async fn connect_at(
        self: &Arc<Self>,
        address: SocketAddr,
        expect: Option<NodeId>,
    ) -> Result<Arc<Peer>, DialError> {
        let inner = Arc::clone(self);
        let dial = async move { inner.dial(&inner.endpoint, address, expect, None).await };
        self.single_flight(|inner| &inner.dials, (address, expect), dial).await
    }

    /// Awaits the dial in flight to `target`, or starts `dial`. That continues even if all its callers are dropped.
    pub(crate) async fn single_flight(
        self: &Arc<Self>,
        dials: fn(&Self) -> &Dials,
        target: Target,
        dial: impl Future<Output = Result<Arc<Peer>, DialError>> + Send + 'static,
    ) -> Result<Arc<Peer>, DialError> {
        if self.closing.is_cancelled() {
            return Err(DialError::Closed);
        }
        let dial = dials(self).get_or_start(target, Instant::now(), || {
            let inner = Arc::clone(self);
            let task = self.tasks.spawn(async move {
                let timing = inner.context.config.timing;
                let result = match timeout(timing.connect, dial).await {
                    Ok(result) => result,
                    Err(_) => Err(DialError::Timeout { address: target.0, within: timing.connect }),
                };
                dials(&inner).finish(target, result.is_err(), &timing, Instant::now());
                result
            });
            async move { task.await.unwrap_or(Err(DialError::Closed)) }.boxed().shared()
        })?;
        dial.await
    }

    /// Connects, authenticates the peer and exchanges greetings. With a `hub`, the endpoint is that of a circuit.
    pub(crate) async fn dial(
        self: &Arc<Self>,
        endpoint: &Endpoint,
        address: SocketAddr,
        expect: Option<NodeId>,
        hub: Option<NodeId>,
    ) -> Result<Arc<Peer>, DialError> {
        let unreachable = |reason: String| DialError::Unreachable { address, reason };
        let within = self.context.config.timing.connect;
        let from_connection = |error| DialError::from_connection(&error, address, within);
        let dial_config = self.dial_config.load_full();
        let cluster = dial_config.identity.cluster();
        let server_name = match expect {
            Some(node) => server_name_of(node, cluster),
            None => server_name_of_any_member(cluster),
        };
        let mut client = dial_config.client.clone();
        if hub.is_some() {
            client.transport_config(self.context.config.circuit_transport());
        }
        let connecting = endpoint
            .connect_with(client, address, &server_name)
            .map_err(|error| unreachable(error.to_string()))?;
        let connection = connecting.await.map_err(from_connection)?;
        let identity = identify(&connection).map_err(|error| DialError::NoIdentity { address, error })?;
        if let Some(expected) = expect.filter(|expected| *expected != identity.node) {
            return Err(DialError::WrongNode { address, expected, found: identity.node });
        }
        if let Some(refusal) = self.check_trust(&identity, &connection).refusal() {
            let (code, reason) = close_for(refusal);
            connection.close(code.into(), reason.as_bytes());
            return Err(DialError::Refused { address, by: Refuser::Us, refusal });
        }
        // Only from here on: any host could forge a rejection during the handshake.
        let note_revocation = |error: &DialError| {
            if matches!(error, DialError::Refused { by: Refuser::Peer, refusal: Refusal::Revoked, .. }) {
                self.revoked_serial.store(Some(Arc::new(dial_config.identity.holder().serial.clone())));
            }
        };
        let own_not_after = dial_config.identity.not_after();
        let (peer, driver) =
            Peer::start(&self.context, connection, identity, hub, own_not_after, self.on_greeting())
                .await
                .map_err(from_connection)
                .inspect_err(note_revocation)?;
        self.supervise(&peer, driver);
        // Close the connection if `hello` fails or the dial times out. Otherwise it would stay open for as long as the
        // peer keeps it alive.
        let close_guard = CloseOnDrop(Some(Arc::clone(&peer)));
        let own = self.context.presence.greeting();
        let theirs = self.hello(&peer, &own, address).await.inspect_err(note_revocation)?;
        close_guard.disarm();
        self.register(&peer, &theirs);
        Ok(peer)
    }

    /// Sends `hello`, and returns the peer's validated greeting.
    async fn hello(
        &self,
        peer: &Arc<Peer>,
        own: &Greeting,
        address: SocketAddr,
    ) -> Result<Greeting, DialError> {
        let no_greeting = |reason: String| DialError::NoGreeting { address, reason };
        let reply = match peer.call(Outbound::new(method::HELLO, own)).await {
            Ok(reply) => reply,
            Err(failure) => {
                let reason = timeout(CLOSE_REASON_TIMEOUT, peer.connection.closed()).await;
                let within = self.context.config.timing.connect;
                return Err(match (failure, reason) {
                    (CallFailure::Fault { fault, .. }, _) => no_greeting(fault.message),
                    (_, Ok(error)) => DialError::from_connection(&error, address, within),
                    (failure, Err(_)) => no_greeting(failure.to_string()),
                });
            }
        };
        let theirs: Greeting = decode_part(&reply.result).map_err(|fault| no_greeting(fault.message))?;
        if theirs.cluster != own.cluster {
            return Err(DialError::OtherCluster { address, found: theirs.cluster, own: own.cluster });
        }
        greeting::check(theirs, own, &peer.identity, &self.context.config.addresses)
            .map_err(|fault| no_greeting(fault.message))
    }

    /// Checks a peer against the current trust list, which may have changed since its handshake began.
    pub(crate) fn check_trust(&self, peer: &PeerIdentity, connection: &Connection) -> TrustDecision {
        self.context.credentials.identity().trust().judge_shown(peer, &peer_chain(connection))
    }

    /// Returns the callback that registers a connection when its peer sends `hello`.
    pub(crate) fn on_greeting(self: &Arc<Self>) -> OnGreeting {
        let inner = Arc::downgrade(self);
        Box::new(move |peer, greeting| {
            if let Some(inner) = inner.upgrade() {
                inner.register(&peer, &greeting);
            }
        })
    }

    /// Registers a connection on its first greeting. Later greetings have no effect.
    fn register(self: &Arc<Self>, peer: &Arc<Peer>, greeting: &Greeting) {
        if !peer.set_greeting(greeting.clone()) {
            return;
        }
        if let Some(member) = &greeting.member {
            let source = (peer.connection.side().is_server() && peer.hub.is_none()).then_some(peer.remote);
            self.context.config.addresses.record_greeting(member, source);
        }
        self.context.presence.met(&peer.identity, greeting, peer.remote);
        self.table.add(peer);
        self.on_new_path(peer);
        if !peer.is_open() {
            // The connection closed before it was added, so its supervisor may have found nothing to remove.
            self.unregister(peer);
        }
    }

    /// Removes a closed connection from the table, and reports the peer as lost if it was the last. Idempotent.
    fn unregister(&self, peer: &Arc<Peer>) {
        if self.table.remove(peer) {
            self.closed_ports.record_close(peer);
            let reason = peer.connection.close_reason().map(|reason| reason.to_string()).unwrap_or_default();
            let node = peer.identity.node;
            let remote = peer.remote;
            if peer.is_member() {
                info!(%node, name = peer.identity.name, %remote, reason, "peer disconnected");
            } else {
                // Clients disconnect routinely.
                debug!(%node, %remote, reason, "client disconnected");
            }
            self.context.presence.lost(peer.identity.node);
        }
    }

    /// Spawns a connection's driver, and unregisters the connection when the driver ends or panics. Without a driver, a
    /// connection would appear alive forever.
    pub(crate) fn supervise(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
        driver: impl Future<Output = quinn::ConnectionError> + Send + 'static,
    ) {
        let inner = Arc::clone(self);
        let peer = Arc::clone(peer);
        self.tasks.spawn(async move {
            if let Err(panic) = AssertUnwindSafe(driver).catch_unwind().await {
                let panic = panics::message(&*panic);
                error!(peer = %peer.identity.node, name = peer.identity.name, panic, "a connection's driver panicked; closing the connection");
                peer.close(CloseCode::ProtocolError);
            }
            inner.unregister(&peer);
        });
    }
}

/// Closes a connection when dropped, unless disarmed.
struct CloseOnDrop(Option<Arc<Peer>>);

impl CloseOnDrop {
    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if let Some(peer) = &self.0 {
            peer.close(CloseCode::Bye);
        }
    }
}
