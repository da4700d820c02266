//! Peers that speak QUIC and write what they like.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use lineside_certs::Identity;
use lineside_mesh::MeshConfig;
use lineside_testing::{PATIENCE, eventually, step_clock};
use lineside_wire::{
    CallContext, Empty, EncodedFrame, Greeting, PROTOCOL_VERSION, PayloadBuilder, RequestId, Role, method,
};
use tokio::time::timeout;

use super::test_cluster::{Member, TestCluster, infer, ping};

#[tokio::test]
async fn hostile_frames_end_their_call_and_not_the_process() {
    let fixture = TestCluster::new();
    let press = fixture.member("press");
    let identity = fixture.identity(Role::Gateway, "fuzzer");
    let raw = RawPeer::connect(&identity, &press).await;
    // Nested without end, a length without bytes, trailing bytes, a key twice, a forbidden byte.
    let documents: [&[u8]; 5] =
        [&[0x91; 60_000], &[0xdd, 0xff, 0xff, 0xff, 0xff], &[0x80, 0x80], b"\x82\xa1a\x01\xa1a\x02", &[0xc1]];
    for document in documents {
        let answer = raw.exchange(document).await;
        let message = String::from_utf8_lossy(&answer).into_owned();
        assert!(message.contains("code"), "no typed error for {:?}: {message}", &document[..2]);
    }
    let gateway = fixture.member("gateway");
    gateway.mesh.call(press.destination(), ping()).await.unwrap();
}

#[tokio::test]
async fn a_request_without_params_is_answered_as_one_with_none_in_them() {
    let fixture = TestCluster::new();
    let press = fixture.member("press");
    let raw = RawPeer::connect(&fixture.identity(Role::Client, "plc"), &press).await;
    raw.say_hello(&press).await;
    let (mut send, mut recv) = raw.connection.open_bi().await.unwrap();
    let ping = b"\x82\xa2id\x02\xa6method\xa4ping";
    send.write_all(&framed(1, ping)).await.unwrap();
    send.write_all(&framed(6, b"\x91\x82\xa2id\x03\xa6method\xa4ping")).await.unwrap();
    send.finish().unwrap();
    let answers = timeout(PATIENCE, recv.read_to_end(1 << 16)).await.expect("answers come").unwrap();
    let answer = |id: u8| framed(3, &[b"\x82\xa2id", &[id][..], b"\xa6result\x80"].concat());
    assert_eq!(answers, [answer(2), answer(3)].concat());
}

#[tokio::test]
async fn what_looks_like_an_answer_is_no_longer_than_a_request_where_nothing_was_asked() {
    let fixture = TestCluster::new();
    let press = fixture.member("press");
    let raw = RawPeer::connect(&fixture.identity(Role::Client, "plc"), &press).await;
    raw.say_hello(&press).await;
    let (mut send, mut recv) = raw.connection.open_bi().await.unwrap();
    let mut head = vec![1, 3, 0, 0];
    head.extend_from_slice(&(65_537_u32).to_le_bytes());
    head.extend_from_slice(&[0; 4]);
    send.write_all(&head).await.unwrap();
    let end = timeout(PATIENCE, recv.read_to_end(1 << 16)).await.expect("the stream ends");
    assert!(matches!(end, Err(quinn::ReadToEndError::Read(quinn::ReadError::Reset(_)))), "{end:?}");
}

#[tokio::test]
async fn who_does_not_read_its_answers_is_told_busy_in_time() {
    let fixture = TestCluster::new();
    let press = fixture.member("press");
    let raw = RawPeer::connect(&fixture.identity(Role::Client, "plc"), &press).await;
    raw.say_hello(&press).await;
    let mut unread = Vec::new();
    for _ in 0..70 {
        let (mut send, recv) = raw.connection.open_bi().await.unwrap();
        send.write_all(&raw_request(method::MODELS_GET, &2_000_000)).await.unwrap();
        unread.push((send, recv));
    }
    eventually("a call is rejected", async || {
        let (mut send, mut recv) = raw.connection.open_bi().await.unwrap();
        send.write_all(&raw_request(method::PING, &Empty {})).await.unwrap();
        send.finish().unwrap();
        let answer = timeout(PATIENCE, recv.read_to_end(1 << 16)).await.expect("an answer comes").unwrap();
        String::from_utf8_lossy(&answer).contains("not being read")
    })
    .await;
    // Others are served as ever.
    fixture.member("gateway").mesh.call(press.destination(), ping()).await.unwrap();
}

