//! Inbound and relayed connections: what they carry, and that they give nobody a further right.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use lineside_certs::{Refusal, roles};
use lineside_mesh::{
    CallFailure, Destination, DialError, MeshConfig, Outbound, PathKind, Reply, testing::Seen,
};
use lineside_testing::eventually;
use lineside_wire::{Empty, FaultCode, NodeId, PayloadBuilder, Role, decode_part, method};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, split},
    net::UdpSocket,
    task::JoinSet,
};

use super::test_cluster::{Member, TestCluster, hold, ping};

/// A member as others know it behind NAT: with an address at which nobody responds.
fn hidden(member: &Member) -> Destination {
    Destination { node: member.node(), address: ([127, 0, 0, 1], 1).into() }
}

#[derive(serde::Serialize)]
struct Params {
    node: NodeId,
    /// No method has this parameter.
    address: String,
    interval_ms: u64,
}

fn path_call(method: &'static str, node: NodeId, address: SocketAddr) -> Outbound<Params> {
    Outbound::new(method, Params { node, address: address.to_string(), interval_ms: 500 })
}

fn fault_code<T: std::fmt::Debug>(result: Result<T, CallFailure>) -> FaultCode {
    match result {
        Err(CallFailure::Fault { fault, .. }) => fault.code,
        other => panic!("no fault: {other:?}"),
    }
}

fn is_from(reply: &Reply, caller: &Member) -> bool {
    decode_part::<String>(&reply.result).unwrap() == caller.credentials.identity().holder().serial
}

/// A hub, and two members that have dialled it.
async fn star(cluster: &TestCluster) -> [Member; 3] {
    let members = ["hub", "press", "weld"].map(|name| cluster.member(name));
    for cell in &members[1..] {
        cell.ping(&members[0]).await;
    }
    members
}

/// A dial-only endpoint in the process of `member`.
fn shard(member: &Member) -> Member {
    let config = MeshConfig { addresses: member.mesh.addresses().clone(), ..MeshConfig::dialling() };
    Member::start_with(member.credentials.clone(), config)
}

#[tokio::test]
async fn a_gateway_calls_over_the_nodes_connection_with_its_own_rights_until_it_is_revoked() {
    let cluster = TestCluster::new();
    let (gateway, weld) = (Member::start(cluster.identity(Role::Gateway, "gate")), cluster.member("weld"));
    weld.ping(&gateway).await;
    let (own_shard, welds_shard) = (shard(&gateway), shard(&weld));
    welds_shard.ping(&gateway).await;

    for bytes in [0, 1 << 20] {
        let mut payload = PayloadBuilder::new();
        payload.push(vec![7; bytes].into());
        let infer = Outbound { payload, ..Outbound::new(method::INFER, Empty {}) };
        assert!(is_from(&own_shard.mesh.call(hidden(&weld), infer).await.unwrap(), &gateway));
        // The newest connection is not the one that the node keeps.
        welds_shard.mesh.shutdown().await;
    }
    assert_eq!(gateway.mesh.addresses().path(weld.node()), PathKind::Inbound);
    assert!(own_shard.mesh.signs(weld.node()).is_some());
    let weights = own_shard.mesh.call(hidden(&weld), Outbound::new(method::MODELS_PIECES, Empty {}));
    assert_eq!(fault_code(weights.await), FaultCode::PermissionDenied);

    cluster.revoke(gateway.node());
    cluster.publish(&[&weld]);
    eventually("the connection ends", async || gateway.mesh.connected(weld.node()).is_none()).await;
    assert!(matches!(own_shard.mesh.call(hidden(&weld), ping()).await, Err(CallFailure::Unreachable { .. })));
}

