//! Bodies as Windows programs and generated clients send them.

use std::time::Duration;

use lineside_disk::text::variants;
use lineside_gateway::{GatewayConfig, ModelControl};
use serde_json::{Value, json};

use crate::{
    gate::{Gate, config},
    tasks,
};

/// Returns each JSON route with a request, and the JSON pointer at which its response echoes the text.
fn requests() -> [(&'static str, Value, &'static str); 6] {
    let input = json!({"name": "x", "shape": [1], "datatype": "BYTES", "data": ["Gehäuse"]});
    let call = json!({"jsonrpc": "2.0", "id": "Gehäuse", "method": "health"});
    [
        ("/v2/models/echo/infer", json!({"id": "Gehäuse", "inputs": [input]}), "/outputs/0/data/0"),
        ("/v2/models/add/generate", json!({"id": "Gehäuse", "a": [1, 2], "b": [3, 4]}), "/id"),
        ("/rpc", call, "/id"),
        ("/v1/embeddings", json!({"model": "texts", "input": "Gehäuse"}), ""),
        ("/v2/repository/index", json!({"ready": true, "by": "Gehäuse"}), ""),
        ("/v2/logging", json!({"log_info": true}), ""),
    ]
}

#[tokio::test]
async fn a_body_means_the_same_in_whichever_way_its_text_was_saved() {
    let gate = tasks::gate_with(GatewayConfig { model_control: ModelControl::Open, ..config() });
    *gate.line.log.lock().unwrap() = Some(std::sync::Arc::new(crate::line::Log("info".to_owned().into())));
    let mut caller = gate.caller().await;
    for (path, request, pointer) in requests() {
        let request = serde_json::to_string_pretty(&request).unwrap();
        let clean = caller.post(path, &request).await;
        assert_eq!(clean.status, 200, "{path}: {}", clean.text());
        for (name, bytes) in variants(&request) {
            let reply = caller.post(path, bytes).await;
            assert_eq!(reply.status, 200, "{path}, {name}: {}", reply.text());
            assert!(
                pointer.is_empty() || reply.json().pointer(pointer) == Some(&json!("Gehäuse")),
                "{path}, {name}"
            );
        }
        let ansi: Vec<u8> = request.replace("log_info", "für").chars().map(|c| c as u8).collect();
        let rejected = caller.post(path, ansi).await.text();
        // Ignored fields are not checked for their encoding.
        let is_ignored = path == "/v2/repository/index";
        assert!(is_ignored || rejected.contains("is not UTF-8"), "{path}: {rejected}");
    }
}

#[tokio::test]
async fn null_is_as_good_as_nothing_wherever_parameters_are() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    let unset = json!({"content_type": "np", "headers": null, "binary_data": null, "binary_data_size": null});
    let input =
        |name| json!({"name": name, "shape": [1], "datatype": "FP32", "data": [1], "parameters": unset});
    let output = json!({"name": "sum", "parameters": {"classification": null, "binary_data": null}});
    let of_request = json!({
        "headers": null, "timeout": null, "priority": null, "sequence_id": null, "sequence_start": null,
        "binary_data_output": null, "affinity": null, "shift": "night",
    });
    let request = json!({
        "id": null, "parameters": of_request, "inputs": [input("a"), input("b")], "outputs": [output],
    });
    let reply = caller.post("/v2/models/add/infer", request.to_string()).await;
    assert_eq!((reply.status, &reply.json()["outputs"][0]["data"]), (200, &json!([2.0])), "{}", reply.text());
    let parameters = &gate.line.last_call().0.params.parameters;
    assert_eq!(parameters.keys().collect::<Vec<_>>(), ["shift"], "what nobody has set does not travel");

    let fields = json!({"a": [1, 2], "b": [3, 4], "temperature": null, "parameters": {"stop": null}});
    assert_eq!(caller.post("/v2/models/add/generate", fields.to_string()).await.status, 200);
    let mut params = request.clone();
    params["model"] = json!("add");
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "infer", "params": params});
    let reply = caller.post("/rpc", call.to_string()).await.json();
    assert_eq!(reply["result"]["outputs"][0]["data"], json!([2.0]), "{reply}");
}

#[tokio::test]
async fn first_steps_with_kserve_lead_on() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    assert_eq!(caller.get("/v2/models").await.json(), json!({"models": ["add", "echo", "torn"]}));
    let reply = caller.post("/v1/models/add:predict", r#"{"instances":[[1,2]]}"#).await;
    assert_eq!(reply.status, 404);
    let message = reply.json()["error"]["message"].as_str().unwrap().to_owned();
    assert!(
        message.contains("/v2/models/add/generate") && message.contains("/v2/models/add/infer"),
        "{message}"
    );
}

#[tokio::test]
async fn who_stops_in_the_middle_of_a_body_is_told_so_whichever_time_ends_first() {
    let short = Duration::from_millis(150);
    let gate = Gate::with(GatewayConfig { deadline: short, body_idle_max: short, ..config() });
    let begun = "POST /v2/models/echo/infer HTTP/1.1\r\nHost: x\r\nContent-Length: 500\r\n";
    let mut stalled = gate.caller().await;
    stalled.write(format!("{begun}\r\n{{")).await;
    assert_eq!(stalled.reply().await.json()["code"], "REQUEST_TIMEOUT");
    // A client that set its own timeout gets a deadline error.
    let mut late = gate.caller().await;
    late.write(format!("{begun}X-Request-Timeout-Ms: 20\r\n\r\n{{")).await;
    assert_eq!(late.reply().await.json()["code"], "DEADLINE_EXCEEDED");
}

#[tokio::test]
async fn metrics_come_in_the_form_that_is_asked_for() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    for (accept, media, end) in [
        ("", "application/openmetrics-text", true),
        ("Accept: text/plain;version=0.0.4;q=1,*/*;q=0.1\r\n", "text/plain", false),
    ] {
        caller.write(format!("GET /metrics HTTP/1.1\r\nHost: x\r\n{accept}\r\n")).await;
        let reply = caller.reply().await;
        assert!(reply.header("content-type").unwrap().starts_with(media), "{accept}");
        assert_eq!(reply.text().ends_with("# EOF\n"), end, "{accept}");
        assert_eq!(reply.text().contains("# TYPE lineside_failovers_total counter"), !end, "{accept}");
    }
}
