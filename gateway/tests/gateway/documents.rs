//! Texts and tables at `/predict` and by JSON-RPC.

use lineside_gateway::GatewayConfig;
use lineside_wire::{EngineInfo, ModelInfo, ModelState, Parameter, testing};
use serde_json::{Value, json};

use crate::{
    gate::{Gate, config},
    tasks,
};

const CSV: &str = "temperature;pressure\r\n71,5;2\r\n";
const JPEG: &[u8] = b"\xff\xd8\xff\xe0";

/// Returns the input name, content type and element of the last call to the node.
fn received(gate: &Gate) -> (String, Option<String>, Vec<u8>) {
    let (call, chunks) = gate.line.last_call();
    let content_type = match call.params.parameters.get("content_type") {
        Some(Parameter::Text(media)) => Some(media.clone()),
        _ => None,
    };
    (call.params.inputs[0].name.clone(), content_type, chunks.concat()[4..].to_vec())
}

fn document(content_type: Option<&str>, body: &str) -> (String, Option<String>, Vec<u8>) {
    ("document".to_owned(), content_type.map(str::to_owned), body.into())
}

fn add_model(gate: &Gate, name: &str, state: ModelState, engine: EngineInfo) {
    let model = ModelInfo { engine: Some(Box::new(engine)), ..testing::model(name, state) };
    gate.line.further.lock().unwrap().push(model);
}

#[tokio::test]
async fn a_table_reaches_the_node_unchanged_as_a_body_or_in_a_form() {
    let gate = tasks::gate();
    let mut caller = gate.caller().await;
    let path = "/v2/models/wear/predict";
    let reply = caller.post_with(path, &[("Content-Type", "text/csv")], CSV).await.json();
    assert_eq!((&reply["model_name"], &reply["rows"][2]["label"]), (&json!("wear"), &json!("worn")));
    assert_eq!(received(&gate), document(Some("text/csv"), CSV));

    caller.post_with(path, &[("Content-Type", "application/x-www-form-urlencoded")], CSV).await;
    assert_eq!(received(&gate), document(None, CSV));

    let head = "Content-Disposition: form-data; name=\"file\"; filename=\"a.csv\"\r\nContent-Type: text/csv";
    let form = format!("--x\r\n{head}\r\n\r\n{CSV}\r\n--x--\r\n");
    caller.post_with(path, &[("Content-Type", "multipart/form-data; boundary=x")], form).await;
    assert_eq!(received(&gate), document(Some("text/csv"), CSV));

    assert!(caller.post(path, JPEG).await.error(415).contains("CSV"));
}

#[tokio::test]
async fn each_row_is_a_verdict_in_the_metrics_and_only_images_are_kept() {
    let gate = tasks::gate_with(GatewayConfig { recent: 5, ..config() });
    let mut caller = gate.caller().await;
    let reply = caller.post_with("/v2/models/wear/predict?verdict", &[("X-Request-Id", "shift")], CSV).await;
    assert_eq!(reply.text(), "NOK\n");
    for (word, count) in [("OK", 2.0), ("NOK", 1.0)] {
        let name = format!(r#"lineside_verdicts_total{{model="wear",version="1",verdict="{word}"}}"#);
        assert_eq!(gate.metric(&name).await, count, "{word}");
    }
    assert!(gate.shared.recent.picture("shift", |_| true).is_none());
    let texts = caller.post("/v2/models/notes/predict?verdict", r#"{"texts":["a","b"]}"#).await;
    assert_eq!(texts.text(), "OK\nNOK\n");
}

#[tokio::test]
async fn a_model_that_loads_on_demand_gets_whatever_was_sent() {
    let gate = tasks::gate();
    add_model(
        &gate,
        "idle",
        ModelState::Unavailable,
        EngineInfo { on_demand: true, ..EngineInfo::default() },
    );
    let mut caller = gate.caller().await;
    assert_eq!(caller.post("/v2/models/idle/predict", "the pump leaks").await.status, 200);
    assert_eq!(received(&gate), document(None, "the pump leaks"));
    assert_eq!(caller.post("/v2/models/idle/predict?heatmap", JPEG).await.status, 200);
    assert_eq!(received(&gate), ("image".to_owned(), None, JPEG.to_vec()));
    assert_eq!(gate.line.last_call().0.params.parameters.get("heatmap"), Some(&Parameter::Bool(true)));
}

#[tokio::test]
async fn a_model_whose_task_was_rejected_says_why() {
    let gate = tasks::gate();
    let task_rejection = "speech recognition is not supported".to_owned();
    add_model(&gate, "whisper", ModelState::Ready, EngineInfo { task_rejection, ..EngineInfo::default() });
    let message = gate.caller().await.post("/v2/models/whisper/predict", "RIFF").await.error(400);
    assert!(message.ends_with("task: speech recognition is not supported"), "{message}");
}

#[tokio::test]
async fn json_rpc_predicts_from_an_image_a_text_or_records() {
    let gate = tasks::gate();
    let mut caller = gate.caller().await;
    let mut predict = async |params: Value| {
        let call = json!({"jsonrpc": "2.0", "id": 1, "method": "predict", "params": params});
        caller.post("/rpc", call.to_string()).await.json()
    };
    assert_eq!(predict(json!({"model": "surface", "image": "/9j/4A=="})).await["result"]["verdict"], "NOK");
    assert_eq!(received(&gate), ("image".to_owned(), None, JPEG.to_vec()));
    predict(json!({"model": "notes", "document": "{leak}"})).await;
    assert_eq!(received(&gate), document(Some("text/plain"), "{leak}"));
    predict(json!({"model": "wear", "document": [{"a": 1}]})).await;
    assert_eq!(received(&gate), document(Some("application/json"), r#"[{"a":1}]"#));
    for wrong in [
        json!({"model": "surface"}),
        json!({"model": "surface", "document": "a"}),
        json!({"model": "surface", "image": "?"}),
        json!({"model": "notes", "document": "a", "top_k": 0}),
    ] {
        assert_eq!(predict(wrong.clone()).await["error"]["code"], -32602, "{wrong}");
    }
}

#[tokio::test]
async fn each_text_is_charged_as_a_call_and_a_table_once() {
    for (model, body, status) in [
        ("notes", r#"{"texts":["a","b","c","d"]}"#, 429),
        ("notes", "\u{feff}{\"texts\":[\"a\",\"b\",\"c\",\"d\"]}", 429),
        ("ranker", r#"{"query":"q","documents":["a","b","c","d"]}"#, 429),
        ("notes", r#"{"texts":["a","b"]}"#, 200),
        ("wear", "[[1],[2],[3],[4]]", 200),
    ] {
        let gate = tasks::limited_gate();
        // More than the burst needs a full quota.
        assert_eq!(gate.caller().await.get("/v2").await.status, 200);
        let reply = gate.caller().await.post(&format!("/v2/models/{model}/predict"), body).await;
        assert_eq!(reply.status, status, "{body}");
    }
}
