//! Model updates: after a push, a rollback, a removal or a late join, the intended version answers on every machine.

use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use lineside_tests::{Plan, TestCluster, eventually, released_binary};
use lineside_wire::{MemberRow, Role};
use serde_json::Value;
use tokio::task::JoinSet;

use super::copying::{empty, serves};

pub(crate) const ADD: &[u8] = include_bytes!("../../../models/repository/add/1/model.onnx");
const DEFECTS: &[u8] = include_bytes!("../../../models/repository/surface-defects/1/model.onnx");
const SCRATCH: &[u8] = include_bytes!("../../../models/samples/surface-defects/scratch-00.png");

const PREDICT: &str = "/v2/models/surface-defects/predict";

/// The same graph with another `doc_string`, and so with another hash.
pub(crate) fn retrained(model: &[u8], mark: u8) -> Vec<u8> {
    [model, &[0x32, 1, b'0' + mark]].concat()
}

pub(crate) fn put(path: &Path, bytes: &[u8]) -> String {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
    path.display().to_string()
}

/// `press` with the cluster's repository, and machines with empty ones.
async fn start(cluster: &mut TestCluster, others: &[&str]) {
    let press = Plan::up("press").set("node.share", true).set("gateway.model_control", "open");
    let others: Vec<_> =
        others.iter().map(|name| empty(cluster, name).set("gateway.model_control", "open")).collect();
    start_each(cluster, [press].into_iter().chain(others)).await;
}

/// Starts members and waits until they know each other. `TestCluster::formed` would wait for an empty repository to serve nothing.
pub(crate) async fn start_each(cluster: &mut TestCluster, plans: impl IntoIterator<Item = Plan>) {
    let mut names = Vec::new();
    for plan in plans {
        names.push(plan.name().to_owned());
        cluster.start(plan).await;
    }
    for name in &names {
        for other in &names {
            let shares = |row: &MemberRow| row.member.as_ref().is_some_and(|member| member.shared.is_some());
            cluster.sees(name, other, "shares its models", shares).await;
        }
    }
}

async fn all_serve(cluster: &TestCluster, names: &[&str], model: &str, versions: &[u64]) {
    for name in names {
        serves(cluster, name, model, versions).await;
    }
}

/// Runs a command that must succeed, and returns all that it printed.
pub(crate) async fn run(cluster: &TestCluster, name: &str, arguments: &[&str]) -> String {
    let ended = cluster.lineside(name, arguments).await;
    assert_eq!(ended.code, Some(0), "{arguments:?}: {ended:?}");
    ended.stdout + &ended.stderr
}

async fn status(cluster: &TestCluster, code: i32, text: &str) {
    eventually(&format!("status ends with {code} and says {text:?}"), async || {
        let status = cluster.lineside("press", &["status"]).await;
        if status.code == Some(code) && status.stdout.contains(text) { Ok(()) } else { Err(status.stdout) }
    })
    .await;
}

async fn content(cluster: &TestCluster, name: &str, model: &str) -> Option<String> {
    let rows = cluster.seen_by(name).await.ok()?.members;
    let own = rows.into_iter().find(|row| row.name == name)?.member?.models;
    Some(own.into_iter().find(|own| own.name.as_str() == model && own.slots > 0)?.engine?.sha256)
}

