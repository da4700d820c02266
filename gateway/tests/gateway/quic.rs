//! The gateway's methods and limits over QUIC, with real certificates and two meshes.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use lineside_gateway::GatewayConfig;
use lineside_mesh::{CallFailure, Outbound};
use lineside_testing::eventually;
use lineside_wire::{
    ChangeParams, ChangeResult, ClusterStatus, Datatype, FaultCode, Health, InferParams, InferResult,
    MembersResult, ModelInfo, ModelParams, ModelsResult, Parameters, Role, StatisticsResult, Tensor,
    decode_part, method, split_tensors,
};
use serde::Serialize;
use tokio::time::Instant;

use crate::{
    gate::config,
    line::PRESS,
    mesh::{TestCluster, infer},
};

impl TestCluster {
    async fn query<P: Serialize, T: serde::de::DeserializeOwned>(
        &self,
        method: &'static str,
        params: P,
    ) -> T {
        let reply = self.call(Outbound::new(method, params)).await.unwrap();
        decode_part(&reply.result).unwrap()
    }

    async fn fails<P: Serialize>(&self, outbound: Outbound<P>, code: FaultCode) {
        match self.call(outbound).await {
            Err(CallFailure::Fault { fault, .. }) => assert_eq!(fault.code, code, "{fault}"),
            other => panic!("no fault: {other:?}"),
        }
    }

    async fn fault(&self, outbound: Outbound<InferParams>) -> FaultCode {
        match self.call(outbound).await {
            Err(CallFailure::Fault { fault, .. }) => fault.code,
            other => panic!("no fault: {other:?}"),
        }
    }
}

fn numbers(name: &str, values: &[f32]) -> Tensor {
    let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
    Tensor::new(name, Datatype::Fp32, vec![values.len() as u64], bytes.into()).unwrap()
}

#[tokio::test]
async fn a_peer_runs_models_and_asks_for_the_cluster_over_quic() {
    let cluster = TestCluster::new(config());
    let reply =
        cluster.call(infer("add", &[numbers("a", &[1.0, 2.0]), numbers("b", &[3.0, 4.0])])).await.unwrap();
    let result: InferResult = decode_part(&reply.result).unwrap();
    let outputs = split_tensors(result.outputs, &reply.payload).unwrap();
    assert_eq!(outputs, [numbers("sum", &[4.0, 6.0])]);
    let report = reply.report.unwrap();
    assert_eq!((report.node, report.attempts), (PRESS, 2));
    // The payload is forwarded as one chunk, with each input at its aligned offset.
    let (_, chunks) = cluster.line.last_call();
    let payload: Bytes = chunks.concat().into();
    assert_eq!((payload.len(), chunks.len()), (72, 1));

    let large = Tensor::new("x", Datatype::Uint8, vec![1 << 20], vec![7; 1 << 20].into()).unwrap();
    let reply = cluster.call(infer("echo", &[large])).await.unwrap();
    assert_eq!(reply.payload.len(), 1 << 20);

    let nothing = Parameters::new();
    assert_eq!(cluster.query::<_, ModelsResult>(method::MODELS_LIST, &nothing).await.models.len(), 4);
    assert_eq!(cluster.query::<_, MembersResult>(method::CLUSTER_MEMBERS, &nothing).await.members.len(), 3);
    assert!(cluster.query::<_, Health>(method::HEALTH, &nothing).await.ready);
    let params = ModelParams { model: "add".parse().unwrap(), version: None };
    assert_eq!(cluster.query::<_, ModelInfo>(method::MODELS_GET, params).await.version.0, 2);
    cluster.client.shutdown().await;
    cluster.gateway.shutdown().await;
}

#[tokio::test]
async fn models_are_changed_and_counted_by_the_same_methods_and_who_may_is_told_by_the_certificate() {
    let cluster = TestCluster::with(config(), Role::Admin);
    let params = ChangeParams { model: "add".parse().unwrap(), version: None, nodes: Vec::new() };
    let loaded: ChangeResult = cluster.query(method::MODELS_LOAD, &params).await;
    assert_eq!((loaded.models.len(), loaded.nodes[0].node, loaded.nodes[0].done), (2, PRESS, true));
    let counted: StatisticsResult = cluster.query(method::MODELS_STATISTICS, Parameters::new()).await;
    assert_eq!(counted.models.len(), 3);
    assert_eq!(cluster.query::<_, ClusterStatus>(method::CLUSTER_STATUS, Parameters::new()).await.models, 4);
    cluster.fails(Outbound::new(method::MODELS_LOAD, "no params"), FaultCode::InvalidParams).await;
    // The member serves subscriptions, not the gateway.
    cluster.fails(Outbound::new(method::CLUSTER_WATCH, Parameters::new()), FaultCode::MethodNotFound).await;

    let cluster = TestCluster::new(config());
    cluster.fails(Outbound::new(method::MODELS_UNLOAD, &params), FaultCode::PermissionDenied).await;
    assert!(cluster.line.changes.lock().unwrap().is_empty());
}

