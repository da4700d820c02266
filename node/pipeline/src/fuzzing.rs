//! The fuzz target, and the imaginary models that it shares with the tests. No part of the crate's interface.

use std::{sync::Arc, time::Duration};

use lineside_node_repository::Signature;
use lineside_wire::{
    Datatype, EffectiveSetting, FaultCode, InferParams, ModelVersion, TaskInfo, TaskOutput, Tensor,
    TensorSpec, bytes_tensor, task_kind,
};

use crate::{CROPS_MAX, ModelFacts, Pipeline, PipelineError, Plan, Run, Work};

pub(crate) const IMAGE: [u32; 2] = [200, 100];

/// A pipeline's file, then after a zero byte one prediction a line, which its models give in turn.
/// Says whether it loads.
///
/// # Panics
/// An error names no line of the file, a crop leaves the image, a run stalls, or a truncated response passes.
pub fn pipeline(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let (file, predictions) = text.split_once('\0').unwrap_or((&*text, ""));
    match load(file) {
        Ok(plan) => {
            run(&plan, predictions);
            true
        }
        Err(error) => {
            assert!((1..=file.split('\n').count()).contains(&error.line), "{error}");
            false
        }
    }
}

fn run(plan: &Arc<Plan>, predictions: &str) -> Option<()> {
    let mut predictions = predictions.lines().cycle();
    let inputs = plan.signature().inputs.iter().filter_map(ones).collect();
    let mut run = Run::new(Arc::clone(plan), Some(IMAGE), inputs, &params()).ok()?;
    while !run.is_finished() {
        let calls = run.ready().ok()?;
        assert!(!calls.is_empty() || run.is_finished());
        for call in calls {
            let outputs = match call.work {
                Work::Regions(regions) => {
                    assert!((1..=CROPS_MAX).contains(&regions.len()));
                    let is_inside =
                        |[l, t, r, b]: &[u32; 4]| l < r && t < b && *r <= IMAGE[0] && *b <= IMAGE[1];
                    assert!(regions.iter().all(is_inside), "{regions:?}");
                    vec![prediction_tensor(&predictions.by_ref().take(regions.len()).collect::<Vec<_>>())]
                }
                Work::Tensors { .. } => facts(plan.pipeline.models[call.model].model.as_str())
                    .signature
                    .outputs
                    .iter()
                    .filter_map(ones)
                    .collect(),
            };
            run.complete(call.model, outputs, Duration::ZERO).ok()?;
        }
    }
    // A pass that is in doubt is an error.
    let outputs = run.finish().inspect_err(|fault| assert_ne!(fault.code, FaultCode::Internal)).ok()?;
    if plan.takes_image() {
        let response: serde_json::Value = serde_json::from_slice(&outputs[0].bytes[4..]).ok()?;
        assert!(response["truncated"] != true || response["verdict"] != plan.pipeline.verdict.pass.as_str());
    }
    Some(())
}

pub(crate) fn load(file: &str) -> Result<Arc<Plan>, PipelineError> {
    let pipeline = Pipeline::parse(file)?;
    let facts: Vec<_> = pipeline.models().iter().map(|model| facts(model.model.as_str())).collect();
    pipeline.bind(&facts).map(Arc::new)
}

pub(crate) fn params() -> InferParams {
    serde_json::from_str(r#"{"model": "line", "inputs": []}"#).expect("these are valid")
}

pub(crate) fn prediction_tensor(predictions: &[impl AsRef<str>]) -> Tensor {
    let bytes =
        bytes_tensor(predictions.iter().map(|json| json.as_ref().as_bytes())).expect("they are short");
    Tensor::new("prediction", Datatype::Bytes, vec![predictions.len() as u64], bytes.into())
        .expect("the bytes fit")
}

/// A tensor whose bytes are all 1.
fn ones(spec: &TensorSpec) -> Option<Tensor> {
    let dims: Vec<u64> = spec.shape.iter().map(|dim| dim.unsigned_abs()).collect();
    let bytes = vec![1; dims.iter().product::<u64>() as usize * spec.datatype.width()?];
    Tensor::new(spec.name.clone(), spec.datatype, dims, bytes.into()).ok()
}

/// A model, by its name. With the ending `-judged`, it has a verdict of its own.
fn facts(name: &str) -> ModelFacts {
    let spec = |name: &str, datatype, shape: &[i64]| TensorSpec {
        name: name.to_owned(),
        datatype,
        shape: shape.to_vec(),
    };
    let (inputs, outputs) = match name {
        "rule" => (
            vec![spec("boxes", Datatype::Fp32, &[-1, 4]), spec("labels", Datatype::Int32, &[-1])],
            vec![spec("ok", Datatype::Bool, &[1]), spec("gap", Datatype::Fp32, &[-1])],
        ),
        "wide" => (vec![spec("x", Datatype::Fp32, &[-1, 3])], vec![spec("y", Datatype::Fp32, &[-1, 3])]),
        _ => (vec![spec("x", Datatype::Fp32, &[-1, 2])], vec![spec("y", Datatype::Fp32, &[-1, 2])]),
    };
    let (kind, scores, labels, setting): (_, _, &[&str], _) = match name.trim_end_matches("-judged") {
        "finder" => (task_kind::OBJECT_DETECTION, "", &["screw", "nut"], ("predict.threshold", "0.25")),
        "shifted" => (task_kind::OBJECT_DETECTION, "", &["screw", "nut"], ("predict.background", "unknown")),
        "state" => (task_kind::IMAGE_CLASSIFICATION, TaskOutput::EXCLUSIVE, &["good", "bent"], ("", "")),
        "logits" => (task_kind::IMAGE_CLASSIFICATION, TaskOutput::RAW, &["good", "bent"], ("", "")),
        "unnamed" => (task_kind::IMAGE_CLASSIFICATION, TaskOutput::EXCLUSIVE, &[], ("", "")),
        "flaws" => (
            task_kind::IMAGE_CLASSIFICATION,
            TaskOutput::INDEPENDENT,
            &["rust", "dent", "oil"],
            ("predict.top_k", "2"),
        ),
        "anomaly" => (task_kind::ANOMALY_DETECTION, "", &[], ("predict.threshold", "0.5")),
        "embedder" => (task_kind::IMAGE_EMBEDDING, "", &[], ("", "")),
        _ => ("", "", &[], ("", "")),
    };
    let verdicts =
        if name.ends_with("-judged") { vec!["PASS".to_owned(), "FAIL".to_owned()] } else { Vec::new() };
    let task = TaskInfo {
        section: TaskInfo::PREDICT.to_owned(),
        kind: kind.to_owned(),
        settings: vec![EffectiveSetting {
            key: setting.0.to_owned(),
            value: setting.1.to_owned(),
            origin: String::new(),
        }],
        output: Some(TaskOutput { verdicts, scores: scores.to_owned(), ..TaskOutput::default() }),
        ..TaskInfo::default()
    };
    ModelFacts {
        version: ModelVersion(3),
        signature: Arc::new(Signature { inputs, outputs }),
        task: (!kind.is_empty()).then_some(task),
        labels: labels.iter().copied().map(str::to_owned).collect(),
    }
}