#[tokio::test]
async fn push_rollback_and_push_again_fail_no_request_of_a_camera() {
    const ALL: [&str; 3] = ["press", "weld", "paint"];
    let mut cluster = TestCluster::empty(&["surface-defects"]).await;
    start(&mut cluster, &ALL[1..]).await;
    all_serve(&cluster, &ALL, "surface-defects", &[1]).await;
    let (is_over, answered) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let mut cameras = JoinSet::new();
    for name in ALL {
        let (mut http, is_over, answered) = (cluster.http(name), Arc::clone(&is_over), Arc::clone(&answered));
        cameras.spawn(async move {
            let mut parts = tokio::time::interval(Duration::from_millis(50));
            while !is_over.load(Relaxed) {
                parts.tick().await;
                let response = http.post(PREDICT, &[], SCRATCH).await.unwrap();
                assert_eq!(response.status, 200, "{}", response.text());
                assert_eq!(response.json()["verdict"], "NOK", "{}", response.text());
                answered.fetch_or(
                    1 << response.json()["model_version"].as_str().unwrap().parse::<u8>().unwrap(),
                    Relaxed,
                );
            }
        });
    }
    let answers = async |version: u64| {
        all_serve(&cluster, &ALL, "surface-defects", &[version]).await;
        answered.store(0, Relaxed);
        eventually("the camera gets that version", async || {
            (answered.load(Relaxed) & 1 << version != 0).ok_or_else(|| "not yet".to_owned())
        })
        .await;
    };

    let file = put(&cluster.path("laptop/surface-defects.onnx"), &retrained(DEFECTS, 2));
    let said = run(&cluster, "weld", &["models", "push", &file]).await;
    assert!(said.contains("inherits model.toml from version 1"), "{said}");
    answers(2).await;
    let said = run(&cluster, "paint", &["models", "rollback", "surface-defects"]).await;
    assert!(said.contains("version 1 serves on") && said.contains("--to 2"), "{said}");
    answers(1).await;
    let pushed = cluster
        .http("weld")
        .put("/v2/repository/models/surface-defects", &retrained(DEFECTS, 3))
        .await
        .unwrap();
    assert_eq!(pushed.json()["inherited"][0], "model.toml", "{}", pushed.text());
    answers(3).await;
    // Nothing was deleted.
    run(&cluster, "press", &["models", "rollback", "surface-defects", "--to", "2"]).await;
    answers(2).await;
    is_over.store(true, Relaxed);
    cameras.join_all().await;

    status(&cluster, 0, "is healthy").await;
    let history = run(&cluster, "weld", &["models", "history", "surface-defects", "-o", "json"]).await;
    let history: Value = serde_json::from_str(&history).unwrap();
    let actions: Vec<_> =
        history["history"].as_array().unwrap().iter().map(|entry| &entry["action"]).collect();
    assert_eq!(actions, ["add", "push", "rollback", "push", "rollback"]);

    put(&cluster.models().join("surface-defects/model.toml"), b"[predict\n");
    status(&cluster, 3, "the change does not serve").await;
}

#[tokio::test]
async fn push_that_loses_a_task_or_does_not_fit_needs_force() {
    let mut cluster = TestCluster::empty(&["surface-defects"]).await;
    start(&mut cluster, &[]).await;
    serves(&cluster, "press", "surface-defects", &[1]).await;
    let other = put(&cluster.path("other/surface-defects.onnx"), ADD);
    cluster
        .lineside("press", &["models", "push", &other])
        .await
        .assert_failed(1, &["does not load", "--force"]);
    let file = put(&cluster.path("laptop/surface-defects.onnx"), &retrained(DEFECTS, 2));
    let bare = cluster.lineside("press", &["models", "push", &file, "--no-inherit"]).await;
    bare.assert_failed(1, &["would lose the task predict", "--force"]);
    let path = "/v2/repository/models/surface-defects?inherit=false";
    assert_eq!(cluster.http("press").put(path, &retrained(DEFECTS, 2)).await.unwrap().status, 400);
    assert_eq!(cluster.http("press").post(PREDICT, &[], SCRATCH).await.unwrap().json()["model_version"], "1");

    run(&cluster, "press", &["models", "push", &file, "--no-inherit", "--force"]).await;
    serves(&cluster, "press", "surface-defects", &[2]).await;
}

#[tokio::test]
async fn gateway_without_a_node_inherits_and_simultaneous_pushes_get_different_versions() {
    let mut cluster = TestCluster::empty(&["surface-defects"]).await;
    start(&mut cluster, &["weld"]).await;
    cluster.start(Plan::gateway("gate").set("gateway.model_control", "open")).await;
    all_serve(&cluster, &["press", "weld"], "surface-defects", &[1]).await;
    cluster
        .sees("gate", "press", "shares its model", |row| {
            row.member
                .iter()
                .filter_map(|member| member.shared.as_ref())
                .any(|shared| !shared.copies.is_empty())
        })
        .await;
    let push = async |name: &str, mark| {
        let pushed = cluster
            .http(name)
            .put("/v2/repository/models/surface-defects", &retrained(DEFECTS, mark))
            .await
            .unwrap();
        assert_eq!(pushed.json()["inherited"][0], "model.toml", "{}", pushed.text());
        pushed.json()["version"].as_str().unwrap().to_owned()
    };
    let mut versions: [String; 3] = tokio::join!(push("press", 2), push("weld", 3), push("gate", 4)).into();
    versions.sort();
    assert_eq!(versions, ["2", "3", "4"]);
    all_serve(&cluster, &["press", "weld"], "surface-defects", &[4]).await;
}

