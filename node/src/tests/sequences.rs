//! Tests of stateful models and the response cache, on the real ONNX Runtime.

use std::{fs, path::Path, sync::Arc, time::Duration};

use lineside_wire::{Datatype, Executed, Fault, FaultCode, ModelStatistics, Parameter, TensorSpec};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::{
    graph::{FLOAT, Network, Type},
    onnx::{library, models},
    test_node::{HOUR, Request, Response, TestNode, config},
};
use crate::{
    Node, NodeConfig,
    sequence::{END, START, STATE},
};

/// Copies a model, with these settings in the place of its own.
fn copy(from: &Path, to: &Path, settings: &str) {
    fs::create_dir_all(to.join("1")).unwrap();
    fs::copy(from.join("1/model.onnx"), to.join("1/model.onnx")).unwrap();
    fs::write(to.join("model.toml"), settings).unwrap();
}

/// A node with the model `accumulate` under these settings, and its repository.
async fn accumulates(settings: &str) -> (TestNode, TempDir) {
    let home = tempfile::tempdir().unwrap();
    copy(&models().join("test/accumulate"), &home.path().join("accumulate"), settings);
    (serves(home.path()).await, home)
}

async fn serves(repository: &Path) -> TestNode {
    let config = NodeConfig { library: library(), ..config(repository, 2, 64) };
    let fixture = TestNode::around(|id| Node::start(config, id).unwrap());
    fixture.ready().await;
    fixture
}

const STATES: &str = "[sequence]\nstates = [{ input = \"sum\", output = \"sum_next\" }]\n";

fn x(values: &[f32]) -> Request {
    Request::of("accumulate").floats("x", &[values.len() as u64], values)
}

fn with(request: Request, flag: &str) -> Request {
    request.parameter(flag, Parameter::Bool(true))
}

async fn total(fixture: &TestNode, request: Request) -> f32 {
    let response = fixture.send(request).await.unwrap();
    assert_eq!(response.outputs.len(), 1, "{:?}", response.outputs);
    response.floats("total")[0]
}

async fn fault(fixture: &TestNode, request: Request) -> Fault {
    fixture.send(request).await.unwrap_err()
}

#[tokio::test]
async fn sequences_add_up_each_for_itself() {
    let (fixture, _home) = accumulates(STATES).await;
    let one = |values: &[f32]| x(values).session("one");
    let other = |values: &[f32]| x(values).session("other");
    assert_eq!(total(&fixture, with(one(&[1.0, 2.0]), START)).await, 3.0);
    assert_eq!(total(&fixture, with(other(&[10.0]), START)).await, 10.0);
    assert_eq!(total(&fixture, one(&[4.0])).await, 7.0);
    assert_eq!(total(&fixture, other(&[20.0])).await, 30.0);
    assert_eq!(total(&fixture, with(one(&[8.0]), END)).await, 15.0);
    let fault = fault(&fixture, one(&[1.0])).await;
    assert_eq!((fault.code, fault.executed), (FaultCode::SequenceLost, Executed::No));
    assert_eq!(total(&fixture, with(other(&[1.0]), START)).await, 1.0, "it begins anew");
    assert_eq!(total(&fixture, with(other(&[1.0]), START).output("total")).await, 1.0);

    let info = fixture.state("accumulate", 1);
    let spec = |name: &str, shape: &[i64]| TensorSpec {
        name: name.to_owned(),
        datatype: Datatype::Fp32,
        shape: shape.to_vec(),
    };
    assert_eq!((info.inputs, info.outputs), (vec![spec("x", &[-1])], vec![spec("total", &[1])]));
    assert!(info.engine.unwrap().stateful);
}

#[tokio::test]
async fn requests_of_one_sequence_that_come_at_once_lose_nothing() {
    let (fixture, _home) = accumulates(STATES).await;
    total(&fixture, with(x(&[0.0]).session("one"), START)).await;
    let fixture = Arc::new(fixture);
    let mut calls = JoinSet::new();
    for _ in 0..32 {
        let fixture = Arc::clone(&fixture);
        calls.spawn(async move { total(&fixture, x(&[1.0]).session("one")).await });
    }
    let mut totals = calls.join_all().await;
    totals.sort_by(f32::total_cmp);
    assert_eq!(totals, (1..=32).map(|total| total as f32).collect::<Vec<_>>());
}

#[tokio::test]
async fn what_does_not_run_leaves_its_sequence_as_it_was() {
    let (fixture, _home) = accumulates(STATES).await;
    let one = |values: &[f32]| x(values).session("one");
    assert_eq!(total(&fixture, with(one(&[1.0]), START)).await, 1.0);
    let wrong = Request::of("accumulate").session("one").input("x", Datatype::Int64, &[1], vec![0; 8]);
    assert_eq!(fault(&fixture, wrong).await.code, FaultCode::InvalidParams);
    let state = Request::of("accumulate").session("one").floats("sum", &[1], &[9.0]);
    assert!(fault(&fixture, state).await.message.contains("no input \"sum\""), "it is the node's");
    let no_time = fixture.send(one(&[1.0]).within(Duration::ZERO)).await;
    assert_eq!(no_time.unwrap_err().executed, Executed::No);
    assert_eq!(total(&fixture, one(&[1.0])).await, 2.0);
}

#[tokio::test]
async fn a_sequence_that_is_idle_for_too_long_makes_room() {
    let (fixture, _home) = accumulates(&format!("{STATES}idle_timeout = \"1h\"\nmax = 1\n")).await;
    let start = |id: &str| with(x(&[1.0]).session(id), START);
    total(&fixture, start("one")).await;
    fixture.expire(HOUR / 2).await;
    let refused = fault(&fixture, start("other")).await;
    assert_eq!((refused.code, refused.executed), (FaultCode::Busy, Executed::No));
    assert!(refused.retry_after_ms.is_some_and(|wait| wait <= 3_600_000), "{refused:?}");
    fixture.expire(HOUR).await;
    total(&fixture, start("other")).await;
    let lost = fault(&fixture, x(&[1.0]).session("one")).await;
    assert_eq!(lost.code, FaultCode::SequenceLost);
    assert!(lost.message.contains("idle for more than 3600s"), "{lost}");
}

