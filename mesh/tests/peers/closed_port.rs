//! ICMP reports that a peer's port is closed, true and false.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use lineside_mesh::{CallFailure, Destination, DialError, MeshConfig, Timing, testing::Seen};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{Empty, PayloadBuilder, Role};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{net::UdpSocket, task::JoinSet, time::timeout};

use super::test_cluster::{Member, TestCluster, hold, infer, ping};

/// A gateway's shard that would not send a keep-alive, or give a peer up, while a test runs.
fn gateway(cluster: &TestCluster) -> Member {
    let config = MeshConfig { timing: patient(), ..MeshConfig::dialling() };
    Member::start(cluster.identity(Role::Gateway, "gateway"), config).unwrap()
}

fn press(cluster: &TestCluster) -> Member {
    let config = MeshConfig { timing: patient(), ..MeshConfig::listening(([127, 0, 0, 1], 0).into()) };
    Member::start(cluster.identity(Role::Node, "press"), config).unwrap()
}

fn patient() -> Timing {
    Timing { idle: 8 * PATIENCE, keep_alive: 2 * PATIENCE, ..Timing::default() }
}

/// How long a probe waits for a refusal. Nothing shows its end.
const PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(20);

/// Forwards packets between a caller and a peer.
struct Relay {
    near: Arc<UdpSocket>,
    _task: JoinSet<()>,
}

impl Relay {
    /// `observe` gets the caller's address, the relay's, and each of the caller's packets.
    async fn to(peer: SocketAddr, observe: impl Fn(SocketAddr, SocketAddr, &[u8]) + Send + 'static) -> Self {
        let near = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let far = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (shared, address, mut task) = (Arc::clone(&near), near.local_addr().unwrap(), JoinSet::new());
        task.spawn(async move {
            let (mut up, mut down, mut caller) = ([0; 2048], [0; 2048], address);
            loop {
                tokio::select! {
                    Ok((length, from)) = near.recv_from(&mut up) => {
                        // One byte is a probe, from another port.
                        if length == 1 {
                            continue;
                        }
                        caller = from;
                        observe(caller, address, &up[..length]);
                        drop(far.send_to(&up[..length], peer).await);
                    }
                    Ok(length) = far.recv(&mut down) => drop(near.send_to(&down[..length], caller).await),
                }
            }
        });
        Self { near: shared, _task: task }
    }

    fn address(&self) -> SocketAddr {
        self.near.local_addr().unwrap()
    }

    /// A connected socket is closed to everybody else.
    async fn close(&self) {
        self.near.connect(self.address()).await.unwrap();
    }
}

/// An ICMP "port unreachable" about a packet on loopback.
fn report(from: SocketAddr, to: SocketAddr, packet: &[u8]) -> Vec<u8> {
    let icmp = [3, 3, 0, 0, 0, 0, 0, 0];
    let ip = [0x45, 0, 0, 44, 0, 0, 0, 0, 64, 17, 0, 0, 127, 0, 0, 1, 127, 0, 0, 1];
    let udp = [from.port(), to.port(), 24, 0].map(u16::to_be_bytes);
    let mut report = [&icmp[..], &ip, udp.as_flattened(), &packet[..16]].concat();
    let words = report.as_chunks().0.iter().map(|word| u16::from_be_bytes(*word));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    report[2..4].copy_from_slice(&(!sum).to_be_bytes());
    report
}

#[tokio::test]
async fn a_call_that_was_acknowledged_is_lost_when_the_port_closes() {
    let cluster = TestCluster::new();
    let (mut gateway, press) = (gateway(&cluster), press(&cluster));
    let relay = Relay::to(press.mesh.local_addr(), |_, _, _| {}).await;
    let to = Destination { address: relay.address(), ..press.destination() };
    let closes = async {
        press.held.until_one().await;
        // The probe of the open port must end first. The response acknowledges the held call, so QUIC sends nothing again.
        tokio::time::sleep(2 * PROBE_TIMEOUT).await;
        gateway.mesh.call(to, ping()).await.unwrap();
        relay.close().await;
    };
    let (lost, ()) = tokio::join!(timeout(PATIENCE, gateway.mesh.call(to, hold())), closes);
    assert!(matches!(lost, Ok(Err(CallFailure::Lost { sent: true, died: true, .. }))), "{lost:?}");

    gateway.sees(&Seen::Lost(to.node)).await;
    let again = gateway.mesh.call(to, ping()).await;
    assert!(
        matches!(again, Err(CallFailure::Unreachable { error: DialError::Unreachable { .. }, .. })),
        "{again:?}"
    );
}

#[tokio::test]
#[ignore = "needs root"]
async fn forged_reports_about_every_packet_end_no_call() {
    let forger =
        Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4)).expect("a raw socket needs root");
    let cluster = TestCluster::new();
    let (gateway, press) = (gateway(&cluster), press(&cluster));
    let forge = move |from: SocketAddr, to, packet: &[u8]| {
        forger.send_to(&report(from, to, packet), &from.into()).unwrap();
    };
    let relay = Relay::to(press.mesh.local_addr(), forge).await;
    let to = Destination { address: relay.address(), ..press.destination() };
    let responds = async {
        press.held.until_one().await;
        // The only ping that the test does not send is that which follows a report.
        eventually("a report arrives", async || 0 < press.held.pings.load(SeqCst)).await;
        for _ in 0..100 {
            gateway.mesh.call(to, infer(10)).await.unwrap();
        }
        let held = press.held.calls.lock().unwrap().pop().unwrap();
        held.reply.answer(&Empty {}, None, PayloadBuilder::new());
    };
    let both = async { tokio::join!(gateway.mesh.call(to, hold()), responds) };
    let (response, ()) = timeout(PATIENCE, both).await.expect("no report has arrived");
    response.unwrap();
    assert_eq!(press.held.pings.load(SeqCst), 1, "later reports are ignored");
}
