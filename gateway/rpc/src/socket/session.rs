//! The state that the messages of one WebSocket share: the client, call permits, running calls and subscriptions.

use std::{
    collections::BTreeMap,
    future::{pending, ready},
    sync::Arc,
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
use parking_lot::{Mutex, MutexGuard};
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
    handler::Wire,
    jsonrpc::{self, Call, Document, Id, Outcome},
    methods::{
        self,
        json::RpcContext,
        table::{self, JOBS_SUBSCRIBE},
    },
    services::Shard,
};

/// The maximum number of concurrent calls per connection, beyond which reading pauses. It equals the batch size limit,
/// so that every batch eventually gets its permits.
const CALLS_MAX: usize = BATCH_ENTRIES_MAX;

/// The maximum number of subscriptions per connection. There are only three subjects, so more than a few are a mistake.
const SUBSCRIPTIONS_MAX: usize = 8;

/// Ends a subscription.
const UNSUBSCRIBE: &str = "$/unsubscribe";

/// The prefix of methods that control the connection itself.
const CONTROL_PREFIX: &str = "$/";

/// The client's identity and options, from the handshake request.
pub(super) struct SocketClient {
    pub(super) shard: Arc<Shard>,
    /// The `X-Request-Id` of the handshake.
    pub(super) id: String,
    /// The client's own `X-Request-Id`, if `id` replaces it.
    pub(super) replaced_id: Option<String>,
    pub(super) origin: Origin,
    /// The headers that identify the caller and its proxy.
    pub(super) auth_headers: HeaderMap,
    /// The timeout of each call, if the handshake set one.
    pub(super) timeout: Option<Duration>,
    pub(super) traceparent: Option<String>,
    pub(super) affinity: Option<String>,
}

/// The shared state of one connection.
pub(super) struct Session {
    pub(super) client: SocketClient,
    pub(super) outbox: Outbox,
    permits: Semaphore,
    running: Mutex<RunningCalls>,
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
struct SubscribeParams {
    cursor: String,
}

impl Session {
    pub(super) fn new(client: SocketClient, outbox: Outbox) -> Self {
        let permits = Semaphore::new(CALLS_MAX);
        Self { client, outbox, permits, running: Mutex::default(), watches: Mutex::default() }
    }

    /// Handles one message. `admitted` fires when its calls have their permits and can be cancelled.
    ///
    /// This also serves the message's subscriptions, after the response that contains their ids.
    pub(super) async fn respond(
        self: Arc<Self>,
        text: Bytes,
        reservation: Reservation,
        admitted: oneshot::Sender<()>,
    ) {
        let SocketClient { shard, timeout, traceparent, affinity, .. } = &self.client;
        let (bytes, document) = (text.len() as u64, Document::read_in_pool(text).await);
        let Ok(permits) = self.permits.acquire_many(permits_needed(&document)).await else { return };
        // A shard has one thread, so the reader resumes only when this task yields, with every call's id registered.
        let _sent = admitted.send(());
        let caller = match self.caller() {
            Ok(caller) => caller,
            Err(fault) => return self.reject(document, &fault).await,
        };
        let entries = document.entries().len();
        let caller = if entries > 1 { caller.in_batch(0) } else { caller };
        let mut context = RpcContext::new(shard, &caller, Wire::Socket, Instant::now(), entries);
        context.headers = Some(&self.client.auth_headers);
        (context.timeout, context.traceparent, context.affinity) =
            (*timeout, traceparent.clone(), affinity.clone());
        context.id.clone_from(&self.client.id);
        context.replaced_id.clone_from(&self.client.replaced_id);
        context.items = Some(self.outbox.clone());
        let logged = || {
            LoggedRequest::new(context.id.clone(), endpoints::RPC_SOCKET, context.arrived)
                .with_ids(context.replaced_id.clone(), traceparent.as_deref())
        };
        let limit_fault = shard.admit(&caller, Cost::of_bytes(bytes), logged).err();
        let watches = Mutex::default();
        let retry_after = || shard.shared.limits.retry_after(&caller);
        methods::json::count_invalid(&shard.shared, Some(&caller), &document);
        let run = |call| self.call(&context, limit_fault.as_ref(), &watches, call);
        let response = document
            .answer_limited(
                |call| methods::json::count_call(&shard.shared, Some(&caller), call, run),
                retry_after,
            )
            .await;
        // Release the message's memory first, so that the response can reserve it.
        drop(reservation);
        if let Some(json) = response {
            let out = match context.reserve_response(json.len()) {
                Ok(reservation) => Out::Text(json, Some(reservation)),
                Err(fault) => Out::Text(jsonrpc::refused(fault), None),
            };
            if self.outbox.send(out).await.is_err() {
                return;
            }
        }
        drop((permits, context));
        let watches: Vec<Watch> = watches.into_inner();
        join_all(watches.into_iter().map(|watch| self.watch(watch))).await;
    }

