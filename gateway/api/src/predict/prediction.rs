//! Runs a prediction, for any protocol, and reads the node's document.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use lineside_gateway_core::{
    dispatch::InferenceError,
    errors::{Rejection, invalid},
    flight::{Flight, source::Source},
    gateway::shared::Shared,
    inference::{Inference, TaskBody, TaskInput, TaskModel, TaskResponse},
    json::{
        bounded::{List, Named},
        encoding,
    },
    telemetry::recent::KeptImage,
    transport::body::Reservation,
    worker_pool,
};
use lineside_wire::{
    Datatype, Fault, InputMedia, ModelVersion, Parameter, Parameters, Task, TaskSpec, bytes_elements,
    summary::Prediction,
};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::Value;

use super::media::{self, Media};
use crate::rerank::DOCUMENTS_MAX;

/// A body that its model takes.
pub(super) struct PredictCall {
    model: TaskModel,
    pub(super) input: TaskInput,
    /// The body, if it is an image.
    image: Option<Bytes>,
    /// The body, if it may hold a list of texts.
    texts: Option<Bytes>,
}

/// The prediction for a station's image.
pub struct Inspected {
    pub version: ModelVersion,
    /// Its JSON is that of `/predict`.
    pub prediction: Prediction,
    pub flight: Flight,
}

const NOT_AN_OBJECT: &str = "its prediction is not the JSON object of this task";

/// What is done with the node's document.
#[derive(Default)]
pub(super) struct Output {
    /// Whether the response is the verdict alone, as text.
    pub(super) only_verdict: bool,
    /// The request's id and path, if an image is to be kept among the recent ones.
    pub(super) keep_as: Option<(String, String)>,
    /// Gets the `warnings` of the document, for which the verdict alone has no room.
    pub(super) warnings: Arc<OnceLock<Value>>,
}

impl PredictCall {
    /// # Errors
    /// The model does not take this body.
    pub(super) fn new(
        model: TaskModel,
        content_type: &str,
        body: Bytes,
        mut parameters: Parameters,
    ) -> Result<Self, Rejection> {
        let (name, image) = match media::check(model.spec, content_type, &body)? {
            Media::Image => (Task::IMAGE, Some(body.clone())),
            Media::Document(content_type) => {
                let parameter =
                    |media: &str| (Task::CONTENT_TYPE.to_owned(), Parameter::Text(media.to_owned()));
                parameters.extend(content_type.map(parameter));
                (Task::DOCUMENT, None)
            }
        };
        let texts = (image.is_none() && model.spec.is_none_or(|spec| spec.media != InputMedia::Table))
            .then(|| body.clone());
        Ok(Self { model, input: TaskInput::one(name, 1, body, parameters)?, image, texts })
    }

    /// Runs it. `room` covers the body.
    pub(super) async fn run(
        self,
        inference: Inference<'_>,
        mut room: Reservation,
        Output { only_verdict, keep_as, warnings }: Output,
    ) -> Result<TaskBody, InferenceError> {
        let Self { model, mut input, image, texts } = self;
        if let Some(body) = texts {
            let json = encoding::utf8(body, &mut room)?;
            let (count, kept_room) = worker_pool::run(json.len(), move || (count_texts(&json), room)).await;
            room = kept_room;
            input = input.with_items(count);
        }
        let shared = Arc::clone(inference.shared());
        let kept = keep_as.zip(image);
        let spec = model.spec;
        let done = inference.run_task(model, input, room).await?;
        done.encode(0, move |done| {
            let (document, verdicts) = document::<Verdicts>(done)?;
            keep(&shared, kept, document);
            if only_verdict {
                warnings.get_or_init(|| verdicts.warnings.clone());
                verdicts.lines().ok_or_else(|| no_verdict(done, spec))
            } else {
                Ok(whole(done, document))
            }
        })
        .await
    }

    /// Runs it for a station, which gets the summary beside the JSON, so that nobody parses that again.
    pub(super) async fn inspect(
        self,
        inference: Inference<'_>,
        room: Reservation,
        keep_as: Option<(String, String)>,
    ) -> Result<Inspected, InferenceError> {
        let shared = Arc::clone(inference.shared());
        let mut done = inference.run_task(self.model, self.input, room).await?;
        let summary = done.summary.take().ok_or_else(|| done.failed(done.broken(NOT_AN_OBJECT)))?;
        let version = done.version;
        let body = done.encode(0, move |done| {
            let document = object(done)?;
            keep(&shared, keep_as.zip(self.image), document);
            Ok(whole(done, document))
        });
        let TaskBody { bytes, flight, .. } = body.await?;
        Ok(Inspected { version, prediction: Prediction { json: bytes.into(), summary: *summary }, flight })
    }
}

