//! Peers that are gone, or only silent.

use std::{
    net::SocketAddr, sync::Arc, sync::atomic::AtomicBool, sync::atomic::Ordering::SeqCst, time::Duration,
};

use bytes::Bytes;
use lineside_mesh::{CallFailure, Destination, MeshConfig, Timing, testing::Seen};
use lineside_testing::{PATIENCE, eventually, step_clock};
use lineside_wire::{Empty, PayloadBuilder, Role};
use tokio::{net::UdpSocket, time::timeout};

use super::test_cluster::{Member, TestCluster, hold, infer, ping};

#[tokio::test]
async fn a_restarted_peer_is_found_again_by_the_next_call() {
    let cluster = TestCluster::new();
    let mut gateway = cluster.member("gateway");
    // A runtime of its own stands for the process: it dies without a word.
    let process = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let press = {
        let _inside = process.enter();
        cluster.member("press")
    };
    let address = press.mesh.local_addr();
    let node = press.identity.node();
    gateway.mesh.call(press.destination(), ping()).await.unwrap();
    process.shutdown_background();
    drop(press);

    let again =
        eventually("the port is free", async || cluster.member_at(Role::Node, "press", address).ok()).await;
    gateway.sees(&Seen::Lost(node)).await;
    gateway.mesh.call(again.destination(), ping()).await.unwrap();
}

/// A member of which QUIC would not know while a test runs whether it is gone.
fn patient(address: SocketAddr) -> MeshConfig {
    let config = MeshConfig::listening(address);
    MeshConfig { timing: Timing { idle: 4 * PATIENCE, ..config.timing }, ..config }
}

#[tokio::test]
async fn calls_to_a_process_that_died_are_lost_long_before_quic_gives_it_up() {
    let cluster = TestCluster::new();
    let any = ([127, 0, 0, 1], 0).into();
    let gateway = Member::start(cluster.identity(Role::Gateway, "gateway"), patient(any)).unwrap();
    // A runtime of its own stands for the process: it dies without a word.
    let process = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let press = {
        let _inside = process.enter();
        Member::start(cluster.identity(Role::Node, "press"), patient(any)).unwrap()
    };
    let to = press.destination();
    let dies = async {
        press.held.until_one().await;
        process.shutdown_background();
        drop(press);
    };
    let (answer, ()) = tokio::join!(timeout(PATIENCE, gateway.mesh.call(to, hold())), dies);
    let Ok(Err(CallFailure::Lost { sent: true, reason, .. })) = &answer else { panic!("{answer:?}") };
    assert!(reason.contains("connection refused"), "{reason}");
}

/// A router between two members that lets through only what belongs to their connection, and tells all others that
/// nobody listens. It carries nothing while it is stopped.
struct Router {
    address: SocketAddr,
    stopped: Arc<AtomicBool>,
    _carries: tokio::task::JoinSet<()>,
}