#[tokio::test]
async fn wrong_calls_are_faults_with_the_same_names_as_over_http() {
    let cluster = TestCluster::new(config());
    assert_eq!(cluster.fault(infer("paint", &[])).await, FaultCode::ModelNotFound);
    assert_eq!(cluster.fault(infer("busy", &[])).await, FaultCode::Busy);
    assert_eq!(cluster.fault(infer("lost", &[])).await, FaultCode::Lost);
    assert_eq!(cluster.fault(infer("add", &[])).await, FaultCode::InvalidParams);
    for (length, found) in [(128, None), (129, Some(FaultCode::InvalidParams))] {
        let mut outbound = infer("echo", &[]);
        outbound.context.affinity = Some("x".repeat(length));
        let fault = cluster.call(outbound).await.err().map(|failure| match failure {
            CallFailure::Fault { fault, .. } => fault.code,
            other => panic!("{other}"),
        });
        assert_eq!(fault, found, "an affinity of {length} bytes");
    }
    let mut short = infer("stuck", &[]);
    short.context.timeout_us = Some(50_000);
    assert_eq!(cluster.fault(short).await, FaultCode::DeadlineExceededRunning);
    let failure = cluster.call(Outbound::new(method::INFER, "no params")).await;
    assert!(
        matches!(failure, Err(CallFailure::Fault { fault, .. }) if fault.code == FaultCode::InvalidParams)
    );
}

#[tokio::test]
async fn the_limits_are_those_of_the_whole_gateway() {
    let cluster = TestCluster::new(GatewayConfig { in_flight_max: 1, ..config() });
    let waits = cluster.call(infer("slow", &[]));
    let second = async {
        eventually("the call waits", async || cluster.line.waiting.load(Ordering::SeqCst) == 1).await;
        let fault = cluster.fault(infer("echo", &[])).await;
        cluster.line.go.add_permits(1);
        fault
    };
    let (first, second) = tokio::join!(waits, second);
    assert!(first.is_ok());
    assert_eq!(second, FaultCode::Busy);

    let cluster = TestCluster::new(GatewayConfig { rate_per_second: 1, burst: 2, ..config() });
    let (since, mut served) = (Instant::now(), 0_u64);
    let failure = eventually("the quota is used up", async || {
        let reply = cluster.call(infer("echo", &[])).await;
        served += u64::from(reply.is_ok());
        assert!(served <= 2 + since.elapsed().as_secs(), "{served} calls were served");
        reply.err()
    })
    .await;
    let CallFailure::Fault { fault, .. } = failure else { panic!("no fault: {failure:?}") };
    assert_eq!(fault.code, FaultCode::RateLimited);
    assert!(fault.retry_after_ms.is_some_and(|wait| 0 < wait));
}

#[tokio::test]
async fn a_rate_limit_counts_the_inferences_of_an_operator_and_all_calls_of_a_client() {
    for role in Role::ALL {
        let cluster = TestCluster::with(GatewayConfig { rate_per_second: 1, burst: 1, ..config() }, role);
        let is_limited = |failure| match failure {
            CallFailure::Fault { fault, .. } => fault.code == FaultCode::RateLimited,
            _ => false,
        };
        let list = async || cluster.call(Outbound::new(method::MODELS_LIST, Parameters::new())).await;
        eventually("the quota is used up", async || {
            cluster.call(infer("echo", &[])).await.is_err_and(is_limited)
        })
        .await;
        if role == Role::Client {
            eventually("a list is rejected", async || list().await.is_err_and(is_limited)).await;
        } else {
            for _ in 0..10 {
                list().await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn a_peer_that_takes_its_call_back_frees_the_cluster() {
    let cluster = TestCluster::new(config());
    let arrives = eventually("the call arrives", async || cluster.line.waiting.load(Ordering::SeqCst) > 0);
    tokio::select! {
        _ = cluster.call(infer("slow", &[])) => panic!("it has no answer"),
        () = arrives => {}
    }
    eventually("no call waits", async || cluster.line.waiting.load(Ordering::SeqCst) == 0).await;
    assert!(0 < cluster.line.dropped.load(Ordering::SeqCst));
}

#[tokio::test]
async fn a_gateway_that_leaves_sends_its_peers_elsewhere() {
    let cluster = TestCluster::new(config());
    cluster.shared.leave();
    assert_eq!(cluster.fault(infer("echo", &[])).await, FaultCode::Draining);
    let health: Health = cluster.query(method::HEALTH, Parameters::new()).await;
    assert_eq!(health.reason.as_deref(), Some("this gateway is shutting down"));
}
