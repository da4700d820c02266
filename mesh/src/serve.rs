//! The server side of a stream: reads requests, dispatches them to the service, and writes the responses.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use lineside_certs::{PeerIdentity, roles};
use lineside_wire::{
    CallContext, CancelParams, EncodedFrame, Fault, FaultCode, Greeting, Message, PayloadBuilder, RequestId,
    Role, decode_part, method, shared_part,
};
use quinn::{Connection, RecvStream, SendStream, VarInt};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tracing::debug;

use crate::{
    Cancelled, Incoming, MeshConfig, Presence, Responder, Served, Service, Tunnel,
    budget::{ByteCount, PayloadBudget},
    call::permission_denied,
    config::{PENDING_RESPONSES_MAX, SHARED_STREAM_BYTES_MAX},
    error::CloseCode,
    frames::{Frame, FrameError, FrameReader, gather},
    greeting,
    link::{
        Demand, Link,
        receiver::Inflow,
        sender::{Direction, Sender, Transfer},
    },
    path_state::{self, Paths},
    peer::Peer,
    service::Outgoing,
};

/// Maximum responses per write.
const WRITE_BATCH_MAX: usize = 64;

/// Unwritten response bytes per connection at which requests are rejected as busy: two responses of the maximum size,
/// or one second of a gigabit link.
const UNWRITTEN_BYTES_MAX: usize = 128 << 20;

/// Limit on unwritten response bytes for a member's connection. Its gateway reads for many callers, and large responses
/// to some must not cause rejections for others. It equals a member's payload budget.
const MEMBER_UNWRITTEN_BYTES_MAX: usize = 1 << 30;

const fn unwritten_max(role: Role) -> usize {
    if role.is_member() { MEMBER_UNWRITTEN_BYTES_MAX } else { UNWRITTEN_BYTES_MAX }
}

/// Maximum running handler futures per stream, at which reading pauses. Requests have a lower limit of their own, so
/// this one bounds notifications.
const HANDLERS_MAX: usize = 2 * PENDING_RESPONSES_MAX;

/// Maximum frames dispatched between two writes.
const READ_BATCH_MAX: usize = WRITE_BATCH_MAX;

/// The retry delay for a request that is rejected as busy.
const BUSY_RETRY_MS: u64 = 50;

/// Serves a method for paths, given the caller's connection if that is still open.
pub(crate) type ServePath = fn(&Paths, Option<Arc<Peer>>, Incoming) -> Served;

/// The state that all incoming streams of a connection share.
pub(crate) struct ServeContext {
    pub(crate) config: Arc<MeshConfig>,
    pub(crate) peer: Arc<PeerIdentity>,
    pub(crate) remote: SocketAddr,
    pub(crate) caller: Weak<Peer>,
    pub(crate) is_relayed: bool,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) serve_path: ServePath,
    pub(crate) presence: Arc<dyn Presence>,
    /// Whether methods other than `hello` are served: after the peer's `hello`, or always on an outgoing connection.
    pub(crate) greeted: AtomicBool,
    /// The response bytes queued on all streams of the connection.
    pub(crate) unwritten: ByteCount,
    /// The memory budget for the peer's request payloads.
    pub(crate) budget: PayloadBudget,
    /// The link on which large responses wait.
    pub(crate) link: Arc<Link>,
    /// What the peer's requests count as.
    pub(crate) inflow: Option<Inflow>,
    /// The callback for a valid `hello`.
    pub(crate) on_greeting: Box<dyn Fn(Greeting) + Send + Sync>,
}

impl ServeContext {
    /// Serves a stream until the peer has finished it, every request has a response, and all handlers have completed.
    ///
    /// Pending calls are cancelled if the stream fails or the future is dropped.
    pub(crate) async fn serve_stream(
        self: Arc<Self>,
        connection: Connection,
        send: SendStream,
        recv: RecvStream,
    ) {
        // The peer opened this stream, so it sends no responses on it.
        let limits = self.config.limits.without_answers();
        let reader = FrameReader::new(recv, limits, self.config.timing.progress)
            .with_budget(self.budget.clone())
            .with_inflow(self.inflow.clone());
        let (dispatcher, outgoing) = Dispatcher::new(self);
        StreamDriver {
            connection,
            dispatcher,
            reader,
            send,
            outgoing,
            handlers: FuturesUnordered::new(),
            chunks: Vec::new(),
        }
        .run()
        .await;
    }
}