#[tokio::test]
async fn signature_covers_what_a_push_inherits() {
    let mut cluster =
        TestCluster::founded(&["surface-defects"], Plan::up("press").set("node.share", true)).await;
    let weld = empty(&cluster, "weld").set("node.signed_only", true);
    let token = cluster.token("press", Role::Node, &[]).await;
    cluster.start(weld.joining(&token)).await;
    serves(&cluster, "press", "surface-defects", &[1]).await;
    let file = put(&cluster.path("laptop/surface-defects.onnx"), &retrained(DEFECTS, 2));
    run(&cluster, "press", &["models", "sign", &file, "--no-inherit"]).await;
    cluster
        .lineside("press", &["models", "push", &file])
        .await
        .assert_failed(1, &["does not cover model.toml"]);
    run(&cluster, "press", &["models", "sign", &file]).await;
    run(&cluster, "press", &["models", "push", &file]).await;
    serves(&cluster, "weld", "surface-defects", &[2]).await;
}

#[tokio::test]
async fn machine_that_was_off_brings_no_earlier_content_of_a_removed_model_back() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    put(&cluster.models().join("add/2/model.onnx"), &retrained(ADD, 2));
    put(&cluster.models().join("add/3/model.onnx"), &retrained(ADD, 3));
    start(&mut cluster, &["weld"]).await;
    all_serve(&cluster, &["press", "weld"], "add", &[3]).await;
    let said = run(&cluster, "weld", &["models", "rm", "add"]).await;
    assert!(said.contains("add version 2 serves on press") && said.contains("--all"), "{said}");
    serves(&cluster, "weld", "add", &[2]).await;

    cluster.member_mut("weld").kill();
    let before = content(&cluster, "press", "add").await;
    put(&cluster.models().join("add/2/model.onnx"), &retrained(ADD, 4));
    eventually("the replaced file serves", async || {
        let now = content(&cluster, "press", "add").await;
        (now.is_some() && now != before).ok_or_else(|| format!("{now:?}"))
    })
    .await;
    let said = run(&cluster, "press", &["models", "rm", "add", "--all"]).await;
    assert!(said.contains("no version of add serves now"), "{said}");
    cluster.restart("weld").await;
    cluster
        .sees("press", "weld", "has deleted its replica", |row| {
            let shared = row.member.as_ref().and_then(|member| member.shared.as_ref());
            row.state == "alive" && shared.is_some_and(|shared| shared.copies.is_empty())
        })
        .await;
    all_serve(&cluster, &["press", "weld"], "add", &[]).await;

    // A file that is put there after the removal is meant to serve.
    put(&cluster.models().join("add/1/model.onnx"), &retrained(ADD, 5));
    all_serve(&cluster, &["press", "weld"], "add", &[1]).await;
    status(&cluster, 0, "is healthy").await;
}

#[tokio::test]
async fn local_files_that_override_the_cluster_are_reported_with_the_command_that_ends_it() {
    let mut cluster = TestCluster::empty(&[]).await;
    let file = put(&cluster.models().join("add.onnx"), ADD);
    start(&mut cluster, &["weld"]).await;
    serves(&cluster, "weld", "add", &[1]).await;
    let pushed = put(&cluster.path("laptop/add.onnx"), &retrained(ADD, 2));
    run(&cluster, "press", &["models", "push", &pushed]).await;
    all_serve(&cluster, &["press", "weld"], "add", &[2]).await;
    put(Path::new(&file), &retrained(ADD, 3));
    status(&cluster, 3, "lineside models push").await;
    run(&cluster, "press", &["models", "push", &file]).await;
    all_serve(&cluster, &["press", "weld"], "add", &[3]).await;
    status(&cluster, 0, "is healthy").await;

    put(&cluster.models().join("add/4/model.onnx"), &retrained(ADD, 4));
    all_serve(&cluster, &["press", "weld"], "add", &[4]).await;
    fs::remove_dir_all(cluster.models().join("add")).unwrap();
    status(&cluster, 3, "lineside models rollback add --to 3").await;
    run(&cluster, "press", &["models", "rollback", "add", "--to", "3"]).await;
    all_serve(&cluster, &["press", "weld"], "add", &[3]).await;
    status(&cluster, 0, "is healthy").await;
}

