//! Streams that carry raw bytes.

use std::{io::ErrorKind, sync::atomic::Ordering::SeqCst};

use bytes::Bytes;
use lineside_mesh::{CallFailure, Outbound, Tunnel, testing::Seen};
use lineside_testing::PATIENCE;
use lineside_wire::{Empty, FaultCode, Role, method};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, split},
    time::timeout,
};

use super::test_cluster::{Far, Member, TestCluster, hold, infer, ping};

async fn tunnel(from: &Member, to: &Member, far: Far) -> Tunnel {
    let call = Outbound::new(method::JOBS_ENGINE_CONNECT, far);
    timeout(PATIENCE, from.mesh.tunnel(to.destination(), call)).await.expect("in time").unwrap()
}

#[tokio::test]
async fn bytes_go_both_ways_and_one_end_leaves_the_other_way_open() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let sent: Vec<u8> = (0..6_000_000_u32).map(|i| u8::try_from(i % 251).unwrap()).collect();
    let (mut read, mut write) = split(tunnel(&gateway, &press, Far::Echoes).await);
    let mut got = Vec::new();
    let send = async {
        write.write_all(&sent).await.unwrap();
        write.shutdown().await.unwrap();
    };
    let (length, ()) = tokio::join!(read.read_to_end(&mut got), send);
    assert_eq!(length.unwrap(), sent.len() + 10);
    // The first words come right behind the answer, the last ones after our end.
    assert!(got.starts_with(b"hello") && got.ends_with(b"ended") && got[5..got.len() - 5] == sent);
    press.held.until_ended(1).await;
    assert_eq!(press.held.made.load(SeqCst), 0, "nothing was reset");
}

#[tokio::test]
async fn gossip_arrives_when_the_only_connection_is_that_of_a_tunnel() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let mut gateway = cluster.member("gateway");
    let _open = tunnel(&gateway, &press, Far::Echoes).await;
    press.mesh.send_gossip(gateway.destination(), Bytes::from_static(b"news"));
    gateway.sees(&Seen::Gossip(press.identity.node(), Bytes::from_static(b"news"))).await;
}

#[tokio::test]
async fn a_peer_that_does_not_read_makes_the_writer_wait_and_delays_no_call() {
    /// The stream's window: what the peer's side takes unread.
    const AHEAD_MAX: usize = 4 << 20;
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let mut tunnel = tunnel(&gateway, &press, Far::Waits).await;
    let mut written = 0;
    loop {
        let calls = async {
            for _ in 0..100 {
                gateway.mesh.call(press.destination(), ping()).await.unwrap();
            }
        };
        tokio::select! {
            biased;
            count = tunnel.write(&[7; 64 << 10]) => written += count.unwrap(),
            () = calls => break,
        }
    }
    assert!(0 < written && written <= AHEAD_MAX, "{written} bytes were taken");
    gateway.mesh.call(press.destination(), infer(3_000_000)).await.unwrap();
}

#[tokio::test]
async fn a_tunnel_that_is_dropped_on_either_side_breaks_on_the_other() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let mut kept = tunnel(&gateway, &press, Far::GoesAway).await;
    kept.write_all(b"!").await.unwrap();
    let broken = timeout(PATIENCE, kept.read(&mut [0; 8])).await.expect("the end comes");
    assert_eq!(broken.unwrap_err().kind(), ErrorKind::ConnectionReset);
    let mut dropped = tunnel(&gateway, &press, Far::Echoes).await;
    dropped.write_all(b"half of").await.unwrap();
    drop(dropped);
    press.held.until_ended(2).await;
    assert_eq!(press.held.made.load(SeqCst), 1, "it did not look like an end");
}

#[tokio::test]
async fn a_tunnel_whose_peer_vanishes_breaks() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let mut tunnel = tunnel(&gateway, &press, Far::Waits).await;
    press.mesh.shutdown().await;
    let broken = timeout(PATIENCE, tunnel.read(&mut [0; 8])).await.expect("the end comes");
    assert!(broken.is_err(), "{broken:?}");
    press.held.until_ended(1).await;
}

#[tokio::test]
async fn who_may_not_or_cannot_open_a_tunnel_is_told_what_to_do() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let client = cluster.caller(Role::Client, "plc");
    for (from, method, code, words) in [
        (&client, method::JOBS_ENGINE_CONNECT, FaultCode::PermissionDenied, "lineside certs roles"),
        // A method that the member lacks.
        (&gateway, "jobs.later.connect", FaultCode::MethodNotFound, "upgrade it"),
    ] {
        let refused = from.mesh.tunnel(press.destination(), Outbound::new(method, Empty {})).await;
        let Err(CallFailure::Fault { fault, .. }) = refused else { panic!("{refused:?}") };
        assert!(fault.code == code && fault.message.contains(words), "{fault}");
    }
}

#[tokio::test]
async fn a_stream_with_other_calls_becomes_no_tunnel() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let open = gateway.mesh.call(press.destination(), hold());
    let refused = async {
        press.held.until_one().await;
        let shared = Outbound::new(method::JOBS_ENGINE_CONNECT, Far::Echoes);
        gateway.mesh.call(press.destination(), shared).await
    };
    tokio::select! {
        answer = open => panic!("answered: {answer:?}"),
        refused = refused => {
            let Err(CallFailure::Fault { fault, .. }) = refused else { panic!("{refused:?}") };
            assert_eq!(fault.code, FaultCode::InvalidRequest);
        }
    }
    gateway.mesh.call(press.destination(), ping()).await.unwrap();
}