#[tokio::test]
async fn a_hub_relays_calls_and_gossip_in_the_callers_name_until_the_setting_is_off() {
    let cluster = TestCluster::new();
    let [hub, press, mut weld] = star(&cluster).await;
    assert!(is_from(&press.mesh.call(hidden(&weld), ping()).await.unwrap(), &press));
    assert_eq!(press.mesh.hub(weld.node()), Some(hub.node()));
    press.mesh.send_gossip(hidden(&weld), "news".into());
    weld.sees(&Seen::Gossip(press.node(), "news".into())).await;
    let infer = press.mesh.call(hidden(&weld), Outbound::new(method::INFER, Empty {}));
    assert!(matches!(infer.await, Err(CallFailure::Unreachable { .. })));

    hub.mesh.addresses().set_relay(false);
    weld.sees(&Seen::Lost(press.node())).await;
    let find = path_call(roles::PATH_FIND, weld.node(), weld.mesh.local_addr());
    assert_eq!(fault_code(press.mesh.call(hub.destination(), find).await), FaultCode::PermissionDenied);
}

/// All connect from the hub's own address, as every machine does behind a port forwarder.
#[tokio::test]
async fn a_hub_that_does_not_relay_still_does_for_commands_of_its_own_data_directory() {
    let cluster = TestCluster::new();
    let [hub, press, weld] = star(&cluster).await;
    hub.mesh.addresses().set_relay(false);
    for (credentials, is_local) in [
        (hub.credentials.clone(), true),
        (cluster.local_admin(&hub).into(), true),
        (admin(&cluster), false),
        (cluster.local_admin(&press).into(), false),
        (press.credentials.clone(), false),
    ] {
        let command = Member::command(credentials);
        command.ping(&hub).await;
        let reply = command.mesh.call(hidden(&weld), ping()).await;
        assert_eq!(reply.is_ok(), is_local, "{:?}: {reply:?}", command.credentials.identity().holder());
    }
}

fn admin(cluster: &TestCluster) -> lineside_certs::Credentials {
    cluster.identity(Role::Admin, "office").into()
}

#[tokio::test]
async fn a_command_reaches_a_member_that_its_own_member_reaches_only_through_the_hub() {
    let cluster = TestCluster::new();
    let [_hub, press, weld] = star(&cluster).await;
    press.mesh.call(hidden(&weld), ping()).await.unwrap();
    let command = Member::start_with(admin(&cluster), MeshConfig::dialling());
    command.ping(&press).await;
    assert!(is_from(&command.mesh.call(hidden(&weld), ping()).await.unwrap(), &command));
}

#[tokio::test]
async fn a_direct_connection_replaces_the_relayed_one_which_finishes_its_calls() {
    let cluster = TestCluster::new();
    let [_hub, press, weld] = star(&cluster).await;
    let (held, ()) = tokio::join!(press.mesh.call(hidden(&weld), hold()), async {
        weld.held.until(1).await;
        press.mesh.test_address(weld.destination()).await;
        assert_eq!(press.mesh.addresses().path(weld.node()), PathKind::Direct);
        weld.held.answer();
    });
    held.unwrap();
}

#[tokio::test]
async fn a_client_gets_neither_path() {
    let cluster = TestCluster::new();
    let [hub, _press, weld] = star(&cluster).await;
    let client = Member::start(cluster.identity(Role::Client, "program"));
    for method in
        [roles::PATH_KEEP, roles::PATH_PROCESS, roles::PATH_FIND, roles::PATH_RELAY, roles::PATH_ACCEPT]
    {
        let call =
            client.mesh.call(hub.destination(), path_call(method, weld.node(), weld.mesh.local_addr()));
        assert_eq!(fault_code(call.await), FaultCode::PermissionDenied, "{method}");
    }
}

