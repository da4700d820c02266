//! A model's second version harms no client, and a model without a node is unavailable rather than unknown.

use lineside_tests::{Plan, TestCluster, eventually};
use lineside_wire::MemberRow;

use super::{
    copying::{empty, serves},
    updates::{ADD, put, retrained, run, start_each},
};

pub(crate) const GENERATE: &[u8] = br#"{"a": [1], "b": [2]}"#;
pub(crate) const INFER: &[u8] = br#"{"inputs": [{"name": "a", "datatype": "FP32", "shape": [1], "data": [1]},
    {"name": "b", "datatype": "FP32", "shape": [1], "data": [2]}]}"#;

/// The sample `add`, with another name of the same length for a tensor.
pub(crate) fn renamed(old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut model = ADD.to_vec();
    for at in (1..ADD.len()).filter(|at| usize::from(ADD[at - 1]) == old.len() && ADD[*at..].starts_with(old))
    {
        model[at..at + old.len()].copy_from_slice(new);
    }
    model
}

async fn every_route_responds(cluster: &TestCluster, name: &str, status: u16) {
    eventually(&format!("every route of {name} responds with {status}"), async || {
        let (mut http, mut statuses) = (cluster.http(name), Vec::new());
        for route in ["", "/ready", "/config"] {
            statuses.push(http.get(&format!("/v2/models/add{route}")).await.unwrap().status);
        }
        for (route, body) in
            [("infer", INFER), ("versions/1/infer", INFER), ("generate", GENERATE), ("predict", GENERATE)]
        {
            statuses.push(http.post(&format!("/v2/models/add/{route}"), &[], body).await.unwrap().status);
        }
        if statuses.iter().all(|own| *own == status) { Ok(()) } else { Err(format!("{statuses:?}")) }
    })
    .await;
}

#[tokio::test]
async fn a_canary_with_other_inputs_fails_no_request_and_serves_only_when_it_is_named() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    start_each(&mut cluster, [Plan::up("press").set("node.share", true)]).await;
    serves(&cluster, "press", "add", &[1]).await;
    let file = put(&cluster.path("laptop/add.onnx"), &renamed(b"b", b"c"));
    let said = run(&cluster, "press", &["models", "push", &file, "--canary", "50%"]).await;
    assert!(said.contains("version 2 is a canary") && said.contains("to a:FP32[-1] c:FP32[-1]"), "{said}");
    for _ in 0..20 {
        let response = cluster.http("press").post("/v2/models/add/generate", &[], GENERATE).await.unwrap();
        assert_eq!(response.json()["model_version"], "1", "{}", response.text());
    }
    serves(&cluster, "press", "add", &[1]).await;
    cluster
        .lineside("press", &["rollout", "promote", "add"])
        .await
        .assert_failed(1, &["no canary", "--version 2"]);
    run(&cluster, "press", &["rollout", "promote", "add", "--version", "2"]).await;
    serves(&cluster, "press", "add", &[2]).await;
    let audit = run(&cluster, "press", &["certs", "audit"]).await;
    assert!(audit.contains("canary version 2 promoted"), "{audit}");
}

#[tokio::test]
async fn an_upload_inherits_nothing_from_a_canary_and_warns_of_changed_outputs() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    start_each(
        &mut cluster,
        [Plan::up("press").set("node.share", true).set("gateway.model_control", "open")],
    )
    .await;
    serves(&cluster, "press", "add", &[1]).await;
    let settings = put(&cluster.path("laptop/model.toml"), b"rollout = \"shadow\"");
    run(&cluster, "press", &["models", "push", &settings, "--name", "add"]).await;
    assert!(run(&cluster, "press", &["models"]).await.contains("CANARY"));
    // A busy machine may load a version only after the response, so each attempt pushes another one.
    let mut version = 2;
    let pushed = eventually("a response with a state", async || {
        version += 1;
        let model = renamed(b"sum", format!("{version:03}").as_bytes());
        let pushed = cluster.http("press").put("/v2/repository/models/add", &model).await.unwrap().json();
        if pushed["state"].is_null() { Err(pushed.to_string()) } else { Ok(pushed) }
    })
    .await;
    assert!(
        pushed["state"] == "serving" && pushed["warnings"].to_string().contains("outputs have changed"),
        "{pushed}"
    );
    serves(&cluster, "press", "add", &[version]).await;
}

