//! A client's policy, at a gateway and at a node that the client calls directly, and its usage.

use std::net::SocketAddr;

use lineside_client::Client;
use lineside_tests::{Addends, Outsider, Plan, TestCluster, eventually};
use serde_json::{Value, json};

const SUM: Addends = Addends::new(2.0, 3.0);

/// Joins as the client `line` with these flags, and returns a peer that calls any member with its certificate.
async fn join(cluster: &TestCluster, flags: &[&str]) -> Outsider {
    let create = ["token", "create", "--role", "client", "--name", "line", "--json"];
    let created = cluster.lineside("press", &[&create, flags].concat()).await;
    let created: Value = serde_json::from_str(&created.stdout).expect(&created.stderr);
    let client = Client::join(created["token"].as_str().unwrap()).await.unwrap();
    Outsider::new(client.credentials().identity())
}

async fn update(cluster: &TestCluster, flags: &[&str]) {
    let updated = cluster.lineside("press", &[&["certs", "update", "line"], flags].concat()).await;
    assert_eq!(updated.code, Some(0), "{}", updated.stderr);
}

async fn is_served(peer: &Outsider, at: SocketAddr) {
    eventually("the call is served", async || peer.add(at, SUM).await).await;
}

async fn is_rejected(peer: &Outsider, at: SocketAddr, text: &str) {
    eventually(text, async || match peer.add(at, SUM).await {
        Err(error) if error.contains(text) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[tokio::test]
async fn gateways_and_nodes_keep_a_certificate_to_its_policy_as_it_changes() {
    let mut cluster = TestCluster::founded(&["add", "slow-add"], Plan::up("press")).await;
    cluster.join_all("press", [Plan::node("weld"), Plan::gateway("gate")]).await;
    let members @ [_, weld, gate] = ["press", "weld", "gate"].map(|name| cluster.member(name).address());
    let line = join(&cluster, &["--model", "slow-*"]).await;

    for at in members {
        is_rejected(&line, at, "may not use the model").await;
        let add = json!({"model": "add", "version": "1", "action": "run"});
        for method in ["models.get", "models.statistics", "models.probe"] {
            let error = line.call::<_, Value>(at, method, &add).await.unwrap_err();
            assert!(error.contains("may not use the model"), "{method}: {error}");
        }
        for method in ["models.list", "cluster.members", "cluster.status"] {
            let result = line.call::<_, Value>(at, method, &json!({})).await;
            assert!(!format!("{result:?}").contains("\"add\""), "{method}: {result:?}");
        }
    }
    let job = json!({"model": "add", "input": {"a": [1], "b": [2]}});
    let error = line.call::<_, Value>(gate, "jobs.submit", &job).await.unwrap_err();
    assert!(error.contains("may not use the model"), "{error}");

    update(&cluster, &["--model", "add"]).await;
    for at in members {
        is_served(&line, at).await;
    }
    update(&cluster, &["--rate", "1/day"]).await;
    is_rejected(&line, weld, "only a gateway counts").await;
    is_rejected(&line, gate, "too many requests").await;
    update(&cluster, &["--rate", "default", "--quota", "compute=1ms/month"]).await;
    is_rejected(&line, weld, "only a gateway counts").await;
    update(&cluster, &["--quota", "none"]).await;
    for at in members {
        is_served(&line, at).await;
    }
}

#[tokio::test]
async fn a_daily_rate_does_not_refill_at_a_restart() {
    let mut cluster = TestCluster::founded(&["add"], Plan::up("press")).await;
    let line = join(&cluster, &["--rate", "2/day", "--burst", "2"]).await;
    let press = cluster.member("press").address();
    cluster.formed().await;
    is_rejected(&line, press, "too many requests").await;

    cluster.member("press").terminate();
    cluster.member_mut("press").wait_for_exit().await;
    cluster.restart("press").await;
    cluster.formed().await;
    let first = eventually("the gateway responds", async || match line.add(press, SUM).await {
        Err(error) if !error.contains("too many requests") => Err(error),
        outcome => Ok(outcome),
    });
    first.await.unwrap_err();
}

#[tokio::test]
async fn usage_has_the_rows_and_tokens_that_the_responses_tell() {
    let mut cluster = TestCluster::empty(&["embed", "reranker", "table-classes", "talk"]).await;
    cluster.start_all([Plan::up("press")]).await;
    let mut http = cluster.http("press");
    let texts = ["bearing is hot", "scratch on the plate"];
    let chat = json!({"model": "talk", "messages": [{"role": "user", "content": "Hello"}], "max_tokens": 5});
    let requests = [
        ("embed", 2, "/v1/embeddings", json!({"model": "embed", "input": texts})),
        ("reranker", 2, "/v1/rerank", json!({"model": "reranker", "query": "plate", "documents": texts})),
        ("table-classes", 3, "/v2/models/table-classes/predict", json!([[70, 3], [71, 4], [20, 1]])),
        ("talk", 1, "/v1/chat/completions", chat),
    ];
    let mut expected = Vec::new();
    for (model, rows, path, body) in requests {
        let response = http.post(path, &[], body.to_string().as_bytes()).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
        let tokens = response.json()["usage"]["total_tokens"].as_u64().unwrap_or(0);
        expected.push(json!([model, 1, rows, tokens]));
    }
    let usage = cluster.lineside("press", &["usage", "--json"]).await;
    let usage: Value = serde_json::from_str(&usage.stdout).expect(&usage.stderr);
    let rows = usage["rows"].as_array().unwrap();
    let counted = rows.iter().map(|row| json!([row["model"], row["requests"], row["rows"], row["tokens"]]));
    assert_eq!(Vec::from_iter(counted), expected);
    assert!(rows.iter().all(|row| row["compute_us"].as_u64() > Some(0)), "{usage}");
}