/// The pending calls of one stream. Dropping this cancels them.
struct PendingCalls {
    calls: BTreeMap<RequestId, Cancelled>,
    service: Arc<dyn Service>,
}

impl PendingCalls {
    fn cancel(&self, id: RequestId) {
        if let Some(cancelled) = self.calls.get(&id) {
            cancelled.set();
            self.service.abandoned();
        }
    }
}

impl Drop for PendingCalls {
    fn drop(&mut self) {
        self.calls.values().for_each(Cancelled::set);
        if !self.calls.is_empty() {
            self.service.abandoned();
        }
    }
}

/// Drives one incoming stream: its reads, writes and handler futures.
struct StreamDriver {
    connection: Connection,
    dispatcher: Dispatcher,
    reader: FrameReader,
    send: SendStream,
    outgoing: mpsc::Receiver<Outgoing>,
    handlers: FuturesUnordered<BoxFuture<'static, ()>>,
    /// The buffer for vectored writes. It is empty between writes, and kept for its capacity.
    chunks: Vec<Bytes>,
}

impl StreamDriver {
    async fn run(mut self) {
        let mut finished = false;
        let mut batch = Vec::with_capacity(WRITE_BATCH_MAX);
        let stopped = self.send.stopped();
        tokio::pin!(stopped);
        while !(finished && self.dispatcher.pending.calls.is_empty()) {
            let can_read = !finished && self.handlers.len() < HANDLERS_MAX;
            tokio::select! {
                // Writes go first, because even an empty read is expensive. They cannot starve reads: without new
                // requests, the responses run out.
                biased;
                _ = self.outgoing.recv_many(&mut batch, WRITE_BATCH_MAX) => {}
                frame = self.reader.next(), if can_read => match self.dispatch(frame) {
                    Ok(is_open) => finished = !is_open,
                    Err(error) => {
                        debug!(%error, "stream ended early");
                        drop(self.send.reset(VarInt::from(CloseCode::ProtocolError)));
                        return;
                    }
                },
                Some(()) = self.handlers.next(), if !self.handlers.is_empty() => {}
                // The caller has stopped reading, which cancels all its calls on this stream.
                _ = &mut stopped => return,
            }
            let tunnel = self.take_tunnel(&mut batch);
            if !self.write(&mut batch).await {
                return;
            }
            if let Some(tunnel) = tunnel {
                // If the handler is gone, the tunnel is dropped and thus reset.
                drop(tunnel.send(Tunnel::new(self.send, self.reader.into_parts(), None)));
                while self.handlers.next().await.is_some() {}
                return;
            }
        }
        drop(self.send.finish());
        while self.handlers.next().await.is_some() {}
    }

    /// Dispatches a frame and those buffered behind it, so that their responses share a write. Returns `false` at the
    /// end of the stream.
    fn dispatch(&mut self, first: Result<Option<Frame>, FrameError>) -> Result<bool, FrameError> {
        let Some(frame) = first? else { return Ok(false) };
        self.handlers.extend(self.dispatcher.dispatch_frame(&frame));
        for _ in 1..READ_BATCH_MAX {
            if self.handlers.len() >= HANDLERS_MAX {
                break;
            }
            let Some(frame) = self.reader.next_buffered()? else { break };
            self.handlers.extend(self.dispatcher.dispatch_frame(&frame));
        }
        Ok(true)
    }

    /// Returns the channel of a response that upgrades the stream to a tunnel. If the stream has other calls, replaces
    /// that response with a fault.
    fn take_tunnel(&self, batch: &mut [Outgoing]) -> Option<oneshot::Sender<Tunnel>> {
        let is_only_call = batch.len() == 1
            && self.dispatcher.pending.calls.len() == 1
            && self.dispatcher.immediate.is_empty();
        for response in batch {
            let Some(tunnel) = response.tunnel.take() else { continue };
            if is_only_call {
                return Some(tunnel);
            }
            let fault = Fault::new(FaultCode::InvalidRequest, "this call needs a stream of its own");
            response.frame = EncodedFrame::error(Some(response.id), &fault, None);
        }
        None
    }

