//! Runs one side of a comparison on a node of this process, which has no network.

use std::{collections::BTreeMap, num::NonZeroUsize, path::PathBuf, sync::Arc, time::Duration};

use lineside_node::{
    ClusterModels, ExecutionOverride, Inferred, LegacyModels, ModelControl, Node, NodeConfig, Opening,
};
use lineside_records::Verdict;
use lineside_wire::{
    CallContext, Datatype, ExecutionInfo, InferParams, ModelName, ModelState, NodeId, Parameters,
    PayloadBuilder, Task, TaskInfo, TensorHeader, bytes_elements, bytes_tensor, split_tensors,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;

use crate::Error;

/// Longest wait for a side's models to load, with their validation runs.
const LOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// Longest wait for one image: the node's own limit for a call.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);

/// Calls that may wait. Only one is made at a time, and a pipeline's steps need no place.
const QUEUE_MAX: NonZeroUsize = NonZeroUsize::new(16).expect("16 is not zero");

/// One side of a comparison.
pub struct Side {
    pub repository: PathBuf,
    /// `version 3`, or the candidate's path.
    pub description: String,
    /// The files that it has from the serving version.
    pub inherited: Vec<String>,
    /// The cluster's models that keep a scale that they do not state.
    pub legacy_models: Arc<LegacyModels>,
}

impl Side {
    pub fn unloadable(&self, why: impl std::fmt::Display) -> Error {
        let remedy = match &self.inherited[..] {
            [] => String::new(),
            names => {
                format!("it inherits {}: give it a model.toml of its own, or --no-inherit", names.join(", "))
            }
        };
        Error::new(format!("{} does not load", self.description), why, remedy)
    }
}

pub struct Runner {
    node: Node,
    model: ModelName,
    /// The model's words for pass and fail; empty if it has no verdict.
    words: Vec<String>,
}

/// One model's result for one image.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    pub verdict: Verdict,
    /// The best label, or how many boxes each label has.
    pub label: String,
    pub score: Option<f64>,
    pub error: Option<String>,
    /// Absent for an error, and for a response from the model's cache.
    #[serde(skip)]
    pub run_us: Option<u64>,
}

impl Run {
    pub fn failed(error: String) -> Self {
        Self { verdict: Verdict::Error, label: String::new(), score: None, error: Some(error), run_us: None }
    }
}

impl Runner {
    /// Loads the side's repository, and waits until `model` serves.
    pub async fn start(
        side: &Side,
        model: &ModelName,
        opening: &Opening,
        execution: Option<&ExecutionOverride>,
    ) -> Result<Self, Error> {
        let config = NodeConfig {
            models: side.repository.clone(),
            // One core: the line's own inspections may run on this machine.
            sessions: NonZeroUsize::MIN,
            queue_max: QUEUE_MAX,
            adaptive: false,
            library: opening.library.clone(),
            control: ModelControl::Explicit { load: None },
            on_demand: false,
            memory_max: None,
            idle_timeout: None,
            trial: opening.trial.clone(),
            schema_trial: None,
            isolation: None,
            cache: None,
            cluster: ClusterModels::default(),
            rollouts: None,
            load_check: None,
            legacy_models: Arc::clone(&side.legacy_models),
        };
        let id = NodeId::from_bytes([0; 16]);
        let node = match execution {
            Some(execution) => Node::start_overriding(config, id, execution.clone()),
            None => Node::start(config, id),
        };
        let node = node.map_err(|error| Error::new("cannot run models", error, ""))?;
        let mut changes = node.changed();
        let loaded = async { while !node.ready() && changes.changed().await.is_ok() {} };
        timeout(LOAD_TIMEOUT, loaded).await.map_err(|_| side.unloadable("timeout"))?;
        let models = node.models();
        let Some(info) = models.iter().find(|info| info.name == *model && info.state == ModelState::Ready)
        else {
            let reasons =
                models.iter().filter_map(|info| Some(format!("{}: {}", info.name, info.reason.as_ref()?)));
            return Err(side.unloadable(reasons.collect::<Vec<_>>().join("; ")));
        };
        let mut tasks = info.engine.iter().flat_map(|engine| &engine.tasks);
        let Some(task) = tasks.find(|task| task.section == TaskInfo::PREDICT) else {
            let what = format!("{} does not take images", side.description);
            let remedy = "`lineside models check FILE --run` proposes its settings";
            return Err(Error::new(what, "it has no [predict] settings", remedy));
        };
        let words = task.output.as_ref().map(|output| output.verdicts.clone()).unwrap_or_default();
        Ok(Self { node, model: model.clone(), words })
    }

