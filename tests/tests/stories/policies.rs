//! A client's policy, at a gateway and at a node that the client calls directly, and its usage.

use std::{fs, net::SocketAddr};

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
    let job = [("prefer", "respond-async, wait=30")];
    let failed = http.post("/v2/models/table-classes/predict", &job, b"[[1]]").await.unwrap();
    assert_eq!(failed.status, 400, "{}", failed.text());
    let usage = cluster.lineside("press", &["usage", "--json"]).await;
    let usage: Value = serde_json::from_str(&usage.stdout).expect(&usage.stderr);
    let rows = usage["rows"].as_array().unwrap();
    let counted = rows.iter().map(|row| json!([row["model"], row["requests"], row["rows"], row["tokens"]]));
    assert_eq!(Vec::from_iter(counted), expected);
    assert_eq!(json!(Vec::from_iter(rows.iter().map(|row| &row["rejected"]))), json!([0, 0, 1, 0]));
    assert!(rows.iter().all(|row| row["compute_us"].as_u64() > Some(0)), "{usage}");
}

#[tokio::test]
async fn a_member_that_is_no_longer_a_gateway_holds_no_share_of_a_new_quota() {
    let mut cluster = TestCluster::founded(&["add"], Plan::up("press")).await;
    cluster.join_all("press", [Plan::up("weld")]).await;
    let (press, data) = (cluster.member("press").address(), cluster.member("weld").data().to_owned());
    let known = cluster.member("press").data().join("state/gateway.json");
    let is_saved = async |text: &str| {
        eventually(text, async || match fs::read_to_string(&known).unwrap_or_default() {
            saved if saved.contains(text) => Ok(()),
            saved => Err(saved),
        })
        .await;
    };
    is_saved("weld").await;
    cluster.member_mut("weld").kill();
    cluster.restart_as("weld", |_| Plan::node("weld").in_directory(data)).await;
    is_saved("false").await;

    let line = join(&cluster, &["--quota", "requests=4/month"]).await;
    for _ in 0..4 {
        is_served(&line, press).await;
    }
}

#[tokio::test]
async fn revoking_a_certificate_cancels_the_jobs_that_wait_for_its_quota() {
    let cluster = TestCluster::founded(&["add"], Plan::up("press")).await;
    let (line, press) =
        (join(&cluster, &["--quota", "requests=0/month"]).await, cluster.member("press").address());
    let job = json!({"model": "add", "input": {"a": [1], "b": [2]}});
    let _: Value =
        eventually("the job is accepted", async || line.call(press, "jobs.submit", &job).await).await;
    assert_eq!(cluster.lineside("press", &["certs", "revoke", "line"]).await.code, Some(0));
    eventually("the job is cancelled", async || {
        match cluster.lineside("press", &["jobs", "list"]).await.stdout {
            jobs if jobs.contains("canceled") => Ok(()),
            jobs => Err(jobs),
        }
    })
    .await;
}