#[tokio::test]
async fn a_hub_forwards_to_no_address_of_the_callers_choice() {
    let cluster = TestCluster::new();
    let [hub, press, weld] = star(&cluster).await;
    let (stranger, trap) = (cluster.member("stranger"), UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let relay =
        |node, address| press.mesh.tunnel(hub.destination(), path_call(roles::PATH_RELAY, node, address));
    for address in [stranger.mesh.local_addr(), trap.local_addr().unwrap()] {
        assert_eq!(fault_code(relay(stranger.node(), address).await), FaultCode::Unreachable);
    }
    // The target ends a circuit with an oversized packet, so it was the one to get these bytes.
    let mut tunnel = relay(weld.node(), trap.local_addr().unwrap()).await.unwrap();
    tunnel.write_all(&[0xff; 64]).await.unwrap();
    tunnel.read_u8().await.unwrap_err();
    assert!(trap.try_recv(&mut [0; 64]).is_err() && stranger.mesh.connected(hub.node()).is_none());
}

/// A hub that checks nothing: it passes one caller's UDP packets to `target`, and keeps a copy.
struct CarelessHub {
    to: Destination,
    copied: Arc<Mutex<Vec<u8>>>,
    _tasks: JoinSet<()>,
}

impl CarelessHub {
    async fn open(hub: &Member, target: &Member) -> Self {
        let tunnel = hub.mesh.tunnel(target.destination(), Outbound::new(roles::PATH_ACCEPT, Empty {}));
        let (mut reader, mut writer) = split(tunnel.await.unwrap());
        let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let to = Destination { node: target.node(), address: socket.local_addr().unwrap() };
        let (copied, mut tasks) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
        let (inward, copy) = (Arc::clone(&socket), Arc::clone(&copied));
        tasks.spawn(async move {
            let mut packet = [0; 2048];
            while let Ok((length, caller)) = inward.recv_from(&mut packet).await {
                inward.connect(caller).await.unwrap();
                copy.lock().unwrap().extend(&packet[..length]);
                drop(
                    writer
                        .write_all(
                            &[&u16::try_from(length).unwrap().to_be_bytes(), &packet[..length]].concat(),
                        )
                        .await,
                );
            }
        });
        tasks.spawn(async move {
            while let Ok(length) = reader.read_u16().await {
                let mut packet = vec![0; length.into()];
                drop(reader.read_exact(&mut packet).await);
                drop(socket.send(&packet).await);
            }
        });
        Self { to, copied, _tasks: tasks }
    }
}

#[tokio::test]
async fn a_careless_hub_reads_nothing_and_lends_no_right() {
    let cluster = TestCluster::new();
    let [hub, press, weld] = star(&cluster).await;
    let gateway = Member::start(cluster.identity(Role::Gateway, "gate"));
    let circuit = CarelessHub::open(&hub, &weld).await;
    let secret = Outbound::new(method::PING, "the weights");
    assert!(is_from(&gateway.mesh.call(circuit.to, secret).await.unwrap(), &gateway));
    assert!(circuit.copied.lock().unwrap().windows(11).all(|bytes| bytes != b"the weights"));
    // The hub's own role may call all of them.
    for method in
        [method::MODELS_PIECES, method::INFER, method::GENERATE_TEXT, method::JOBS_SUBMIT, roles::PATH_RELAY]
    {
        let call = gateway.mesh.call(circuit.to, Outbound::new(method, Empty {}));
        assert_eq!(fault_code(call.await), FaultCode::PermissionDenied, "{method}");
    }

    cluster.revoke(press.node());
    cluster.publish(&[&weld]);
    let client = Member::start(cluster.identity(Role::Client, "program"));
    for (caller, expected) in [(&client, Refusal::NotAMember), (&press, Refusal::Revoked)] {
        let circuit = CarelessHub::open(&hub, &weld).await;
        let error = caller.mesh.greet(circuit.to.address, None).await.unwrap_err();
        assert!(matches!(error, DialError::Refused { refusal, .. } if refusal == expected), "{error:?}");
    }
}

#[tokio::test]
async fn a_revocation_closes_a_relayed_connection_although_the_hub_does_not_know_of_it() {
    let cluster = TestCluster::new();
    let [_hub, press, mut weld] = star(&cluster).await;
    press.mesh.call(hidden(&weld), ping()).await.unwrap();
    cluster.revoke(press.node());
    cluster.publish(&[&weld]);
    weld.sees(&Seen::Lost(press.node())).await;
}
