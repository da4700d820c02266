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

use lineside_tests::{Floor, PATIENCE, Plan, Release, eventually};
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
async fn start(floor: &mut Floor, others: &[&str]) {
    let press = Plan::up("press").set("node.share", true).set("gateway.model_control", "open");
    let others: Vec<_> =
        others.iter().map(|name| empty(floor, name).set("gateway.model_control", "open")).collect();
    start_each(floor, [press].into_iter().chain(others)).await;
}

/// Starts members and waits until they know each other. `Floor::formed` would wait for an empty repository to serve nothing.
pub(crate) async fn start_each(floor: &mut Floor, plans: impl IntoIterator<Item = Plan>) {
    let mut names = Vec::new();
    for plan in plans {
        names.push(plan.name().to_owned());
        floor.start(plan).await;
    }
    for name in &names {
        for other in &names {
            let shares = |row: &MemberRow| row.member.as_ref().is_some_and(|member| member.shared.is_some());
            floor.sees(name, other, "shares its models", shares).await;
        }
    }
}

async fn all_serve(floor: &Floor, names: &[&str], model: &str, versions: &[u64]) {
    for name in names {
        serves(floor, name, model, versions).await;
    }
}

/// Runs a command that must succeed, and returns all that it printed.
pub(crate) async fn run(floor: &Floor, name: &str, arguments: &[&str]) -> String {
    let ended = floor.lineside(name, arguments).await;
    assert_eq!(ended.code, Some(0), "{arguments:?}: {ended:?}");
    ended.stdout + &ended.stderr
}

async fn status(floor: &Floor, code: i32, text: &str) {
    eventually(&format!("status ends with {code} and says {text:?}"), PATIENCE, async || {
        let status = floor.lineside("press", &["status"]).await;
        if status.code == Some(code) && status.stdout.contains(text) { Ok(()) } else { Err(status.stdout) }
    })
    .await;
}

async fn content(floor: &Floor, name: &str, model: &str) -> Option<String> {
    let rows = floor.seen_by(name).await.ok()?.members;
    let own = rows.into_iter().find(|row| row.name == name)?.member?.models;
    Some(own.into_iter().find(|own| own.name.as_str() == model && own.slots > 0)?.engine?.sha256)
}

#[tokio::test]
async fn push_rollback_and_push_again_fail_no_request_of_a_camera() {
    const ALL: [&str; 3] = ["press", "weld", "paint"];
    let mut floor = Floor::empty(&["surface-defects"]).await;
    start(&mut floor, &ALL[1..]).await;
    all_serve(&floor, &ALL, "surface-defects", &[1]).await;
    let (is_over, answered) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let mut cameras = JoinSet::new();
    for name in ALL {
        let (mut http, is_over, answered) = (floor.http(name), Arc::clone(&is_over), Arc::clone(&answered));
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
        all_serve(&floor, &ALL, "surface-defects", &[version]).await;
        answered.store(0, Relaxed);
        eventually("the camera gets that version", PATIENCE, async || {
            (answered.load(Relaxed) & 1 << version != 0).then_some(()).ok_or_else(|| "not yet".to_owned())
        })
        .await;
    };

    let file = put(&floor.path("laptop/surface-defects.onnx"), &retrained(DEFECTS, 2));
    let said = run(&floor, "weld", &["models", "push", &file]).await;
    assert!(said.contains("inherits model.toml from version 1"), "{said}");
    answers(2).await;
    let said = run(&floor, "paint", &["models", "rollback", "surface-defects"]).await;
    assert!(said.contains("version 1 serves on") && said.contains("--to 2"), "{said}");
    answers(1).await;
    let pushed = floor
        .http("weld")
        .put("/v2/repository/models/surface-defects", &retrained(DEFECTS, 3))
        .await
        .unwrap();
    assert_eq!(pushed.json()["inherited"][0], "model.toml", "{}", pushed.text());
    answers(3).await;
    // Nothing was deleted.
    run(&floor, "press", &["models", "rollback", "surface-defects", "--to", "2"]).await;
    answers(2).await;
    is_over.store(true, Relaxed);
    cameras.join_all().await;

    status(&floor, 0, "is well").await;
    let history = run(&floor, "weld", &["models", "history", "surface-defects", "-o", "json"]).await;
    let history: Value = serde_json::from_str(&history).unwrap();
    let actions: Vec<_> =
        history["history"].as_array().unwrap().iter().map(|entry| &entry["action"]).collect();
    assert_eq!(actions, ["add", "push", "rollback", "push", "rollback"]);

    put(&floor.models().join("surface-defects/model.toml"), b"[predict\n");
    status(&floor, 3, "the change does not serve").await;
}

