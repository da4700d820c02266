//! The [`Service`] trait for incoming calls, and the [`Responder`] that completes them.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use lineside_certs::PeerIdentity;
use lineside_wire::{
    CallContext, Empty, EncodedFrame, Executed, Fault, FaultCode, Limits, PayloadBuilder, RequestId,
    RunReport,
};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::Instant,
};

use crate::{
    Tunnel,
    budget::{ByteCount, CountedBytes},
    config::UNWRITTEN_ITEMS_MAX,
    frames::oversize_fault,
};

/// Handles incoming calls. A process has one service, which is called on the network thread.
pub trait Service: Send + Sync + 'static {
    /// Handles one call. Must not block: slow work belongs on another thread or in the returned future. That future
    /// runs on the network runtime, and is dropped if the peer cancels or disconnects.
    ///
    /// A panic closes only this peer's connection.
    fn serve(&self, call: Incoming) -> Served;

    /// Signals that some calls were cancelled, so that queued work can be checked with [`Responder::cancelled`]. Must
    /// not block.
    fn abandoned(&self) {}
}

/// The state of a call when [`Service::serve`] returns.
pub enum Served {
    /// The service has responded, or has passed the responder on.
    Done,
    /// A handler future that the mesh must drive.
    Later(Pin<Box<dyn Future<Output = ()> + Send>>),
}

/// A call from a peer.
#[derive(Debug)]
pub struct Incoming {
    /// The caller, authenticated by its certificate.
    pub peer: Arc<PeerIdentity>,
    /// The method name, already authorised for the caller's role.
    pub method: String,
    /// The attempt number, trace context and priority.
    pub context: CallContext,
    /// The arrival time plus the caller's timeout.
    pub deadline: Option<Instant>,
    /// When the frame was fully received.
    pub arrived: Instant,
    /// The parameters as strict MessagePack, not yet decoded.
    pub params: Bytes,
    /// The tensor bytes, aligned.
    pub payload: Bytes,
    /// The handle for sending the response.
    pub reply: Responder,
}

impl Incoming {
    /// Returns whether the call has come through a hub, and not over a direct connection.
    #[must_use]
    pub const fn is_relayed(&self) -> bool {
        self.reply.is_relayed
    }
}

/// The cancellation token of a call.
#[derive(Clone, Debug, Default)]
pub struct Cancelled(Arc<CancelState>);

#[derive(Debug, Default)]
struct CancelState {
    set: AtomicBool,
    changed: Notify,
}

impl Cancelled {
    /// Returns whether the caller has cancelled the call or disconnected.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.0.set.load(Ordering::Acquire)
    }

    /// Marks the call as cancelled.
    pub fn set(&self) {
        self.0.set.store(true, Ordering::Release);
        self.0.changed.notify_waiters();
    }

    /// Waits until the call is cancelled. Cancel-safe.
    pub async fn wait(&self) {
        loop {
            let changed = self.0.changed.notified();
            if self.is_set() {
                return;
            }
            changed.await;
        }
    }
}

/// Sends the response to one call, from any thread. It never waits, because its queue slot is already reserved.
///
/// If dropped unused, it responds with [`FaultCode::Internal`], so that the caller does not hang. The response to a
/// notification is discarded.
///
/// # Streaming responses
///
/// Return a future as [`Served::Later`] that sends items with [`Responder::item`], and ends with [`Responder::answer`]
/// (an empty map) or [`Responder::fail`]. If the caller drops its stream, the future is dropped too, so it needs no
/// other exit. It runs on the network thread and must not block.
///
/// ```
/// # use lineside_mesh::{Incoming, NotSent, Served};
/// # use lineside_wire::{Fault, FaultCode, PayloadBuilder};
/// # use tokio::sync::watch;
/// /// Sends a value at once and at each change, until the caller cancels or the values end.
/// fn serve(mut call: Incoming, mut values: watch::Receiver<u64>) -> Served {
///     Served::Later(Box::pin(async move {
///         loop {
///             let value = *values.borrow_and_update();
///             match call.reply.item(&value, PayloadBuilder::new()).await {
///                 Ok(()) => {}
///                 Err(NotSent::Gone) => return,
///                 Err(NotSent::TooLong(fault)) => return call.reply.fail(&fault, None),
///             }
///             if values.changed().await.is_err() {
///                 return call.reply.fail(&Fault::new(FaultCode::Draining, "shutting down"), None);
///             }
///         }
///     }))
/// }
/// # drop(serve);
/// ```
#[derive(Debug)]
pub struct Responder {
    slot: Option<ResponseSlot>,
    cancelled: Cancelled,
    pub(crate) is_relayed: bool,
}

/// A request's reserved slot in its stream's response queue.
#[derive(Debug)]
struct ResponseSlot {
    id: RequestId,
    permit: mpsc::OwnedPermit<Outgoing>,
    queue: mpsc::Sender<Outgoing>,
    limits: Limits,
    unwritten: ByteCount,
    /// Created with the first item, since most responses are not streamed.
    items: Option<ItemSequence>,
}

/// The next sequence number of a streaming response, and the permits that bound its unwritten items.
#[derive(Debug)]
struct ItemSequence {
    next: u64,
    permits: Arc<Semaphore>,
}

