//! One connection to a peer: its outgoing calls, and the driver that serves and monitors it.

mod closed_port;
pub(crate) mod partial;
mod queued;

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use lineside_certs::{Credentials, PeerIdentity, Refusal};
use lineside_wire::{CancelParams, EncodedFrame, Fault, FaultCode, Greeting, NodeId, RequestId, method};
use quinn::{Connection, ConnectionError, RecvStream, SendStream, VarInt};
use tokio::{
    sync::broadcast::error::RecvError,
    sync::oneshot,
    task::{JoinError, JoinSet},
    time::sleep,
};
use tracing::{debug, error, info, trace};

use self::closed_port::Signals;
use crate::{
    CallFailure, MeshConfig, Outbound, Presence, Reply, Service, Tunnel,
    address::canonical,
    budget::{ByteCount, PayloadBudgets},
    call::{Response, read_response},
    config::{CONNECTION_WINDOW, Flow, SHARED_STREAM_BYTES_MAX, Timing},
    error::{CloseCode, close_for},
    frames::{FrameReader, oversize_fault, write_frame},
    items::ItemReader,
    link::{Link, receiver::Inflow},
    panics,
    peer_certificate::peer_chain,
    port_probe::{self, Gone},
    serve::{ServeContext, ServePath},
    shared_stream::{SharedStream, TransportError},
    trust_watch::{TrustAction, TrustWatch},
};

/// An authenticated connection to a peer.
pub(crate) struct Peer {
    pub(crate) identity: Arc<PeerIdentity>,
    pub(crate) connection: Connection,
    /// The address at the handshake. Of a relayed connection, it is only for logs.
    pub(crate) remote: SocketAddr,
    /// The member that relays this connection, if it is not direct.
    pub(crate) hub: Option<NodeId>,
    /// Whether the peer keeps this connection open because it cannot be dialled. All endpoints then call over it.
    pub(crate) is_inbound_path: AtomicBool,
    config: Arc<MeshConfig>,
    shared: SharedStream,
    link: Arc<Link>,
    /// What the responses to outgoing calls count as.
    inflow: Option<Inflow>,
    /// The peer's greeting, set once the connection is established.
    greeting: OnceLock<Greeting>,
    /// Whether the connection is draining, because it is unused or superseded, or a certificate expires soon.
    retired: AtomicBool,
    /// Whether the connection ended because the peer's port was closed.
    port_closed: AtomicBool,
    /// The number of outgoing calls in flight.
    calls_in_flight: AtomicUsize,
    pub(crate) signals: Signals,
    /// Whether port probes are reliable: one was not refused while the peer was known to be alive.
    pub(crate) trusts_probes: AtomicBool,
}

/// Delay between retiring an unused connection and closing it, so that a call which has just looked it up can start.
const UNUSED_GRACE: Duration = Duration::from_secs(1);

/// Counts as one call in flight until dropped.
struct CallGuard<'a>(&'a AtomicUsize);

impl<'a> CallGuard<'a> {
    fn begin(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::AcqRel);
        Self(count)
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Counts a tunnel or a partial call as in flight, and keeps its connection, until dropped.
pub(crate) struct OwnedCallGuard(Arc<Peer>);

impl OwnedCallGuard {
    fn begin(peer: &Arc<Peer>) -> Self {
        peer.calls_in_flight.fetch_add(1, Ordering::AcqRel);
        Self(Arc::clone(peer))
    }
}

impl std::fmt::Debug for OwnedCallGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("OwnedCallGuard").field(&self.0.identity.node).finish()
    }
}

