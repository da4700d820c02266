//! Calls every route and method with a key that does not allow it. A new one must be denied, or listed here as open.

use std::sync::{Arc, Mutex};

use lineside_certs::ApiKeyOrder;
use lineside_gateway::{GatewayConfig, KeysMode};
use lineside_wire::ClientPolicy;
use serde_json::{Value, json};

use crate::{
    caller::{Caller, Reply},
    discover::calls,
    gate::{Gate, config},
    keys::TestCa,
    line::Log,
    socket::Socket,
};

/// The routes that need no key.
const PUBLIC: [&str; 8] = ["live", "v2/health", "ready", "health", "metrics", "openapi.json", "docs", ""];

/// The routes that any key may use: server metadata, the log level, and JSON-RPC, which authorises each call.
const FOR_EVERY_KEY: [(&str, &str); 4] =
    [("get", "v2"), ("get", "v2/logging"), ("post", "rpc"), ("get", "rpc/ws")];

/// Takes a code in place of a key.
const LOGIN: &str = "/v1/login";

fn is_public(path: &str) -> bool {
    let path = path.trim_start_matches('/');
    let short = path.trim_suffix('z');
    path.starts_with("v2/health/") || path.starts_with("page/") || PUBLIC.contains(&short)
}

/// Returns every GET and POST operation of the OpenAPI document. Another test checks that it lists all routes.
async fn operations(gate: &Gate) -> Vec<(String, String)> {
    let document = gate.caller().await.get("/openapi.json").await.json();
    let mut all = Vec::new();
    for (template, verbs) in document["paths"].as_object().unwrap() {
        let path = template.replace("{model}", "add").replace("{version}", "1");
        let path =
            path.replace("{repository}", "main").replace("{file}", "main.js").replace("{station}", "press");
        for verb in verbs.as_object().unwrap().keys().filter(|key| ["get", "post"].contains(&key.as_str())) {
            all.push((verb.clone(), path.clone()));
        }
    }
    all
}

async fn send(gate: &Gate, verb: &str, path: &str, key: Option<&str>) -> Reply {
    let body = match path {
        "/v1/embeddings" => json!({"model": "add", "input": "x"}),
        _ => json!({}),
    };
    let body = if verb == "get" { String::new() } else { body.to_string() };
    let shown = key.map(|key| format!("X-Api-Key: {key}\r\n")).unwrap_or_default();
    let verb = verb.to_uppercase();
    let length = body.len();
    let mut caller: Caller = gate.caller().await;
    caller
        .write(format!(
            "{verb} {path} HTTP/1.1\r\nHost: line\r\nContent-Length: {length}\r\n{shown}\r\n{body}"
        ))
        .await;
    caller.reply().await
}

/// A key that allows this method alone.
fn only(ca: &TestCa, method: &str) -> String {
    ca.key(&ApiKeyOrder {
        policy: ClientPolicy { methods: vec![method.to_owned()].into(), ..TestCa::order(method).policy },
        ..TestCa::order(method)
    })
}

#[tokio::test]
async fn no_path_is_open_to_a_key_that_does_not_allow_it() {
    let gate = Gate::open();
    let ca = TestCa::new();
    let logging = only(&ca, "logging");
    let infer = only(&ca, "infer");
    ca.publish_keys(&gate);
    *gate.line.log.lock().unwrap() = Some(Arc::new(Log(Mutex::new("info".to_owned()))));
    let mut rejected = 0;
    for (verb, path) in operations(&gate).await {
        let named = path.trim_start_matches('/');
        if is_public(&path) || path == LOGIN || FOR_EVERY_KEY.contains(&(verb.as_str(), named)) {
            continue;
        }
        let key = if named == "v2/logging" { &infer } else { &logging };
        let reply = send(&gate, &verb, &path, Some(key)).await;
        assert_eq!(reply.status, 403, "{verb} {path}: {}", reply.text());
        let code = reply.json()["code"].as_str().map(str::to_owned);
        // OpenAI's error format has no top-level code.
        assert!(code.is_none_or(|code| code == "PERMISSION_DENIED"), "{verb} {path}: {}", reply.text());
        rejected += 1;
    }
    assert!(15 <= rejected, "{rejected} paths were tried");
    assert!(gate.line.changes.lock().unwrap().is_empty() && gate.line.calls.lock().unwrap().is_empty());
}