    /// What computes its models.
    pub fn execution(&self) -> ExecutionInfo {
        let models = self.node.models();
        let ways: Vec<_> =
            models.iter().filter_map(|model| ExecutionInfo::of(model.engine.as_ref()?)).collect();
        ExecutionInfo::of_steps(&Vec::from_iter(&ways))
    }

    pub async fn run(&self, image: &[u8]) -> Run {
        match self.predict(image, Parameters::default()).await {
            Ok((prediction, run_us)) => {
                Run { run_us: (run_us > 0).then_some(run_us), ..read(&prediction, &self.words) }
            }
            Err(error) => Run::failed(error),
        }
    }

    /// Returns the prediction, and the microseconds of its run with pre- and postprocessing.
    pub async fn predict(&self, image: &[u8], parameters: Parameters) -> Result<(Value, u64), String> {
        let tensor = bytes_tensor([image]).map_err(|error| error.to_string())?;
        let (name, byte_length) = (Task::IMAGE.to_owned(), tensor.len() as u64);
        let params = InferParams {
            inputs: vec![TensorHeader { name, datatype: Datatype::Bytes, shape: vec![1], byte_length }],
            parameters,
            task: Some(Task::Predict),
            ..InferParams::new(self.model.clone())
        };
        let mut payload = PayloadBuilder::new();
        payload.push(tensor.into());
        let call = self.node.service().infer(&params, &payload, &CallContext::default());
        let call = call.ok_or("the model has stopped serving, or the image is too large")?;
        let response = timeout(RUN_TIMEOUT, call).await.map_err(|_| "timeout")?;
        let Inferred { result, payload, report } = response.map_err(|(fault, _)| fault.message)?;
        let outputs = split_tensors(result.outputs, &payload).map_err(|fault| fault.message)?;
        let output = outputs.iter().find(|output| output.name == Task::PREDICTION);
        let prediction = output
            .and_then(|output| serde_json::from_slice(bytes_elements(&output.bytes, 1).ok()?.first()?).ok());
        Ok((prediction.ok_or("the response contains no prediction")?, report.run_us))
    }
}

/// Rejects a candidate that has lost the verdict.
pub fn check_comparable([serving, candidate]: &[Runner; 2]) -> Result<(), Error> {
    if candidate.words.is_empty() && !serving.words.is_empty() {
        let remedy = "give it a verdict in its model.toml, or leave that file out to inherit the serving one";
        return Err(Error::new("the candidate gives no verdict", "the serving version does", remedy));
    }
    Ok(())
}

fn read(prediction: &Value, words: &[String]) -> Run {
    let verdict = match (prediction["verdict"].as_str(), words) {
        (None, []) => Verdict::None,
        (Some(word), [_, fail]) if word == fail => Verdict::Nok,
        // A station does not pass a truncated result either.
        (Some(word), [pass, _]) if word == pass && prediction["truncated"] != true => Verdict::Ok,
        _ => Verdict::Unsure,
    };
    let name =
        |entry: &Value| entry["label"].as_str().map_or_else(|| entry["index"].to_string(), str::to_owned);
    let mut counts = BTreeMap::<String, usize>::new();
    for entry in prediction["boxes"].as_array().into_iter().flatten() {
        // In a pipeline, the classes that later steps gave to the box.
        let results = entry["results"].as_object().into_iter().flat_map(|results| results.values());
        for entry in results.filter_map(|result| result["labels"].get(0)).chain([entry]) {
            *counts.entry(name(entry)).or_default() += 1;
        }
    }
    let boxes: Vec<_> = counts.iter().map(|(label, count)| format!("{count} {label}")).collect();
    let scored = [&prediction["anomaly"], &prediction["labels"][0], &prediction["boxes"][0]];
    Run {
        verdict,
        label: prediction["labels"].get(0).map_or_else(|| boxes.join(", "), name),
        score: scored.iter().find_map(|entry| entry["score"].as_f64()),
        error: None,
        run_us: None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_models_own_word_passes_a_part() {
        let words = ["good", "bad"].map(str::to_owned);
        let predictions = [
            json!({"verdict": "good"}),
            json!({"verdict": "bad"}),
            json!({"verdict": "OK"}),
            json!({"verdict": "good", "truncated": true}),
        ];
        let verdicts = predictions.map(|prediction| read(&prediction, &words).verdict);
        assert_eq!(verdicts, [Verdict::Ok, Verdict::Nok, Verdict::Unsure, Verdict::Unsure]);
    }
}