impl Drop for OwnedCallGuard {
    fn drop(&mut self) {
        self.0.calls_in_flight.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Fails the calls on the shared stream if the driver panics or is dropped with its runtime.
struct FailCallsOnDrop(Arc<Peer>);

impl Drop for FailCallsOnDrop {
    fn drop(&mut self) {
        self.0.shared.fail("the connection ended");
    }
}

/// The state that all connections of an endpoint share.
#[derive(Clone)]
pub(crate) struct PeerContext {
    pub(crate) config: Arc<MeshConfig>,
    pub(crate) credentials: Credentials,
    pub(crate) presence: Arc<dyn Presence>,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) serve_path: ServePath,
    pub(crate) budgets: PayloadBudgets,
    /// Of the connections that the endpoint dials.
    pub(crate) flow: Flow,
}

/// The callback for a valid `hello` from the peer.
pub(crate) type OnGreeting = Box<dyn Fn(Arc<Peer>, Greeting) + Send + Sync>;

impl Peer {
    /// Wraps an authenticated connection. Returns the peer and its driver, which must be polled until it completes.
    ///
    /// `own_not_after` is the expiry of the local certificate used in the handshake.
    pub(crate) async fn start(
        context: &PeerContext,
        connection: Connection,
        identity: PeerIdentity,
        hub: Option<NodeId>,
        own_not_after: SystemTime,
        on_greeting: OnGreeting,
    ) -> Result<(Arc<Self>, impl Future<Output = ConnectionError> + Send + 'static), ConnectionError> {
        let identity = Arc::new(identity);
        let grace = context.config.timing.expired_grace;
        let chain = peer_chain(&connection);
        let trust_watch = TrustWatch::new(&context.credentials, &identity, chain, own_not_after, grace);
        let remote = canonical(connection.remote_address());
        connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW));
        let (send, recv) = connection.open_bi().await?;
        let links = context.config.addresses.links();
        // Programs on several machines may share a client's identity.
        let link = if identity.role.is_member() { links.to(identity.node) } else { Arc::default() };
        let inflow = match context.flow {
            Flow::Free => Some(Inflow::Responses(Arc::clone(&link))),
            Flow::Paced => is_remote(&connection).then(|| Inflow::Model(Arc::clone(links))),
        };
        let peer = Arc::new(Self {
            link,
            inflow,
            identity,
            connection: connection.clone(),
            remote,
            hub,
            is_inbound_path: AtomicBool::new(false),
            config: Arc::clone(&context.config),
            shared: SharedStream::new(send),
            greeting: OnceLock::new(),
            retired: AtomicBool::new(false),
            port_closed: AtomicBool::new(false),
            calls_in_flight: AtomicUsize::new(0),
            signals: Signals::default(),
            trusts_probes: AtomicBool::new(false),
        });
        let serve_context = peer.serve_context(context, on_greeting);
        let responses = peer.reader(recv);
        let this = Arc::clone(&peer);
        let fail_calls = FailCallsOnDrop(Arc::clone(&peer));
        let driver = async move {
            let _fail_calls = fail_calls;
            let mut tasks = JoinSet::new();
            let (writer, reader) = (Arc::clone(&this), Arc::clone(&this));
            tasks.spawn(async move { writer.close_after(writer.shared.write_backlog()).await });
            tasks.spawn(async move { reader.close_after(reader.shared.read(responses)).await });
            // Its timers fire about once per call, and would have everything else below polled each time.
            let (watched, (report, gone)) = (Arc::clone(&this), oneshot::channel());
            tasks.spawn(async move { _ = report.send(watched.until_gone().await) });
            let reason = tokio::select! {
                reason = serve_incoming(&connection, &mut tasks, serve_context) => reason,
                Ok(gone) = gone => {
                    let why = match gone {
                        Gone::PortClosed => "connection refused: its process has exited",
                        Gone::Silent => "the peer stopped acknowledging packets",
                    };
                    debug!(peer = %this.identity.node, %remote, why, "the peer is gone");
                    this.port_closed.store(gone == Gone::PortClosed, Ordering::Release);
                    this.shared.fail(why);
                    connection.close(VarInt::from(CloseCode::Deserted), b"nobody listens");
                    connection.closed().await
                }
                () = this.until_unused() => {
                    debug!(peer = %this.identity.node, %remote, "closing an unused connection");
                    this.close(CloseCode::Bye);
                    connection.closed().await
                }
                refusal = this.until_untrusted(trust_watch) => {
                    info!(peer = %this.identity.node, name = this.identity.name, remote = %this.remote, %refusal, "connection closed");
                    this.reject(refusal);
                    connection.closed().await
                }
            };
            tasks.shutdown().await;
            this.shared.fail(&reason.to_string());
            reason
        };
        Ok((peer, driver))
    }

    /// Resolves when `port_probe` or `closed_port` declares the peer dead.
    async fn until_gone(&self) -> Gone {
        let has_icmp = !self.is_of_listener() && self.hub.is_none();
        let listens = || self.listens();
        let is_gossip_only = self.is_gossip_only();
        tokio::select! {
            gone = port_probe::until_gone(&self.connection, is_gossip_only, listens, &self.trusts_probes) => gone,
            () = closed_port::until_closed(self, self.config.timing.keep_alive), if has_icmp => Gone::PortClosed,
        }
    }

    pub(crate) fn is_port_closed(&self) -> bool {
        self.port_closed.load(Ordering::Acquire)
    }

    pub(crate) fn has_calls(&self) -> bool {
        self.calls_in_flight.load(Ordering::Acquire) > 0
    }

    fn calls_started(&self) -> u64 {
        self.shared.calls_started()
    }

    /// Drives one half of the shared stream until it fails, then closes the connection. The stream is never reopened,
    /// so later calls must redial.
    async fn close_after(&self, half: impl Future<Output = ()>) {
        half.await;
        // The stream also fails when the connection closes. Closing it again would overwrite the reason.
        if self.is_open() {
            self.connection.close(VarInt::from(CloseCode::ProtocolError), b"the shared stream broke");
        }
    }

    /// Builds the context for serving the peer's calls.
    fn serve_context(self: &Arc<Self>, context: &PeerContext, on_greeting: OnGreeting) -> Arc<ServeContext> {
        let weak = Arc::downgrade(self);
        Arc::new(ServeContext {
            config: Arc::clone(&context.config),
            peer: Arc::clone(&self.identity),
            remote: self.remote,
            caller: Arc::downgrade(self),
            is_relayed: self.hub.is_some(),
            service: Arc::clone(&context.service),
            serve_path: context.serve_path,
            presence: Arc::clone(&context.presence),
            // A dialled peer is authenticated, and calls back only after accepting our `hello`. Its first call may
            // overtake the `hello` response, which is on another stream.
            greeted: AtomicBool::new(self.connection.side().is_client()),
            unwritten: ByteCount::default(),
            link: Arc::clone(&self.link),
            inflow: is_remote(&self.connection)
                .then(|| Inflow::Requests(Arc::clone(context.config.addresses.links()))),
            budget: context.budgets.for_peer(&self.identity),
            on_greeting: Box::new(move |greeting| {
                if let Some(peer) = weak.upgrade() {
                    on_greeting(peer, greeting);
                }
            }),
        })
    }

    pub(crate) fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    pub(crate) fn greeting(&self) -> Option<&Greeting> {
        self.greeting.get()
    }

    /// Returns whether the peer greeted as a member. Only members serve calls.
    pub(crate) fn is_member(&self) -> bool {
        self.greeting().is_some_and(|greeting| greeting.member.is_some())
    }

    /// Returns whether the peer listens on the remote address: it was dialled there, or it announces that port. The IP
    /// address is not compared, because it may be that of any interface.
    pub(crate) fn listens(&self) -> bool {
        let announced_port = || self.greeting()?.member.as_ref().map(|member| member.address.port());
        self.hub.is_none()
            && (self.connection.side().is_client() || announced_port() == Some(self.remote.port()))
    }

    /// Returns whether this is a direct connection with `address`.
    pub(crate) fn is_at(&self, address: SocketAddr) -> bool {
        self.hub.is_none() && self.remote == address
    }

    /// Returns whether the connection belongs to this process's listening endpoint.
    pub(crate) fn is_of_listener(&self) -> bool {
        self.config.listen.is_some()
    }

    /// Stores the peer's first greeting. Returns `false` if there already is one.
    pub(crate) fn set_greeting(&self, greeting: Greeting) -> bool {
        self.greeting.set(greeting).is_ok()
    }

    /// Returns whether new calls may use this connection.
    pub(crate) fn accepts_calls(&self) -> bool {
        self.is_open() && self.is_member() && !self.retired.load(Ordering::Relaxed)
    }

    /// Returns whether the connection has the long keep-alive interval of gossip, and thus carries few calls.
    fn is_gossip_only(&self) -> bool {
        Timing::default().keep_alive < self.config.timing.keep_alive
    }

    /// Retires a connection that is idle or superseded, and resolves once it has drained.
    async fn until_unused(&self) {
        let unused_max = self.config.unused_max.filter(|_| self.connection.side().is_client());
        tokio::select! {
            () = self.until_idle(unused_max.unwrap_or_default()), if unused_max.is_some() => {}
            () = self.until_better_address(), if !self.is_of_listener() => {}
            () = self.signals.retire.notified() => {}
        }
        self.retired.store(true, Ordering::Release);
        loop {
            sleep(UNUSED_GRACE).await;
            if !self.has_calls() {
                return;
            }
        }
    }

    async fn until_idle(&self, unused_max: Duration) {
        let mut started = self.shared.calls_started();
        loop {
            sleep(unused_max).await;
            let before = std::mem::replace(&mut started, self.shared.calls_started());
            if before == started && !self.has_calls() {
                return;
            }
        }
    }

    /// Resolves when the peer's announced address works, and this connection uses another. Steady calls would
    /// otherwise stay on a fallback network.
    async fn until_better_address(&self) {
        let mut preferred = self.config.addresses.paths().preferred.subscribe();
        loop {
            match preferred.recv().await {
                Ok((node, address)) if node == self.identity.node && canonical(address) != self.remote => {
                    return;
                }
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => std::future::pending().await,
            }
        }
    }

    /// Resolves when the peer is no longer trusted or a certificate has expired. Retires the connection before expiry.
    async fn until_untrusted(&self, mut trust_watch: TrustWatch) -> Refusal {
        loop {
            match trust_watch.next_action().await {
                TrustAction::Retire => {
                    debug!(peer = %self.identity.node, "a certificate expires soon: new calls reconnect");
                    self.retired.store(true, Ordering::Relaxed);
                }
                TrustAction::Close(refusal) => return refusal,
            }
        }
    }

    /// Closes the connection with the code and reason for `refusal`.
    fn reject(&self, refusal: Refusal) {
        let (code, reason) = close_for(refusal);
        self.connection.close(VarInt::from(code), reason.as_bytes());
    }

    pub(crate) fn close(&self, code: CloseCode) {
        self.connection.close(VarInt::from(code), format!("{code:?}").as_bytes());
    }

    /// Sends one gossip packet as an unreliable datagram.
    pub(crate) fn send_gossip(&self, packet: Bytes) {
        if let Err(error) = self.connection.send_datagram(packet) {
            trace!(peer = %self.identity.node, %error, "gossip not sent");
        }
    }

    /// Sends a packet that must be acknowledged. No call has this id, so peers of every release ignore it.
    pub(crate) async fn send_noop(&self) {
        drop(self.notify(method::CANCEL, &CancelParams { id: RequestId(0) }).await);
    }

    /// Converts a transport error, adding whether the peer's process is known to have exited.
    fn call_failure(&self, TransportError { sent, reason }: TransportError) -> CallFailure {
        // A stateless reset means that the peer has restarted.
        let is_reset = || matches!(self.connection.close_reason(), Some(ConnectionError::Reset));
        let died = self.is_port_closed() || is_reset();
        CallFailure::Lost { node: self.identity.node, sent, died, reason }
    }

    /// Makes a call, on the shared stream if it is small. Dropping the future cancels the call.
    pub(crate) fn call<P: serde::Serialize>(
        &self,
        call: Outbound<P>,
    ) -> impl Future<Output = Result<Reply, CallFailure>> {
        // Encode eagerly, so that the future holds only the frame.
        let id = self.shared.next_id();
        self.request(id, call.frame(id))
    }

    async fn request(&self, id: RequestId, frame: EncodedFrame) -> Result<Reply, CallFailure> {
        let _guard = CallGuard::begin(&self.calls_in_flight);
        self.signals.call.notify_one();
        let node = self.identity.node;
        if let Some(fault) = oversize_fault(&frame, &self.config.limits) {
            return Err(CallFailure::Fault { node, fault, report: None });
        }
        let response = if frame.len() <= SHARED_STREAM_BYTES_MAX {
            self.shared.call(id, frame).await
        } else {
            Box::pin(self.call_on_dedicated_stream(id, frame)).await
        };
        self.link.set_round_trip(self.connection.min_rtt());
        self.outcome(response)
    }

    #[inline]
    fn outcome(&self, response: Result<Response, TransportError>) -> Result<Reply, CallFailure> {
        let node = self.identity.node;
        match response {
            Ok(Response::Reply(reply)) => Ok(reply),
            Ok(Response::Fault(fault, report)) => Err(CallFailure::Fault { node, fault, report }),
            Err(error) => Err(self.call_failure(error)),
        }
    }

    /// Sends a notification. It always uses the shared stream, because a dedicated stream would be dropped before the
    /// peer is known to have read it.
    pub(crate) async fn notify<P: serde::Serialize>(
        &self,
        method: &'static str,
        params: &P,
    ) -> Result<(), CallFailure> {
        let frame = EncodedFrame::notification(method, params);
        let node = self.identity.node;
        if frame.len() > SHARED_STREAM_BYTES_MAX {
            let text = format!(
                "a notification of {} bytes: at most {SHARED_STREAM_BYTES_MAX} are sent; make it a call",
                frame.len()
            );
            let fault = Fault::new(FaultCode::LimitExceeded, text);
            return Err(CallFailure::Fault { node, fault, report: None });
        }
        let sent = self.shared.notify(frame).await;
        sent.map_err(|reason| self.call_failure(TransportError { sent: false, reason: reason.to_string() }))
    }

    /// Makes a call on a new stream. Dropping both halves of the stream cancels the call.
    async fn call_on_dedicated_stream(
        &self,
        id: RequestId,
        frame: EncodedFrame,
    ) -> Result<Response, TransportError> {
        let (mut send, mut frames) = self.open_stream(frame).await?;
        finish(&mut send)?;
        await_response(id, &mut frames).await
    }

    /// Makes a call whose stream then carries raw bytes.
    pub(crate) async fn tunnel<P: serde::Serialize>(
        self: &Arc<Self>,
        call: Outbound<P>,
    ) -> Result<Tunnel, CallFailure> {
        let open = OwnedCallGuard::begin(self);
        let id = self.shared.next_id();
        let node = self.identity.node;
        let frame = call.frame(id);
        if let Some(fault) = oversize_fault(&frame, &self.config.limits) {
            return Err(CallFailure::Fault { node, fault, report: None });
        }
        let (send, mut frames) = self.open_stream(frame).await.map_err(|error| self.call_failure(error))?;
        match await_response(id, &mut frames).await {
            Ok(Response::Reply(_)) => Ok(Tunnel::new(send, frames.into_parts(), Some(open))),
            Ok(Response::Fault(fault, report)) => Err(CallFailure::Fault { node, fault, report }),
            Err(error) => Err(self.call_failure(error)),
        }
    }

    /// Makes a call with a streaming response. It always gets a dedicated stream, to avoid head-of-line blocking.
    pub(crate) async fn call_streaming<P: serde::Serialize>(
        &self,
        call: Outbound<P>,
    ) -> Result<ItemReader, CallFailure> {
        // Never decremented: the items are read elsewhere, so the connection counts as in use from now on.
        self.calls_in_flight.fetch_add(1, Ordering::AcqRel);
        self.signals.call.notify_one();
        let id = self.shared.next_id();
        let node = self.identity.node;
        let frame = call.frame(id);
        if let Some(fault) = oversize_fault(&frame, &self.config.limits) {
            return Err(CallFailure::Fault { node, fault, report: None });
        }
        let opened = self.open_stream(frame).await;
        let opened = opened.and_then(|(mut send, frames)| finish(&mut send).map(|()| frames));
        match opened {
            Ok(frames) => Ok(ItemReader::new(node, id, frames)),
            Err(error) => Err(self.call_failure(error)),
        }
    }

    /// Opens a dedicated stream and writes `request` to it.
    async fn open_stream(&self, request: EncodedFrame) -> Result<(SendStream, FrameReader), TransportError> {
        let (mut send, frames) = self.open_bi().await?;
        write_frame(&mut send, request)
            .await
            .map_err(|error| TransportError { sent: true, reason: error.to_string() })?;
        Ok((send, frames))
    }

    async fn open_bi(&self) -> Result<(SendStream, FrameReader), TransportError> {
        let opened = self.connection.open_bi().await;
        let (send, recv) =
            opened.map_err(|error| TransportError { sent: false, reason: error.to_string() })?;
        Ok((send, self.reader(recv)))
    }

    fn reader(&self, responses: RecvStream) -> FrameReader {
        FrameReader::new(responses, self.config.limits, self.config.timing.progress)
            .with_inflow(self.inflow.clone())
    }
}

