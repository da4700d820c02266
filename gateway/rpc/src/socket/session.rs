//! What the messages of one WebSocket share: who asks, the places of calls, their ids, the subscriptions.

use std::{
    collections::BTreeMap,
    future::{pending, ready},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use http::HeaderMap;
use lineside_gateway_core::{
    admission::{
        auth::{Caller, Origin},
        limit::Cost,
    },
    endpoints,
    request_log::LoggedRequest,
    transport::body::Reservation,
};
use lineside_gateway_jobs::feed::Feed;
use lineside_wire::{BATCH_ENTRIES_MAX, Empty, Fault, FaultCode, gateway_method, method};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::{
    sync::{Semaphore, oneshot},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{
    Out, Outbox,
    watch::{Subject, Watch},
};
use crate::{
    jsonrpc::{self, Body, Call, Document, Id, Outcome},
    methods::{
        self,
        json::RpcContext,
        table::{self, JOBS_SUBSCRIBE, Wire},
    },
    services::Shard,
};

/// Calls of one connection that run at one time; beyond it, nothing more is read. As many as a batch may have, so that
/// every batch finds its places in the end.
const CALLS_MAX: usize = BATCH_ENTRIES_MAX;

/// Subscriptions of one connection. There are two things to subscribe to, so more than a few are a mistake.
const SUBSCRIPTIONS_MAX: usize = 8;

/// Ends a subscription.
const UNSUBSCRIBE: &str = "$/unsubscribe";

/// Methods of the connection itself begin so.
const OWN: &str = "$/";

/// Who asks, from the request that became the connection.
pub(super) struct SocketClient {
    pub(super) shard: Arc<Shard>,
    /// The `X-Request-Id` of that request.
    pub(super) id: String,
    pub(super) origin: Origin,
    /// The headers that say who calls, and through which proxy.
    pub(super) shown: HeaderMap,
    /// The time for each call, where the request's head names one.
    pub(super) timeout: Option<Duration>,
    pub(super) traceparent: Option<String>,
    pub(super) affinity: Option<String>,
}

/// One connection.
pub(super) struct Session {
    pub(super) asking: SocketClient,
    pub(super) outbox: Outbox,
    places: Semaphore,
    running: Mutex<Running>,
    watches: Mutex<Watches>,
}

#[derive(Deserialize)]
struct Cancel<'a> {
    #[serde(borrow)]
    id: &'a RawValue,
}

#[derive(Serialize, Deserialize)]
struct Subscription {
    subscription: String,
}

/// The params of `jobs.subscribe`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Behind {
    cursor: String,
}

impl Session {
    pub(super) fn new(asking: SocketClient, outbox: Outbox) -> Self {
        let places = Semaphore::new(CALLS_MAX);
        Self { asking, outbox, places, running: Mutex::default(), watches: Mutex::default() }
    }

    /// Answers one message. `begins` ends when its calls have their places and can be cancelled.
    ///
    /// Its subscriptions are served here too, after the answer that names them.
    pub(super) async fn answer(self: Arc<Self>, text: Bytes, room: Reservation, begins: oneshot::Sender<()>) {
        let SocketClient { shard, timeout, traceparent, affinity, .. } = &self.asking;
        let (bytes, body) = (text.len() as u64, Body::read(text).await);
        let document = body.document();
        let Ok(places) = self.places.acquire_many(places(&document)).await else { return };
        // The reader goes on when this task first gives way, and then every call is known by its id: a shard has one thread.
        let _reader_is_there = begins.send(());
        let caller = match self.caller() {
            Ok(caller) => caller,
            Err(fault) => return self.refuse(document, &fault).await,
        };
        let entries = document.entries().len();
        let caller = if entries > 1 { caller.in_batch(0) } else { caller };
        let mut context = RpcContext::new(shard, &caller, Wire::Socket, Instant::now(), entries);
        context.headers = Some(&self.asking.shown);
        (context.timeout, context.traceparent, context.affinity) =
            (*timeout, traceparent.clone(), affinity.clone());
        context.id.clone_from(&self.asking.id);
        context.items = Some(self.outbox.clone());
        let logged = || LoggedRequest::new(context.id.clone(), endpoints::RPC_SOCKET, context.arrived);
        let refused = shard.admit(&caller, Cost::of_bytes(bytes), logged).err();
        let watches = Mutex::default();
        let retry_after = || shard.shared.limits.retry_after(&caller);
        let answered = document
            .answer_limited(|call| self.call(&context, refused.as_ref(), &watches, call), retry_after)
            .await;
        // The message is no longer held, so the answer may take its room.
        drop((body, room));
        if let Some(json) = answered {
            let out = match context.room(json.len()) {
                Ok(room) => Out::Text(json, Some(room)),
                Err(fault) => Out::Text(jsonrpc::refused(fault), None),
            };
            if self.outbox.send(out).await.is_err() {
                return;
            }
        }
        drop((places, context));
        let watches: Vec<Watch> = watches.into_inner().unwrap_or_else(PoisonError::into_inner);
        join_all(watches.into_iter().map(|watch| self.watch(watch))).await;
    }

