//! Calls a set of peers as if they were one, with failover within a single deadline.
//!
//! The [`Balancer`], the [`Budget`] and each call's [`History`] make the decisions. The pool drives them with a clock
//! and a transport. A gateway has one pool of nodes per shard (thread), and a client has one pool of gateways.

mod ask;
mod in_flight;
mod link_watch;
mod probe;
mod race;
#[cfg(test)]
mod tests;
mod text;

use std::{num::NonZeroU8, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use lineside_mesh::{CallFailure, Demand, Destination, Forecast, Mesh, Outbound, Reply};
use lineside_wire::{
    Empty, InferParams, LoadReport, ModelName, NodeId, Parameter, RunReport, decode_part, duration::micros,
    method,
};
use tokio::time::Instant;

use crate::{
    Balancer, Budget, Outcome, TryCounts, Wanted,
    balancer::{CallShape, Lease, NoLease, SizeClass},
    call::{CallError, InferCall, InferReply},
    failover::{ATTEMPTS_MAX, History},
    head_start::HeadStart,
    own_node::OwnNode,
    transit::Transit,
    transport::Transport,
};

pub use ask::AskError;

/// How long a call keeps waiting after its deadline. The peer times out at the same moment, and its error states
/// whether the model ran. This covers a round trip and a thread wakeup on a fully loaded machine.
const DEADLINE_GRACE: Duration = Duration::from_millis(20);

/// The default stall timeout. On a LAN a live peer acknowledges within milliseconds, so this tolerates several
/// consecutive lost packets.
const STALL_AFTER: Duration = Duration::from_millis(250);

/// The lower bound of the stall timeout. QUIC may delay an acknowledgement by 25 ms, and a fully loaded machine takes
/// as long to wake a thread.
const STALL_AFTER_MIN: Duration = Duration::from_millis(50);

/// The percentile of a model's latency after which a call is hedged.
const HEDGE_PERCENTILE: u64 = 95;

/// Sends calls to the peers of a balancer, with retries and failover.
#[derive(Clone, Debug)]
pub struct Pool<T> {
    transport: T,
    balancer: Arc<Balancer>,
    budget: Arc<Budget>,
    tries: Arc<Tries>,
    own_node: Option<Arc<dyn OwnNode>>,
}

/// The retry policy: how many attempts a call may make, and when a second one starts before the first has failed.
///
/// All attempts share the call's deadline. Retries of calls that may have run are also limited by a retry budget of
/// 10 % of recent calls, plus two per second.
#[derive(Clone, Debug)]
pub struct Tries {
    /// The most attempts per call, including the first. The default is 3, and 1 disables failover.
    ///
    /// A peer that is unreachable, lacks the model or has too little memory does not count, as far as the retry budget
    /// allows. Regardless of this limit, an inference is not retried after two attempts that may have run the model.
    pub attempts_max: NonZeroU8,
    /// How long a peer may leave a call's packets unacknowledged before the call is also sent to another peer. A slow
    /// model does not trigger this, because its peer still acknowledges packets.
    ///
    /// The default is 250 ms. Values below 50 ms count as 50 ms, since a live peer may take that long. `None` disables
    /// stall detection, and leaves it to QUIC to detect a dead peer.
    pub stall_after: Option<Duration>,
    /// The models whose calls are hedged. Empty by default.
    ///
    /// A call that exceeds the 95th percentile of its model's latency is also sent to another peer, and the first
    /// response wins. At most one call in twenty is hedged, so the lower tail latency costs at most 5 % more work.
    /// Calls of a session are never hedged.
    pub hedge: Vec<ModelName>,
}

impl Default for Tries {
    fn default() -> Self {
        Self { attempts_max: ATTEMPTS_MAX, stall_after: Some(STALL_AFTER), hedge: Vec::new() }
    }
}

impl Tries {
    /// Returns the delay after which `call` is hedged, if it is.
    fn hedge_delay(&self, call: &InferCall, balancer: &Balancer) -> Option<Duration> {
        let model = &call.params.model;
        let is_hedged = self.hedge.contains(model) && call.context.session.is_none();
        if is_hedged { balancer.model_latency(model, HEDGE_PERCENTILE) } else { None }
    }
}

impl Pool<Mesh> {
    /// Names [`Self::infer`], so that other crates link to this crate's instance and compile none. Nothing calls this.
    pub fn instantiate() {
        std::hint::black_box(
            Self::infer as for<'a> fn(&'a Self, &'a InferCall, _, Option<&'a Transit>) -> BoxFuture<'a, _>,
        );
    }

    /// Picks the peer for a call whose payload is still arriving. Of the `predicted` payload, only the length counts.
    ///
    /// Returns `None` if the call is small, or no peer can take it now.
    #[must_use]
    pub fn head_start(&self, predicted: InferCall, transit: &Transit) -> Option<HeadStart> {
        let now = Instant::now();
        let demand = self.demand(&predicted, transit.caller, now);
        let history = History::new(&predicted.context, self.tries.attempts_max);
        let lease = self.with_call_shape(&predicted, Some(&*demand?), now, |shape| {
            self.lease(&predicted, &history, false, CallShape { is_booking: true, ..shape }, now).ok()
        })?;
        let booking = self.balancer.book(&lease)?;
        let is_remote = self.own_node.as_ref().is_none_or(|own| own.node() != booking.to.node);
        Some(HeadStart::new(predicted, booking, is_remote.then(|| self.transport.clone())))
    }
}