    /// Writes the immediate responses and `batch`. Returns `false` if the stream has failed.
    async fn write(&mut self, batch: &mut Vec<Outgoing>) -> bool {
        if batch.is_empty() && self.dispatcher.immediate.is_empty() {
            return true;
        }
        // Items bypass the link's queue, because their reader sets the pace.
        let mut is_large = false;
        for response in batch.iter().filter(|outgoing| outgoing.item_permit.is_none()) {
            is_large |= response.frame.len() > SHARED_STREAM_BYTES_MAX;
            self.dispatcher.pending.calls.remove(&response.id);
        }
        gather(
            self.dispatcher.immediate.iter().chain(batch.iter().map(|response| &response.frame)),
            &mut self.chunks,
        );
        self.dispatcher.immediate.clear();
        let is_written = if is_large {
            Box::pin(self.write_queued()).await
        } else {
            self.send.write_all_chunks(&mut self.chunks).await.is_ok()
        };
        self.chunks.clear();
        // Item permits and byte counts are released only after the write, which provides the backpressure.
        batch.clear();
        is_written
    }

    /// Writes the chunks in their turn on the link. Returns `false` if the stream has failed.
    async fn write_queued(&mut self) -> bool {
        let chunks = std::mem::take(&mut self.chunks);
        let bytes = chunks.iter().map(Bytes::len).sum();
        let is_line = std::mem::take(&mut self.dispatcher.has_line_call);
        let transfer = Transfer::new(Demand { bytes, is_line, ..Demand::default() });
        let sender = Sender::begin(&self.dispatcher.connection.link, transfer, self.connection.min_rtt());
        let mut sender = sender.await.expect("a transfer without a deadline is not rejected");
        sender.write(&mut self.send, Direction::Response, chunks).await.is_ok()
    }
}

/// Dispatches the frames of one stream.
pub(crate) struct Dispatcher {
    connection: Arc<ServeContext>,
    responses: mpsc::Sender<Outgoing>,
    /// Responses that bypass the service: rejections and `hello`.
    immediate: Vec<EncodedFrame>,
    pending: PendingCalls,
    /// Whether a call with line priority has come since the last large response. The next has that priority.
    has_line_call: bool,
}

impl Dispatcher {
    /// Creates a dispatcher, and the receiver of the service's responses.
    pub(crate) fn new(connection: Arc<ServeContext>) -> (Self, mpsc::Receiver<Outgoing>) {
        let (responses, outgoing) = mpsc::channel(PENDING_RESPONSES_MAX);
        let pending = PendingCalls { calls: BTreeMap::new(), service: Arc::clone(&connection.service) };
        (Self { connection, responses, immediate: Vec::new(), pending, has_line_call: false }, outgoing)
    }