    /// Who calls now.
    ///
    /// # Errors
    /// Its key was revoked, or has ended, since the connection was opened.
    pub(super) fn caller(&self) -> Result<Caller, Fault> {
        let SocketClient { shard, origin, shown, .. } = &self.asking;
        let caller = shard.shared.auth.caller(origin, shown);
        caller.map_err(|rejection| Fault::new(FaultCode::PermissionDenied, rejection.message()))
    }

    async fn refuse(&self, document: Document<'_>, fault: &Fault) {
        if let Some(json) = document.answer(|_| ready(Err(fault.clone()))).await {
            // Fails only when the connection is over.
            drop(self.outbox.send(Out::Text(json, None)).await);
        }
    }

    async fn call(
        &self,
        context: &RpcContext<'_>,
        refused: Option<&Fault>,
        watches: &Mutex<Vec<Watch>>,
        call: Call<'_>,
    ) -> Outcome {
        match &*call.method {
            method::CANCEL => return self.cancel(call.params),
            UNSUBSCRIBE => return self.unsubscribe(call.params),
            _ => {}
        }
        if let Some(fault) = refused {
            return Err(fault.clone());
        }
        let begun = call.id.map(|id| Begun::new(&self.running, id));
        let cancelled = async {
            match &begun {
                Some(begun) => begun.order.cancelled().await,
                None => pending().await,
            }
        };
        let outcome = async {
            if [method::CLUSTER_WATCH, gateway_method::GATEWAY_WATCH, JOBS_SUBSCRIBE].contains(&&*call.method)
            {
                self.subscribe(context, watches, &call)
            } else {
                context.call(call).await
            }
        };
        tokio::select! {
            biased;
            () = cancelled => Err(Fault::new(FaultCode::Cancelled, "the call was cancelled \
                ($/cancelRequest)")),
            outcome = outcome => outcome,
        }
    }

    fn cancel(&self, params: Option<&RawValue>) -> Outcome {
        let Cancel { id } = methods::json::params(params)?;
        let id = key(id);
        self.running.lock().unwrap_or_else(PoisonError::into_inner).cancel(&id);
        methods::json::result(&Empty {})
    }

    /// Opens a subscription, whose news begin after the answer.
    fn subscribe(&self, context: &RpcContext<'_>, watches: &Mutex<Vec<Watch>>, call: &Call<'_>) -> Outcome {
        let RpcContext { shard, caller, .. } = context;
        shard.admit(caller, Cost::ONE, || context.logged(call))?;
        let row = table::lookup(&call.method, Wire::Socket)?;
        row.authorize(&shard.shared, caller)?;
        let subject = match row.name {
            JOBS_SUBSCRIBE => {
                let Behind { cursor } = methods::json::params(call.params)?;
                let service = shard.job_service(caller).under(context.base()?);
                Subject::Jobs(Box::new(Feed::new(service, &cursor)?))
            }
            gateway_method::GATEWAY_WATCH => Subject::Page(shard.services.feed.subscribe()),
            _ => Subject::Members(shard.cluster.changes().ok_or_else(|| {
                let text = "this gateway receives no membership updates: call cluster.members";
                Fault::new(FaultCode::MethodNotFound, text)
            })?),
        };
        // A notification would never learn the name of its subscription.
        if call.id.is_none() {
            return methods::json::result(&Empty {});
        }
        let (number, ends) = self.watches().open()?;
        watches.lock().unwrap_or_else(PoisonError::into_inner).push(Watch { number, ends, subject });
        methods::json::result(&Subscription { subscription: number.to_string() })
    }

    fn unsubscribe(&self, params: Option<&RawValue>) -> Outcome {
        let Subscription { subscription } = methods::json::params(params)?;
        let number = subscription.parse().ok();
        let open = number.is_some_and(|number| self.watches().close(number));
        if open {
            methods::json::result(&Empty {})
        } else {
            let text = "params: subscription: this connection has none of that name";
            Err(Fault::new(FaultCode::InvalidParams, text))
        }
    }

    pub(super) fn watches(&self) -> MutexGuard<'_, Watches> {
        self.watches.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends what would go on for ever.
    pub(super) fn leave(&self) {
        self.watches().close_all();
    }
}

/// The places that a message needs: one for each entry, but for notifications to the connection itself. These bring
/// nothing back, and a call must be taken back also while no place is free.
fn places(document: &Document<'_>) -> u32 {
    let needs = |entry: &&Result<Call<'_>, _>| match entry {
        Ok(call) => call.id.is_some() || !call.method.starts_with(OWN),
        Err(_) => true,
    };
    let entries = document.entries();
    let needed = entries.iter().filter(needs).count().max(usize::from(entries.is_empty()));
    u32::try_from(needed).expect("a batch is shorter")
}

/// An id without the freedom that JSON leaves in writing text: `"a"` and `"\u0061"` are one.
fn key(id: Id<'_>) -> String {
    match serde_json::from_str::<String>(id.get()) {
        Ok(text) => format!("\"{text}"),
        Err(_) => id.get().to_owned(),
    }
}

