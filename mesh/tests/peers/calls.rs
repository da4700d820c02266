//! Calls and gossip between two peers: what arrives, who may call what, and how calls end.

use bytes::Bytes;
use futures_util::{FutureExt as _, future::join_all};
use lineside_mesh::{CallFailure, Destination, MeshConfig, Outbound, testing::Seen};
use lineside_testing::PATIENCE;
use lineside_wire::{CallContext, Empty, FaultCode, Role, method};
use tokio::{task::unconstrained, time::timeout};

use super::test_cluster::{Member, POISON, TestCluster, hold, infer, ping};

#[tokio::test]
async fn what_is_too_long_for_a_frame_fails_alone() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let limits = MeshConfig::dialling().limits;
    let [too_long, too_long_an_answer] =
        [limits.document_bytes_max, limits.answer_bytes_max].map(|max| usize::try_from(max).unwrap());
    let answer = Outbound::new(method::MODELS_GET, too_long_an_answer);
    let answer = gateway.mesh.call(press.destination(), answer).await;
    let request =
        gateway.mesh.call(press.destination(), Outbound::new(method::PING, "x".repeat(too_long))).await;
    for refused in [answer, request] {
        let Err(CallFailure::Fault { fault, .. }) = refused else { panic!("{refused:?}") };
        assert_eq!(fault.code, FaultCode::LimitExceeded);
    }
    gateway.mesh.call(press.destination(), ping()).await.unwrap();
}

#[tokio::test]
async fn calls_of_every_size_come_back_as_they_went_and_aligned() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    for bytes in [0, 1, 100, 16_000, 16_384, 70_000, 3_000_000] {
        let reply = gateway.mesh.call(press.destination(), infer(bytes)).await.unwrap();
        let expected = infer(bytes).payload.into_chunks().concat();
        assert!(reply.payload == expected, "{bytes} bytes came back changed");
        assert!(
            bytes == 0 || reply.payload.as_ptr().align_offset(64) == 0,
            "{bytes} bytes do not lie aligned"
        );
    }
}

#[tokio::test]
async fn many_calls_share_one_connection_and_none_is_mixed_up() {
    let cluster = TestCluster::new();
    let mut press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let calls = (0..300_u64).map(|i| {
        let mut call = infer(usize::try_from(i * 97).unwrap());
        call.context = CallContext { timeout_us: Some(i), ..CallContext::default() };
        gateway.mesh.call(press.destination(), call)
    });
    let replies = join_all(calls).await;
    for (i, reply) in (0..).zip(replies) {
        let reply = reply.unwrap();
        assert_eq!(reply.report.unwrap().run_us, i);
        assert_eq!(reply.payload.len() as u64, i * 97);
    }
    press.sees(&Seen::Met(gateway.identity.node())).await;
    assert!(press.seen.try_recv().is_err(), "more than one connection was made");
}

#[tokio::test]
async fn calls_beyond_the_shared_streams_window_wait_and_those_that_are_dropped_leave_it_intact() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    gateway.mesh.call(press.destination(), ping()).await.unwrap();
    let call = infer(16_000);
    let send = || gateway.mesh.call(press.destination(), call.clone());
    // Nothing else runs meanwhile: they fill the window of 4 MiB, one of them in part, and then the backlog.
    for _ in 0..1_000 {
        assert!(unconstrained(send()).now_or_never().is_none());
    }
    let expected = call.payload.clone().into_chunks().concat();
    for reply in timeout(PATIENCE, join_all((0..100).map(|_| send()))).await.expect("the backlog is written")
    {
        assert!(reply.unwrap().payload == expected);
    }
}

#[tokio::test]
async fn the_future_of_a_call_is_cheap_to_move() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let size = size_of_val(&press.mesh.call(press.destination(), ping()));
    assert!(size <= 1_024, "{size} bytes");
}

#[tokio::test]
async fn a_dropped_call_is_cancelled_at_the_peer() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    for big in [false, true] {
        let mut call = hold();
        if big {
            call.payload.push(vec![0; 100_000].into());
        }
        {
            let open = gateway.mesh.call(press.destination(), call);
            tokio::select! {
                answer = open => panic!("answered: {answer:?}"),
                () = press.held.until_one() => {}
            }
        }
        let held = press.held.calls.lock().unwrap().pop().unwrap();
        timeout(PATIENCE, held.reply.cancelled().wait()).await.expect("the cancellation arrives");
    }
}

#[tokio::test]
async fn a_call_whose_peer_vanishes_is_lost_and_says_so() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let mut gateway = cluster.member("gateway");
    let to = press.destination();
    let node = press.identity.node();
    let open = gateway.mesh.call(to, hold());
    let vanish = async {
        press.held.until_one().await;
        press.mesh.shutdown().await;
    };
    let (answer, ()) = tokio::join!(open, vanish);
    assert!(matches!(answer, Err(CallFailure::Lost { sent: true, .. })), "{answer:?}");
    gateway.sees(&Seen::Lost(node)).await;
}

#[tokio::test]
async fn a_call_dropped_by_its_service_is_answered_with_an_internal_fault() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let drop_it = async {
        press.held.until_one().await;
        press.held.calls.lock().unwrap().clear();
    };
    let (answer, ()) = tokio::join!(gateway.mesh.call(press.destination(), hold()), drop_it);
    let Err(CallFailure::Fault { fault, .. }) = answer else { panic!("{answer:?}") };
    assert_eq!(fault.code, FaultCode::Internal);
}

