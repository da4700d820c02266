//! Tests of canary rollouts.

use std::{fs, iter::repeat_with, time::Duration};

use lineside_mesh::Outbound;
use lineside_testing::eventually;
use lineside_wire::{
    ModelInfo, ModelParams, ModelState, ModelVersion, RolloutInfo, RolloutOrder, RolloutParams,
    RolloutResult, RolloutState, decode_part, method, versions::RolloutRequest,
};
use tokio::time::Instant;

use super::{
    test_node::{Request, TestNode, config},
    workshop::Workshop,
};
use crate::{ModelControl, RolloutWord};

const READY: ModelState = ModelState::Ready;
const UNAVAILABLE: ModelState = ModelState::Unavailable;

async fn start_node(workshop: &Workshop) -> TestNode {
    let mut config = config(&workshop.models(), 2, 64);
    config.control = ModelControl::Watch { settle: Duration::from_millis(20) };
    config.rollouts = Some(workshop.models().join(".rollouts.json"));
    let fixture = TestNode::with_engine(config, workshop.engine());
    fixture.ready().await;
    fixture
}

/// Waits for the node's loader, which may still write its state.
async fn stop_node(node: TestNode, workshop: &Workshop) {
    node.close().await;
    eventually("the node's end", async || workshop.is_released()).await;
}

/// Adds a version atomically, so that no scan sees it half written.
fn put(workshop: &Workshop, version: u64, does: &str, others: &[(&str, &str)]) {
    workshop.put("press/.part/model.onnx", does);
    others.iter().for_each(|(file, text)| workshop.put(&format!("press/.part/{file}"), text));
    let model = workshop.models().join("press");
    fs::rename(model.join(".part"), model.join(version.to_string())).unwrap();
}

fn listed(fixture: &TestNode) -> Vec<(u64, ModelState)> {
    let of = |info: &ModelInfo| info.name.as_str() == "press";
    fixture.node.models().iter().filter(|info| of(info)).map(|info| (info.version.0, info.state)).collect()
}

/// Calls the model, which must always succeed, until its versions match `wanted`. Returns the versions that responded.
async fn call_until(fixture: &TestNode, wanted: &[(u64, ModelState)]) -> Vec<u64> {
    let mut versions = Vec::new();
    eventually(&format!("{wanted:?}"), async || {
        // Each step of a rollout needs five responses.
        for _ in 0..5 {
            if listed(fixture) == wanted {
                return Ok(());
            }
            let response = fixture.send(Request::of("press").floats("x", &[2], &[1.0, 2.0])).await;
            versions.push(response.expect("every call is answered").version.0);
        }
        Err(format!("{:?}", listed(fixture)))
    })
    .await;
    versions
}

async fn rollout_command(fixture: &TestNode, order: Option<RolloutOrder>) -> RolloutResult {
    let params = RolloutParams { model: Some("press".parse().unwrap()), order };
    let reply = fixture.call(Outbound::new(method::MODELS_ROLLOUT, params)).await.unwrap();
    decode_part(&reply.result).unwrap()
}

/// Builds another node's report that this rollout was rolled back.
fn rollback_report(reported: RolloutInfo) -> RolloutWord {
    let reason = Some("it fails there".to_owned());
    let info = RolloutInfo { state: RolloutState::Back, at_ms: 7, reason, ..reported };
    let name = "press".parse().unwrap();
    RolloutWord { member: "weld".to_owned(), name, version: ModelVersion(2), info }
}

#[tokio::test]
async fn a_broken_version_goes_back_without_a_failed_call_and_stays_so_until_a_person_wants_it() {
    let workshop = Workshop::with(&[("press/1/model.onnx", "echo")]);
    workshop.put("press/model.toml", "rollout = \"50% 1h, 100%\"");
    let running = start_node(&workshop).await;
    put(&workshop, 2, "fail", &[]);
    let versions = call_until(&running, &[(1, READY), (2, UNAVAILABLE)]).await;
    assert!(versions.iter().all(|version| *version == 1));
    let reason = running.state("press", 2).reason.unwrap();
    assert!(
        reason.starts_with("failed as a canary beside version 1") && reason.contains("it always fails"),
        "{reason}"
    );
    let reported = running.state("press", 2).engine.unwrap().rollout.unwrap();
    assert_eq!((reported.state, reported.from), (RolloutState::Back, ModelVersion(1)));
    drop(running);

    // Other stamps, and the same content.
    workshop.put("press/2/model.onnx", "fail");
    let again = start_node(&workshop).await;
    assert_eq!(listed(&again), [(1, READY), (2, UNAVAILABLE)], "also after a restart");
    let order = Some(RolloutOrder::Promote);
    let mut request = RolloutRequest::from(RolloutParams { model: "press".parse().ok(), order });
    let fault = again.node.service().rollout(&request).unwrap_err();
    assert_eq!(fault.message, "no canary of press is running: version 2 has failed");
    request.force = true;
    again.node.service().rollout(&request).unwrap();
    eventually("the version that a person wants", async || listed(&again) == [(2, READY)]).await;
    assert_eq!(rollout_command(&again, None).await.rollouts[0].state, RolloutState::Proved);
}

