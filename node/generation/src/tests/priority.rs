//! Generations that run concurrently with the inspection of a part.

use std::time::Duration;

use lineside_node_runtime::line::LinePermit;
use lineside_testing::eventually;

use super::*;

fn generate(model: &TestModel, load: &RunningGenerations) -> Generation {
    load.line().set_pause_max(Duration::from_secs(3600));
    let request = GenerateRequest { max_tokens: Some(9), ..request(">") };
    model.generator.generate_counted(request, load.clone()).unwrap()
}

/// Returns a generation, and the inspection that interrupted its first run.
async fn preempted<'a>(model: &TestModel, load: &'a RunningGenerations) -> (Generation, LinePermit<'a>) {
    let _held = model.gate.lock().await;
    let generation = generate(model, load);
    eventually("the run", async || model.stopper.has_held_run.load(Ordering::Acquire)).await;
    let inspection = load.line().reserve(1);
    eventually("the pause", async || load.line().paused() == 1).await;
    (generation, inspection)
}

#[tokio::test]
async fn no_run_begins_while_a_part_is_inspected() {
    let (model, load) = (TestModel::new(1), RunningGenerations::default());
    let inspection = load.line().reserve(1);
    let generation = generate(&model, &load);
    eventually("the pause", async || load.line().paused() == 1).await;
    drop(inspection);
    generation.finish().await.unwrap();
}

#[tokio::test]
async fn a_preempted_generation_continues_as_it_would_alone() {
    let (model, load) = (TestModel::new(1), RunningGenerations::default());
    let (generation, inspection) = preempted(&model, &load).await;
    drop(inspection);
    assert_eq!(collect_text(generation).await, alone(">", 9));
}

#[tokio::test]
async fn a_preempted_run_does_not_restart_after_an_unload() {
    let (model, load) = (TestModel::new(1), RunningGenerations::default());
    let (mut generation, inspection) = preempted(&model, &load).await;
    model.generator.close();
    drop(inspection);
    assert!(generation.next().await.is_none());
    assert_eq!(generation.finish().await.unwrap_err().code, FaultCode::ModelUnavailable);
}