/// The calls that can be taken back. An id may be in use more than once; then all of them are meant.
#[derive(Debug, Default)]
struct Running {
    begun: u64,
    calls: BTreeMap<u64, (String, CancellationToken)>,
}

impl Running {
    fn begin(&mut self, id: String) -> (u64, CancellationToken) {
        self.begun += 1;
        let order = CancellationToken::new();
        self.calls.insert(self.begun, (id, order.clone()));
        (self.begun, order)
    }

    fn cancel(&self, id: &str) {
        self.calls.values().filter(|(there, _)| there == id).for_each(|(_, order)| order.cancel());
    }
}

/// A call that can be taken back until this is dropped.
struct Begun<'a> {
    running: &'a Mutex<Running>,
    number: u64,
    order: CancellationToken,
}

impl<'a> Begun<'a> {
    fn new(running: &'a Mutex<Running>, id: Id<'_>) -> Self {
        let (number, order) = running.lock().unwrap_or_else(PoisonError::into_inner).begin(key(id));
        Self { running, number, order }
    }
}

impl Drop for Begun<'_> {
    fn drop(&mut self) {
        self.running.lock().unwrap_or_else(PoisonError::into_inner).calls.remove(&self.number);
    }
}

/// The subscriptions that are open.
#[derive(Debug, Default)]
pub(super) struct Watches {
    opened: u64,
    open: BTreeMap<u64, CancellationToken>,
}

impl Watches {
    fn open(&mut self) -> Result<(u64, CancellationToken), Fault> {
        if self.open.len() >= SUBSCRIPTIONS_MAX {
            let text = format!(
                "a connection has at most {SUBSCRIPTIONS_MAX} subscriptions: end one with {UNSUBSCRIBE}"
            );
            return Err(Fault::new(FaultCode::LimitExceeded, text));
        }
        self.opened += 1;
        let ends = CancellationToken::new();
        self.open.insert(self.opened, ends.clone());
        Ok((self.opened, ends))
    }

    /// Ends one; says whether there was one.
    pub(super) fn close(&mut self, number: u64) -> bool {
        self.open.remove(&number).map(|ends| ends.cancel()).is_some()
    }

    fn close_all(&mut self) {
        std::mem::take(&mut self.open).into_values().for_each(|ends| ends.cancel());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &str) -> String {
        key(serde_json::from_str(text).expect("an id"))
    }

    #[test]
    fn an_id_is_the_same_however_its_text_is_written_and_no_number_is_a_text() {
        assert_eq!(id(r#""a""#), id(r#""\u0061""#));
        assert_ne!(id("1"), id(r#""1""#));
        assert_ne!(id("1"), id("1.0"));
        assert_ne!(id("null"), id(r#""null""#));
        assert_ne!(id(r#""""#), id(r#""\"""#));
    }

    #[test]
    fn every_call_of_an_id_is_taken_back_and_no_other() {
        let running = Mutex::<Running>::default();
        let raw = |text| serde_json::from_str::<&RawValue>(text).expect("an id");
        let [first, second, other] = ["7", "7", "8"].map(|text| Begun::new(&running, raw(text)));
        running.lock().expect("no panic").cancel("7");
        assert_eq!([&first, &second, &other].map(|it| it.order.is_cancelled()), [true, true, false]);
        drop((first, second, other));
        assert!(running.lock().expect("no panic").calls.is_empty());
    }

    #[test]
    fn a_message_needs_a_place_for_each_entry_that_works_or_is_answered() {
        let needs = |text: &str| places(&Document::read(text.as_bytes()));
        let call = r#"{"jsonrpc":"2.0","method":"infer","id":1}"#;
        let notification = r#"{"jsonrpc":"2.0","method":"infer"}"#;
        let cancel = r#"{"jsonrpc":"2.0","method":"$/cancelRequest","params":{"id":1}}"#;
        let asked_cancel = r#"{"jsonrpc":"2.0","method":"$/cancelRequest","params":{"id":1},"id":2}"#;
        assert_eq!(
            [call, notification, cancel, asked_cancel, "no JSON", "[]", "[1,2]"].map(needs),
            [1, 1, 0, 1, 1, 1, 2]
        );
        assert_eq!(needs(&format!("[{call},{cancel},{notification},1]")), 3);
        let full = vec![call; BATCH_ENTRIES_MAX].join(",");
        assert!(needs(&format!("[{full}]")) as usize <= CALLS_MAX);
    }

    #[test]
    fn subscriptions_have_a_limit_and_each_its_own_name() {
        let mut watches = Watches::default();
        let numbers: Vec<_> = (0..SUBSCRIPTIONS_MAX).map(|_| watches.open().expect("room").0).collect();
        assert_eq!(watches.open().map_err(|fault| fault.code).err(), Some(FaultCode::LimitExceeded));
        assert!(watches.close(numbers[0]) && !watches.close(numbers[0]));
        let (number, ends) = watches.open().expect("room again");
        assert!(!numbers.contains(&number) && !ends.is_cancelled());
        watches.close_all();
        assert!(ends.is_cancelled());
    }
}
