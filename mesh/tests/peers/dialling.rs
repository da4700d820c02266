//! Connections that come about, or do not.

use std::{sync::Arc, time::Duration};

use lineside_certs::{Identity, Refusal, Subject};
use lineside_mesh::{
    CallFailure, DialError, MTU_MAX, MeshConfig,
    testing::{Seen, TestPresence},
};
use lineside_testing::{PATIENCE, eventually, step_clock};
use lineside_wire::{MemberState, Role, wall_clock};
use tokio::time::{Instant, timeout};

use super::test_cluster::{Member, TestCluster, ping};

#[tokio::test]
async fn another_cluster_is_refused_with_a_reason_on_both_sides() {
    let ours = TestCluster::new();
    let theirs = TestCluster::new();
    let press = ours.member("press");
    let stranger = theirs.member("stranger");
    let refused = stranger.mesh.greet(press.mesh.local_addr(), None).await.unwrap_err();
    assert!(matches!(refused, DialError::Refused { refusal: Refusal::UnknownAuthority, .. }), "{refused:?}");
    let unreachable = stranger.mesh.call(press.destination(), ping()).await;
    assert!(matches!(unreachable, Err(CallFailure::Unreachable { .. })), "{unreachable:?}");
}

#[tokio::test]
async fn a_member_that_is_too_old_is_named_until_it_is_upgraded_whichever_side_dials() {
    let cluster = TestCluster::new();
    let identity = cluster.identity(Role::Node, "weld");
    let weld = |software: &str| {
        let state = MemberState::new(identity.node(), Role::Node, ([127, 0, 0, 1], 1).into());
        let state = MemberState { name: "weld".to_owned(), software: software.to_owned(), ..state };
        let presence = TestPresence::with(identity.cluster(), Some(state));
        let config = MeshConfig::listening(([127, 0, 0, 1], 0).into());
        Member::start_with(presence, Arc::clone(&identity), config).unwrap()
    };
    let (dialled, dialling, old) = (cluster.member("press"), cluster.member("paint"), weld("0.6.0"));
    assert!(old.mesh.greet(dialled.mesh.local_addr(), None).await.is_err());
    assert!(dialling.mesh.call(old.destination(), ping()).await.is_err());
    assert_eq!(dialling.mesh.addresses().failure(identity.node()), None, "its address is not at fault");
    let upgraded = weld("0.7.0");
    for member in [dialled, dialling] {
        let outdated = || member.mesh.addresses().outdated(Instant::now());
        assert_eq!(
            outdated(),
            ["weld runs Lineside 0.6.0, and members of this release need 0.7.0 or later: upgrade it"]
        );
        upgraded.mesh.greet(member.mesh.local_addr(), None).await.unwrap();
        assert!(outdated().is_empty());
    }
}

#[tokio::test]
async fn an_expired_member_hears_why_it_is_refused() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let long_ago = wall_clock() - Duration::from_secs(400 * 24 * 3600);
    let issued = cluster.authority.issue(&Subject::new(Role::Node, "old"), long_ago).unwrap();
    let directory = cluster.home.path().join("old");
    Identity::store(&directory, &issued).unwrap();
    let old = Member::start(Arc::new(Identity::load(&directory).unwrap()), MeshConfig::dialling()).unwrap();
    // The dialler's handshake succeeds; the refusal comes late and is still told as what it is.
    let refused = old.mesh.greet(press.mesh.local_addr(), None).await.unwrap_err();
    assert!(matches!(refused, DialError::Refused { refusal: Refusal::Expired, .. }), "{refused:?}");
}

#[tokio::test]
async fn a_silent_address_is_given_up_and_then_rests() {
    let cluster = TestCluster::new();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut config = MeshConfig::dialling();
    config.timing.connect = Duration::from_millis(100);
    config.timing.redial_min = PATIENCE;
    config.timing.redial_max = PATIENCE;
    let gateway = Member::start(cluster.identity(Role::Gateway, "gateway"), config).unwrap();
    let address = silent.local_addr().unwrap();
    assert!(matches!(gateway.mesh.greet(address, None).await, Err(DialError::Timeout { .. })));
    assert!(matches!(gateway.mesh.greet(address, None).await, Err(DialError::Backoff { .. })));
}

#[tokio::test]
async fn an_address_in_use_is_named_with_a_way_out() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let Err(error) = cluster.member_at(Role::Node, "weld", press.mesh.local_addr()) else {
        panic!("bound twice")
    };
    let text = error.to_string();
    assert!(text.contains("--listen") && text.contains(&press.mesh.local_addr().to_string()), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_dial_whose_hello_is_never_answered_leaves_no_connection_behind() {
    let _clock = step_clock();
    let cluster = TestCluster::new();
    let identity = cluster.identity(Role::Node, "mute");
    let tls = lineside_certs::server_config(&identity, &[lineside_mesh::ALPN]).unwrap();
    let tls = quinn::crypto::rustls::QuicServerConfig::try_from(tls).unwrap();
    let mute =
        quinn::Endpoint::server(quinn::ServerConfig::with_crypto(Arc::new(tls)), ([127, 0, 0, 1], 0).into())
            .unwrap();
    let gateway = cluster.caller(Role::Gateway, "gateway");
    let address = mute.local_addr().unwrap();
    let (dialled, connection) = tokio::join!(gateway.mesh.greet(address, Some(identity.node())), async {
        mute.accept().await.unwrap().await.unwrap()
    });
    assert!(matches!(dialled, Err(DialError::Timeout { .. })), "{dialled:?}");
    let end = timeout(PATIENCE, connection.closed()).await.expect("the connection ends");
    assert!(matches!(end, quinn::ConnectionError::ApplicationClosed(_)), "{end}");
}

#[tokio::test]
async fn a_gateway_with_sixty_four_threads_keeps_a_connection_for_each() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let shards: Vec<_> = (0..65).map(|_| cluster.caller(Role::Gateway, "gateway")).collect();
    for _ in 0..2 {
        for shard in &shards {
            shard.mesh.call(press.destination(), ping()).await.unwrap();
        }
    }
    for mut shard in shards {
        assert!(shard.mesh.connected(press.identity.node()).is_some());
        while let Ok(seen) = shard.seen.try_recv() {
            assert!(!matches!(seen, Seen::Lost(_)), "a connection was closed for another one");
        }
    }
}

#[tokio::test]
async fn where_long_packets_are_asked_for_both_sides_send_them() {
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let usual = cluster.caller(Role::Gateway, "usual");
    let large = MeshConfig { mtu_max: MTU_MAX, ..MeshConfig::dialling() };
    let large = Member::start(cluster.identity(Role::Gateway, "large"), large).unwrap();
    let packets = |from: &Member, to: &Member| from.mesh.connected(to.identity.node()).unwrap().mtu;
    eventually("the path takes long packets", async || {
        for caller in [&large, &usual] {
            caller.mesh.call(press.destination(), ping()).await.unwrap();
        }
        1_452 < packets(&large, &press) && 1_452 < packets(&press, &large)
    })
    .await;
    assert!(packets(&press, &usual) <= 1_452 && packets(&usual, &press) <= 1_452);
}
