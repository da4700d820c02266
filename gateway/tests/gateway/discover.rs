//! `rpc.discover`: the document lists every method, and the methods conform to it.

use lineside_wire::{ModelState, testing};
use serde_json::{Value, json};

use crate::{
    gate::Gate,
    jobs,
    line::PRESS,
    manage::{FakeBackend, KEY, RECORD},
    socket::{Received, Socket},
    tasks,
};

/// A placeholder for the id of an existing job.
const JOB: &str = "of a job";

/// The id of a request whose image is kept.
const PICTURE: &str = "part-7";

/// Returns a valid call of each method.
pub(crate) fn calls() -> Vec<(&'static str, Value)> {
    let number = |name: &str| json!({"name": name, "shape": [1], "datatype": "FP32", "data": [2]});
    vec![
        ("infer", json!({"model": "add", "inputs": [number("a"), number("b")], "id": "part"})),
        (
            "generate_text",
            json!({"messages": [{"role": "user", "content": "Why?"}], "max_tokens": 9, "stop": "x"}),
        ),
        ("predict", json!({"model": "wear", "document": [{"temperature": 71.5}], "top_k": 1})),
        ("embed", json!({"model": "texts", "input": ["a"], "prompt_name": "query"})),
        ("rerank", json!({"model": "ranker", "query": "heat", "documents": ["a", "b"], "top_n": 2})),
        ("models.list", json!({})),
        ("models.get", json!({"model": "add"})),
        ("models.load", json!({"model": "add"})),
        ("models.unload", json!({"model": "add", "version": "1"})),
        ("models.statistics", json!({})),
        ("jobs.submit", json!({"model": "add", "input": {}})),
        ("jobs.get", json!({"id": JOB})),
        ("jobs.list", json!({"limit": 5})),
        ("jobs.cancel", json!({"id": JOB})),
        ("jobs.retry", json!({"id": JOB})),
        ("jobs.watch", json!({"id": JOB})),
        ("jobs.subscribe", json!({})),
        ("cluster.members", json!({})),
        ("cluster.status", json!({})),
        ("cluster.watch", json!({})),
        ("gateway.activity", json!({})),
        ("gateway.watch", json!({})),
        ("upstreams.list", json!({})),
        ("upstreams.check", json!({})),
        ("stations.list", json!({})),
        ("stations.trigger", json!({"station": "press", "part": 7})),
        ("stations.switch", json!({"station": "press", "to": "weld"})),
        ("requests.list", json!({})),
        ("usage.query", json!({"step": "hour"})),
        ("logs.read", json!({"node": PRESS, "level": "warn", "tail": 5})),
        ("requests.get", json!({"id": PICTURE})),
        ("member.cordon", json!({"node": PRESS})),
        ("member.undrain", json!({"node": PRESS})),
        ("member.drain", json!({"node": PRESS})),
        ("tokens.create", json!({"role": "gateway", "name": "hall"})),
        ("health", json!({})),
        ("rpc.discover", json!({})),
        ("records.search", json!({"verdict": ["nok"], "limit": 5})),
        ("records.get", json!({"id": RECORD})),
        ("records.series", json!({})),
        ("records.correct", json!({"id": RECORD, "verdict": "ok"})),
        ("gateways.list", json!({})),
        ("models.history", json!({"model": "add"})),
        ("models.rollback", json!({"model": "add", "to": "1"})),
        ("models.check_rollback", json!({"model": "add", "to": "1"})),
        ("samples.install", json!({})),
        ("keys.list", json!({})),
        ("keys.create", json!({"name": "camera", "methods": ["infer"], "expires_in_s": 60})),
        ("keys.update", json!({"id": KEY, "rate": null})),
        ("keys.revoke", json!({"id": KEY})),
        ("auth.whoami", json!({})),
        ("auth.logout", json!({})),
    ]
    .into_iter()
    .chain(crate::commissioning::calls())
    .collect()
}

/// Validates `value` against the keywords that the document uses: type, required, properties, items, enum and limits.
fn check(document: &Value, schema: &Value, value: &Value, at: &str) {
    if let Some(target) = schema["$ref"].as_str() {
        let target = document.pointer(target.strip_prefix('#').unwrap()).unwrap();
        return check(document, target, value, at);
    }
    // A type or null, and the variants of an enum with their descriptions.
    if let Some([other, null]) = schema["anyOf"].as_array().map(Vec::as_slice)
        && null["type"] == "null"
        && !value.is_null()
    {
        return check(document, other, value, at);
    }
    if let Some(variants) = schema["oneOf"].as_array().filter(|_| value.is_string()) {
        assert!(variants.iter().any(|variant| variant["const"] == *value), "{at} is {value}");
    }
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_i64() || number.is_u64() => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    if let Some(expected) = schema["type"].as_str() {
        assert!(expected == kind || (expected, kind) == ("number", "integer"), "{at} is {value}");
    }
    if let Some(values) = schema["enum"].as_array() {
        assert!(values.contains(value), "{at} is {value}");
    }
    if let Some(minimum) = schema["minimum"].as_i64() {
        assert!(value.as_i64().is_none_or(|number| minimum <= number), "{at} is {value}");
    }
    // As in JSON Schema, `required` says nothing about a null.
    for name in schema["required"].as_array().filter(|_| !value.is_null()).into_iter().flatten() {
        assert!(value.get(name.as_str().unwrap()).is_some(), "{at} lacks {name}: {value}");
    }
    if let (Some(properties), Some(members)) = (schema["properties"].as_object(), value.as_object()) {
        for (name, member) in members {
            let schema =
                properties.get(name).unwrap_or_else(|| panic!("{at} has {name}, of which nothing is said"));
            check(document, schema, member, &format!("{at}.{name}"));
        }
    }
    for (number, entry) in value.as_array().into_iter().flatten().enumerate() {
        check(document, &schema["items"], entry, &format!("{at}[{number}]"));
    }
}