fn state(response: &Response) -> lineside_wire::Tensor {
    response.outputs[STATE].clone()
}

#[tokio::test]
async fn a_caller_takes_its_state_to_another_node() {
    let (press, home) = accumulates(STATES).await;
    let (weld, _other) = accumulates(STATES).await;
    let response = press.send(with(with(x(&[1.0]), START), STATE)).await.unwrap();
    assert_eq!(response.floats("total"), [1.0]);
    let response = weld.send(x(&[2.0]).tensor(state(&response))).await.unwrap();
    assert_eq!(response.floats("total"), [3.0]);
    // Either node can continue from this state, since neither stores it.
    assert_eq!(weld.send(x(&[4.0]).tensor(state(&response))).await.unwrap().floats("total"), [7.0]);
    assert_eq!(press.send(x(&[8.0]).tensor(state(&response))).await.unwrap().floats("total"), [11.0]);
    assert_eq!(total(&press, with(x(&[16.0]).tensor(state(&response)), END)).await, 19.0);

    // A caller-held state survives a reload, whereas a node-held one is reported as lost.
    total(&press, with(x(&[1.0]).session("one"), START)).await;
    press.load("accumulate").await.unwrap();
    assert_eq!(press.send(x(&[8.0]).tensor(state(&response))).await.unwrap().floats("total"), [11.0]);
    let lost = fault(&press, x(&[1.0]).session("one")).await;
    assert_eq!(lost.code, FaultCode::SequenceLost);
    assert!(lost.message.contains("loaded again"), "{lost}");
    drop(home);
}

#[tokio::test]
async fn a_model_whose_state_does_not_fit_says_so_and_does_not_serve() {
    let wrong = "[sequence]\nstates = [{ input = \"sum\", output = \"total_next\" }]\n";
    let (fixture, _home) = accumulates(wrong).await;
    let reason = fixture.state("accumulate", 1).reason.unwrap();
    assert!(reason.contains("accumulate/model.toml line 2, sequence.states"), "{reason}");
    assert!(reason.contains("no output \"total_next\": it has total, sum_next"), "{reason}");
}

/// Runs, cache hits and misses.
fn counts(statistics: &ModelStatistics) -> (u64, u64, u64) {
    (statistics.execution_count, statistics.cache_hit.count, statistics.cache_miss.count)
}

#[tokio::test]
async fn what_was_asked_before_is_answered_without_a_run() {
    let home = tempfile::tempdir().unwrap();
    copy(&models().join("repository/add"), &home.path().join("add"), "[cache]\nbytes_max = 1000000\n");
    let fixture = serves(home.path()).await;
    let add = |a: f32| Request::of("add").floats("a", &[1], &[a]).floats("b", &[1], &[1.0]);
    let counted = async || counts(&fixture.statistics(Some("add")).await.unwrap()[0]);
    let before = counted().await.0;
    assert_eq!(fixture.send(add(2.0)).await.unwrap().floats("sum"), [3.0]);
    // A response is cached before it is sent.
    for _ in 0..3 {
        let again = fixture.send(add(2.0)).await.unwrap();
        assert_eq!((again.floats("sum"), again.report.load.slots), (vec![3.0], 2));
    }
    assert_eq!(counted().await, (before + 1, 3, 1));
    assert_eq!(fixture.send(add(3.0)).await.unwrap().floats("sum"), [4.0]);
    assert_eq!(counted().await, (before + 2, 3, 2));
    // A reload starts with an empty cache.
    fixture.load("add").await.unwrap();
    assert_eq!(fixture.send(add(2.0)).await.unwrap().floats("sum"), [3.0]);
    assert_eq!(counted().await.0, before + 3);
    // Errors are not cached.
    let wrong =
        || Request::of("add").floats("a", &[1], &[1.0]).floats("b", &[2], &[1.0, 2.0]).output("product");
    for _ in 0..2 {
        assert_eq!(fault(&fixture, wrong()).await.code, FaultCode::InvalidParams);
    }
}

#[tokio::test]
async fn the_largest_shape_is_that_of_the_named_input_whatever_comes_before_it() {
    let home = tempfile::tempdir().unwrap();
    // The model takes its state first, and callers do not see it.
    let network = Network {
        nodes: &[("Identity", "", &["x"], &["y"]), ("Identity", "", &["s"], &["s_next"])],
        inputs: &[("s", Type::Row(FLOAT)), ("x", Type::Row(FLOAT))],
        outputs: &[("y", Type::Row(FLOAT)), ("s_next", Type::Row(FLOAT))],
        ..Network::default()
    };
    fs::write(home.path().join("copy.onnx"), network.to_bytes()).unwrap();
    let settings =
        "[sequence]\nstates = [{ input = \"s\", output = \"s_next\" }]\n[limits.max_shape]\nx = [2]\n";
    fs::write(home.path().join("copy.toml"), settings).unwrap();
    let fixture = serves(home.path()).await;
    let of = |values: &[f32]| {
        let request = Request::of("copy").floats("x", &[values.len() as u64], values);
        with(request.session("one"), START)
    };
    assert_eq!(fixture.send(of(&[1.0, 2.0])).await.unwrap().floats("y"), [1.0, 2.0]);
    assert_eq!(fault(&fixture, of(&[1.0, 2.0, 3.0])).await.code, FaultCode::LimitExceeded);
}
