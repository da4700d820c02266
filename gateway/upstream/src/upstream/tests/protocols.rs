//! What is sent and understood. The formats are those of Triton's protocol documents, and of this gateway's API.

use lineside_wire::{
    InferParams, ModelVersion, Parameter, Task, bytes_elements, bytes_tensor, split_tensors,
};

use super::*;
use crate::{Forwarding, mock::Mock};

#[tokio::test]
async fn tensors_travel_as_binary_data_in_both_directions() {
    let output = |name, size| json!({ "name": name, "datatype": "UINT8", "shape": [size], "parameters": { "binary_data_size": size } });
    let parameters = json!({ "n": 1, "headers": {}, "lineside_source": "edge" });
    let head = json!({ "model_version": "7", "parameters": parameters, "outputs": [output("b", 1), output("a", 2)] }).to_string();
    let length = format!("inference-header-content-length: {}", head.len());
    let mock = Mock::start([MockResponse::new(200, &[&length], head + "BAA")]).await;
    let (mut params, payload) = request(&[tensor("x", b"123"), tensor("y", b"45")]);
    (params.version, params.outputs) = (Some(ModelVersion(7)), vec!["a".into(), "b".into()]);
    params.classification.insert("b".into(), 5);
    params.parameters.insert("mode".into(), Parameter::Text("fast".into()));

    let forwarding = Forwarding { hops: 2, traceparent: Some("00-1-2-01"), ..forwarding("org/m:1") };
    let reply = mock.upstream(Protocol::Oip).infer(&params, &payload, forwarding).await.unwrap();
    assert_eq!(
        split_tensors(reply.outputs, &reply.payload).unwrap(),
        [tensor("a", b"AA"), tensor("b", b"B")]
    );
    assert_eq!((reply.version, json!(reply.parameters)), (Some(ModelVersion(7)), json!({ "n": 1 })));

    let sent = &mock.requests()[0];
    assert_eq!(sent.line, "POST /v2/models/org%2Fm%3A1/versions/7/infer");
    assert!(sent.headers["x-lineside-hops"] == "2" && sent.headers["traceparent"] == "00-1-2-01");
    let length = sent.headers["inference-header-content-length"].to_str().unwrap().parse().unwrap();
    let expected = json!({
        "inputs": [output("x", 3), output("y", 2)],
        "parameters": { "mode": "fast", "binary_data_output": true },
        "outputs": [
            { "name": "a", "parameters": { "binary_data": true } },
            { "name": "b", "parameters": { "binary_data": true, "classification": 5 } },
        ],
    });
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&sent.body[..length]).unwrap(), expected);
    assert_eq!(&sent.body[length..], b"12345");
}

#[tokio::test]
async fn large_json_output_is_decoded() {
    let output = json!({ "name": "y", "datatype": "UINT8", "shape": [200_000], "data": vec![7; 200_000] });
    let mock = Mock::start([MockResponse::json(200, &json!({ "outputs": [output] }))]).await;
    assert!(call(&mock.upstream(Protocol::Oip)).await.unwrap().payload == vec![7; 200_000]);
}

