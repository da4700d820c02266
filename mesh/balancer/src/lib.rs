//! Load balancing and failover: one call, one deadline, whichever peer responds.
//!
//! Gateways use this crate to call nodes, and `lineside-client` uses it to call gateways. Applications should depend on
//! `lineside-client`.
//!
//! ```text
//!   member list ──> Roster ──candidates──┐
//!                                        v
//!   call ──> Pool ─┬─ lease, report ──> Balancer    which peer?
//!                  ├─ failure ────────> failover    retry, or fail?
//!                  ├─ retry, hedge ───> Budget      is there budget left?
//!                  └─ attempt ────────> Transport ──QUIC──> peer
//! ```
//!
//! A gateway enters at [`Pool::infer_tracked`], after [`Pool::head_start`] for a large upload, and a client at
//! [`Pool::infer`]. Both lead to `pool/race.rs`. The [`Pool`] does the I/O and reads the clock. The [`Balancer`], the
//! [`Budget`] and the `failover` module only decide, and take the time as an argument.
//!
//! A *call* consists of one or more *attempts*, which [`Tries`] limits. Each attempt holds a [`Lease`] on
//! a *peer* and ends with an [`Outcome`]. An attempt that ran nothing is *rerouted* at once. One that may have run is
//! *retried* once, unless it belongs to a session. `failover.rs` has the full table. Dropping a future or a stream
//! cancels its call.
//!
//! # Terms
//!
//! | Term | Meaning |
//! |---|---|
//! | Peer | A node or gateway that can be called. A [`Candidate`] is its description in the member list |
//! | Slots | The number of calls that a peer can run at once |
//! | Replica | One version of a model on one node, with its own speed, health and limit on concurrent runs |
//! | Score | A call's predicted time on a peer: link, wait and run ([`Predictions`]) |
//! | Cost, slowness | The run time of a request's size, and a replica's multiple of it |
//! | Probe | A warm-up run, a bounded transfer or a call that renews an expired estimate ([`Pool::probe`]) |
//! | Demand, forecast | What a large call needs of a link, and what the link would do with it |
//! | Booking | The peer picked for a call whose payload is still arriving, which gets a [`HeadStart`] |
//! | Session | A series of calls that share state on one node |
//! | Broken | A call that may have run, but whose response is lost |
//! | Busy | The response of a peer that rejects a call for lack of capacity |
//! | Full | A peer that is at its concurrency limit, or was recently busy, stalled or silent at a timeout |
//! | Overdue | A call that has taken three times the p99 latency |
//! | Silent | A peer that has calls in flight, and has sent no *response* for so long that one is overdue |
//! | Stalled | A peer that does not even acknowledge *packets* |
//!
//! In metrics and in [`Why`], a reroute is called `moved`, a retry `repeat`, and a retry after a model failure
//! `opinion`. [`Tries`] and [`TryCounts`] count attempts, and [`Pool::ask`] sends a query.
//!
//! # Algorithms
//!
//! - **Shortest expected delay** is the default [`Policy`]: least connections, weighted by measured speed. Unlike
//!   IPVS's `sed`, it knows each model's time on each node, the request's size and the link, and adds the load that
//!   peers report from other callers. Scores within the noise tie, and an idle [`OwnNode`] wins a tie.
//! - **Round robin**, plain or weighted, uses stride scheduling. A peer accumulates no credit, and at most four strides
//!   of debt.
//! - **Power of two choices** samples peers in proportion to their throughput rather than uniformly.
//! - **Rendezvous hashing** routes sessions (unweighted, regardless of load) and affinity keys (weighted, avoiding full
//!   peers).
//! - **Outlier ejection** by consecutive failures and success rate follows Envoy, and adds latency. Peers are compared
//!   with the median rather than by standard deviation. The ejection time doubles, with jitter, and is followed by a
//!   *probation* with one call at a time, like a half-open circuit breaker.
//! - **Panic mode** begins when more than half of the peers are ejected. Unlike Envoy's, it readmits only the peers
//!   that still respond, and probes the others.
//! - **Slow start** ramps a new or returning peer up linearly from 10 %.
//! - The **retry budget**, as in Finagle and linkerd, is 10 % of the calls of the last ten seconds plus two retries per
//!   second. Reroutes are free. Backoff has full jitter.
//! - **Hedged requests**, as in *The Tail at Scale*, start at a model's p95 latency. They are opt-in per model, with a
//!   separate budget of 5 %. For any model, a call that takes three times the p99 and at least a second (twice that at
//!   a gateway) gets a second attempt from the retry budget.
//! - **Stall detection** watches QUIC acknowledgements to distinguish a dead peer from a slow model. By default it
//!   starts a second attempt after 250 ms, well before the connection times out.
//!
//! A text generation ([`Pool::generate`]) has a timeout per token instead of a deadline. It is never hedged, and
//! resumes on another peer after its last token.
//!
//! **Invariant:** this crate depends on no model format, HTTP or gossip protocol. Its only view of the cluster is the
//! member list.
//!
//! # Files
//!
//! - Which node: `balancer/choose.rs`, by the times of `balancer/score.rs`.
//! - When an avoided node is measured again; ejection: `balancer/probes.rs`; `balancer/outcomes.rs`, `balancer/outlier.rs`.
//! - Retry, stall, hedge: `failover.rs`, by the fault's `executed` in `common/wire/src/fault.rs`.

mod alarm;
mod attempt_record;
mod balancer;
mod budget;
mod call;
mod candidate;
mod failover;
mod head_start;
mod latency;
mod own_node;
mod pool;
mod roster;
#[cfg(test)]
mod testing;
mod text;
mod transit;
mod transport;

pub use alarm::Alarm;
pub use attempt_record::FailedAttempt;
pub use balancer::{
    Balancer, Balancing, EjectionReason, FailingModel, Lease, NoLease, Outcome, Panic, PeerStatistics, Policy,
};
pub use budget::{Budget, TryCounts, Why};
pub use call::{CallError, InferCall, InferReply};
pub use candidate::{Candidate, Served, Serves, Wanted};
pub use head_start::HeadStart;
pub use lineside_mesh::{LinkReport, LinkStatistics};
pub use own_node::OwnNode;
pub use pool::{AskError, Pool, Tries};
pub use roster::{Roster, standing};
pub use text::{TextCall, TextStream};
pub use transit::{Predictions, Transit};
pub use transport::Transport;