#[tokio::test]
async fn a_promotion_reaches_a_gateway_although_both_versions_stay_loaded() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    put(&cluster.models().join("add/model.toml"), b"versions = \"all\"\nrollout = \"10%\"");
    cluster.start_all([Plan::node("press").set("node.share", false), Plan::gateway("gate")]).await;
    serves(&cluster, "press", "add", &[1]).await;
    put(&cluster.models().join("add/2/model.onnx"), &renamed(b"sum", b"new"));
    let metadata = async || cluster.http("gate").get("/v2/models/add").await.unwrap().json();
    eventually("the canary", async || {
        cluster.http("gate").get("/v2/models/add/versions/2/ready").await.unwrap().status == 200
    })
    .await;
    assert_eq!(metadata().await["outputs"][0]["name"], "sum");
    run(&cluster, "gate", &["rollout", "promote", "add"]).await;
    assert_eq!(metadata().await["outputs"][0]["name"], "new");
}

fn takes_pushes(row: &MemberRow) -> bool {
    row.member.as_ref().is_some_and(|member| member.shared.is_some())
}

#[tokio::test]
async fn a_baseline_that_waits_for_its_first_request_gets_a_canary_too() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start_all([Plan::up("press").set("node.share", true).set("node.on_demand", true)]).await;
    let waits = |row: &MemberRow| row.member.iter().flat_map(|it| &it.models).any(|it| it.takes_requests());
    cluster.sees("press", "press", "offers the model", waits).await;
    cluster.sees("press", "press", "takes pushes", takes_pushes).await;
    let file = put(&cluster.path("laptop/add.onnx"), &retrained(ADD, 2));
    run(&cluster, "press", &["models", "push", &file, "--canary", "1"]).await;
    serves(&cluster, "press", "add", &[1, 2]).await;
    run(&cluster, "press", &["rollout", "abort", "add"]).await;
    serves(&cluster, "press", "add", &[1]).await;
}

#[tokio::test]
async fn a_canary_that_would_take_over_at_once_is_rejected() {
    let mut cluster = TestCluster::empty(&["add", "spell"]).await;
    let press = Plan::up("press").set("node.share", true).set("node.on_demand", true);
    let weld = empty(&cluster, "weld").set("member.labels", "line=4");
    put(&cluster.models().join("add/model.toml"), b"place = 'line=3'");
    start_each(&mut cluster, [press.set("member.labels", "line=3"), weld]).await;
    let has_both = |row: &MemberRow| {
        row.member.iter().flat_map(|it| &it.models).filter(|it| it.takes_requests()).count() == 2
    };
    cluster.sees("press", "press", "offers both models", has_both).await;
    for name in ["press", "weld"] {
        cluster.sees("press", name, "takes pushes", takes_pushes).await;
    }
    put(&cluster.path("laptop/add/model.onnx"), &retrained(ADD, 2));
    put(&cluster.path("laptop/add/model.toml"), b"place = 'line=4'");
    let folder = cluster.path("laptop/add");
    let push = async |name| {
        let command = ["models", "push", folder.to_str().unwrap(), "--name", name, "--canary", "1"];
        cluster.lineside("press", &command).await
    };
    let elsewhere = push("add").await;
    assert!(
        elsewhere.code == Some(1) && elsewhere.stderr.contains("no node with the labels"),
        "{elsewhere:?}"
    );
    put(&folder.join("model.toml"), b"place = 'line=3'");
    let unloaded = push("spell").await;
    assert!(unloaded.code == Some(1) && unloaded.stderr.contains("language models"), "{unloaded:?}");
}