#[tokio::test]
async fn a_canary_stays_listed_while_it_fails() {
    let workshop = Workshop::with(&[("press/1/model.onnx", "echo")]);
    workshop.put("press/model.toml", "rollout = \"10%\"");
    let fixture = start_node(&workshop).await;
    // A gap would be brief, so the list is read without a pause, in several rollouts.
    for version in 2..22 {
        put(&workshop, version, "echo", &[]);
        eventually("the canary", async || listed(&fixture) == [(1, READY), (version, READY)]).await;
        let abort = RolloutParams { model: "press".parse().ok(), order: Some(RolloutOrder::Abort) };
        fixture.node.service().rollout(&abort.into()).unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut lists = repeat_with(|| listed(&fixture)).take_while(|_| Instant::now() < deadline);
        let next = lists.find(|list| *list != [(1, READY), (version, READY)]);
        assert_eq!(next.unwrap(), [(1, READY), (version, UNAVAILABLE)]);
        fs::remove_dir_all(workshop.models().join(format!("press/{version}"))).unwrap();
    }
    eventually("removed files leave the list", async || listed(&fixture) == [(1, READY)]).await;
}

#[tokio::test]
async fn a_good_version_takes_over_step_by_step_and_copies_of_calls_are_answered_by_nobody() {
    let workshop = Workshop::with(&[("press/1/model.onnx", "echo")]);
    workshop.put("press/model.toml", "rollout = \"shadow 1ms, 50% 1ms, 100% 1ms\"");
    let fixture = start_node(&workshop).await;
    put(&workshop, 2, "echo", &[]);
    let versions = call_until(&fixture, &[(2, READY)]).await;
    assert_eq!(versions.first(), Some(&1));
    assert!(versions.contains(&2), "{versions:?}");
    // A version without a `rollout` setting takes over at once.
    put(&workshop, 3, "echo", &[("model.toml", "")]);
    eventually("the next one", async || listed(&fixture) == [(3, READY)]).await;
}

#[tokio::test]
async fn what_another_node_has_decided_holds_here() {
    let workshop = Workshop::with(&[("press/1/model.onnx", "echo")]);
    workshop.put("press/model.toml", "rollout = \"10%\"");
    let fixture = start_node(&workshop).await;
    fixture.node.rollouts_elsewhere(&[], &[]);
    put(&workshop, 2, "echo", &[]);
    eventually("both", async || listed(&fixture) == [(1, READY), (2, READY)]).await;
    let rollout = rollout_command(&fixture, None).await.rollouts.remove(0);
    assert_eq!(
        (rollout.state, rollout.step.as_str()),
        (RolloutState::Running, ""),
        "nobody knows what others have"
    );

    let running = fixture.state("press", 2).engine.unwrap().rollout.unwrap();
    fixture.node.rollouts_elsewhere(&[rollback_report(running)], &[]);
    eventually("the version before", async || listed(&fixture) == [(1, READY), (2, UNAVAILABLE)]).await;
}

