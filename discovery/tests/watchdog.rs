//! A gossip thread that is stuck is seen, and one that is well is left alone.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use lineside_discovery::{BoxFuture, Carrier, Discovery, GreetError};
use lineside_testing::{PATIENCE, eventually_blocking};
use lineside_wire::{MemberState, NodeId};
use tokio::{
    runtime,
    time::{Instant, pause, timeout},
};

use crate::test_cluster::{Start, TestCluster, address, node, state};

/// A carrier that keeps the gossip thread, as a lock that is never given back would.
#[derive(Default)]
struct Trap {
    is_open: Mutex<bool>,
    opened: Condvar,
    caught: AtomicBool,
}

impl Trap {
    fn open(&self) {
        *self.is_open.lock().unwrap() = true;
        self.opened.notify_all();
    }
}

impl Carrier for Trap {
    fn send(&self, _: NodeId, _: SocketAddr, _: Bytes) {}

    fn greet(
        &self,
        _: SocketAddr,
        _: Option<NodeId>,
    ) -> BoxFuture<'static, Result<Option<MemberState>, GreetError>> {
        let mut is_open = self.is_open.lock().unwrap();
        self.caught.store(true, Ordering::SeqCst);
        while !*is_open {
            is_open = self.opened.wait(is_open).unwrap();
        }
        Box::pin(async { Err(GreetError::Failed("nobody".to_owned())) })
    }

    fn fetch(&self, _: NodeId, _: SocketAddr) -> BoxFuture<'static, io::Result<MemberState>> {
        Box::pin(std::future::pending())
    }
}

/// Starts a member, and waits until its gossip thread is in the trap.
fn trapped(cluster: &TestCluster) -> (Discovery, Arc<Trap>) {
    let trap = Arc::new(Trap::default());
    let opened = Discovery::open(cluster.config(1, Start { seeds: &[2], ..Start::default() })).unwrap();
    let carrier: Arc<dyn Carrier> = Arc::clone(&trap) as _;
    let discovery = opened.start(MemberState { address: address(1), ..state(1, 1) }, carrier).unwrap();
    eventually_blocking("the thread is caught", || trap.caught.load(Ordering::SeqCst));
    (discovery, trap)
}

/// Returns how long `work` takes on a paused clock.
fn virtual_time_of(work: impl Future<Output = ()>) -> Duration {
    let runtime = runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let begin = Instant::now();
        timeout(PATIENCE, work).await.expect("it ends");
        begin.elapsed()
    })
}

#[test]
fn a_thread_that_is_stuck_is_seen() {
    let cluster = TestCluster::new();
    let (discovery, trap) = trapped(&cluster);
    let took = virtual_time_of(async {
        discovery.stuck().await;
        assert!(Duration::from_secs(4) < discovery.last_turn());
    });
    assert_eq!(took.as_secs(), 5);
    // What it waited for comes after all, and it goes on.
    trap.open();
    eventually_blocking("it turns again", || {
        0 < discovery.counters().dials_failed && discovery.last_turn() <= Duration::from_secs(1)
    });
}

#[test]
fn a_thread_that_is_stuck_blocks_neither_packets_nor_leaving() {
    let cluster = TestCluster::new();
    let (discovery, trap) = trapped(&cluster);
    for _ in 0..2_000 {
        discovery.packet(node(9), Bytes::from_static(b"nonsense"));
    }
    assert!(0 < discovery.counters().dropped);
    assert!(virtual_time_of(discovery.leave()) < Duration::from_secs(3));
    trap.open();
}

#[tokio::test]
async fn a_thread_that_is_well_is_left_alone_also_after_it_has_left() {
    let cluster = TestCluster::new();
    let member = cluster.start(1, Start::default());
    let stuck = timeout(Duration::from_secs(7), member.discovery.stuck()).await;
    assert!(stuck.is_err(), "it had nothing to do, and turned all the same");
    let discovery = member.discovery.clone();
    member.leave().await;
    pause();
    let stuck = timeout(Duration::from_secs(7), discovery.stuck()).await;
    assert!(stuck.is_err(), "it has left in good order");
}