#[tokio::test]
async fn prediction_travels_as_a_file_and_loses_the_fields_of_the_other_gateway() {
    let response =
        r#"{"model_name":"m","model_version":"3","source":"edge","unsure":true,"z":0.10,"a":{"job":1}}"#;
    let mock = Mock::start([MockResponse::new(200, &[], response), ok()]).await;
    let file = bytes_tensor([&b"a,b"[..]]).unwrap().into();
    let (mut params, payload) =
        request(&[Tensor::new(Task::DOCUMENT, Datatype::Bytes, vec![1], file).unwrap()]);
    params.task = Some(Task::Predict);
    let parameters = json!({ "content_type": "text/csv", "heatmap": true, "threshold": 0.25, "top_k": 3 });
    params.parameters = serde_json::from_value(parameters).unwrap();

    let upstream = mock.upstream(Protocol::Lineside);
    let reply = upstream.infer(&params, &payload, forwarding("m")).await.unwrap();
    assert_eq!(bytes_elements(&reply.payload, 1).unwrap(), [br#"{"z":0.10,"a":{"job":1}}"#]);
    assert_eq!((reply.version, &*reply.outputs[0].name), (Some(ModelVersion(3)), "prediction"));
    let sent = &mock.requests()[0];
    assert_eq!(sent.line, "POST /v2/models/m/predict?heatmap=true&threshold=0.25&top_k=3");
    assert!(sent.body == b"a,b" && sent.headers["content-type"] == "text/csv");

    let failure = async |upstream: &Arc<Upstream>, params: &InferParams| {
        upstream.infer(params, &payload, forwarding("m")).await.unwrap_err().failure
    };
    assert_eq!(failure(&upstream, &params).await, UpstreamFailure::Failed);
    assert_eq!(failure(&mock.upstream(Protocol::Oip), &params).await, UpstreamFailure::Unsupported);
    params.parameters.insert("other".into(), Parameter::Bool(true));
    assert_eq!(failure(&upstream, &params).await, UpstreamFailure::Unsupported);
}

#[tokio::test]
async fn timeout_is_shortened_to_what_the_other_lineside_takes() {
    let rejection = json!({ "error": "X-Request-Timeout-Ms must be a whole number from 1 to 2000" });
    let mock = Mock::start([MockResponse::json(400, &rejection), ok()]).await;
    let upstream = mock.upstream(Protocol::Lineside);
    let deadline = Instant::now() + Duration::from_secs(50);
    infer(&upstream, Forwarding { deadline, ..forwarding("m") }).await.unwrap();
    call(&upstream).await.unwrap();
    let requests = mock.requests();
    let sent =
        requests.iter().map(|sent| sent.headers["x-request-timeout-ms"].to_str().unwrap().parse().unwrap());
    assert!(matches!(sent.collect::<Vec<u32>>()[..], [2001..=50_000, 2000, 2000]));
}

#[tokio::test]
async fn lineside_is_described_by_json_rpc_or_else_by_metadata() {
    let spec = json!([{ "name": "x", "datatype": "FP32", "shape": [-1, 3] }]);
    let responses = [
        json!({ "result": { "name": "m", "version": "4", "state": "READY", "tasks": ["predict"] } }),
        json!({ "result": { "name": "m", "version": "4", "state": "LOADING" } }),
        json!({ "error": { "code": -32001, "message": "not allowed" } }),
        json!({ "name": "m", "versions": ["9", "10"], "inputs": spec, "outputs": spec }),
    ];
    let mock = Mock::start(responses.map(|response| MockResponse::json(200, &response))).await;
    let upstream = mock.upstream(Protocol::Lineside);
    let describe = || upstream.describe("m", forwarding("").deadline);
    assert_eq!(describe().await.unwrap().tasks, [Task::Predict]);
    assert_eq!(describe().await.unwrap_err().failure, UpstreamFailure::Unavailable);
    let model = describe().await.unwrap();
    assert_eq!((model.version, json!(model.inputs)), (ModelVersion(10), spec));

    let requests = mock.requests();
    assert_eq!((&*requests[0].line, &*requests[3].line), ("POST /rpc", "GET /v2/models/m"));
    assert_eq!(requests[0].json()["params"], json!({ "model": "m" }));
    assert!(upstream.status().outcomes.iter().all(|(_, count)| *count == 0));
}

#[tokio::test]
async fn path_of_an_openai_url_replaces_v1() {
    let mock = Mock::start([ok()]).await;
    let cases = [(Protocol::OpenAi, ""), (Protocol::OpenAi, "/api/v3/"), (Protocol::Lineside, "/site")];
    for (protocol, path) in cases {
        let config = UpstreamConfig { urls: vec![format!("{}{path}", mock.url)], ..mock.config(protocol) };
        Upstream::new(config, Arc::default()).probe(forwarding("").deadline).await.unwrap();
    }
    let lines: Vec<_> = mock.requests().into_iter().map(|request| request.line).collect();
    assert_eq!(lines, ["GET /v1/models", "GET /api/v3/models", "GET /site/v2"]);
}

#[tokio::test]
async fn proxy_gets_the_whole_url() {
    let (server, proxy) = (Mock::start([]).await, Mock::start([ok()]).await);
    let config = UpstreamConfig { proxy: Some(proxy.url.clone()), ..server.config(Protocol::Oip) };
    call(&crate::mock::upstream(config)).await.unwrap();
    assert_eq!(proxy.requests()[0].line, format!("POST {}/v2/models/m/infer", server.url));
}

#[tokio::test]
async fn calls_share_a_connection_and_are_counted() {
    let mock = Mock::start([ok()]).await;
    let upstream = mock.upstream(Protocol::Oip);
    for _ in 0..5 {
        call(&upstream).await.unwrap();
        // The connection's task hands it back to the pool.
        tokio::task::yield_now().await;
    }
    let status = upstream.status();
    assert_eq!((mock.connections(), status.outcomes[0], status.in_flight), (1, ("ok", 5), 0));
    assert_eq!(status.sent_bytes, 5 * mock.requests()[0].body.len() as u64);
    assert!(status.has_responded && status.latency.is_some());
}
