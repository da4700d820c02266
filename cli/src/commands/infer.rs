//! `lineside infer`: sends one inference request from the command line.

mod file;
mod inputs;
mod outputs;

use std::{path::PathBuf, time::Duration};

use clap::Args;
use lineside_client::{Answer, CallError, Roster};
use lineside_wire::{
    Executed, ModelInfo, ModelParams, ModelState, ModelVersion, Task, duration, method, versions::explain,
};
use tokio::time::Instant;

use super::connect::{ConnectArgs, call_failed, label};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, prediction},
};
use anyhow::anyhow;
use file::FileKind;
use inputs::{InputArg, ShapeArg};

/// `lineside infer`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct InferArgs {
    /// The model's name
    model: String,
    /// An image, or a .txt, .csv or .json file: prints the model's results and its verdict
    #[arg(conflicts_with_all = ["input", "shape", "output_name"])]
    file: Option<PathBuf>,
    /// Only this version [default: the latest that serves]
    #[arg(long = "version", id = "model_version", value_name = "N")]
    version: Option<ModelVersion>,
    /// An input: NAME=JSON (nested or flat arrays), NAME=@FILE.json, or NAME=@FILE with raw tensor bytes
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = InputArg::parse)]
    input: Vec<InputArg>,
    /// The shape of an input, NAME=1,16 [default: from the JSON's nesting and the model]
    #[arg(long, value_name = "NAME=DIMS", value_parser = ShapeArg::parse)]
    shape: Vec<ShapeArg>,
    /// The timeout, including failover
    #[arg(long, default_value = "10s", value_name = "TIME", value_parser = deadline)]
    deadline: Duration,
    /// Only this output; repeatable [default: all]
    #[arg(long, value_name = "NAME")]
    output_name: Vec<String>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// Printed below the help text.
const EXAMPLES: &str = "\
Examples:
  lineside infer surface-defects part.jpg
  lineside infer tool-wear shift.csv
  lineside infer add --input a=[1,2] --input b=[3,4]
  lineside infer vibration-anomaly --input features=@row.json --deadline 500ms -o json
  lineside infer surface-defects --input image=@parts.f32 --shape image=10,1,64,64";

fn deadline(text: &str) -> anyhow::Result<Duration> {
    duration::parse(text)
        .filter(|time| !time.is_zero())
        .ok_or_else(|| anyhow!("expected a duration, such as 500ms or 5s"))
}

impl InferArgs {
    /// Calls the model and prints the response.
    pub(crate) fn run(self) -> Outcome {
        let Self { model, file, version, input, shape, deadline, output_name, connect, format } = self;
        connect.run(async move |client| {
            let list = client.members().await.map_err(|error| call_failed(&error))?;
            let roster = Roster::new(list);
            let has_route = super::upstreams::has_route(client, &model).await;
            let routed = if has_route {
                Some(client.models().await.map_err(|error| call_failed(&error))?)
            } else {
                None
            };
            let listed = find(routed.as_deref().unwrap_or(roster.models()), &model, version)?;
            let loaded: ModelInfo;
            let info = if awaits_first_load(listed) {
                // Send a call without inputs: the node loads the model before it rejects the call, and can then report
                // the model's inputs.
                let call = client.infer(&model).version(listed.version.0).deadline(deadline);
                match call.send().await {
                    Ok(Answer { node, .. }) | Err(CallError::Refused { node, .. }) => {
                        let params =
                            ModelParams { model: listed.name.clone(), version: Some(listed.version) };
                        let response = client.ask_member(node, method::MODELS_GET, &params).await;
                        loaded = response.map_err(|error| call_failed(&error))?;
                        require_inputs(&loaded)?
                    }
                    Err(error) => return Err(call_failure(&error, listed, None)),
                }
            } else {
                require_inputs(listed)?
            };
            // The member list was truncated, and omits the model's inputs and outputs, so fetch them.
            let detailed: ModelInfo;
            let info = if info.state == ModelState::Ready && info.outputs.is_empty() && info.slots > 0 {
                let params = ModelParams { model: info.name.clone(), version: Some(info.version) };
                let response = client.ask(method::MODELS_GET, &params).await;
                detailed = response.map_err(|error| call_failed(&error))?;
                &detailed
            } else {
                info
            };
            let mut request = client.infer(&model).deadline(deadline);
            if has_route {
                request = request.via_gateway();
            }
            if let Some(ModelVersion(version)) = version {
                request = request.version(version);
            }
            let kind = file.as_deref().map(|file| FileKind::of(info, file)).transpose()?;
            if let Some((kind, file)) = kind.zip(file.as_deref()) {
                request = kind.attach(request, file)?;
            } else {
                for tensor in inputs::tensors(&input, &shape, info)? {
                    request = request.tensor(tensor);
                }
            }
            for name in &output_name {
                request = request.output(name);
            }
            let start = Instant::now();
            let response = request.send().await.map_err(|error| call_failure(&error, info, kind))?;
            show(&roster, &response, start.elapsed(), kind, format.output)
        })
    }
}

