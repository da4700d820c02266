//! Tests of tensor pipelines on the mock engine.

use std::{fs, sync::Arc, time::Duration};

use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{Executed, Fault, FaultCode, ModelState, ModelVersion, Parameter};
use tokio::task::JoinSet;

use super::{
    test_node::{Request, Response, TestNode, config},
    workshop::Workshop,
};
use crate::{ModelControl, NodeConfig};

/// Runs `cut`, then `weld`. Its name sorts first, so the loader reaches it before both.
const CHAIN: &str = r#"[[steps]]
name = "first"
model = "cut"
inputs = { x = "input.x" }

[[steps]]
name = "second"
model = "weld"
inputs = { x = "first.y" }

[outputs]
y = "second.y"
"#;

fn chain(cut: &str, weld: &str) -> Workshop {
    Workshop::with(&[("chain/model.toml", CHAIN), ("cut/1/model.onnx", cut), ("weld/1/model.onnx", weld)])
}

async fn start_node(workshop: &Workshop, change: impl FnOnce(&mut NodeConfig)) -> Arc<TestNode> {
    let mut config = config(&workshop.models(), 2, 64);
    change(&mut config);
    let fixture = TestNode::with_engine(config, workshop.engine());
    fixture.ready().await;
    Arc::new(fixture)
}

fn watching(config: &mut NodeConfig) {
    config.control = ModelControl::Watch { settle: Duration::from_millis(20) };
}

fn request() -> Request {
    Request::of("chain").floats("x", &[2], &[1.0, 2.0])
}

fn send_all(fixture: &Arc<TestNode>, count: usize) -> JoinSet<Result<Response, Fault>> {
    let send = |_| {
        let fixture = Arc::clone(fixture);
        async move { fixture.send(request()).await }
    };
    (0..count).map(send).collect()
}

/// Sends requests, none of which may fail, until a state is reached.
async fn send_until(fixture: &Arc<TestNode>, is_reached: impl AsyncFn() -> bool) {
    eventually("the state", async || {
        send_all(fixture, 4).join_all().await.into_iter().for_each(|response| drop(response.unwrap()));
        is_reached().await
    })
    .await;
}

/// Adds a version atomically, so that no scan sees it half written.
fn put_version(workshop: &Workshop, model: &str, version: u64, does: &str) {
    workshop.put(&format!("{model}/.part/model.onnx"), does);
    let model = workshop.models().join(model);
    fs::rename(model.join(".part"), model.join(version.to_string())).unwrap();
}

fn ready_versions(fixture: &TestNode, model: &str) -> Vec<u64> {
    let ready = fixture.node.models().into_iter().filter(|info| info.state == ModelState::Ready);
    ready.filter(|info| info.name.as_str() == model).map(|info| info.version.0).collect()
}

async fn successes(fixture: &TestNode, model: &str) -> u64 {
    fixture.statistics(Some(model)).await.unwrap().iter().map(|version| version.success.count).sum()
}

#[tokio::test]
async fn each_step_runs_on_its_own_model_and_counts_there() {
    let workshop = chain("echo", "echo");
    let fixture = start_node(&workshop, |_| ()).await;
    assert_eq!(fixture.send(request()).await.unwrap().floats("y"), [1.0, 2.0]);
    for model in ["chain", "cut", "weld"] {
        assert_eq!(successes(&fixture, model).await, 1, "{model}");
    }
    let fault = fixture.send(Request::of("chain").image(b"no")).await.unwrap_err();
    assert!(fault.message.contains("does not serve predict"), "{fault}");
}

#[tokio::test]
async fn independent_steps_run_together_and_only_they_count_as_load() {
    let workshop = chain("hold", "hold");
    workshop.put("chain/model.toml", &(CHAIN.replace("first.y", "input.x") + "z = \"first.y\"\n"));
    let fixture = start_node(&workshop, |_| ()).await;
    let mut requests = send_all(&fixture, 1);
    eventually("both steps", async || workshop.begun() == 2).await;
    assert_eq!((fixture.node.load().running, fixture.node.load().queued), (2, 0));
    workshop.release(2);
    requests.join_next().await.unwrap().unwrap().unwrap();
}

