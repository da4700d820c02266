//! The fake nodes' tasks for images, texts and tables.

use std::sync::atomic::Ordering;

use lineside_balancer::InferCall;
use lineside_gateway::GatewayConfig;
use lineside_wire::{
    Datatype, EngineInfo, Fault, FaultCode, ModelInfo, ModelState, Parameter, Task, TaskInfo, Tensor,
    bytes_elements, bytes_tensor, testing,
};
use serde_json::{Value, json};

use crate::gate::{Gate, config};

/// A gateway whose cluster has the task models.
pub(crate) fn gate() -> Gate {
    gate_with(config())
}

pub(crate) fn gate_with(config: GatewayConfig) -> Gate {
    with_tasks(Gate::with(config))
}

/// A gateway with the task models and a quota of three calls, which does not refill.
pub(crate) fn limited_gate() -> Gate {
    with_tasks(Gate::paused(GatewayConfig { rate_per_second: 1, burst: 3, ..config() }))
}

fn with_tasks(gate: Gate) -> Gate {
    gate.line.has_tasks.store(true, Ordering::SeqCst);
    gate
}

/// Returns the task models.
///
/// `surface` judges images, and `depth` only labels them. `texts` returns embeddings, `wild` embeddings with NaN, and
/// `dumb` no outputs. `notes` labels texts, `ranker` reranks, and `wear` judges the rows of a table.
pub(crate) fn models() -> Vec<ModelInfo> {
    let model = |name: &str, tasks| ModelInfo { tasks, ..testing::model(name, ModelState::Ready) };
    vec![
        model("depth", vec![Task::Predict]),
        model("dumb", vec![Task::Predict, Task::Embed]),
        with_section("notes", TaskInfo::CLASSIFY),
        with_section("ranker", TaskInfo::RERANK),
        model("surface", vec![Task::Predict]),
        model("texts", vec![Task::Embed]),
        with_section("wear", TaskInfo::TABLE),
        model("wild", vec![Task::Embed]),
    ]
}

/// A prediction model whose task has this `model.toml` section.
pub(crate) fn with_section(name: &str, section: &str) -> ModelInfo {
    let task = TaskInfo { section: section.to_owned(), ..TaskInfo::default() };
    let engine = Some(Box::new(EngineInfo { tasks: vec![task], ..EngineInfo::default() }));
    ModelInfo { tasks: vec![Task::Predict], engine, ..testing::model(name, ModelState::Ready) }
}

/// The prediction for a document. A reranker puts the last document first.
fn of_document(model: &str, document: &[u8]) -> Value {
    let request: Value = serde_json::from_slice(document).unwrap_or_default();
    let row =
        |label: &str, verdict: &str| json!({"label": label, "index": 0, "score": 0.75, "verdict": verdict});
    let text =
        |verdict: &str| json!({"labels": [{"label": "leak", "index": 1, "score": 0.75}], "verdict": verdict});
    match request["documents"].as_array() {
        Some(documents) => {
            let results =
                (0..documents.len()).rev().map(|index| json!({"index": index, "score": 0.25 * index as f64}));
            json!({"results": results.collect::<Vec<_>>(), "tokens": 12})
        }
        None if model == "wear" => {
            json!({"rows": [row("good", "OK"), row("good", "OK"), row("worn", "NOK")], "verdict": "NOK"})
        }
        None if request["texts"].is_array() => json!({"results": [text("OK"), text("NOK")]}),
        None => text("NOK"),
    }
}

/// Outputs for a call of a task.
pub(crate) fn outputs(task: Task, call: &InferCall, inputs: &[Tensor]) -> Result<Vec<Tensor>, Fault> {
    let [input] = inputs else {
        return Err(Fault::new(FaultCode::InvalidParams, "a task has one input"));
    };
    let elements = bytes_elements(&input.bytes, input.shape.elements()).unwrap();
    match (task, call.params.model.as_str()) {
        (_, "dumb") => Ok(vec![]),
        (Task::Predict, model) if input.name == Task::DOCUMENT => {
            let bytes = bytes_tensor([of_document(model, elements[0]).to_string().as_bytes()]).unwrap();
            Ok(vec![Tensor::new(Task::PREDICTION, Datatype::Bytes, vec![1], bytes.into()).unwrap()])
        }
        (Task::Predict, model) => {
            assert_eq!((input.name.as_str(), elements.len()), (Task::IMAGE, 1));
            let verdict = if model == "surface" { r#", "verdict": "NOK""# } else { "" };
            let json = format!(
                r#"{{"labels": [{{"label": "scratch", "index": {}, "score": 0.910}}]{verdict}}}"#,
                elements[0].len()
            );
            let bytes = bytes_tensor([json.as_bytes()]).unwrap();
            Ok(vec![Tensor::new(Task::PREDICTION, Datatype::Bytes, vec![1], bytes.into()).unwrap()])
        }
        (Task::Embed, model) => {
            let width = match call.params.parameters.get("dimensions") {
                Some(Parameter::Integer(width)) => usize::try_from(*width).unwrap(),
                _ => 2,
            };
            // The first number is the length of the text, the rest is always the same.
            let rest = if model == "wild" { f32::NAN } else { 0.1 };
            let vector = |element: &&[u8]| {
                let mut vector = vec![rest; width];
                vector[0] = element.len() as f32;
                vector.into_iter().flat_map(f32::to_le_bytes)
            };
            let vectors: Vec<u8> = elements.iter().flat_map(vector).collect();
            let counts: Vec<u8> = elements.iter().flat_map(|_| 3_u32.to_le_bytes()).collect();
            let rows = elements.len() as u64;
            let shape = vec![rows, width as u64];
            Ok(vec![
                Tensor::new(Task::EMBEDDING, Datatype::Fp32, shape, vectors.into()).unwrap(),
                Tensor::new(Task::TOKEN_COUNT, Datatype::Uint32, vec![rows], counts.into()).unwrap(),
            ])
        }
    }
}
