//! Tests of a connection's timeouts, in memory and with a paused clock.

use futures_util::future::BoxFuture;
use lineside_balancer::{CallError, InferCall, InferReply};
use lineside_gateway_core::{
    admission::auth::Origin,
    cluster::{Administration, InferenceBackend, JobBackend, Membership, ModelRegistry, Telemetry},
    gateway::shared::Shared,
};
use lineside_wire::{ClusterId, ClusterStatus, MembersResult, ModelInfo, NodeId, NotReady};
use tokio::io::DuplexStream;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::services::{Services, Shard};

/// A cluster without members or models.
struct Empty;

impl InferenceBackend for Empty {
    fn infer<'a>(
        &'a self,
        _: &'a InferCall,
        _: &'a lineside_balancer::Transit,
    ) -> BoxFuture<'a, Result<InferReply, CallError>> {
        Box::pin(pending())
    }
}

impl ModelRegistry for Empty {
    fn models(&self) -> Arc<[ModelInfo]> {
        Arc::default()
    }
}

impl Membership for Empty {
    fn members(&self) -> MembersResult {
        let cluster = ClusterId::from_bytes([1; 16]);
        let answered_by = NodeId::from_bytes([2; 16]);
        MembersResult { cluster, answered_by, members: Vec::new() }
    }

    fn status(&self) -> ClusterStatus {
        let cluster = ClusterId::from_bytes([1; 16]);
        let answered_by = NodeId::from_bytes([2; 16]);
        ClusterStatus {
            cluster,
            answered_by,
            alive: 0,
            not_alive: 0,
            models_ready: 0,
            models: 0,
            in_flight: 0,
            slots: 0,
        }
    }

    fn ready(&self) -> Result<(), NotReady> {
        Ok(())
    }
}

impl Telemetry for Empty {}

impl Administration for Empty {}

impl JobBackend for Empty {}

/// Spawns a connection, and returns its client end.
async fn connect(serving: &mut JoinSet<()>) -> WebSocketStream<DuplexStream> {
    let (server_io, client_io) = tokio::io::duplex(1 << 10);
    let services = Services::new(Shared::new(GatewayConfig::default()));
    let origin = Origin { address: [127, 0, 0, 1].into(), certificate: None };
    let socket_client = SocketClient {
        shard: Shard::new(Arc::new(Empty), services, CancellationToken::new()),
        id: String::new(),
        replaced_id: None,
        origin,
        auth_headers: http::HeaderMap::new(),
        timeout: None,
        traceparent: None,
        affinity: None,
    };
    serving.spawn(serve(socket_client, server_io));
    WebSocketStream::from_raw_socket(client_io, Role::Client, None).await
}

#[tokio::test(start_paused = true)]
async fn a_client_that_answers_pings_is_kept_however_little_it_says() {
    let mut serving = JoinSet::new();
    let mut client = connect(&mut serving).await;
    let start = Instant::now();
    for number in 1..=50 {
        // Reading sends the pong automatically.
        assert!(matches!(client.next().await, Some(Ok(Message::Ping(_)))));
        assert_eq!(start.elapsed().as_secs(), number * PING_INTERVAL.as_secs());
    }
    client.send(Message::text("[]")).await.expect("it is still open");
    assert!(matches!(client.next().await, Some(Ok(Message::Text(_)))));
    client.close(None).await.expect("it is still open");
    while client.next().await.is_some() {}
    serving.join_next().await.expect("a connection").expect("no panic");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_answers_no_ping_is_gone() {
    let mut serving = JoinSet::new();
    let client = connect(&mut serving).await;
    let start = Instant::now();
    serving.join_next().await.expect("a connection").expect("no panic");
    assert_eq!(start.elapsed().as_secs(), (IDLE_TIMEOUT + CLOSE_TIMEOUT).as_secs());
    drop(client);
}