#[tokio::test]
async fn file_replaced_in_place_spreads_also_if_broken_for_a_moment_or_of_the_same_size_and_time() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let file = cluster.models().join("add/1/model.onnx");
    start(&mut cluster, &["weld"]).await;
    serves(&cluster, "weld", "add", &[1]).await;
    let spreads = async |before: Option<String>| {
        eventually("both serve the new content", async || {
            let now = [content(&cluster, "press", "add").await, content(&cluster, "weld", "add").await];
            (now[0].is_some() && now[0] != before && now[0] == now[1]).ok_or_else(|| format!("{now:?}"))
        })
        .await;
        status(&cluster, 0, "is healthy").await;
    };
    let before = content(&cluster, "press", "add").await;
    put(&file, &ADD[..20]);
    status(&cluster, 3, "its changed files were not loaded").await;
    put(&file, &retrained(ADD, 2));
    spreads(before).await;

    let (before, modified) =
        (content(&cluster, "press", "add").await, fs::metadata(&file).unwrap().modified().unwrap());
    put(&file, &retrained(ADD, 3));
    fs::File::options().write(true).open(&file).unwrap().set_modified(modified).unwrap();
    spreads(before).await;
}

#[tokio::test]
async fn machine_that_joins_takes_part_in_the_canary_and_an_abort_starts_no_earlier_one() {
    let mut cluster = TestCluster::empty(&[]).await;
    let model = cluster.models().join("add");
    put(&model.join("model.toml"), b"rollout = \"10% 30m, 100%\"\n");
    // The new version is the smaller file, and arrives first.
    put(&model.join("1/model.onnx"), &retrained(&retrained(ADD, 1), 1));
    start(&mut cluster, &[]).await;
    serves(&cluster, "press", "add", &[1]).await;
    put(&model.join("2/model.onnx"), &retrained(ADD, 2));
    serves(&cluster, "press", "add", &[1, 2]).await;
    let weld = empty(&cluster, "weld");
    cluster.start(weld).await;
    serves(&cluster, "weld", "add", &[1, 2]).await;

    put(&model.join("3/model.onnx"), &retrained(ADD, 3));
    all_serve(&cluster, &["press", "weld"], "add", &[1, 3]).await;
    run(&cluster, "press", &["rollout", "abort", "add"]).await;
    all_serve(&cluster, &["press", "weld"], "add", &[1]).await;
    let rollouts = run(&cluster, "press", &["rollout", "status", "add", "-o", "json"]).await;
    assert!(!rollouts.contains("running"), "{rollouts}");
    status(&cluster, 0, "is healthy").await;
}

#[tokio::test]
#[ignore = "needs released binaries"]
async fn released_member_follows_pushes_rollbacks_and_removals_and_keeps_them_when_upgraded() {
    const ALL: [&str; 2] = ["press", "weld"];
    let release = &released_binary();
    let mut cluster = TestCluster::empty(&["add"]).await;
    let weld = empty(&cluster, "weld");
    start_each(&mut cluster, [Plan::up("press").set("node.share", true).with_binary(Some(release)), weld])
        .await;
    all_serve(&cluster, &ALL, "add", &[1]).await;
    let file = put(&cluster.path("laptop/add.onnx"), &retrained(ADD, 2));
    run(&cluster, "weld", &["models", "push", &file]).await;
    all_serve(&cluster, &ALL, "add", &[2]).await;
    run(&cluster, "weld", &["models", "rollback", "add"]).await;
    all_serve(&cluster, &ALL, "add", &[1]).await;
    run(&cluster, "weld", &["models", "rollback", "add", "--to", "2"]).await;
    all_serve(&cluster, &ALL, "add", &[2]).await;
    put(&cluster.models().join("add/3/model.onnx"), &retrained(ADD, 3));
    all_serve(&cluster, &ALL, "add", &[3]).await;
    run(&cluster, "weld", &["models", "rm", "add", "--version", "3"]).await;
    all_serve(&cluster, &ALL, "add", &[2]).await;

    cluster.member("press").terminate();
    cluster.member_mut("press").wait_for_exit().await;
    cluster.restart_as("press", |plan| plan.with_binary(None)).await;
    all_serve(&cluster, &ALL, "add", &[2]).await;
    status(&cluster, 0, "is healthy").await;
}
