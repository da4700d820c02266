//! The order of large calls from two endpoints of one process, over real connections.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::join_all};
use lineside_mesh::{Demand, MeshConfig, Outbound, Transfer};
use lineside_wire::{Empty, Role, method};

use super::test_cluster::{Member, TestCluster};

/// Several times the largest window.
const LARGE: usize = 12 << 20;

/// A gateway with two shards, and a node.
struct Shards {
    shards: [Member; 2],
    node: Member,
    _cluster: TestCluster,
}

impl Shards {
    async fn connected() -> Self {
        let (cluster, config) = (TestCluster::new(), MeshConfig::dialling());
        let shard = |()| Member::start(cluster.identity(Role::Gateway, "door"), config.clone()).unwrap();
        let this = Self { shards: [(); 2].map(shard), node: cluster.member("press"), _cluster: cluster };
        this.echo(0, 20_000, false).await;
        this.echo(1, 20_000, false).await;
        this
    }

    async fn echo(&self, shard: usize, bytes: usize, is_line: bool) -> Arc<Transfer> {
        // A period that divides no slice, so that swapped slices show.
        let payload = Bytes::from(Vec::from_iter(0..251).repeat(bytes / 251 + 1)).slice(..bytes);
        let mut call = Outbound::new(method::INFER, Empty {});
        call.payload.push(payload.clone());
        let mut demand = Demand::default();
        (demand.bytes, demand.is_line) = (call.payload.length(), is_line);
        let transfer = Transfer::new(demand);
        let reply = self.shards[shard].mesh.call_queued(self.node.destination(), call, Arc::clone(&transfer));
        assert!(reply.await.unwrap().payload.starts_with(&payload));
        transfer
    }

    fn queued_bytes(&self) -> u64 {
        self.shards[0].mesh.addresses().links().report().links[0].queued_bytes
    }
}

#[tokio::test]
async fn calls_of_two_shards_are_delivered_in_order_and_a_part_overtakes_them() {
    let (shards, order) = (Shards::connected().await, Mutex::new(Vec::new()));
    let calls =
        [("first", 0, LARGE / 2), ("second", 1, LARGE / 3), ("third", 0, LARGE / 3), ("part", 1, LARGE / 4)];
    join_all(calls.map(async |(name, shard, bytes)| {
        let transfer = shards.echo(shard, bytes, name == "part").await;
        order.lock().unwrap().push((transfer.delivered_at().unwrap(), name));
    }))
    .await;
    let mut order = order.into_inner().unwrap();
    order.sort();
    assert_eq!(Vec::from_iter(order.iter().map(|(_, name)| *name)), ["part", "first", "second", "third"]);
}

#[tokio::test]
async fn a_call_that_is_not_polled_holds_up_no_other_and_leaves_the_queue_when_dropped() {
    let shards = Shards::connected().await;
    let mut stuck = Box::pin(shards.echo(0, LARGE, false));
    assert!(stuck.as_mut().now_or_never().is_none());
    shards.echo(1, 1 << 20, false).await;
    assert!(shards.queued_bytes() > 0);
    drop(stuck);
    assert_eq!(shards.queued_bytes(), 0);
}

#[tokio::test]
async fn a_partial_call_withholds_its_last_byte_and_completes_from_any_point() {
    let shards = Shards::connected().await;
    let payload = Bytes::from(Vec::from_iter(0..251).repeat(LARGE / 251));
    let mut call = Outbound::new(method::INFER, Empty {});
    call.payload.push(payload.clone());
    for sent_min in [0, 1, LARGE / 2, payload.len() - 1] {
        let mut partial =
            shards.shards[0].mesh.call_partial(shards.node.destination(), call.clone()).await.unwrap();
        while partial.sent() < sent_min {
            assert!(partial.forward(payload.len(), |range| payload.slice(range)).now_or_never().is_none());
            tokio::task::yield_now().await;
        }
        let mut rest = Demand::default();
        rest.bytes = payload.len() - partial.sent();
        assert!(rest.bytes > 0);
        let reply = partial.complete(call.payload.clone(), Transfer::new(rest)).await.unwrap();
        assert!(reply.payload.starts_with(&payload));
        assert_eq!(shards.queued_bytes(), 0);
    }
}