#[tokio::test]
async fn a_version_that_took_over_goes_back_where_another_node_says_so() {
    let workshop = Workshop::with(&[("press/1/model.onnx", "echo")]);
    workshop.put("press/model.toml", "rollout = \"100% 1ms\"");
    let first = start_node(&workshop).await;
    put(&workshop, 2, "echo", &[]);
    call_until(&first, &[(2, READY)]).await;
    let reported = first.state("press", 2).engine.unwrap().rollout.unwrap();
    assert_eq!(reported.state, RolloutState::Proved);
    first.node.rollouts_elsewhere(&[rollback_report(reported.clone())], &[]);
    eventually("the version before", async || listed(&first) == [(1, READY), (2, UNAVAILABLE)]).await;
    stop_node(first, &workshop).await;

    // Simulate a node without rollout history.
    for file in [".rollouts.json", "served.json"] {
        fs::remove_file(workshop.models().join(file)).unwrap();
    }
    let second = start_node(&workshop).await;
    eventually("the highest version alone", async || listed(&second) == [(2, READY)]).await;
    assert!(rollout_command(&second, None).await.rollouts.is_empty(), "it was compared with none");
    second.node.rollouts_elsewhere(&[rollback_report(reported)], &[]);
    eventually("the version before", async || listed(&second) == [(1, READY), (2, UNAVAILABLE)]).await;
}

#[tokio::test]
async fn a_rollout_ends_when_one_of_its_versions_serves_no_longer() {
    let workshop = Workshop::with(&[("press/1/model.onnx", "echo")]);
    workshop.put("press/model.toml", "rollout = \"10%\"");
    let fixture = start_node(&workshop).await;
    put(&workshop, 2, "echo", &[]);
    eventually("both", async || listed(&fixture) == [(1, READY), (2, READY)]).await;
    let params = ModelParams { model: "press".parse().unwrap(), version: Some(ModelVersion(2)) };
    fixture.call(Outbound::new(method::MODELS_UNLOAD, params)).await.unwrap();
    eventually("the end of the first", async || fixture.node.rollouts().is_empty()).await;
    assert_eq!(listed(&fixture), [(1, READY), (2, UNAVAILABLE)]);

    put(&workshop, 3, "echo", &[]);
    eventually("the next one", async || listed(&fixture) == [(1, READY), (2, UNAVAILABLE), (3, READY)]).await;
    fs::remove_dir_all(workshop.models().join("press/1")).unwrap();
    eventually("the end of the second", async || fixture.node.rollouts().is_empty()).await;
    assert_eq!(listed(&fixture), [(2, UNAVAILABLE), (3, READY)]);
}

#[tokio::test]
async fn a_person_ends_a_rollout_and_that_is_no_trouble() {
    let workshop = Workshop::with(&[("press/1/model.onnx", "echo")]);
    workshop.put("press/model.toml", "rollout = \"10%\"");
    let fixture = start_node(&workshop).await;
    put(&workshop, 2, "echo", &[]);
    eventually("both", async || listed(&fixture) == [(1, READY), (2, READY)]).await;
    rollout_command(&fixture, Some(RolloutOrder::Abort)).await;
    eventually("the version before", async || listed(&fixture) == [(1, READY), (2, UNAVAILABLE)]).await;
    assert!(fixture.state("press", 2).withheld().is_some());
    stop_node(fixture, &workshop).await;

    workshop.put("press/model.toml", "");
    let again = start_node(&workshop).await;
    assert_eq!(listed(&again), [(1, READY), (2, UNAVAILABLE)], "it does not take over without its rollout");
    workshop.put("press/model.toml", "copies = 2");
    eventually("another content", async || listed(&again) == [(2, READY)]).await;
}

#[tokio::test]
async fn a_version_serves_only_with_the_answers_that_lie_beside_it() {
    let workshop = Workshop::with(&[("press/1/model.onnx", "echo")]);
    let fixture = start_node(&workshop).await;
    let golden = |output: &str| {
        let inputs = r#"[{"name": "x", "shape": [2], "datatype": "FP32", "data": [1, 2.5]}]"#;
        format!(r#"{{"id": "7", "inputs": {inputs}, "outputs": [{{"name": "y", "data": {output}}}]}}"#)
    };
    put(&workshop, 2, "echo", &[("golden/part-7.json", &golden("[1, 3]"))]);
    eventually("the one before", async || listed(&fixture) == [(1, READY), (2, UNAVAILABLE)]).await;
    let reason = fixture.state("press", 2).reason.unwrap();
    assert_eq!(reason, "golden/part-7.json: the output \"y\" is 2.5 at index 1, and should be 3");
    workshop.put("press/2/golden/part-7.json", &golden("[1.0005, 2.5]"));
    eventually("the new one", async || listed(&fixture) == [(2, READY)]).await;
}