/// Returns whether the peer is on another machine, as far as the addresses tell. No permission may rest on this: a
/// port forwarder gives its packets this machine's address.
fn is_remote(connection: &Connection) -> bool {
    let remote = connection.remote_address().ip().to_canonical();
    !remote.is_loopback() && connection.local_ip().is_none_or(|local| local.to_canonical() != remote)
}

/// Finishes the send half after the request.
fn finish(send: &mut SendStream) -> Result<(), TransportError> {
    send.finish().map_err(|error| TransportError { sent: true, reason: error.to_string() })
}

/// Reads a dedicated stream until the response to `id` arrives.
async fn await_response(id: RequestId, frames: &mut FrameReader) -> Result<Response, TransportError> {
    let error = |reason: String| TransportError { sent: true, reason };
    loop {
        let frame = frames.next().await.map_err(|e| error(e.to_string()))?;
        let frame = frame.ok_or_else(|| error("the peer finished the stream".to_owned()))?;
        match read_response(&frame).map_err(|why| error(why.to_string()))? {
            Some((response_id, response)) if response_id == id => return Ok(response),
            Some(_) | None => {}
        }
    }
}

/// Serves incoming streams and datagrams until the connection closes. A panic in a task closes only this connection.
async fn serve_incoming(
    connection: &Connection,
    tasks: &mut JoinSet<()>,
    serve_context: Arc<ServeContext>,
) -> ConnectionError {
    let peer = Arc::clone(&serve_context.peer);
    loop {
        tokio::select! {
            stream = connection.accept_bi() => match stream {
                Ok((send, recv)) => {
                    tasks.spawn(Arc::clone(&serve_context).serve_stream(connection.clone(), send, recv));
                }
                Err(reason) => return reason,
            },
            packet = connection.read_datagram() => match packet {
                Ok(packet) if peer.role.is_member() => serve_context.presence.gossip(peer.node, packet),
                Ok(_) => debug!(peer = %peer.node, role = %peer.role, "ignoring gossip from a non-member"),
                Err(reason) => return reason,
            },
            Some(result) = tasks.join_next() => if let Err(Ok(panic)) = result.map_err(JoinError::try_into_panic) {
                let panic = panics::message(&*panic);
                error!(peer = %peer.node, name = peer.name, panic, "a task of this connection panicked; the connection is closed");
                connection.close(VarInt::from(CloseCode::ProtocolError), b"internal error");
            },
        }
    }
}
