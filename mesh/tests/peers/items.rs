//! Results that come in parts.

use std::sync::atomic::Ordering::SeqCst;

use futures_util::StreamExt;
use lineside_mesh::{CallFailure, MeshConfig, Outbound};
use lineside_testing::PATIENCE;
use lineside_wire::{Empty, FaultCode, MembersResult, decode_part, method};
use tokio::time::timeout;

use super::test_cluster::{TestCluster, count_to, full_cluster, ping};

#[tokio::test]
async fn the_list_of_a_full_cluster_passes_whole_and_as_an_item() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let list = || Outbound::new(method::CLUSTER_MEMBERS, Empty {});
    let reply = gateway.mesh.call(press.destination(), list()).await.unwrap();
    let limits = MeshConfig::dialling().limits;
    assert!(limits.document_bytes_max as usize * 4 < reply.result.len(), "{} bytes", reply.result.len());
    assert_eq!(decode_part::<MembersResult>(&reply.result), Ok(full_cluster()));
    let mut items = Box::pin(gateway.mesh.call_streaming(press.destination(), list()));
    let item = items.next().await.unwrap().unwrap();
    assert_eq!(decode_part::<MembersResult>(&item.item), Ok(full_cluster()));
    assert!(items.next().await.is_none());
}

#[tokio::test]
async fn the_parts_of_a_result_come_in_order_and_then_it_ends() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    for bytes in [0, 100, 70_000] {
        let mut items = Box::pin(gateway.mesh.call_streaming(press.destination(), count_to(20, bytes)));
        for number in 0..20 {
            let item = timeout(PATIENCE, items.next()).await.expect("an item comes").unwrap().unwrap();
            assert_eq!((item.number, decode_part::<u64>(&item.item)), (number, Ok(number)));
            assert_eq!(item.payload, vec![7; bytes]);
        }
        assert!(items.next().await.is_none());
    }
    press.held.until_ended(3).await;
}

#[tokio::test]
async fn who_reads_slowly_makes_the_maker_wait() {
    const MIB: usize = 1 << 20;
    /// The stream's window, the items that may be made ahead, those being written, and the one that is being read.
    const AHEAD_MAX: u64 = 4 + 4 + 4 + 1;
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let mut items = Box::pin(gateway.mesh.call_streaming(press.destination(), count_to(60, MIB)));
    let mut read = 0;
    while let Some(item) = timeout(PATIENCE, items.next()).await.expect("an item comes") {
        assert_eq!(item.unwrap().number, read);
        read += 1;
        // A call on the same connection is not held up, and gives the maker time to run ahead if it could.
        gateway.mesh.call(press.destination(), ping()).await.unwrap();
        let ahead = press.held.made.load(SeqCst) - read;
        assert!(ahead <= AHEAD_MAX, "{ahead} items were made ahead of their reader");
    }
    assert_eq!(read, 60);
}

#[tokio::test]
async fn dropping_a_streamed_result_frees_its_maker() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    // One that waits for its reader, and one that was read up to now.
    for (bytes, read) in [(1 << 20, 1), (0, 3)] {
        let mut items = Box::pin(gateway.mesh.call_streaming(press.destination(), count_to(u64::MAX, bytes)));
        for _ in 0..read {
            timeout(PATIENCE, items.next()).await.expect("an item comes").unwrap().unwrap();
        }
        let ended = press.held.ended.load(SeqCst);
        drop(items);
        press.held.until_ended(ended + 1).await;
    }
    gateway.mesh.call(press.destination(), ping()).await.unwrap();
}

#[tokio::test]
async fn a_streamed_result_whose_peer_vanishes_is_lost() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let mut items = Box::pin(gateway.mesh.call_streaming(press.destination(), count_to(u64::MAX, 1 << 20)));
    items.next().await.unwrap().unwrap();
    press.mesh.shutdown().await;
    let lost = loop {
        // What had arrived is still read.
        match timeout(PATIENCE, items.next()).await.expect("the end comes") {
            Some(Ok(_)) => {}
            other => break other,
        }
    };
    assert!(matches!(lost, Some(Err(CallFailure::Lost { sent: true, .. }))), "{lost:?}");
    assert!(items.next().await.is_none());
    press.held.until_ended(1).await;
}

#[tokio::test]
async fn a_method_that_does_not_stream_ends_a_stream_at_once_and_a_fault_breaks_it() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let mut items = Box::pin(gateway.mesh.call_streaming(press.destination(), ping()));
    assert!(items.next().await.is_none());
    let unknown = Outbound::new("no.such", Empty {});
    let mut items = Box::pin(gateway.mesh.call_streaming(press.destination(), unknown));
    let fault = items.next().await;
    assert!(
        matches!(&fault, Some(Err(CallFailure::Fault { fault, .. })) if fault.code == FaultCode::MethodNotFound)
    );
}