/// Keeps an image among the recent ones, under its request's id and path.
fn keep(shared: &Shared, kept: Option<((String, String), Bytes)>, document: &[u8]) {
    if let Some(((id, path), image)) = kept {
        let answer = String::from_utf8_lossy(document).into_owned();
        shared.recent.keep(KeptImage { id, path, image, answer }, shared.config().recent as usize);
    }
}

/// How many texts a body has, at least 1. Each is charged as a call, as on the routes for embeddings and reranking.
fn count_texts(json: &[u8]) -> u32 {
    #[derive(Deserialize)]
    struct Texts {
        #[serde(alias = "documents")]
        texts: List<IgnoredAny, DOCUMENTS_MAX>,
    }

    // Anything else is a single text, or is rejected by the node.
    let count = serde_json::from_slice::<Named<Texts>>(json).map_or(1, |Named(list)| list.texts.0.len());
    u32::try_from(count.max(1)).unwrap_or(u32::MAX)
}

/// The node's document, which is known to be a JSON object, and what `T` reads of it.
pub(crate) fn document<'a, T: Deserialize<'a>>(done: &'a TaskResponse) -> Result<(&'a [u8], T), Fault> {
    let document = object(done)?;
    Ok((document, serde_json::from_slice(document).map_err(|_| done.broken(NOT_AN_OBJECT))?))
}

/// The node's document, which begins like a JSON object.
fn object(done: &TaskResponse) -> Result<&[u8], Fault> {
    let output = done.output(Task::PREDICTION, Datatype::Bytes)?;
    let elements = bytes_elements(&output.bytes, output.shape.elements()).unwrap_or_default();
    let [document] = elements[..] else {
        return Err(done.broken("it is not one prediction"));
    };
    Some(document.trim_ascii())
        .filter(|document| document.starts_with(b"{"))
        .ok_or_else(|| done.broken(NOT_AN_OBJECT))
}

/// What the gateway reads of a prediction.
#[derive(Deserialize)]
struct Verdicts {
    verdict: Option<String>,
    /// The rows of a table, or the texts of a batch.
    #[serde(default, alias = "results")]
    rows: Vec<RowVerdict>,
    /// Texts, unless an upstream means something else by it.
    #[serde(default)]
    warnings: Value,
}

#[derive(Deserialize)]
struct RowVerdict {
    verdict: Option<String>,
}

impl Verdicts {
    /// The verdict of the request, or else one line per row. `None` unless every row has one.
    fn lines(&self) -> Option<Vec<u8>> {
        let line = |verdict: &Option<String>| verdict.as_ref().map(|word| format!("{word}\n"));
        let lines = line(&self.verdict).or_else(|| self.rows.iter().map(|row| line(&row.verdict)).collect());
        lines.filter(|lines| !lines.is_empty()).map(String::into_bytes)
    }
}

fn no_verdict(done: &TaskResponse, spec: Option<&TaskSpec>) -> Fault {
    let remedy = match spec {
        // An order is neither good nor bad.
        Some(spec) if spec == TaskSpec::RERANK => String::new(),
        Some(spec) => format!("write a section [{}.verdict] into its model.toml, or ", spec.section),
        None => "define one in its model.toml, or ".to_owned(),
    };
    invalid(format!(
        "the model {} version {} gives no verdict: {remedy}ask for JSON",
        done.model, done.version
    ))
}

/// The node's document with the model before it. Its numbers stay as the node wrote them.
fn whole(done: &TaskResponse, document: &[u8]) -> Vec<u8> {
    #[derive(Serialize)]
    struct Front<'a> {
        model_name: &'a str,
        model_version: ModelVersion,
        #[serde(flatten)]
        source: Option<&'a Source>,
    }

    let front = Front { model_name: done.model.as_str(), model_version: done.version, source: done.source() };
    let mut json = serde_json::to_vec(&front).expect("names and numbers are JSON");
    let members = document[1..].trim_ascii_start();
    // In the place of the front's end.
    json.pop();
    if members != b"}" {
        json.push(b',');
    }
    json.extend_from_slice(members);
    json
}
