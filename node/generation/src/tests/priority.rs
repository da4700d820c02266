//! Generations beside the inspection of a part.

use std::time::Duration;

use lineside_node_runtime::line::LinePermit;
use lineside_testing::eventually;

use super::*;

fn generate(line: &Line, load: &RunningGenerations) -> Generation {
    load.line().set_pause_max(Duration::from_secs(3600));
    let request = GenerateRequest { max_tokens: Some(9), ..request(">") };
    line.generator.generate_counted(request, load.clone()).unwrap()
}

/// A generation, and the inspection that stopped its first run half way.
async fn preempted<'a>(line: &Line, load: &'a RunningGenerations) -> (Generation, LinePermit<'a>) {
    let _held = line.gate.lock().await;
    let generation = generate(line, load);
    eventually("the run", async || line.stopper.has_held_run.load(Ordering::Acquire)).await;
    let inspection = load.line().reserve(1);
    eventually("the pause", async || load.line().paused() == 1).await;
    (generation, inspection)
}

#[tokio::test]
async fn no_run_begins_while_a_part_is_inspected() {
    let (line, load) = (Line::new(1), RunningGenerations::default());
    let inspection = load.line().reserve(1);
    let generation = generate(&line, &load);
    eventually("the pause", async || load.line().paused() == 1).await;
    drop(inspection);
    generation.finish().await.unwrap();
}

#[tokio::test]
async fn a_preempted_generation_continues_as_it_would_alone() {
    let (line, load) = (Line::new(1), RunningGenerations::default());
    let (generation, inspection) = preempted(&line, &load).await;
    drop(inspection);
    assert_eq!(whole(generation).await, alone(">", 9));
}

#[tokio::test]
async fn a_preempted_run_does_not_restart_after_an_unload() {
    let (line, load) = (Line::new(1), RunningGenerations::default());
    let (mut generation, inspection) = preempted(&line, &load).await;
    line.generator.close();
    drop(inspection);
    assert!(generation.next().await.is_none());
    assert_eq!(generation.finish().await.unwrap_err().code, FaultCode::ModelUnavailable);
}