#[tokio::test]
async fn admitted_requests_finish_on_a_full_and_draining_node() {
    let workshop = chain("echo", "hold");
    workshop.put("weld/model.toml", "[instances]\ncount = 1\n[queue]\nmax = 1\n");
    let fixture = start_node(&workshop, |own| *own = config(&workshop.models(), 3, 1)).await;
    let admitted = send_all(&fixture, 3);
    eventually("steps beyond both limits", async || workshop.begun() == 4 && fixture.node.load().queued == 2)
        .await;
    assert_eq!(fixture.send(request()).await.unwrap_err().code, FaultCode::Busy);
    fixture.node.drain();
    assert!(!fixture.node.finished(Duration::ZERO).await);
    workshop.release(3);
    assert!(admitted.join_all().await.iter().all(Result::is_ok));
    assert!(fixture.node.finished(PATIENCE).await);
}

#[tokio::test]
async fn a_failed_step_is_named_and_cancels_the_others() {
    let workshop = chain("hold", "fail");
    workshop.put("chain/model.toml", &(CHAIN.replace("first.y", "input.x") + "z = \"first.y\"\n"));
    let fixture = start_node(&workshop, |_| ()).await;
    let fault = fixture.send(request()).await.unwrap_err();
    assert_eq!((fault.code, fault.executed), (FaultCode::InferenceFailed, Executed::Yes));
    assert!(fault.message.starts_with("step \"second\" (weld version 1): "), "{fault}");
    assert!(fixture.node.finished(PATIENCE).await);
}

#[tokio::test]
async fn a_deadline_or_a_caller_that_leaves_stops_the_step() {
    let workshop = chain("hold", "echo");
    let fixture = start_node(&workshop, |_| ()).await;
    let left = send_all(&fixture, 1);
    eventually("the first step", async || workshop.begun() == 1).await;
    drop(left);
    assert!(fixture.node.finished(PATIENCE).await);
    let fault = fixture.send(request().within(Duration::from_millis(300))).await.unwrap_err();
    assert!(crate::cancellation::is_abandoned(&fault), "{fault}");
    assert!(fixture.node.finished(PATIENCE).await);
    assert_eq!(successes(&fixture, "weld").await, 0);
}

#[tokio::test]
async fn it_serves_only_while_its_models_do_and_finishes_what_it_began() {
    let workshop = Workshop::with(&[("chain/model.toml", CHAIN), ("cut/1/model.onnx", "hold")]);
    let fixture = start_node(&workshop, watching).await;
    let reason = fixture.state("chain", 1).reason.unwrap();
    assert!(reason.starts_with("chain/model.toml line 8: step \"second\" needs the model weld"), "{reason}");
    put_version(&workshop, "weld", 1, "echo");
    fixture.until("chain", ModelState::Ready).await;

    let mut begun = send_all(&fixture, 1);
    eventually("the first step", async || workshop.begun() == 1).await;
    fs::remove_dir_all(workshop.models().join("weld")).unwrap();
    fixture.until("chain", ModelState::Unavailable).await;
    assert_eq!(fixture.send(request()).await.unwrap_err().code, FaultCode::ModelUnavailable);
    workshop.release(1);
    assert_eq!(begun.join_next().await.unwrap().unwrap().unwrap().floats("y"), [1.0, 2.0]);
}

#[tokio::test]
async fn a_new_version_of_a_step_loses_no_request_and_empties_the_cache() {
    let workshop = chain("echo", "echo");
    workshop.put("chain/model.toml", &format!("{CHAIN}[cache]\nbytes_max = 1000000\n"));
    let fixture = start_node(&workshop, watching).await;
    fixture.send(request()).await.unwrap();
    fixture.send(request()).await.unwrap();
    assert_eq!(successes(&fixture, "weld").await, 1);
    put_version(&workshop, "weld", 2, "echo");
    send_until(&fixture, async || {
        ready_versions(&fixture, "weld") == [2] && successes(&fixture, "weld").await > 0
    })
    .await;
}

#[tokio::test]
async fn a_pinned_version_runs_the_step_and_no_other_request() {
    for on_demand in [false, true] {
        let workshop = chain("echo", "echo");
        workshop.put("chain/model.toml", &pinning_weld());
        workshop.put("weld/2/model.onnx", "fail");
        let fixture = start_node(&workshop, |config| config.on_demand = on_demand).await;
        fixture.send(request()).await.unwrap();
        let fault = fixture.send(Request::of("weld").floats("x", &[1], &[1.0])).await.unwrap_err();
        assert_eq!(fault.code, FaultCode::InferenceFailed, "{fault}");
    }
}