impl Router {
    async fn between(caller: SocketAddr, called: SocketAddr) -> Self {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let near = UdpSocket::bind(any).await.unwrap();
        let far = UdpSocket::bind(any).await.unwrap();
        let address = near.local_addr().unwrap();
        // For a connected socket the system refuses all others.
        near.connect(caller).await.unwrap();
        far.connect(called).await.unwrap();
        let near = Arc::new(near);
        let far = Arc::new(far);
        let stopped = Arc::new(AtomicBool::new(false));
        let mut carries = tokio::task::JoinSet::new();
        for (from, to) in [(Arc::clone(&near), Arc::clone(&far)), (far, near)] {
            let stopped = Arc::clone(&stopped);
            carries.spawn(async move {
                let mut packet = [0; 2048];
                while let Ok(length) = from.recv(&mut packet).await {
                    if !stopped.load(SeqCst) {
                        let _lost_or_not = to.send(&packet[..length]).await;
                    }
                }
            });
        }
        Self { address, stopped, _carries: carries }
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_gives_few_signs_of_life_is_found_dead_by_the_first_call() {
    let _clock = step_clock();
    let cluster = TestCluster::new();
    let quiet =
        || MeshConfig { timing: Timing::of_gossip(), ..MeshConfig::listening(([127, 0, 0, 1], 0).into()) };
    let gateway = Member::start(cluster.identity(Role::Gateway, "gateway"), quiet()).unwrap();
    let press = Member::start(cluster.identity(Role::Node, "press"), quiet()).unwrap();
    let router = Router::between(gateway.mesh.local_addr(), press.mesh.local_addr()).await;
    let to = Destination { address: router.address, ..press.destination() };
    gateway.mesh.call(to, ping()).await.unwrap();
    router.stopped.store(true, SeqCst);
    let lost = timeout(Duration::from_secs(5), gateway.mesh.call(to, ping()))
        .await
        .expect("long before QUIC gives it up");
    assert!(matches!(lost, Err(CallFailure::Lost { sent: true, died: false, .. })), "{lost:?}");
}

#[tokio::test(start_paused = true)]
async fn a_connection_without_calls_is_closed_and_the_next_call_dials_anew() {
    let _clock = step_clock();
    let cluster = TestCluster::new();
    let press = cluster.member("press");
    let config = MeshConfig { unused_max: Some(Duration::from_millis(50)), ..MeshConfig::dialling() };
    let mut gateway = Member::start(cluster.identity(Role::Gateway, "gateway"), config).unwrap();
    for _ in 0..2 {
        gateway.mesh.call(press.destination(), ping()).await.unwrap();
        gateway.sees(&Seen::Lost(press.identity.node())).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_behind_a_router_that_turns_strangers_away_is_not_given_up_when_it_is_silent() {
    let _clock = step_clock();
    let cluster = TestCluster::new();
    let any = ([127, 0, 0, 1], 0).into();
    let gateway = Member::start(cluster.identity(Role::Gateway, "gateway"), patient(any)).unwrap();
    let press = Member::start(cluster.identity(Role::Node, "press"), patient(any)).unwrap();
    let router = Router::between(gateway.mesh.local_addr(), press.mesh.local_addr()).await;
    let to = Destination { address: router.address, ..press.destination() };
    gateway.mesh.call(to, infer(10)).await.unwrap();
    let silence = async {
        press.held.until_one().await;
        router.stopped.store(true, SeqCst);
        // QUIC asks again meanwhile, and whoever probes the port is refused.
        tokio::time::sleep(Duration::from_millis(600)).await;
        router.stopped.store(false, SeqCst);
        let held = press.held.calls.lock().unwrap().pop().unwrap();
        held.reply.answer(&Empty {}, None, PayloadBuilder::new());
    };
    let (held, asked, ()) = tokio::join!(
        timeout(PATIENCE, gateway.mesh.call(to, hold())),
        async {
            eventually("the router stops", async || router.stopped.load(SeqCst)).await;
            timeout(PATIENCE, gateway.mesh.call(to, infer(10))).await
        },
        silence
    );
    assert!(matches!((&held, &asked), (Ok(Ok(_)), Ok(Ok(_)))), "{held:?}, {asked:?}");
}

#[tokio::test(start_paused = true)]
async fn who_dialled_from_behind_such_a_router_may_be_silent_for_a_moment() {
    let _clock = step_clock();
    let cluster = TestCluster::new();
    let any = ([127, 0, 0, 1], 0).into();
    let press = Member::start(cluster.identity(Role::Node, "press"), patient(any)).unwrap();
    let gateway = Member::start(cluster.identity(Role::Node, "gateway"), patient(any)).unwrap();
    let router = Router::between(gateway.mesh.local_addr(), press.mesh.local_addr()).await;
    gateway.mesh.call(Destination { address: router.address, ..press.destination() }, ping()).await.unwrap();
    router.stopped.store(true, SeqCst);
    for _ in 0..8 {
        // The press sends, and nothing comes back: neither an answer nor an acknowledgement.
        press.mesh.send_gossip(gateway.destination(), Bytes::from_static(b"news"));
        tokio::time::sleep(Duration::from_millis(80)).await;
        assert!(press.mesh.connected(gateway.identity.node()).is_some(), "it was given up although it lives");
    }
}