#[tokio::test]
async fn where_keys_are_required_nothing_is_told_without_one_but_health_and_how_to_ask() {
    let gate = Gate::with(GatewayConfig { keys: KeysMode::Required, ..config() });
    let mut open = 0;
    for (verb, path) in operations(&gate).await {
        let reply = send(&gate, &verb, &path, None).await;
        if is_public(&path) {
            assert_eq!(reply.status, 200, "{verb} {path}: {}", reply.text());
        } else if path == LOGIN {
            assert_eq!(reply.status, 400, "{}", reply.text());
        } else {
            assert_eq!(reply.status, 401, "{verb} {path}: {}", reply.text());
        }
        open += usize::from(is_public(&path));
    }
    assert!(8 <= open, "{open} paths were open");
    // Public routes ignore an invalid key.
    assert_eq!(send(&gate, "get", "/docs", Some("lsk_")).await.status, 200);
}

fn is_denied(answer: &Value) -> bool {
    answer["error"]["data"]["name"] == "PERMISSION_DENIED"
}

#[tokio::test]
async fn no_method_is_open_to_a_key_that_does_not_allow_it_however_it_comes() {
    let gate = Gate::open();
    let ca = TestCa::new();
    let key = only(&ca, "logging");
    ca.publish_keys(&gate);
    let mut caller = gate.caller().await;
    let mut socket = Socket::open_with_key(&gate, &key).await;
    let call = |(at, (method, params)): (usize, &(&str, Value))| json!({"jsonrpc": "2.0", "method": method, "params": params, "id": at});
    let calls = calls();
    // One by one, in batches, and over a WebSocket.
    let batch: Vec<_> = calls.iter().enumerate().map(call).collect();
    let header = [("X-Api-Key", key.as_str())];
    let mut together = Vec::new();
    for part in batch.chunks(32) {
        let answers = caller.post_with("/rpc", &header, json!(part).to_string()).await.json();
        together.extend_from_slice(answers.as_array().unwrap());
    }
    for (at, (method, params)) in calls.iter().enumerate() {
        let is_open =
            ["health", "rpc.discover", "gateway.watch", "auth.whoami", "auth.logout"].contains(method);
        let alone = call((at, &(*method, params.clone())));
        let alone = caller.post_with("/rpc", &header, alone.to_string()).await.json();
        let in_batch = together.iter().find(|answer| answer["id"] == at).unwrap();
        let over_socket = socket.call(method, params).await;
        // Subscriptions need a persistent connection.
        let is_elsewhere = ["cluster.watch", "jobs.subscribe"].contains(method);
        assert_eq!(is_denied(&alone), !is_open && !is_elsewhere, "{method}: {alone}");
        assert_eq!(is_denied(in_batch), !is_open && !is_elsewhere, "{method}: {in_batch}");
        assert_eq!(is_denied(&over_socket), !is_open, "{method}: {over_socket}");
    }
}

#[tokio::test]
async fn lists_have_no_model_that_the_key_may_not_use() {
    let gate = Gate::open();
    let ca = TestCa::new();
    let methods = ["models.list", "models.statistics"].map(str::to_owned).to_vec();
    let key = ca.key(&ApiKeyOrder {
        policy: ClientPolicy {
            models: vec!["ec*".to_owned()],
            methods: methods.into(),
            ..TestCa::order("press-7").policy
        },
        ..TestCa::order("press-7")
    });
    ca.publish_keys(&gate);
    let mut caller = gate.caller().await;
    for method in ["models.list", "models.statistics"] {
        let call = json!({"jsonrpc": "2.0", "method": method, "id": 1}).to_string();
        let names = |reply: Reply| -> Vec<String> {
            let models = reply.json()["result"]["models"].as_array().unwrap().clone();
            models.iter().map(|model| model["name"].as_str().unwrap().to_owned()).collect()
        };
        let seen = names(caller.post_with("/rpc", &[("X-Api-Key", &key)], &call).await);
        assert_eq!(seen, ["echo"], "{method}");
        assert!(1 < names(caller.post("/rpc", &call).await).len(), "{method}");
    }
    for (verb, path) in [("get", "/v1/models"), ("post", "/v2/repository/index"), ("get", "/v2/models/stats")]
    {
        let text = send(&gate, verb, path, Some(&key)).await.text();
        assert!(text.contains("\"echo\"") && !text.contains("\"add\""), "{path}: {text}");
    }
}
