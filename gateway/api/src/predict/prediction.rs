//! Runs a prediction for any protocol, and parses the node's JSON document.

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
use lineside_json::Cursor;
use lineside_wire::{
    Datatype, Fault, InputMedia, ModelVersion, Parameter, Parameters, Task, TaskSpec, bytes_elements,
    summary::PredictionJson,
};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::Value;

use super::media::{self, Media};
use crate::rerank::DOCUMENTS_MAX;

/// A prediction call whose body has been checked against its model.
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
    /// The prediction, with the same JSON as `/predict` returns.
    pub prediction: PredictionJson,
    pub flight: Flight,
}

const NOT_AN_OBJECT: &str = "its prediction is not the JSON object of this task";

/// How the node's document is returned and retained.
#[derive(Default)]
pub(super) struct Output {
    /// Whether the response is the verdict alone, as text.
    pub(super) only_verdict: bool,
    /// The request's id and path, if an image is to be kept among the recent ones.
    pub(super) keep_as: Option<(String, String)>,
    /// Receives the document's `warnings`, which the body of a verdict-only response cannot carry.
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

    /// Runs the call. `reservation` is the body's memory reservation.
    pub(super) async fn run(
        self,
        inference: Inference<'_>,
        mut reservation: Reservation,
        Output { only_verdict, keep_as, warnings }: Output,
    ) -> Result<TaskBody, InferenceError> {
        let Self { model, mut input, image, texts } = self;
        if let Some(body) = texts {
            let json = encoding::utf8(body, &mut reservation)?;
            let (count, returned) =
                worker_pool::run(json.len(), move || (count_texts(&json), reservation)).await;
            reservation = returned;
            input = input.with_items(count);
        }
        let shared = Arc::clone(inference.shared());
        let kept = keep_as.zip(image);
        let spec = model.spec;
        let response = inference.run_task(model, input, reservation).await?;
        response
            .encode(0, move |response| {
                if only_verdict {
                    let (document, verdicts) = document::<Verdicts>(response)?;
                    keep(&shared, kept, document);
                    warnings.get_or_init(|| verdicts.warnings.clone());
                    return verdicts.lines().ok_or_else(|| no_verdict(response, spec));
                }
                let document = object(response)?;
                let mut cursor = Cursor::new(document, "");
                cursor.raw().and_then(|_| cursor.end()).map_err(|_| response.broken(NOT_AN_OBJECT))?;
                keep(&shared, kept, document);
                Ok(with_model(response, document))
            })
            .await
    }

    /// Runs the call for a station. Returns the summary along with the JSON, so that the JSON need not be parsed again.
    pub(super) async fn inspect(
        self,
        inference: Inference<'_>,
        reservation: Reservation,
        keep_as: Option<(String, String)>,
    ) -> Result<Inspected, InferenceError> {
        let shared = Arc::clone(inference.shared());
        let mut response = inference.run_task(self.model, self.input, reservation).await?;
        let summary =
            response.summary.take().ok_or_else(|| response.failed(response.broken(NOT_AN_OBJECT)))?;
        let version = response.version;
        let body = response.encode(0, move |response| {
            let document = object(response)?;
            keep(&shared, keep_as.zip(self.image), document);
            Ok(with_model(response, document))
        });
        let TaskBody { bytes, flight, .. } = body.await?;
        Ok(Inspected {
            version,
            prediction: PredictionJson { json: bytes.into(), summary: *summary },
            flight,
        })
    }
}

/// Keeps an image among the recent ones, under its request's id and path.
fn keep(shared: &Shared, kept: Option<((String, String), Bytes)>, document: &[u8]) {
    if let Some(((id, path), image)) = kept {
        let answer = String::from_utf8_lossy(document).into_owned();
        shared.recent.keep(KeptImage { id, path, image, answer }, shared.config().recent as usize);
    }
}

/// Counts the texts in a body, at least 1. Each is charged as a call, as on the routes for embeddings and reranking.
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

/// Returns the node's document, which must be a JSON object, both as bytes and parsed as `T`.
pub(crate) fn document<'a, T: Deserialize<'a>>(response: &'a TaskResponse) -> Result<(&'a [u8], T), Fault> {
    let document = object(response)?;
    Ok((document, serde_json::from_slice(document).map_err(|_| response.broken(NOT_AN_OBJECT))?))
}

/// Returns the node's document, after checking only that it begins like a JSON object.
fn object(response: &TaskResponse) -> Result<&[u8], Fault> {
    let output = response.output(Task::PREDICTION, Datatype::Bytes)?;
    let elements = bytes_elements(&output.bytes, output.shape.elements()).unwrap_or_default();
    let [document] = elements[..] else {
        return Err(response.broken("it is not one prediction"));
    };
    Some(document.trim_ascii())
        .filter(|document| document.starts_with(b"{"))
        .ok_or_else(|| response.broken(NOT_AN_OBJECT))
}

/// The fields of a prediction that the gateway reads.
#[derive(Deserialize)]
struct Verdicts {
    verdict: Option<String>,
    /// The rows of a table, or the texts of a batch.
    #[serde(default, alias = "results")]
    rows: Vec<RowVerdict>,
    /// A list of strings, unless an upstream uses the field differently.
    #[serde(default)]
    warnings: Value,
}

#[derive(Deserialize)]
struct RowVerdict {
    verdict: Option<String>,
}

impl Verdicts {
    /// Returns the request's verdict, or else one line per row. Returns `None` if a row has no verdict.
    fn lines(&self) -> Option<Vec<u8>> {
        let line = |verdict: &Option<String>| verdict.as_ref().map(|word| format!("{word}\n"));
        let lines = line(&self.verdict).or_else(|| self.rows.iter().map(|row| line(&row.verdict)).collect());
        lines.filter(|lines| !lines.is_empty()).map(String::into_bytes)
    }
}

fn no_verdict(response: &TaskResponse, spec: Option<&TaskSpec>) -> Fault {
    let remedy = match spec {
        // A ranking cannot have a verdict.
        Some(spec) if spec == TaskSpec::RERANK => String::new(),
        Some(spec) => format!("write a section [{}.verdict] into its model.toml, or ", spec.section),
        None => "define one in its model.toml, or ".to_owned(),
    };
    invalid(format!(
        "the model {} version {} gives no verdict: {remedy}ask for JSON",
        response.model, response.version
    ))
}

/// Prepends the model's name and version to the node's document, without reformatting its numbers.
fn with_model(response: &TaskResponse, document: &[u8]) -> Vec<u8> {
    #[derive(Serialize)]
    struct Prefix<'a> {
        model_name: &'a str,
        model_version: ModelVersion,
        #[serde(flatten)]
        source: Option<&'a Source>,
    }

    let prefix = Prefix {
        model_name: response.model.as_str(),
        model_version: response.version,
        source: response.source(),
    };
    let mut json = serde_json::to_vec(&prefix).expect("names and numbers are JSON");
    let members = document[1..].trim_ascii_start();
    // Remove the prefix's closing brace.
    json.pop();
    if members != b"}" {
        json.push(b',');
    }
    json.extend_from_slice(members);
    json
}