#[tokio::test]
async fn explicit_control_loads_the_steps_with_the_pipeline_and_follows_orders() {
    let workshop = chain("echo", "echo");
    let load = Some(vec!["chain".parse().unwrap()]);
    let fixture = start_node(&workshop, |config| config.control = ModelControl::Explicit { load }).await;
    fixture.send(request()).await.unwrap();
    fixture.unload("weld").await.unwrap();
    let reason = fixture.state("chain", 1).reason.unwrap();
    assert!(
        reason.contains("unloaded on request") && lineside_wire::Withheld::parse(&reason).is_none(),
        "{reason}"
    );
    fixture.load("weld").await.unwrap();
    fixture.send(request()).await.unwrap();
}

#[tokio::test]
async fn on_demand_it_is_evicted_with_a_step_and_comes_back() {
    // A file counts twice: there is room for the pipeline with its steps, or for the large model with less.
    let workshop = chain("echo", "echo");
    let large = "hold to open";
    workshop.put("large/1/model.onnx", large);
    workshop.put("large/1/weights", &" ".repeat(CHAIN.len() - large.len() + 6));
    let memory_max = Some(2 * (CHAIN.len() as u64 + 8));
    let fixture =
        start_node(&workshop, |config| (config.on_demand, config.memory_max) = (true, memory_max)).await;
    fixture.send(request()).await.unwrap();
    workshop.release(2);
    fixture.send(Request::of("large").floats("x", &[1], &[1.0])).await.unwrap();
    assert_eq!(fixture.state("chain", 1).state, ModelState::Unavailable);
    fixture.send(request()).await.unwrap();
}

#[tokio::test]
async fn a_canary_that_is_called_only_as_a_step_is_judged() {
    let workshop = chain("echo", "echo");
    workshop.put("weld/model.toml", "rollout = \"50% 1h, 100%\"");
    let fixture = start_node(&workshop, watching).await;
    put_version(&workshop, "weld", 2, "fail");
    let reason = || fixture.node.models().pop().filter(|info| info.version.0 == 2)?.reason;
    send_until(&fixture, async || reason().is_some_and(|reason| reason.starts_with("failed as a canary")))
        .await;
    put_version(&workshop, "weld", 3, "echo");
    let share = async || fixture.statistics(Some("weld")).await.unwrap().get(1).map(|new| new.success.count);
    send_until(&fixture, async || share().await >= Some(5)).await;
}

#[tokio::test]
async fn pipelines_do_not_nest() {
    let workshop = chain("echo", "echo");
    for (name, step) in [("a", "b"), ("b", "a"), ("own", "own"), ("outer", "chain")] {
        workshop.put(&format!("{name}.toml"), &CHAIN.replace("weld", step));
    }
    let fixture = start_node(&workshop, |_| ()).await;
    for name in ["a", "b", "own", "outer"] {
        let reason = fixture.state(name, 1).reason.unwrap();
        assert!(reason.contains("line 8") && reason.contains("pipelines do not nest"), "{reason}");
    }
}

fn pinning_weld() -> String {
    CHAIN.replace("model = \"weld\"", "model = \"weld\"\nversion = 1")
}

#[tokio::test]
async fn an_older_pipeline_keeps_serving_but_is_never_revived_for_a_missing_model() {
    let workshop = Workshop::with(&[
        ("chain/1/model.toml", CHAIN.replace("weld", "cut").as_str()),
        ("cut/1/model.onnx", "echo"),
    ]);
    let explicit = |config: &mut NodeConfig| config.control = ModelControl::Explicit { load: None };
    let first = start_node(&workshop, explicit).await;
    workshop.put("chain/2/model.toml", CHAIN);
    first.load("chain").await.unwrap_err();
    assert_eq!(first.send(request()).await.unwrap().version.0, 1);

    let restarted = start_node(&workshop, watching).await;
    let fault = restarted.send(request()).await.unwrap_err();
    assert!(
        fault.code == FaultCode::ModelUnavailable && fault.message.contains("needs the model weld"),
        "{fault}"
    );
    put_version(&workshop, "weld", 1, "echo");
    eventually("version 2", async || ready_versions(&restarted, "chain") == [2]).await;
    restarted.unload("weld").await.unwrap();
    assert_eq!(restarted.send(request()).await.unwrap_err().code, FaultCode::ModelUnavailable);
}