#[tokio::test]
async fn push_that_loses_a_task_or_does_not_fit_needs_force() {
    let mut floor = Floor::empty(&["surface-defects"]).await;
    start(&mut floor, &[]).await;
    serves(&floor, "press", "surface-defects", &[1]).await;
    let other = put(&floor.path("other/surface-defects.onnx"), ADD);
    floor
        .lineside("press", &["models", "push", &other])
        .await
        .assert_failed(1, &["does not load", "--force"]);
    let file = put(&floor.path("laptop/surface-defects.onnx"), &retrained(DEFECTS, 2));
    let bare = floor.lineside("press", &["models", "push", &file, "--no-inherit"]).await;
    bare.assert_failed(1, &["would lose the task predict", "--force"]);
    let path = "/v2/repository/models/surface-defects?inherit=false";
    assert_eq!(floor.http("press").put(path, &retrained(DEFECTS, 2)).await.unwrap().status, 400);
    assert_eq!(floor.http("press").post(PREDICT, &[], SCRATCH).await.unwrap().json()["model_version"], "1");

    run(&floor, "press", &["models", "push", &file, "--no-inherit", "--force"]).await;
    serves(&floor, "press", "surface-defects", &[2]).await;
}

#[tokio::test]
async fn gateway_without_a_node_inherits_and_simultaneous_pushes_get_different_versions() {
    let mut floor = Floor::empty(&["surface-defects"]).await;
    start(&mut floor, &["weld"]).await;
    floor.start(Plan::gateway("gate").set("gateway.model_control", "open")).await;
    all_serve(&floor, &["press", "weld"], "surface-defects", &[1]).await;
    floor
        .sees("gate", "press", "shares its model", |row| {
            row.member
                .iter()
                .filter_map(|member| member.shared.as_ref())
                .any(|shared| !shared.copies.is_empty())
        })
        .await;
    let push = async |name: &str, mark| {
        let pushed = floor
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
    all_serve(&floor, &["press", "weld"], "surface-defects", &[4]).await;
}

#[tokio::test]
async fn signature_covers_what_a_push_inherits() {
    let mut floor = Floor::founded(&["surface-defects"], Plan::up("press").set("node.share", true)).await;
    let weld = empty(&floor, "weld").set("node.signed_only", true);
    let token = floor.token("press", Role::Node, &[]).await;
    floor.start(weld.joining(&token)).await;
    serves(&floor, "press", "surface-defects", &[1]).await;
    let file = put(&floor.path("laptop/surface-defects.onnx"), &retrained(DEFECTS, 2));
    run(&floor, "press", &["models", "sign", &file, "--no-inherit"]).await;
    floor
        .lineside("press", &["models", "push", &file])
        .await
        .assert_failed(1, &["does not cover model.toml"]);
    run(&floor, "press", &["models", "sign", &file]).await;
    run(&floor, "press", &["models", "push", &file]).await;
    serves(&floor, "weld", "surface-defects", &[2]).await;
}

#[tokio::test]
async fn machine_that_was_off_brings_no_earlier_content_of_a_removed_model_back() {
    let mut floor = Floor::empty(&["add"]).await;
    put(&floor.models().join("add/2/model.onnx"), &retrained(ADD, 2));
    put(&floor.models().join("add/3/model.onnx"), &retrained(ADD, 3));
    start(&mut floor, &["weld"]).await;
    all_serve(&floor, &["press", "weld"], "add", &[3]).await;
    let said = run(&floor, "weld", &["models", "rm", "add"]).await;
    assert!(said.contains("add version 2 serves on press") && said.contains("--all"), "{said}");
    serves(&floor, "weld", "add", &[2]).await;

    floor.member_mut("weld").kill();
    let before = content(&floor, "press", "add").await;
    put(&floor.models().join("add/2/model.onnx"), &retrained(ADD, 4));
    eventually("the replaced file serves", PATIENCE, async || {
        let now = content(&floor, "press", "add").await;
        (now.is_some() && now != before).then_some(()).ok_or_else(|| format!("{now:?}"))
    })
    .await;
    let said = run(&floor, "press", &["models", "rm", "add", "--all"]).await;
    assert!(said.contains("no version of add serves now"), "{said}");
    floor.restart("weld").await;
    floor
        .sees("press", "weld", "has deleted its replica", |row| {
            let shared = row.member.as_ref().and_then(|member| member.shared.as_ref());
            row.state == "alive" && shared.is_some_and(|shared| shared.copies.is_empty())
        })
        .await;
    all_serve(&floor, &["press", "weld"], "add", &[]).await;

    // A file that is put there after the removal is meant to serve.
    put(&floor.models().join("add/1/model.onnx"), &retrained(ADD, 5));
    all_serve(&floor, &["press", "weld"], "add", &[1]).await;
    status(&floor, 0, "is well").await;
}

#[tokio::test]
async fn local_files_that_override_the_cluster_are_reported_with_the_command_that_ends_it() {
    let mut floor = Floor::empty(&[]).await;
    let file = put(&floor.models().join("add.onnx"), ADD);
    start(&mut floor, &["weld"]).await;
    serves(&floor, "weld", "add", &[1]).await;
    let pushed = put(&floor.path("laptop/add.onnx"), &retrained(ADD, 2));
    run(&floor, "press", &["models", "push", &pushed]).await;
    all_serve(&floor, &["press", "weld"], "add", &[2]).await;
    put(Path::new(&file), &retrained(ADD, 3));
    status(&floor, 3, "lineside models push").await;
    run(&floor, "press", &["models", "push", &file]).await;
    all_serve(&floor, &["press", "weld"], "add", &[3]).await;
    status(&floor, 0, "is well").await;

    put(&floor.models().join("add/4/model.onnx"), &retrained(ADD, 4));
    all_serve(&floor, &["press", "weld"], "add", &[4]).await;
    fs::remove_dir_all(floor.models().join("add")).unwrap();
    status(&floor, 3, "lineside models rollback add --to 3").await;
    run(&floor, "press", &["models", "rollback", "add", "--to", "3"]).await;
    all_serve(&floor, &["press", "weld"], "add", &[3]).await;
    status(&floor, 0, "is well").await;
}

#[tokio::test]
async fn file_replaced_in_place_spreads_also_if_broken_for_a_moment_or_of_the_same_size_and_time() {
    let mut floor = Floor::empty(&["add"]).await;
    let file = floor.models().join("add/1/model.onnx");
    start(&mut floor, &["weld"]).await;
    serves(&floor, "weld", "add", &[1]).await;
    let spreads = async |before: Option<String>| {
        eventually("both serve the new content", PATIENCE, async || {
            let now = [content(&floor, "press", "add").await, content(&floor, "weld", "add").await];
            (now[0].is_some() && now[0] != before && now[0] == now[1])
                .then_some(())
                .ok_or_else(|| format!("{now:?}"))
        })
        .await;
        status(&floor, 0, "is well").await;
    };
    let before = content(&floor, "press", "add").await;
    put(&file, &ADD[..20]);
    status(&floor, 3, "its changed files were not loaded").await;
    put(&file, &retrained(ADD, 2));
    spreads(before).await;

    let (before, modified) =
        (content(&floor, "press", "add").await, fs::metadata(&file).unwrap().modified().unwrap());
    put(&file, &retrained(ADD, 3));
    fs::File::options().write(true).open(&file).unwrap().set_modified(modified).unwrap();
    spreads(before).await;
}

#[tokio::test]
async fn machine_that_joins_takes_part_in_the_canary_and_an_abort_starts_no_earlier_one() {
    let mut floor = Floor::empty(&[]).await;
    let model = floor.models().join("add");
    put(&model.join("model.toml"), b"rollout = \"10% 30m, 100%\"\n");
    // The new version is the smaller file, and arrives first.
    put(&model.join("1/model.onnx"), &retrained(&retrained(ADD, 1), 1));
    start(&mut floor, &[]).await;
    serves(&floor, "press", "add", &[1]).await;
    put(&model.join("2/model.onnx"), &retrained(ADD, 2));
    serves(&floor, "press", "add", &[1, 2]).await;
    let weld = empty(&floor, "weld");
    floor.start(weld).await;
    serves(&floor, "weld", "add", &[1, 2]).await;

    put(&model.join("3/model.onnx"), &retrained(ADD, 3));
    all_serve(&floor, &["press", "weld"], "add", &[1, 3]).await;
    run(&floor, "press", &["rollout", "abort", "add"]).await;
    all_serve(&floor, &["press", "weld"], "add", &[1]).await;
    let rollouts = run(&floor, "press", &["rollout", "status", "add", "-o", "json"]).await;
    assert!(!rollouts.contains("running"), "{rollouts}");
    status(&floor, 0, "is well").await;
}

#[tokio::test]
async fn released_member_follows_pushes_rollbacks_and_removals_and_keeps_them_when_upgraded() {
    const ALL: [&str; 2] = ["press", "weld"];
    let Some(release) = Release::Second.binary() else { return };
    let mut floor = Floor::empty(&["add"]).await;
    let weld = empty(&floor, "weld");
    start_each(&mut floor, [Plan::up("press").set("node.share", true).run_by(Some(release)), weld]).await;
    all_serve(&floor, &ALL, "add", &[1]).await;
    let file = put(&floor.path("laptop/add.onnx"), &retrained(ADD, 2));
    run(&floor, "weld", &["models", "push", &file]).await;
    all_serve(&floor, &ALL, "add", &[2]).await;
    run(&floor, "weld", &["models", "rollback", "add"]).await;
    all_serve(&floor, &ALL, "add", &[1]).await;
    run(&floor, "weld", &["models", "rollback", "add", "--to", "2"]).await;
    all_serve(&floor, &ALL, "add", &[2]).await;
    put(&floor.models().join("add/3/model.onnx"), &retrained(ADD, 3));
    all_serve(&floor, &ALL, "add", &[3]).await;
    run(&floor, "weld", &["models", "rm", "add", "--version", "3"]).await;
    all_serve(&floor, &ALL, "add", &[2]).await;

    floor.member("press").terminate();
    floor.member_mut("press").ended(PATIENCE).await;
    floor.restart_as("press", |plan| plan.run_by(None)).await;
    all_serve(&floor, &ALL, "add", &[2]).await;
    status(&floor, 0, "is well").await;
}