/// Finds a model by name and optional version. Among several versions, returns the one that would serve.
fn find<'a>(
    models: &'a [ModelInfo],
    name: &str,
    version: Option<ModelVersion>,
) -> Result<&'a ModelInfo, Failure> {
    let is_match = |model: &&ModelInfo| {
        model.name.as_str() == name && version.is_none_or(|version| version == model.version)
    };
    let best = models.iter().filter(is_match).max_by_key(|model| model.precedence());
    best.ok_or_else(|| {
        let mut names: Vec<_> =
            models.iter().map(|model| format!("{} {}", model.name, model.version)).collect();
        names.dedup();
        let why = if names.is_empty() {
            "it has no models at all".to_owned()
        } else {
            format!("it has {}", names.join(", "))
        };
        let version = version.map(|version| format!(" version {version}")).unwrap_or_default();
        let remedy = if names.is_empty() {
            "put a model into a node's model repository; `lineside status` shows whether there is a node"
        } else {
            "`lineside models` lists them"
        };
        Failure::new(Exit::Failure, format!("the cluster has no model {name}{version}"), why, remedy)
    })
}

/// Returns whether the model loads on demand and has never been loaded.
fn awaits_first_load(model: &ModelInfo) -> bool {
    let on_demand = model.engine.as_ref().is_some_and(|engine| engine.on_demand);
    on_demand && model.state != ModelState::Ready && model.inputs.is_empty()
}

/// Fails if the model's inputs are unknown because it was never loaded. No request can be built for it.
fn require_inputs(model: &ModelInfo) -> Result<&ModelInfo, Failure> {
    if model.state == ModelState::Ready || !model.inputs.is_empty() {
        return Ok(model);
    }
    let why = model.reason.as_deref().map_or("no node has loaded it yet", explain);
    let what = format!("{} version {} is {}", model.name, model.version, model.state.as_str());
    Err(Failure::new(Exit::Failure, what, why, "`lineside models` shows when it is READY"))
}

/// Describes a model's inputs, as the remedy for invalid ones.
fn describe_inputs(model: &ModelInfo) -> String {
    if model.inputs.is_empty() {
        "the model's inputs are not known; see `lineside models`".to_owned()
    } else {
        format!("{} takes {}", model.name, super::models::specs(&model.inputs))
    }
}

/// Converts a call's error into a failure whose remedy says whether the model may have run.
fn call_failure(error: &CallError, model: &ModelInfo, kind: Option<FileKind>) -> Failure {
    let remedy = match error {
        CallError::UnknownModel { .. } | CallError::UnknownVersion { .. } => {
            "`lineside models` lists the models".to_owned()
        }
        CallError::NoNode { .. } => "`lineside status` shows what is wrong".to_owned(),
        CallError::AllBusy { .. } => "try again, or add a node".to_owned(),
        CallError::Late { executed: Executed::No, .. } => {
            "try again with a longer --deadline; nothing was run".to_owned()
        }
        CallError::Late { .. } => "try again with a longer --deadline; the model may have run".to_owned(),
        CallError::Lost { .. } => "try again; the model may have run".to_owned(),
        CallError::Refused { .. } => {
            kind.map_or_else(|| describe_inputs(model), |kind| kind.formats().to_owned())
        }
    };
    Failure::new(Exit::Failure, format!("the request to {} failed", model.name), error, remedy)
}

fn show(
    roster: &Roster,
    response: &Answer,
    took: Duration,
    kind: Option<FileKind>,
    format: Format,
) -> Outcome {
    let row = roster.rows().iter().find(|row| row.node == response.node);
    let node = row.map_or_else(|| response.node.short(), |row| label(roster.rows(), row));
    let prediction =
        kind.filter(|kind| kind.0.task == Task::Predict).map(|_| prediction::read(response)).transpose()?;
    output::note_if_unoptimised();
    match format {
        Format::Json => output::json(&outputs::json(response, prediction, &node, took))?,
        Format::Table => output::data(outputs::text(response, prediction.as_ref(), &node, took))?,
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::models::tests::model;

    #[test]
    fn the_latest_serving_version_is_selected() {
        let mut versions = [
            model("add", ModelState::Ready),
            model("add", ModelState::Ready),
            model("add", ModelState::Loading),
        ];
        versions[1].version = ModelVersion(2);
        versions[2].version = ModelVersion(3);
        assert_eq!(find(&versions, "add", None).unwrap().version, ModelVersion(2));
        assert_eq!(find(&versions, "add", Some(ModelVersion(3))).unwrap().version, ModelVersion(3));
        let text = find(&versions, "sub", None).unwrap_err().text();
        assert!(text.contains("no model sub") && text.contains("add 1, add 2, add 3"), "{text}");
    }

    #[test]
    fn a_model_that_never_loaded_fails_with_its_reason() {
        let mut broken = model("add", ModelState::Unavailable);
        assert!(require_inputs(&broken).is_ok());
        broken.inputs.clear();
        assert!(require_inputs(&broken).unwrap_err().text().contains("it is no ONNX model"));
        assert!(!awaits_first_load(&broken));
        broken.engine.get_or_insert_default().on_demand = true;
        assert!(awaits_first_load(&broken));
    }

    #[test]
    fn a_deadline_has_a_unit_and_is_not_zero() {
        assert_eq!(deadline("500ms").unwrap(), Duration::from_millis(500));
        assert!(deadline("500").is_err() && deadline("0s").is_err());
    }
}
