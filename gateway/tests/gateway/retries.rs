//! Retry delays are accurate: on each protocol, a lone client that waits for the advertised delay is served.

use std::{sync::atomic::Ordering, time::Duration};

use futures_util::stream;
use lineside_certs::ApiKeyOrder;
use lineside_gateway::GatewayConfig;
use lineside_gateway_grpc::messages::{ModelReadyRequest, infer_parameter::ParameterChoice};
use lineside_mesh::{CallFailure, Outbound};
use lineside_testing::eventually;
use lineside_wire::{ClientPolicy, Datatype, FaultCode, Parameters, Tensor, method};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::{
    caller::Reply,
    gate::{Gate, config, keyless},
    grpc::client::{Client, raw},
    keys::TestCa,
    mesh::{TestCluster, infer},
    socket::{Received, Socket},
};

const ECHO: &str = "/v2/models/echo/infer";
const REQUEST: &str = r#"{"inputs":[]}"#;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Protocol {
    Infer,
    Embeddings,
    Rerank,
    JsonRpc,
    WebSocket,
    Grpc,
    GrpcStream,
}

/// The size of a request. Each protocol uses what it can.
#[derive(Clone, Copy, Debug)]
struct Size {
    bytes: usize,
    texts: usize,
    entries: usize,
}

/// Sends one request. Returns the advertised retry delay, or `None` if it was fully served.
async fn send(gate: &Gate, socket: Option<&mut Socket>, protocol: Protocol, size: Size) -> Option<Duration> {
    let padded = |body: &Value| format!("{body}{}", " ".repeat(size.bytes));
    let texts = vec!["a"; size.texts];
    let embed = json!({"model": "texts", "input": texts});
    let call = |id: usize| json!({"jsonrpc": "2.0", "method": "embed", "params": embed, "id": id});
    let calls = if size.entries == 1 { call(0) } else { (0..size.entries).map(call).collect::<Value>() };
    let tensor = raw("echo", &[("x", "UINT8", &[size.bytes as i64], &vec![0; size.bytes])]);
    let (path, body) = match protocol {
        Protocol::Infer => (ECHO, json!({"inputs": []})),
        Protocol::Embeddings => ("/v1/embeddings", embed),
        Protocol::Rerank => ("/rerank", json!({"query": "heat", "texts": texts})),
        Protocol::JsonRpc => ("/rpc", calls),
        Protocol::WebSocket => {
            let socket = socket.unwrap();
            socket.send(padded(&calls)).await;
            let Received::Text(responses) = socket.receive().await else { panic!("the socket has ended") };
            return wait_of_calls(&responses);
        }
        Protocol::Grpc => {
            let client = Client::of(gate).await;
            let outcome = client.inference().model_infer(tensor).await;
            return outcome.err().map(|status| wait_of_status(&status));
        }
        Protocol::GrpcStream => {
            let client = Client::of(gate).await;
            let opened = client.inference().model_stream_infer(stream::iter([tensor])).await;
            let mut responses = match opened {
                Ok(responses) => responses.into_inner(),
                Err(status) => return Some(wait_of_status(&status)),
            };
            let response = responses.message().await.unwrap().unwrap();
            if response.error_message.is_empty() {
                return None;
            }
            let parameters = response.infer_response.unwrap().parameters;
            let Some(ParameterChoice::StringParam(wait)) =
                &parameters["lineside_retry_after"].parameter_choice
            else {
                panic!("{parameters:?}")
            };
            return Some(seconds(wait));
        }
    };
    let reply = gate.caller().await.post(path, padded(&body)).await;
    wait_of_reply(&reply).or_else(|| (protocol == Protocol::JsonRpc).then(|| wait_of_calls(&reply.json()))?)
}

fn seconds(text: &str) -> Duration {
    Duration::from_secs(text.parse().unwrap())
}

fn wait_of_reply(reply: &Reply) -> Option<Duration> {
    assert!([200, 429].contains(&reply.status), "{}", reply.text());
    (reply.status == 429).then(|| seconds(reply.header("retry-after").unwrap()))
}

fn wait_of_status(status: &Status) -> Duration {
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    seconds(status.metadata().get("retry-after").unwrap().to_str().unwrap())
}

/// Returns the shortest retry delay in a JSON-RPC response or batch.
fn wait_of_calls(responses: &Value) -> Option<Duration> {
    let responses = responses.as_array().map_or(std::slice::from_ref(responses), Vec::as_slice);
    let errors = responses.iter().filter_map(|response| response.get("error"));
    let wait = |error: &Value| {
        assert_eq!(error["data"]["name"], "RATE_LIMITED", "{error}");
        Duration::from_millis(error["data"]["retry_after_ms"].as_u64().unwrap())
    };
    errors.map(wait).min()
}