#[tokio::test]
async fn who_sends_much_at_once_and_never_ends_it_is_told_busy() {
    let fixture = TestCluster::new();
    let press = fixture.member("press");
    let raw = RawPeer::connect(&fixture.identity(Role::Client, "plc"), &press).await;
    raw.say_hello(&press).await;
    let frame = |payload_length: u32| {
        let mut frame = raw_request(method::INFER, &Empty {}).to_vec();
        frame[8..12].copy_from_slice(&payload_length.to_le_bytes());
        frame
    };
    let mut begun = Vec::new();
    for _ in 0..4 {
        let (mut send, recv) = raw.connection.open_bi().await.unwrap();
        send.write_all(&frame(64 << 20)).await.unwrap();
        begun.push((send, recv));
    }
    let answer = async || {
        let (mut send, mut recv) = raw.connection.open_bi().await.unwrap();
        send.write_all(&[frame(100_000), vec![7; 100_000]].concat()).await.unwrap();
        send.finish().unwrap();
        let answer = timeout(PATIENCE, recv.read_to_end(1 << 20)).await.expect("an answer comes").unwrap();
        String::from_utf8_lossy(&answer).contains("more tensor data at once")
    };
    // The streams have no order among them.
    eventually("a payload is rejected", &answer).await;
    fixture.member("gateway").mesh.call(press.destination(), infer(100_000)).await.unwrap();
    begun.clear();
    eventually("the room is free again", async || !answer().await).await;
}

#[tokio::test]
async fn a_notification_on_a_stream_of_its_own_is_worked_on_to_its_end() {
    let fixture = TestCluster::new();
    let press = fixture.member("press");
    let raw = RawPeer::connect(&fixture.identity(Role::Client, "plc"), &press).await;
    raw.say_hello(&press).await;
    let (mut send, _recv) = raw.connection.open_bi().await.unwrap();
    let notification = EncodedFrame::notification(method::CLUSTER_STATUS, &Empty {});
    send.write_all(&notification.start).await.unwrap();
    send.finish().unwrap();
    press.held.until_ended(1).await;
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_lets_no_stream_be_opened_loses_its_connection() {
    let _clock = step_clock();
    let fixture = TestCluster::new();
    let mut config = MeshConfig::listening(([127, 0, 0, 1], 0).into());
    config.timing.progress = Duration::from_millis(300);
    let press = Member::start(fixture.identity(Role::Node, "press"), config).unwrap();
    let mut transport = quinn::TransportConfig::default();
    transport.max_concurrent_bidi_streams(0_u8.into()).keep_alive_interval(Some(Duration::from_millis(100)));
    let raw = RawPeer::connect_with(&fixture.identity(Role::Client, "plc"), &press, transport).await;
    let end = timeout(PATIENCE, raw.connection.closed()).await.expect("the connection ends");
    assert!(matches!(end, quinn::ConnectionError::ApplicationClosed(_)), "{end}");
}

/// One complete request.
fn raw_request<P: serde::Serialize>(method: &str, params: &P) -> Bytes {
    let context = CallContext::default();
    EncodedFrame::request(RequestId(7), method, &context, params, PayloadBuilder::new()).start
}

/// A frame of this kind around any bytes.
fn framed(kind: u8, document: &[u8]) -> Vec<u8> {
    let length = u32::try_from(document.len()).unwrap().to_le_bytes();
    [&[1, kind, 0, 0], &length[..], &[0; 4], document].concat()
}

/// A peer that speaks QUIC but writes what it likes.
struct RawPeer {
    connection: quinn::Connection,
    _endpoint: quinn::Endpoint,
}

impl RawPeer {
    async fn connect(identity: &Identity, to: &Member) -> Self {
        Self::connect_with(identity, to, quinn::TransportConfig::default()).await
    }

    async fn connect_with(identity: &Identity, to: &Member, transport: quinn::TransportConfig) -> Self {
        let tls = lineside_certs::client_config(identity, &[lineside_mesh::ALPN]).unwrap();
        let tls = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
        let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
        let name = lineside_certs::server_name_of(to.identity.node(), to.identity.cluster());
        let mut client = quinn::ClientConfig::new(Arc::new(tls));
        client.transport_config(Arc::new(transport));
        let connection = endpoint.connect_with(client, to.mesh.local_addr(), &name).unwrap().await.unwrap();
        Self { connection, _endpoint: endpoint }
    }

    async fn say_hello(&self, to: &Member) {
        let greeting = Greeting {
            protocol: PROTOCOL_VERSION,
            cluster: to.identity.cluster(),
            member: None,
            clock_ms: 0,
        };
        let (mut send, mut recv) = self.connection.open_bi().await.unwrap();
        send.write_all(&raw_request(method::HELLO, &greeting)).await.unwrap();
        send.finish().unwrap();
        let answer = timeout(PATIENCE, recv.read_to_end(1 << 16)).await.expect("an answer comes").unwrap();
        assert_eq!(answer[1], 3, "the hello was refused");
    }

    async fn exchange(&self, document: &[u8]) -> Vec<u8> {
        let (mut send, mut recv) = self.connection.open_bi().await.unwrap();
        send.write_all(&framed(1, document)).await.unwrap();
        send.finish().unwrap();
        timeout(PATIENCE, recv.read_to_end(1 << 16)).await.expect("an answer comes").unwrap()
    }
}