#[tokio::test]
async fn a_node_that_missed_an_abort_never_returns_to_that_version() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let weld = empty(&cluster, "weld").detecting();
    start_each(&mut cluster, [Plan::up("press").set("node.share", true).detecting(), weld]).await;
    serves(&cluster, "weld", "add", &[1]).await;
    put(&cluster.models().join("add/2/model.toml"), b"rollout = \"10%\"");
    put(&cluster.models().join("add/2/model.onnx"), &retrained(ADD, 2));
    serves(&cluster, "weld", "add", &[1, 2]).await;
    let has_canary = |row: &MemberRow| row.member.iter().flat_map(|it| &it.models).any(|it| !it.is_stable());
    cluster.sees("press", "weld", "runs the canary", has_canary).await;
    cluster.member_mut("weld").kill();
    cluster.sees("press", "weld", "is down", |row: &MemberRow| row.state == "down").await;
    let said = run(&cluster, "press", &["rollout", "abort", "add"]).await;
    assert!(said.contains("warning: weld does not respond"), "{said}");
    run(&cluster, "press", &["models", "push", &put(&cluster.path("laptop/add.onnx"), &retrained(ADD, 3))])
        .await;
    cluster.restart("weld").await;
    serves(&cluster, "weld", "add", &[3]).await;
    run(&cluster, "weld", &["models", "rm", "add", "--version", "3"]).await;
    for name in ["press", "weld"] {
        serves(&cluster, name, "add", &[1]).await;
    }
}

#[tokio::test]
async fn a_model_is_unavailable_however_its_node_went_away_and_unknown_once_it_is_removed() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    put(&cluster.models().join("add/model.toml"), b"copies = 1");
    let weld = empty(&cluster, "weld").detecting();
    start_each(&mut cluster, [Plan::up("press").set("node.share", true).detecting(), weld]).await;
    cluster.start(Plan::gateway("gate").detecting()).await;
    for is_killed in [false, true] {
        for name in ["gate", "weld"] {
            eventually("it serves", async || {
                cluster.http(name).get("/v2/models/add/ready").await.unwrap().status == 200
            })
            .await;
        }
        if is_killed {
            cluster.member_mut("press").kill();
        } else {
            cluster.member("press").terminate();
            cluster.member_mut("press").wait_for_exit().await;
        }
        every_route_responds(&cluster, "gate", 503).await;
        every_route_responds(&cluster, "weld", 503).await;
        if is_killed {
            run(&cluster, "weld", &["models", "rm", "add", "--all"]).await;
            every_route_responds(&cluster, "gate", 404).await;
        }
        cluster.restart("press").await;
    }
    // Its file is still in that repository.
    every_route_responds(&cluster, "press", 404).await;
}

#[tokio::test]
async fn a_gateway_gets_weights_only_as_the_ca_host() {
    let mut cluster = TestCluster::founded(&["add"], Plan::gateway("gate")).await;
    cluster.join_all("gate", [Plan::node("press").set("node.share", true), Plan::gateway("other")]).await;
    eventually("it serves", async || {
        cluster.http("gate").get("/v2/models/add/ready").await.unwrap().status == 200
    })
    .await;
    let settings = put(&cluster.path("laptop/model.toml"), b"[warmup]\nruns = 2");
    let to = cluster.path("pulled").display().to_string();
    for command in [["models", "push", &settings, "--name", "add"], ["models", "pull", "add", "--to", &to]] {
        cluster.lineside("other", &command).await.assert_failed(1, &["on a node or on the CA host"]);
        run(&cluster, "gate", &command).await;
    }
    assert_eq!(std::fs::read(cluster.path("pulled/add/2/model.onnx")).unwrap(), ADD);

    let broken = put(&cluster.path("laptop/first.onnx"), &renamed(b"Add", b"Odd"));
    cluster
        .lineside("gate", &["models", "push", &broken])
        .await
        .assert_failed(1, &["does not load", "--force"]);
    assert_eq!(cluster.http("gate").get("/v2/models/first").await.unwrap().status, 404);
}