#[tokio::test]
async fn every_method_of_the_document_is_served_and_takes_and_gives_what_it_says() {
    let gate = tasks::gate_with(lineside_gateway::GatewayConfig { recent: 1, ..crate::gate::config() });
    gate.line.further.lock().unwrap().push(crate::language::talk());
    let _home = jobs::accept_without_running(&gate);
    let _press = crate::stations::Press::at(&gate);
    let _records = FakeBackend("add").records_at(&gate);
    let _commissioning = crate::commissioning::FakeCommissioning::at(&gate);
    // The fake cluster never loads pushed models.
    let samples = ["surface-defects", "part-finder", "tray-inspection"];
    gate.line.further.lock().unwrap().extend(samples.map(|name| testing::model(name, ModelState::Ready)));
    // The local login has all permissions.
    let login = gate.shared.auth.make_login().to_string();
    let own = [("X-Api-Key", login.as_str())];
    let job = r#"{"model":"add","input":{}}"#;
    let accepted = gate.caller().await.post_with("/v1/predictions", &own, job).await.json();
    let named = [("X-Request-Id", PICTURE)];
    let picture = b"\xff\xd8\xff\xe0 made up";
    let judged = gate.caller().await.post_with("/v2/models/surface/predict", &named, picture).await;
    assert_eq!(judged.status, 200, "{}", judged.text());
    let mut socket = Socket::open_with_key(&gate, &login).await;
    let document = socket.call("rpc.discover", &json!({})).await["result"].clone();
    let methods = document["methods"].as_array().unwrap();
    let names: Vec<_> = methods.iter().map(|method| method["name"].as_str().unwrap()).collect();
    assert_eq!(names, calls().iter().map(|(name, _)| *name).collect::<Vec<_>>());
    let mut rows = Vec::from_iter(calls().into_iter().zip(methods));
    // Log out last, since the other calls need the login.
    rows.sort_by_key(|((name, _), _)| *name == "auth.logout");
    for ((name, mut params), method) in rows {
        if params["id"] == JOB {
            params["id"] = accepted["id"].clone();
        }
        for param in method["params"].as_array().unwrap() {
            match params.get(param["name"].as_str().unwrap()) {
                Some(value) => check(&document, &param["schema"], value, name),
                None => assert_ne!(param["required"], true, "{name} needs {}", param["name"]),
            }
        }
        let answer = socket.call(name, &params).await;
        assert!(answer.get("result").is_some(), "{name}: {answer}");
        check(&document, &method["result"]["schema"], &answer["result"], name);
        if name.ends_with(".watch") && name != "jobs.watch" {
            let Received::Text(update) = socket.receive().await else { panic!("no news") };
            assert_eq!(update["method"], "$/subscription");
        }
    }
}

#[tokio::test]
async fn the_document_is_the_same_over_http_and_its_errors_are_those_that_come() {
    let gate = Gate::open();
    let _home = jobs::accept_without_running(&gate);
    let mut caller = gate.caller().await;
    let mut call = async |method: &str, params: Value| {
        let body = json!({"jsonrpc": "2.0", "method": method, "params": params, "id": 1}).to_string();
        caller.post("/rpc", body).await.json()
    };
    let document = call("rpc.discover", json!({})).await["result"].clone();
    assert!(document["openrpc"].as_str().unwrap().starts_with("1.3."), "{}", document["openrpc"]);
    for method in document["methods"].as_array().unwrap() {
        // Without params a call may fail, but only the methods of another transport are not found.
        let answer = call(method["name"].as_str().unwrap(), json!({})).await;
        let elsewhere = method["servers"].is_array();
        assert_eq!(answer["error"]["code"] == -32601, elsewhere, "{answer}");
    }
    let error = call("models.get", json!({"model": "paint"})).await["error"].clone();
    let documented = &document["components"]["errors"]["MODEL_NOT_FOUND"];
    assert_eq!((&error["code"], &error["data"]["name"]), (&documented["code"], &documented["data"]["name"]));
}