    /// Dispatches one frame, and returns the handler futures that the caller must drive.
    pub(crate) fn dispatch_frame(&mut self, frame: &Frame) -> Vec<BoxFuture<'static, ()>> {
        let mut handlers = Vec::new();
        match Message::decode(frame.kind, &frame.document) {
            Ok(Message::Batch(messages)) if !frame.payload.is_empty() || frame.is_payload_discarded => {
                let text = format!(
                    "a batch of {} calls with a payload: tensors go in frames of their own",
                    messages.len()
                );
                self.reject(None, &Fault::new(FaultCode::InvalidRequest, text));
            }
            Ok(Message::Batch(messages)) => {
                handlers
                    .extend(messages.into_iter().filter_map(|message| self.dispatch_message(message, frame)));
            }
            Ok(message) => handlers.extend(self.dispatch_message(message, frame)),
            Err(error) => self.reject(None, &Fault::new(error.fault_code(), error.to_string())),
        }
        handlers
    }

    fn dispatch_message(&mut self, message: Message<'_>, frame: &Frame) -> Option<BoxFuture<'static, ()>> {
        match message {
            Message::Request { id, method: method::HELLO, params, .. } => {
                self.hello(id, params);
                None
            }
            Message::Request { id, method, context, params } => {
                if let Err(fault) = self.admit(id, method) {
                    self.reject(Some(id), &fault);
                    return None;
                }
                if frame.is_payload_discarded {
                    let text = "this peer sends more tensor data at once than its memory budget allows";
                    self.reject(Some(id), &Fault::new(FaultCode::Busy, text).retry_after_ms(BUSY_RETRY_MS));
                    return None;
                }
                if self.connection.unwritten.bytes() >= unwritten_max(self.connection.peer.role) {
                    let text = "the responses to earlier calls of this connection are not being read";
                    self.reject(Some(id), &Fault::new(FaultCode::Busy, text).retry_after_ms(BUSY_RETRY_MS));
                    return None;
                }
                let Ok(permit) = self.responses.clone().try_reserve_owned() else {
                    let text = format!("{PENDING_RESPONSES_MAX} calls are already pending on this stream");
                    self.reject(Some(id), &Fault::new(FaultCode::Busy, text).retry_after_ms(BUSY_RETRY_MS));
                    return None;
                };
                let limits = self.connection.config.limits;
                let unwritten = self.connection.unwritten.clone();
                let reply = Responder::for_request(id, permit, self.responses.clone(), limits, unwritten);
                self.pending.calls.insert(id, reply.cancelled());
                if context.is_line() && self.connection.peer.role.is_member() {
                    self.has_line_call = true;
                    self.connection.link.note_part();
                }
                let params = shared_part(&frame.document, params);
                self.serve(method, context, params, frame.payload.clone(), reply)
            }
            Message::Notification { method: method::CANCEL, params } => {
                if let Ok(CancelParams { id }) = decode_part(params) {
                    self.pending.cancel(id);
                }
                None
            }
            Message::Notification { method, params } => {
                // A rejected notification is dropped silently.
                self.admit(RequestId(u64::MAX), method).ok().filter(|()| !frame.is_payload_discarded)?;
                let params = shared_part(&frame.document, params);
                self.serve(
                    method,
                    CallContext::default(),
                    params,
                    frame.payload.clone(),
                    Responder::for_notification(),
                )
            }
            Message::Response { .. } | Message::Error { .. } | Message::Item { .. } | Message::Batch(_) => {
                let text =
                    "only requests, notifications and batches are served on a stream that the caller opened";
                self.reject(None, &Fault::new(FaultCode::InvalidRequest, text));
                None
            }
        }
    }

    /// Checks that the id is unused, that `hello` is complete, and that the peer's role and path allow the method.
    fn admit(&self, id: RequestId, method: &str) -> Result<(), Fault> {
        let connection = &self.connection;
        if self.pending.calls.contains_key(&id) {
            let text = format!("the id {} belongs to a call that is still pending", id.0);
            return Err(Fault::new(FaultCode::InvalidRequest, text));
        }
        if !connection.greeted.load(Ordering::Acquire) {
            return Err(Fault::new(
                FaultCode::InvalidRequest,
                "the first call of a connection must be hello",
            ));
        }
        if connection.is_relayed && !path_state::may_be_relayed(method) {
            let text = format!("{method} needs a direct connection, and this one is relayed");
            return Err(Fault::new(FaultCode::PermissionDenied, text));
        }
        if roles::may(connection.peer.role, method) {
            Ok(())
        } else if roles::is_known(method) {
            Err(permission_denied(connection.peer.role, method))
        } else {
            let method: String = method.chars().take(64).collect();
            Err(Fault::new(FaultCode::MethodNotFound, format!("there is no method {method:?}")))
        }
    }

    fn serve(
        &self,
        method: &str,
        context: CallContext,
        params: Bytes,
        payload: Bytes,
        mut reply: Responder,
    ) -> Option<BoxFuture<'static, ()>> {
        let connection = &self.connection;
        reply.is_relayed = connection.is_relayed;
        let arrived = Instant::now();
        let deadline = context.timeout_us.and_then(|us| arrived.checked_add(Duration::from_micros(us)));
        let cancelled = reply.cancelled();
        let call = Incoming {
            peer: Arc::clone(&connection.peer),
            method: method.to_owned(),
            context,
            deadline,
            arrived,
            params,
            payload,
            reply,
        };
        let served = if method.starts_with(path_state::METHOD_PREFIX) {
            (connection.serve_path)(connection.config.addresses.paths(), connection.caller.upgrade(), call)
        } else {
            connection.service.serve(call)
        };
        match served {
            Served::Done => None,
            Served::Later(handler) => Some(Box::pin(async move {
                tokio::select! {
                    () = handler => {}
                    () = cancelled.wait() => {}
                }
            })),
        }
    }

    fn hello(&mut self, id: RequestId, params: &[u8]) {
        let own = self.connection.presence.greeting();
        let greeting = match decode_part(params).and_then(|theirs| {
            greeting::check(theirs, &own, &self.connection.peer, &self.connection.config.addresses)
        }) {
            Ok(greeting) => greeting,
            Err(fault) => return self.reject(Some(id), &fault),
        };
        debug!(peer = %self.connection.peer.node, remote = %self.connection.remote, "greeted");
        self.immediate.push(EncodedFrame::response(id, &own, None, PayloadBuilder::new()));
        (self.connection.on_greeting)(greeting);
        self.connection.greeted.store(true, Ordering::Release);
    }

    fn reject(&mut self, id: Option<RequestId>, fault: &Fault) {
        self.immediate.push(EncodedFrame::error(id, fault, None));
    }
}
