//! The node of the gateway's own process: first while it is idle, and a peer like the others in all else.

use std::sync::atomic::AtomicBool;

use futures_util::{FutureExt as _, future::BoxFuture};
use lineside_wire::{CallContext, ModelName, ModelVersion};

use super::*;
use crate::OwnNode;

/// The press, in this process: it behaves as the network's press does, and nobody sends it anything.
struct Here {
    network: Arc<Network>,
    is_idle: AtomicBool,
    takes_calls: AtomicBool,
}

impl std::fmt::Debug for Here {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Here")
    }
}

impl OwnNode for Here {
    fn node(&self) -> NodeId {
        id("press")
    }

    fn is_idle(&self, _: &ModelName, _: Option<ModelVersion>) -> bool {
        self.is_idle.load(Relaxed)
    }

    fn infer(
        &self,
        params: &InferParams,
        payload: &PayloadBuilder,
        context: &CallContext,
    ) -> Option<BoxFuture<'static, Result<InferReply, CallFailure>>> {
        if !self.takes_calls.load(Relaxed) {
            return None;
        }
        let (params, payload, context) = (params.clone(), payload.clone(), context.clone());
        let network = Arc::clone(&self.network);
        let answer = async move {
            let to = Destination { node: id("press"), address: candidate("press").address };
            let call = Outbound { method: method::INFER, context, params, payload };
            let reply = network.call(to, call).await?;
            Ok(decode_reply(reply, id("press")).expect("an answer"))
        };
        Some(answer.boxed())
    }
}

impl Fixture {
    /// The same, and the press is in this process.
    fn with_press_here<const N: usize>(nodes: [(&str, Manner); N]) -> (Self, Arc<Here>) {
        let Self { pool, network } = Self::with(nodes);
        // What is asked of it over the network is told apart by this network's own list.
        let here = Arc::new(Here {
            network: Arc::new(Network::default()),
            is_idle: AtomicBool::new(true),
            takes_calls: AtomicBool::new(true),
        });
        here.network.set("press", nodes.iter().find(|(name, _)| *name == "press").unwrap().1);
        let pool = Arc::into_inner(pool).unwrap().with_own_node(Some(Arc::clone(&here) as _));
        (Self { pool: Arc::new(pool), network }, here)
    }
}

impl Here {
    fn asked(&self) -> usize {
        self.network.seen.lock().unwrap().len()
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_stays_in_the_process_while_that_has_an_idle_session() {
    let (fixture, here) = Fixture::with_press_here([("press", QUICK), ("weld", QUICK), ("saw", QUICK)]);
    for _ in 0..10 {
        let reply = fixture.send().await.unwrap();
        assert_eq!((reply.report.node, reply.report.attempts), (id("press"), 1));
    }
    assert_eq!((here.asked(), fixture.asked().len()), (10, 0));
    let statistics = fixture.pool.balancer().statistics(Instant::now().into_std());
    assert_eq!((statistics[&id("press")].calls, fixture.in_flight()), (10, 0));
    here.is_idle.store(false, Relaxed);
    let replies = futures_util::future::join_all((0..9).map(|_| fixture.send())).await;
    let here_too = replies.iter().filter(|reply| reply.as_ref().unwrap().report.node == id("press")).count();
    assert_eq!((here_too, here.asked(), fixture.asked().len()), (3, 13, 6), "its share, as any other node");
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_not_taken_here_goes_over_the_network() {
    let (fixture, here) = Fixture::with_press_here([("press", QUICK)]);
    here.takes_calls.store(false, Relaxed);
    assert_eq!(fixture.send().await.unwrap().report.node, id("press"));
    assert_eq!((here.asked(), fixture.asked()), (0, vec![id("press")]));
}

#[tokio::test(start_paused = true)]
async fn what_fails_here_is_tried_elsewhere_as_from_any_node() {
    let ways = [
        (Manner::Fails(FaultCode::Busy), Duration::ZERO),
        (Manner::Fails(FaultCode::Draining), Duration::ZERO),
        (Manner::Breaks(Duration::from_millis(1)), Duration::from_millis(20)),
        (Manner::ModelFails(Duration::from_millis(1)), Duration::from_millis(10)),
        // A hanging model is found by its time: there is no connection that could fall silent.
        (Manner::Silent, Duration::from_secs(1)),
        (STALLED, Duration::from_secs(1)),
    ];
    for (press, within) in ways {
        let (fixture, here) = Fixture::with_press_here([("press", QUICK), ("weld", QUICK)]);
        here.is_idle.store(false, Relaxed);
        for _ in 0..10 {
            fixture.send().await.unwrap();
        }
        here.is_idle.store(true, Relaxed);
        here.network.set("press", press);
        let begun = Instant::now();
        let reply = fixture.send().await.unwrap();
        assert_eq!((reply.report.node, reply.report.attempts), (id("weld"), 2), "{press:?}");
        let took = begun.elapsed();
        assert!(took <= within + Duration::from_millis(15), "{press:?}: {took:?}");
        assert_eq!((fixture.in_flight(), here.network.open.load(Relaxed)), (0, 0), "{press:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn another_node_is_better_than_a_slow_one_here() {
    let (fixture, here) = Fixture::with_press_here([("press", QUICK), ("weld", QUICK), ("saw", QUICK)]);
    let now = Instant::now().into_std();
    let of = |name: &str, call_us| {
        let load = LoadReport { running: 0, queued: 0, slots: 2, limit: 0, call_us };
        Candidate { load: Some(load), ..candidate(name) }
    };
    fixture.pool.balancer().update(vec![of("press", 50_000), of("weld", 5_000), of("saw", 5_000)], now);
    assert_ne!(fixture.send().await.unwrap().report.node, id("press"));
    assert_eq!(here.asked(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_call_here_is_cancelled_with_its_caller_and_at_its_deadline() {
    let (fixture, here) = Fixture::with_press_here([("press", Manner::Silent)]);
    assert!(tokio::time::timeout(Duration::from_millis(50), fixture.send()).await.is_err());
    assert_eq!((fixture.in_flight(), here.network.open.load(Relaxed)), (0, 0));
    let error = fixture.pool.infer(&call(Duration::from_secs(1)), None, None).await.unwrap_err();
    assert!(matches!(error, CallError::Late { attempts: 1, executed: Executed::Maybe }), "{error:?}");
    assert_eq!((fixture.in_flight(), here.network.open.load(Relaxed)), (0, 0));
}