#[tokio::test]
async fn a_lone_client_that_waits_as_told_is_served_under_every_limit() {
    use Protocol::{Embeddings, Grpc, GrpcStream, Infer, JsonRpc, Rerank, WebSocket};
    for protocol in [Infer, Embeddings, Rerank, JsonRpc, WebSocket, Grpc, GrpcStream] {
        // The seed's bits select the limits. No delay comes near the WebSocket idle timeout.
        for seed in 1..8_u64 {
            let mut rng = StdRng::seed_from_u64(seed);
            let gate = Gate::paused(GatewayConfig {
                rate_per_second: if seed & 1 == 0 { 0 } else { 2 },
                rate_fraction: if seed & 1 == 0 { 0.0 } else { 0.5 },
                burst: rng.random_range(1..=5),
                bytes_per_second: if seed & 2 == 0 { 0 } else { 1024 },
                model_rate_fraction: if seed & 4 == 0 { 0.0 } else { 0.5 },
                ..config()
            });
            gate.line.has_tasks.store(true, Ordering::SeqCst);
            let mut socket = if protocol == WebSocket { Some(Socket::open(&gate).await) } else { None };
            let mut rejections = 0;
            for _ in 0..8 {
                let size = Size {
                    bytes: rng.random_range(200..3_000),
                    texts: rng.random_range(1..=7),
                    entries: rng.random_range(1..=3),
                };
                let Some(wait) = Box::pin(send(&gate, socket.as_mut(), protocol, size)).await else {
                    continue;
                };
                rejections += 1;
                gate.wait(wait).await;
                let again = Box::pin(send(&gate, socket.as_mut(), protocol, size)).await;
                assert_eq!(again, None, "{protocol:?}, seed {seed}: {size:?} after {wait:?}");
            }
            assert!(0 < rejections, "{protocol:?}, seed {seed} was never limited");
        }
    }
}

/// QUIC needs the real clock. A slow machine only waits longer than required.
#[tokio::test]
async fn a_peer_that_waits_as_told_is_served_and_its_probes_are_free() {
    for limits in [
        GatewayConfig { rate_per_second: 1, burst: 1, ..config() },
        GatewayConfig { bytes_per_second: 1024, ..config() },
        GatewayConfig { model_rate_fraction: 0.9, ..config() },
    ] {
        let cluster = TestCluster::new(limits);
        let tensors = [Tensor::new("x", Datatype::Uint8, vec![1_100], vec![7; 1_100].into()).unwrap()];
        let failure =
            eventually("the quota is used up", async || cluster.call(infer("echo", &tensors)).await.err())
                .await;
        let CallFailure::Fault { fault, .. } = failure else { panic!("no fault: {failure:?}") };
        assert_eq!(fault.code, FaultCode::RateLimited);
        cluster.call(Outbound::new(method::HEALTH, Parameters::new())).await.unwrap();
        tokio::time::sleep(Duration::from_millis(fault.retry_after_ms.unwrap())).await;
        cluster.call(infer("echo", &tensors)).await.unwrap();
    }
}

#[tokio::test]
async fn the_web_ui_and_probes_report_the_quota_and_use_none_of_it() {
    let gate = Gate::paused(GatewayConfig { rate_fraction: 0.5, burst: 1, x_ratelimit: true, ..config() });
    let (mut caller, grpc) = (gate.caller().await, Client::of(&gate).await);
    for (remaining, status) in [("1", 200), ("0", 429)] {
        for path in ["/", "/docs", "/openapi.json", "/v2/models/echo/ready"] {
            let reply = caller.get(path).await;
            assert_eq!(
                (reply.status, reply.header("x-ratelimit-remaining")),
                (200, Some(remaining)),
                "{path}"
            );
            assert_eq!(reply.header("ratelimit-policy"), Some("\"client\";q=1;w=2"), "{path}");
        }
        assert_eq!(caller.get("/page/missing.js").await.status, 404);
        let probe = ModelReadyRequest { name: "echo".to_owned(), version: String::new() };
        assert!(grpc.inference().model_ready(probe).await.unwrap().get_ref().ready);
        assert_eq!(caller.post(ECHO, REQUEST).await.status, status);
    }
}

#[tokio::test]
async fn machines_share_a_quota_only_by_a_valid_key() {
    for cluster_limits in [false, true] {
        let trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
        let limits =
            GatewayConfig { rate_per_second: 1, burst: 1, cluster_limits, trusted_proxies, ..keyless() };
        let (gate, ca) = (Gate::paused(limits), TestCa::new());
        let key = ca.key(&TestCa::order("press"));
        ca.publish_keys(&gate);
        let mut proxy = gate.caller().await;
        for (first, second, key, status) in [
            ("192.0.2.1", "192.0.2.2", "placeholder", 200),
            ("2001:db8::1", "2001:db8::2", "", 200),
            ("192.0.2.3", "192.0.2.4", key.as_str(), 429),
        ] {
            for (from, status) in [(first, 200), (first, 429), (second, status)] {
                let reply =
                    proxy.post_with(ECHO, &[("X-Forwarded-For", from), ("X-Api-Key", key)], REQUEST).await;
                assert_eq!(reply.status, status, "{from}");
            }
        }
    }
}

#[tokio::test]
async fn a_key_that_may_not_run_a_model_uses_none_of_its_quota() {
    let gate = Gate::paused(GatewayConfig { model_rate_per_second: 1, ..config() });
    let ca = TestCa::new();
    let key = ca.key(&ApiKeyOrder {
        policy: ClientPolicy { models: vec!["add".to_owned()], ..TestCa::order("weld").policy },
        ..TestCa::order("weld")
    });
    ca.publish_keys(&gate);
    let mut caller = gate.caller().await;
    assert_eq!(caller.post_with(ECHO, &[("X-Api-Key", &key)], REQUEST).await.status, 403);
    assert_eq!(caller.post(ECHO, REQUEST).await.status, 200);
}
