//! The gateway behind a reverse proxy.

use lineside_gateway::GatewayConfig;
use serde_json::json;

use crate::{
    caller::{Caller, Reply},
    gate::{Gate, keyless},
    jobs::{accept_without_running, location},
};

const PREFIX: (&str, &str) = ("X-Forwarded-Prefix", "/lineside");

async fn get_under_prefix(proxy: &mut Caller, path: &str) -> Reply {
    proxy.write(format!("GET {path} HTTP/1.1\r\nHost: x\r\nX-Forwarded-Prefix: /lineside\r\n\r\n")).await;
    proxy.reply().await
}

#[tokio::test]
async fn the_urls_of_a_job_have_the_prefix_of_each_request() {
    let gate = Gate::with(keyless());
    let _home = accept_without_running(&gate);
    let mut proxy = gate.caller().await;
    let body =
        json!({"inputs": [{"name": "x", "datatype": "FP32", "shape": [1, 2], "data": [1, 2]}]}).to_string();
    let later = ("Prefer", "respond-async");
    let rejected =
        proxy.post_with("/v2/models/echo/infer", &[later, (PREFIX.0, "//other.example")], &body).await;
    assert!(rejected.error(400).contains(PREFIX.0));

    let mut proxy = gate.caller().await;
    let accepted = proxy.post_with("/v2/models/echo/infer", &[later, PREFIX], &body).await;
    let url = location(&accepted);
    let path = url.strip_prefix("/lineside").unwrap();
    assert_eq!(accepted.json()["urls"]["cancel"], format!("{url}/cancel"));
    for path in [path.to_owned(), format!("{path}/output")] {
        assert_eq!(get_under_prefix(&mut proxy, &path).await.json()["urls"]["get"], url, "{path}");
    }
    let list = get_under_prefix(&mut proxy, "/v1/predictions").await.json();
    assert_eq!(list["results"].as_array().unwrap().len(), 1, "the rejected request is no job");
    assert_eq!(list["results"][0]["urls"]["get"], url);
    let call =
        json!({"jsonrpc": "2.0", "id": 1, "method": "jobs.get", "params": {"id": accepted.json()["id"]}});
    assert_eq!(
        proxy.post_with("/rpc", &[PREFIX], call.to_string()).await.json()["result"]["urls"]["get"],
        url
    );
    assert_eq!(proxy.get(path).await.json()["urls"]["get"], path);
}

#[tokio::test]
async fn the_api_descriptions_name_servers_under_the_prefix() {
    let gate = Gate::with(keyless());
    let mut proxy = gate.caller().await;
    assert_eq!(get_under_prefix(&mut proxy, "/openapi.json").await.json()["servers"][0]["url"], "/lineside/");
    assert_eq!(proxy.get("/openapi.json").await.json()["servers"][0]["url"], "/");
    let call = r#"{"jsonrpc":"2.0","id":1,"method":"rpc.discover"}"#;
    let document = proxy.post_with("/rpc", &[PREFIX], call).await.text();
    assert!(document.contains(r#""url":"/lineside/rpc/ws""#) && !document.contains(r#""url":"/rpc"#));
}

#[tokio::test]
async fn a_websocket_request_without_its_upgrade_header_blames_the_proxy() {
    let gate = Gate::open();
    let mut proxy = gate.caller().await;
    proxy
        .write("GET /rpc/ws HTTP/1.1\r\nHost: x\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")
        .await;
    assert!(proxy.reply().await.error(426).contains("proxy_set_header Upgrade $http_upgrade;"));
}

#[tokio::test]
async fn behind_a_trusted_proxy_each_client_has_its_own_quota() {
    let trusted = vec!["127.0.0.0/8".parse().unwrap()];
    let from = |address: &str| format!("GET /v2 HTTP/1.1\r\nHost: x\r\nX-Forwarded-For: {address}\r\n\r\n");
    for (trusted_proxies, second) in [(trusted, 200), (Vec::new(), 429)] {
        let gate = Gate::paused(GatewayConfig { rate_per_second: 1, burst: 1, trusted_proxies, ..keyless() });
        let mut proxy = gate.caller().await;
        proxy.write(from("192.0.2.1")).await;
        assert_eq!(proxy.reply().await.status, 200);
        proxy.write(from("192.0.2.2")).await;
        assert_eq!(proxy.reply().await.status, second);
        // The client's forged address precedes the one that the proxy appends.
        proxy.write(from("198.51.100.9, 192.0.2.1")).await;
        assert_eq!(proxy.reply().await.status, 429);
    }
}