#[tokio::test]
async fn a_pinned_version_does_not_stand_in_for_the_default() {
    let workshop = chain("echo", "echo");
    workshop.put("pinned.toml", &pinning_weld());
    workshop.put("weld/model.toml", "versions = [2]");
    workshop.put("weld/2/model.onnx", "corrupt");
    let fixture = start_node(&workshop, |_| ()).await;
    let send = async |model| fixture.send(Request::of(model).floats("x", &[1], &[1.0])).await;
    send("pinned").await.unwrap();
    for model in ["weld", "chain"] {
        assert_eq!(send(model).await.unwrap_err().code, FaultCode::ModelUnavailable, "{model}");
    }
}

#[tokio::test]
async fn a_typo_in_a_serving_pipeline_keeps_its_pins() {
    let workshop = chain("echo", "echo");
    workshop.put("chain/model.toml", &pinning_weld());
    workshop.put("weld/2/model.onnx", "echo");
    let fixture = start_node(&workshop, |_| ()).await;
    workshop.put("chain/model.toml", &(pinning_weld() + "oops"));
    fixture.load("weld").await.unwrap();
    fixture.send(request()).await.unwrap();
    assert!(fixture.node.pipelines()[0].models.iter().any(|used| used.version.is_some()));
}

#[tokio::test]
async fn a_trial_load_finds_the_pipeline_that_it_would_take_down() {
    let workshop = chain("echo", "echo");
    let tensor = |name| format!(r#"[{{"name": "{name}", "datatype": "FP32", "shape": [1], "data": [1.0]}}]"#);
    workshop.put(
        "chain/golden/one.json",
        &format!(r#"{{"inputs": {}, "outputs": {}}}"#, tensor("x"), tensor("y")),
    );
    let fixture = start_node(&workshop, |_| ()).await;
    for (does, fits) in [("echo", true), ("fail", false)] {
        let pushed = Workshop::with(&[("weld/2/model.onnx", does)]);
        let trial =
            fixture.node.validate(pushed.models(), "weld".parse().unwrap(), ModelVersion(2), false).await;
        let trial = trial.unwrap().unwrap();
        assert_eq!(trial.misfit().is_none(), fits, "{trial:?}");
    }
    fixture.send(request()).await.unwrap();
}

#[tokio::test]
async fn workers_follow_the_steps_or_the_settings_and_an_unused_cache_is_reported() {
    let workshop = chain("echo", "echo");
    workshop.put("weld/model.toml", "[instances]\ncount = 5\n[cache]\nbytes_max = 1000000\n");
    workshop.put("own.toml", &format!("{CHAIN}[instances]\ncount = 3\n"));
    let fixture = start_node(&workshop, |_| ()).await;
    assert_eq!([fixture.state("chain", 1).slots, fixture.state("own", 1).slots], [5, 3]);
    assert!(fixture.state("chain", 1).engine.unwrap().warnings[0].contains("[cache] of weld"));
}

#[tokio::test]
async fn rows_beyond_the_max_batch_size_run_in_parts_and_the_steps_are_reported() {
    let workshop = chain("echo", "echo");
    workshop.put("weld/config.pbtxt", "max_batch_size: 2\n");
    let fixture = start_node(&workshop, |_| ()).await;
    let rows = [1.0, 2.0, 3.0, 4.0, 5.0];
    let response = fixture.send(Request::of("chain").floats("x", &[5], &rows)).await.unwrap();
    assert_eq!((response.floats("y"), response.outputs.len()), (rows.to_vec(), 1));
    assert_eq!(successes(&fixture, "weld").await, 3);
    let Parameter::Text(steps) = &response.parameters["steps"] else { panic!("{:?}", response.parameters) };
    assert!(
        steps.contains(r#"{"name":"second","model":"weld","version":"1","state":"done","time_ms":"#),
        "{steps}"
    );
}