impl<T: Transport> Pool<T> {
    /// Creates a pool of the balancer's candidates.
    ///
    /// The pools of one process share a balancer and a budget, so that each accounts for the others' calls.
    pub fn new(transport: T, balancer: Arc<Balancer>, budget: Arc<Budget>) -> Self {
        Self { transport, balancer, budget, tries: Arc::default(), own_node: None }
    }

    /// Sets the in-process node. Calls to it bypass the network, and it wins a tie while it can run a call at once.
    #[must_use]
    pub fn with_own_node(mut self, own_node: Option<Arc<dyn OwnNode>>) -> Self {
        self.own_node = own_node;
        self
    }

    /// Sets the retry policy.
    #[must_use]
    pub fn with_tries(mut self, tries: Tries) -> Self {
        self.tries = Arc::new(tries);
        self
    }

    /// Returns the balancer.
    #[must_use]
    pub const fn balancer(&self) -> &Arc<Balancer> {
        &self.balancer
    }

    /// Returns the transport.
    #[must_use]
    pub const fn transport(&self) -> &T {
        &self.transport
    }

    /// Returns the attempt counters of all pools that share this pool's budget.
    #[must_use]
    pub fn counts(&self) -> TryCounts {
        self.budget.counts()
    }

    /// Runs one inference, failing over to other peers within the call's deadline. `tries` replaces the pool's retry
    /// policy, and `transit` gets the call's network times.
    ///
    /// Dropping the future cancels the call, also at the peer.
    ///
    /// # Errors
    /// No attempt succeeded in time. The error indicates why, and whether the model may have run.
    #[inline(never)]
    pub fn infer<'a>(
        &'a self,
        call: &'a InferCall,
        tries: Option<Arc<Tries>>,
        transit: Option<&'a Transit>,
    ) -> BoxFuture<'a, Result<InferReply, CallError>> {
        Box::pin(race::run(self, tries.unwrap_or_else(|| Arc::clone(&self.tries)), call, transit))
    }

    /// Leases an untried peer for the next attempt. With `may_reuse_peer`, falls back to a tried one if no other is
    /// left.
    fn lease(
        &self,
        call: &InferCall,
        history: &History,
        may_reuse_peer: bool,
        shape: CallShape<'_>,
        now: Instant,
    ) -> Result<Lease, NoLease> {
        if history.is_exhausted() {
            return Err(NoLease::Exhausted);
        }
        let wanted = Wanted::Model(&call.params.model, call.params.version);
        let (is_rerouted, was_too_large) = (history.saw_unavailable(), history.saw_too_large());
        let (shape, now) = (CallShape { is_rerouted, was_too_large, ..shape }, now.into_std());
        if let Some(session) = &call.context.session {
            return self.balancer.lease_owner(session, wanted, history.tried(), shape, now);
        }
        let is_idle = |own: &&Arc<dyn OwnNode>| own.is_idle(&call.params.model, call.params.version);
        let idle_local = || self.own_node.as_ref().filter(is_idle).map(|own| own.node());
        let leased = if call.context.is_line() {
            self.balancer.lease_for_line(idle_local(), wanted, history.tried(), shape, now)
        } else if history.saw_busy() && !may_reuse_peer {
            self.balancer.lease_not_full(wanted, history.tried(), shape, now)
        } else {
            let affinity = call.context.affinity.as_deref();
            self.balancer.lease_preferring_local(idle_local, affinity, wanted, history.tried(), shape, now)
        };
        match leased {
            Err(NoLease::Exhausted) if may_reuse_peer => {
                self.balancer.lease_preferring_local(|| None, None, wanted, &[], shape, now)
            }
            result => result,
        }
    }

    /// Waits until a peer responds. Its failure is that of an attempt that was never sent.
    ///
    /// A connection to a dead peer looks open until it is used. Without the ping, two nodes that died unnoticed would use
    /// up the call's runs.
    async fn ping(&self, to: Destination) -> Result<(), CallFailure> {
        match self.transport.call(to, Outbound::new(method::PING, Empty {})).await {
            Ok(_) | Err(CallFailure::Fault { .. } | CallFailure::Invalid { .. }) => Ok(()),
            Err(CallFailure::Lost { node, died, reason, .. }) => {
                Err(CallFailure::Lost { node, sent: false, died, reason })
            }
            Err(unreachable @ CallFailure::Unreachable { .. }) => Err(unreachable),
        }
    }

    /// Takes a retry from the budget if a reroute would exceed the limit on attempts. Returns whether it may begin.
    fn try_reroute(&self, history: &History) -> bool {
        let is_allowed = !history.is_beyond_limit() || self.budget.withdraw_retry(Instant::now().into_std());
        if !is_allowed {
            self.budget.counters().refused.increment();
        }
        is_allowed
    }

    /// Returns the sizes of a request and of its expected response, or `None` if both are small.
    fn sizes_on_link(&self, model: &ModelName, bytes: usize) -> Option<Demand> {
        let mut demand = Demand::default();
        (demand.bytes, demand.response_bytes) = (bytes, self.balancer.response_bytes(model, bytes));
        (demand.has_large_payload() || demand.has_large_response()).then_some(demand)
    }

    /// Returns what a call needs of a link, or `None` if it is small.
    fn demand(&self, call: &InferCall, caller: u64, now: Instant) -> Option<Box<Demand>> {
        let model = &call.params.model;
        let mut demand = self.sizes_on_link(model, call.payload.length())?;
        let left = call.deadline - now;
        // The model needs time too. If that is most of the timeout, it is for the node to reject the call.
        let mut allowed =
            left.saturating_sub(self.balancer.model_latency(model, 50).unwrap_or_default()).max(left / 2);
        // A route keeps the rest of the time for its targets.
        if let Some(Parameter::Integer(us)) = call.params.parameters.get(InferParams::QUEUE_TIMEOUT) {
            allowed = allowed.min(Duration::from_micros(us.cast_unsigned()));
        }
        (demand.caller, demand.is_line, demand.deadline) =
            (caller, call.context.is_line(), Some(now + allowed));
        Some(Box::new(demand))
    }

    /// Calls `pick` with the shape of `call`.
    fn with_call_shape<R>(
        &self,
        call: &InferCall,
        demand: Option<&Demand>,
        now: Instant,
        pick: impl FnOnce(CallShape<'_>) -> R,
    ) -> R {
        self.with_shape(call.payload.length(), demand, Some(call.deadline.into_std()), now, pick)
    }

    /// Calls `pick` with the shape of a call of `bytes`, which borrows the forecasts of the links.
    fn with_shape<R>(
        &self,
        bytes: usize,
        demand: Option<&Demand>,
        deadline: Option<std::time::Instant>,
        now: Instant,
        pick: impl FnOnce(CallShape<'_>) -> R,
    ) -> R {
        let time_left = deadline.map(|deadline| deadline.saturating_duration_since(now.into_std()));
        let shape = CallShape { size: SizeClass::of(bytes), time_left, ..CallShape::default() };
        let Some(demand) = demand else { return pick(shape) };
        let own = self.own_node.as_ref().map(|own| own.node());
        let forecast = |node| {
            let link = (own != Some(node)).then(|| self.transport.link(node)).flatten();
            link.map_or_else(Forecast::default, |link| link.forecast(demand, now))
        };
        pick(CallShape { links: Some(&forecast), ..shape })
    }

    fn report(&self, lease: Lease, outcome: Outcome) {
        self.balancer.report(lease, outcome, Instant::now().into_std());
    }
}

fn destination(lease: &Lease) -> Destination {
    Destination { node: lease.node(), address: lease.address() }
}

/// Decodes a response. The error describes the protocol violation.
fn decode_reply(reply: Reply, node: NodeId) -> Result<InferReply, String> {
    // A response without a report gets one with no slots, which `own_load` ignores.
    let placeholder = || RunReport {
        node,
        load: LoadReport::default(),
        queue_us: 0,
        model_load_us: 0,
        run_us: 0,
        attempts: 1,
        batch: 1,
    };
    let result = decode_part(&reply.result).map_err(|fault| fault.message)?;
    Ok(InferReply { result, payload: reply.payload, report: reply.report.unwrap_or_else(placeholder) })
}

/// Returns the peer's own load, as opposed to that of a node behind a gateway.
fn own_load(report: &RunReport, peer: NodeId) -> Option<LoadReport> {
    // Every node has a slot, so a report without any is a placeholder.
    (report.node == peer && report.load.slots > 0).then_some(report.load)
}