#[tokio::test]
async fn a_panicking_call_ends_its_own_connection_and_no_other() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let unlucky = cluster.member("unlucky");
    gateway.mesh.call(press.destination(), ping()).await.unwrap();
    let lost = unlucky.mesh.call(press.destination(), Outbound::new(method::MODELS_LIST, Empty {})).await;
    assert!(matches!(lost, Err(CallFailure::Lost { .. })), "{lost:?}");
    gateway.mesh.call(press.destination(), ping()).await.unwrap();
    unlucky.mesh.call(press.destination(), ping()).await.unwrap();
}

#[tokio::test]
async fn a_panic_in_what_takes_gossip_ends_its_connection_whose_peer_dials_anew() {
    let cluster = TestCluster::new();
    let mut press = cluster.member("press");
    let gateway = cluster.member("gateway");
    let mut unlucky = cluster.member("unlucky");
    gateway.mesh.call(press.destination(), ping()).await.unwrap();
    unlucky.mesh.call(press.destination(), ping()).await.unwrap();
    unlucky.mesh.send_gossip(press.destination(), Bytes::from_static(POISON));
    unlucky.sees(&Seen::Lost(press.identity.node())).await;
    press.sees(&Seen::Lost(unlucky.identity.node())).await;
    unlucky.mesh.call(press.destination(), ping()).await.unwrap();
    unlucky.mesh.send_gossip(press.destination(), Bytes::from_static(b"better"));
    press.sees(&Seen::Gossip(unlucky.identity.node(), Bytes::from_static(b"better"))).await;
    assert!(gateway.mesh.connected(press.identity.node()).is_some(), "the others' stand");
}

#[tokio::test]
async fn a_role_may_only_call_what_its_table_allows() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let plc = cluster.caller(Role::Client, "plc");
    plc.mesh.call(press.destination(), ping()).await.unwrap();
    let denied = plc.mesh.call(press.destination(), Outbound::new(method::MODELS_UNLOAD, Empty {})).await;
    let unknown = plc.mesh.call(press.destination(), Outbound::new("no.such", Empty {})).await;
    let code = |answer| match answer {
        Err(CallFailure::Fault { fault, .. }) => fault.code,
        other => panic!("{other:?}"),
    };
    assert_eq!(code(denied), FaultCode::PermissionDenied);
    assert_eq!(code(unknown), FaultCode::MethodNotFound);
    plc.mesh.call(press.destination(), ping()).await.unwrap();
}

#[tokio::test]
async fn a_peer_that_was_dialled_calls_back_on_the_same_connection() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let gateway = cluster.member("gateway");
    press.mesh.call(gateway.destination(), ping()).await.unwrap();
    // Nobody is there: only the connection that stands leads to the press.
    let nowhere = Destination { address: "127.0.0.1:1".parse().unwrap(), ..press.destination() };
    gateway.mesh.call(nowhere, ping()).await.unwrap();
    gateway.mesh.call(nowhere, infer(200_000)).await.unwrap();
}

#[tokio::test]
async fn a_command_with_a_members_identity_gets_nothing_that_is_meant_for_the_member() {
    let cluster = TestCluster::new();
    let mut gateway = cluster.member("gateway");
    let press = cluster.member("press");
    let command =
        Member::start_as(false, cluster.identity(Role::Node, "press"), MeshConfig::dialling()).unwrap();
    for caller in [&press, &command] {
        caller.mesh.call(gateway.destination(), ping()).await.unwrap();
        gateway.sees(&Seen::Met(press.identity.node())).await;
    }
    let call = gateway.mesh.call(press.destination(), hold());
    tokio::select! {
        answer = call => panic!("answered: {answer:?}"),
        () = press.held.until_one() => {}
    }
    assert!(command.held.calls.lock().unwrap().is_empty());
}

#[tokio::test]
async fn gossip_arrives_with_the_senders_proven_name() {
    let cluster = TestCluster::new();
    let mut press = cluster.member("press");
    let gateway = cluster.member("gateway");
    gateway.mesh.send_gossip(press.destination(), Bytes::from_static(b"hear hear"));
    press.sees(&Seen::Gossip(gateway.identity.node(), Bytes::from_static(b"hear hear"))).await;
}

#[tokio::test]
async fn of_two_machines_with_one_id_each_hears_the_gossip_that_is_meant_for_it() {
    let cluster = TestCluster::new();
    let gateway = cluster.member("gateway");
    let mut copies = [cluster.member("press"), cluster.member("press")];
    for copy in &copies {
        gateway.mesh.greet(copy.mesh.local_addr(), None).await.unwrap();
    }
    for copy in copies.iter_mut().rev() {
        let name = Bytes::from(copy.mesh.local_addr().to_string());
        gateway.mesh.send_gossip(copy.destination(), name.clone());
        copy.sees(&Seen::Gossip(gateway.identity.node(), name)).await;
    }
    // They can meet each other too: that is how a copied disk is found.
    let [first, second] = &mut copies;
    let met = first.mesh.greet(second.mesh.local_addr(), None).await.unwrap();
    assert_eq!(met.identity.node, first.identity.node());
    second.sees(&Seen::Met(first.identity.node())).await;
}