/// A response or an item that is queued for writing.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) id: RequestId,
    pub(crate) frame: EncodedFrame,
    /// Held by an item until it is written. `None` marks a final response.
    pub(crate) item_permit: Option<OwnedSemaphorePermit>,
    /// The frame counts as unwritten until this is dropped.
    pub(crate) _counted: CountedBytes,
    /// Receives the stream as a tunnel once this response is written.
    pub(crate) tunnel: Option<oneshot::Sender<Tunnel>>,
}

/// Why an item of a streaming response was not sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotSent {
    /// The caller has cancelled or disconnected, or the call is a notification.
    #[error("the caller is no longer waiting for the result")]
    Gone,
    /// The item exceeds the frame limits. The service can skip it, or fail with this fault.
    #[error("{}", .0.message)]
    TooLong(Fault),
}

impl Responder {
    pub(crate) fn for_request(
        id: RequestId,
        permit: mpsc::OwnedPermit<Outgoing>,
        queue: mpsc::Sender<Outgoing>,
        limits: Limits,
        unwritten: ByteCount,
    ) -> Self {
        let slot = ResponseSlot { id, permit, queue, limits, unwritten, items: None };
        Self { slot: Some(slot), cancelled: Cancelled::default(), is_relayed: false }
    }

    pub(crate) fn for_notification() -> Self {
        Self { slot: None, cancelled: Cancelled::default(), is_relayed: false }
    }

    /// Returns the call's cancellation token.
    #[must_use]
    pub fn cancelled(&self) -> Cancelled {
        self.cancelled.clone()
    }

    /// Sends the next item of a streaming response. Only a few items are buffered, so this waits for a slow caller.
    ///
    /// Cancel-safe: if dropped, it sends nothing and consumes no sequence number.
    ///
    /// # Errors
    /// The caller is gone, or the item exceeds the frame limits.
    pub async fn item<I: serde::Serialize + Sync>(
        &mut self,
        item: &I,
        payload: PayloadBuilder,
    ) -> Result<(), NotSent> {
        let slot = self.slot.as_mut().ok_or(NotSent::Gone)?;
        let items = slot.items.get_or_insert_with(|| ItemSequence {
            next: 0,
            permits: Arc::new(Semaphore::new(UNWRITTEN_ITEMS_MAX)),
        });
        let reserve = async {
            let item_permit = Arc::clone(&items.permits).acquire_owned().await.ok()?;
            Some((item_permit, slot.queue.reserve().await.ok()?))
        };
        let (item_permit, queue_permit) = tokio::select! {
            biased;
            () = self.cancelled.wait() => return Err(NotSent::Gone),
            permits = reserve => permits.ok_or(NotSent::Gone)?,
        };
        let frame = EncodedFrame::item(slot.id, items.next, item, payload);
        if let Some(fault) = oversize_fault(&frame, &slot.limits) {
            return Err(NotSent::TooLong(fault));
        }
        items.next += 1;
        let counted = slot.unwritten.count(frame.len());
        queue_permit.send(Outgoing {
            id: slot.id,
            frame,
            item_permit: Some(item_permit),
            _counted: counted,
            tunnel: None,
        });
        Ok(())
    }

    /// Responds with a result and its tensors.
    ///
    /// A response that exceeds the frame limits is replaced with [`FaultCode::LimitExceeded`].
    pub fn answer<R: serde::Serialize>(
        mut self,
        result: &R,
        report: Option<&RunReport>,
        payload: PayloadBuilder,
    ) {
        self.send(|id| EncodedFrame::response(id, result, report, payload));
    }

    /// Responds with a fault.
    pub fn fail(mut self, fault: &Fault, report: Option<&RunReport>) {
        self.send(|id| EncodedFrame::error(Some(id), fault, report));
    }

    /// Responds with an empty map, and upgrades the call's stream to a tunnel. Call this from a [`Served::Later`]
    /// future, which is dropped with the connection.
    ///
    /// # Errors
    /// The caller has cancelled or disconnected, or has other calls on the same stream.
    pub async fn tunnel(mut self) -> Result<Tunnel, NotSent> {
        let ResponseSlot { id, permit, unwritten, .. } = self.slot.take().ok_or(NotSent::Gone)?;
        let frame = EncodedFrame::response(id, &Empty {}, None, PayloadBuilder::new());
        let counted = unwritten.count(frame.len());
        let (sender, tunnel) = oneshot::channel();
        drop(permit.send(Outgoing { id, frame, item_permit: None, _counted: counted, tunnel: Some(sender) }));
        tunnel.await.map_err(|_| NotSent::Gone)
    }

    fn send(&mut self, frame: impl FnOnce(RequestId) -> EncodedFrame) {
        if let Some(ResponseSlot { id, permit, limits, unwritten, .. }) = self.slot.take() {
            let mut frame = frame(id);
            if let Some(fault) = oversize_fault(&frame, &limits) {
                frame = EncodedFrame::error(Some(id), &Fault { executed: Executed::Yes, ..fault }, None);
            }
            let counted = unwritten.count(frame.len());
            drop(permit.send(Outgoing { id, frame, item_permit: None, _counted: counted, tunnel: None }));
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if self.slot.is_none() {
            return;
        }
        let fault = if self.cancelled.is_set() {
            Fault::new(FaultCode::Cancelled, "the caller cancelled the call")
        } else {
            Fault::new(FaultCode::Internal, "the call was dropped without a response; see this member's log")
        };
        self.send(|id| EncodedFrame::error(Some(id), &fault, None));
    }
}