    /// Authenticates the client again.
    ///
    /// # Errors
    /// The client's key has been revoked or has expired since the handshake.
    pub(super) fn caller(&self) -> Result<Caller, Fault> {
        let SocketClient { shard, origin, auth_headers, .. } = &self.client;
        let caller = shard.shared.auth.caller(origin, auth_headers);
        caller.map_err(|rejection| Fault::new(FaultCode::PermissionDenied, rejection.message()))
    }

    async fn reject(&self, document: Document, fault: &Fault) {
        let shared = &self.client.shard.shared;
        methods::json::count_invalid(shared, None, &document);
        let reject = |call| methods::json::count_call(shared, None, call, |_| ready(Err(fault.clone())));
        if let Some(json) = document.answer(reject).await {
            // Fails only if the connection has closed.
            drop(self.outbox.send(Out::Text(json, None)).await);
        }
    }

    async fn call(
        &self,
        context: &RpcContext<'_>,
        limit_fault: Option<&Fault>,
        watches: &Mutex<Vec<Watch>>,
        call: Call,
    ) -> Outcome {
        match &*call.method {
            method::CANCEL => return self.cancel(call.params.as_deref()),
            UNSUBSCRIBE => return self.unsubscribe(call.params.as_deref()),
            _ => {}
        }
        if let Some(fault) = limit_fault {
            return Err(fault.clone());
        }
        let guard = call.id.as_deref().map(|id| CallGuard::new(&self.running, id));
        let cancelled = async {
            match &guard {
                Some(guard) => guard.token.cancelled().await,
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

    fn cancel(&self, params: Option<&[u8]>) -> Outcome {
        let Cancel { id } = jsonrpc::params(params)?;
        let id = key(id);
        self.running.lock().cancel(&id);
        methods::json::result(&Empty {})
    }

    /// Opens a subscription, whose updates start after the response.
    fn subscribe(&self, context: &RpcContext<'_>, watches: &Mutex<Vec<Watch>>, call: &Call) -> Outcome {
        let RpcContext { shard, caller, .. } = context;
        shard.admit(caller, Cost::ONE, || context.logged(call))?;
        let row = table::lookup(&call.method, Wire::Socket)?;
        row.authorize(&shard.shared, caller)?;
        let subject = match row.name {
            JOBS_SUBSCRIBE => {
                let SubscribeParams { cursor } = jsonrpc::params(call.params.as_deref())?;
                let service = shard.job_service(caller).under(context.base()?);
                Subject::Jobs(Box::new(Feed::new(service, &cursor)?))
            }
            gateway_method::GATEWAY_WATCH => Subject::WebUi(shard.services.feed.subscribe()),
            _ => Subject::Members(shard.cluster.changes().ok_or_else(|| {
                let text = "this gateway receives no membership updates: call cluster.members";
                Fault::new(FaultCode::MethodNotFound, text)
            })?),
        };
        // A notification has no response to carry the subscription's id.
        if call.id.is_none() {
            return methods::json::result(&Empty {});
        }
        let (number, cancellation) = self.watches().open()?;
        watches.lock().push(Watch { number, cancellation, subject });
        methods::json::result(&Subscription { subscription: number.to_string() })
    }

    fn unsubscribe(&self, params: Option<&[u8]>) -> Outcome {
        let Subscription { subscription } = jsonrpc::params(params)?;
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
        self.watches.lock()
    }

    /// Ends all subscriptions, which would otherwise never drain.
    pub(super) fn close_subscriptions(&self) {
        self.watches().close_all();
    }
}

/// Returns the permits that a message needs: one per entry, except for control notifications. These have no response,
/// and cancellation must work even when no permit is free.
fn permits_needed(document: &Document) -> u32 {
    let needs = |entry: &&Result<Call, _>| match entry {
        Ok(call) => call.id.is_some() || !call.method.starts_with(CONTROL_PREFIX),
        Err(_) => true,
    };
    let entries = document.entries();
    let needed = entries.iter().filter(needs).count().max(usize::from(entries.is_empty()));
    u32::try_from(needed).expect("a batch is shorter")
}

/// Normalises an id's JSON escapes, so that `"a"` and `"\u0061"` are equal.
fn key(id: Id<'_>) -> String {
    match serde_json::from_str::<String>(id.get()) {
        Ok(text) => format!("\"{text}"),
        Err(_) => id.get().to_owned(),
    }
}

/// The calls that can be cancelled. If several share an id, cancelling it affects all of them.
#[derive(Debug, Default)]
struct RunningCalls {
    last_number: u64,
    calls: BTreeMap<u64, (String, CancellationToken)>,
}

impl RunningCalls {
    fn register(&mut self, id: String) -> (u64, CancellationToken) {
        self.last_number += 1;
        let token = CancellationToken::new();
        self.calls.insert(self.last_number, (id, token.clone()));
        (self.last_number, token)
    }

    fn cancel(&self, id: &str) {
        self.calls.values().filter(|(other, _)| other == id).for_each(|(_, token)| token.cancel());
    }
}

/// Keeps a call registered for cancellation until it is dropped.
struct CallGuard<'a> {
    running: &'a Mutex<RunningCalls>,
    number: u64,
    token: CancellationToken,
}

impl<'a> CallGuard<'a> {
    fn new(running: &'a Mutex<RunningCalls>, id: Id<'_>) -> Self {
        let (number, token) = running.lock().register(key(id));
        Self { running, number, token }
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.running.lock().calls.remove(&self.number);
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
        let cancellation = CancellationToken::new();
        self.open.insert(self.opened, cancellation.clone());
        Ok((self.opened, cancellation))
    }

    /// Ends a subscription, and returns whether it existed.
    pub(super) fn close(&mut self, number: u64) -> bool {
        self.open.remove(&number).map(|cancellation| cancellation.cancel()).is_some()
    }

    fn close_all(&mut self) {
        std::mem::take(&mut self.open).into_values().for_each(|cancellation| cancellation.cancel());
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
        let running = Mutex::<RunningCalls>::default();
        let raw = |text| serde_json::from_str::<&RawValue>(text).expect("an id");
        let [first, second, other] = ["7", "7", "8"].map(|text| CallGuard::new(&running, raw(text)));
        running.lock().cancel("7");
        assert_eq!([&first, &second, &other].map(|it| it.token.is_cancelled()), [true, true, false]);
        drop((first, second, other));
        assert!(running.lock().calls.is_empty());
    }

    #[test]
    fn a_message_needs_a_place_for_each_entry_that_works_or_is_answered() {
        let needs = |text: &str| permits_needed(&Document::read(&text.to_owned().into()));
        let call = r#"{"jsonrpc":"2.0","method":"infer","id":1}"#;
        let notification = r#"{"jsonrpc":"2.0","method":"infer"}"#;
        let cancel = r#"{"jsonrpc":"2.0","method":"$/cancelRequest","params":{"id":1}}"#;
        let cancel_with_id = r#"{"jsonrpc":"2.0","method":"$/cancelRequest","params":{"id":1},"id":2}"#;
        assert_eq!(
            [call, notification, cancel, cancel_with_id, "no JSON", "[]", "[1,2]"].map(needs),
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
        let (number, cancellation) = watches.open().expect("room again");
        assert!(!numbers.contains(&number) && !cancellation.is_cancelled());
        watches.close_all();
        assert!(cancellation.is_cancelled());
    }
}
