//! A pipeline is pushed, placed with the models of its steps, and reaches a machine that joins late.

use std::fs;

use lineside_tests::{Plan, TestCluster, eventually, released_binary};
use lineside_wire::{MemberRow, Role};

use super::{
    copying::{empty, serves},
    updates::{ADD, put, retrained, run, start_each},
};

/// Adds with version 1 of `sum`.
const PIPELINE: &str = r#"copies = 1

[[steps]]
name = "first"
model = "sum"
version = 1
inputs = { a = "input.a", b = "input.b" }

[outputs]
sum = "first.sum"
"#;

const REQUEST: &str = r#"{"inputs": [{"name": "a", "datatype": "FP32", "shape": [1], "data": [2]},
                                     {"name": "b", "datatype": "FP32", "shape": [1], "data": [3]}]}"#;

fn shares(row: &MemberRow) -> bool {
    row.member.as_ref().is_some_and(|member| member.shared.is_some())
}

/// Makes a key, and waits until `press` knows it.
async fn key(cluster: &TestCluster, models: &[&str]) -> String {
    let name = models.join("-");
    let mut arguments =
        vec!["keys", "create", "--name", &name, "--method", "repository.push", "--method", "infer"];
    arguments.extend(models.iter().flat_map(|model| ["--model", model]));
    let key = cluster.lineside("press", &arguments).await.stdout.trim().to_owned();
    eventually("the key is known", async || {
        let (status, text) = upload(cluster, &key, "", "").await;
        if status == 401 { Err(text) } else { Ok(()) }
    })
    .await;
    key
}

async fn upload(cluster: &TestCluster, key: &str, query: &str, text: &str) -> (u16, String) {
    let (path, mut http) = (format!("/v2/repository/models/total{query}"), cluster.http("press"));
    let response = http.put_with(&path, &[("x-api-key", key)], text.as_bytes()).await.unwrap();
    (response.status, response.text())
}

async fn adds(cluster: &TestCluster, gateway: &str, key: &str) {
    eventually("the pipeline adds", async || {
        let (mut http, headers) =
            (cluster.http(gateway), [("x-api-key", key), ("content-type", "application/json")]);
        let response = http.post("/v2/models/total/infer", &headers, REQUEST.as_bytes()).await.unwrap();
        let is_sum = response.status == 200 && response.json()["outputs"][0]["data"][0] == 5.0;
        if is_sum { Ok(()) } else { Err(response.text()) }
    })
    .await;
}

#[tokio::test]
async fn pipeline_needs_the_right_to_its_models_and_takes_them_along() {
    let mut cluster = TestCluster::founded(&[], Plan::up("press").set("node.share", true)).await;
    cluster.sees("press", "press", "shares its models", shares).await;
    let (narrow, wide) = (key(&cluster, &["total"]).await, key(&cluster, &["total", "sum"]).await);
    for query in ["", "?force=true", "/versions/7?inherit=false"] {
        let (status, text) = upload(&cluster, &narrow, query, PIPELINE).await;
        assert!(status == 403 && text.contains("may not use the model"), "{text}");
    }
    let (status, text) = upload(&cluster, &wide, "", PIPELINE).await;
    assert!(status == 400 && text.contains("sum version 1, which the cluster does not have"), "{text}");

    let sum = put(&cluster.path("laptop/sum.onnx"), ADD);
    put(&cluster.path("laptop/sum.toml"), b"copies = 1\n");
    run(&cluster, "press", &["models", "push", &sum]).await;
    let (status, text) = upload(&cluster, &wide, "", PIPELINE).await;
    assert_eq!(status, 201, "{text}");
    adds(&cluster, "press", &narrow).await;
    fs::write(&sum, retrained(ADD, 2)).unwrap();
    run(&cluster, "press", &["models", "push", &sum]).await;
    serves(&cluster, "press", "sum", &[1, 2]).await;

    // Its second version belongs on a machine that joins now, and that nothing else would give `sum` version 1.
    let weld = empty(&cluster, "weld").set("member.labels", "line=4");
    let token = cluster.token("press", Role::Node, &[]).await;
    cluster.start(weld.joining(&token)).await;
    cluster.sees("press", "weld", "shares its models", shares).await;
    let total = put(&cluster.path("laptop/total.toml"), format!("place = \"line=4\"\n{PIPELINE}").as_bytes());
    run(&cluster, "press", &["models", "push", &total]).await;
    serves(&cluster, "weld", "total", &[2]).await;
    let shown = run(&cluster, "weld", &["models", "total"]).await;
    assert!(shown.contains("its steps use: sum version 1"), "{shown}");

    cluster.member("weld").terminate();
    cluster.member_mut("weld").wait_for_exit().await;
    cluster.restart_as("weld", |plan| plan).await;
    serves(&cluster, "weld", "total", &[2]).await;
    serves(&cluster, "weld", "sum", &[1, 2]).await;
    adds(&cluster, "weld", &narrow).await;
    let removed = run(&cluster, "weld", &["models", "rm", "sum", "--version", "1"]).await;
    assert!(removed.contains("warning: the pipeline total pins sum version 1"), "{removed}");
}

#[tokio::test]
#[ignore = "needs released binaries"]
async fn released_member_fetches_a_pipeline_and_its_gateway_calls_it() {
    let release = &released_binary();
    let mut cluster = TestCluster::empty(&[]).await;
    let plans = [empty(&cluster, "press").with_binary(Some(release)), empty(&cluster, "weld")];
    start_each(&mut cluster, plans).await;
    for (file, bytes) in
        [("laptop/sum.onnx", ADD), ("laptop/total.toml", PIPELINE.replace("copies = 1", "").as_bytes())]
    {
        run(&cluster, "weld", &["models", "push", &put(&cluster.path(file), bytes)]).await;
    }
    serves(&cluster, "press", "sum", &[1]).await;
    serves(&cluster, "press", "total", &[1]).await;
    adds(&cluster, "press", "camera").await;
}
