//! What a station asks of its member, and what it reports.

use std::{pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Serialize, Serializer};
use tokio::time::Instant;

use lineside_wire::{ModelVersion, RequestClient, image_check::Cause, summary::PredictionJson};

use crate::{
    Recipe, StationConfig,
    machine::{ErrorCode, Outcome},
};

/// A future that a trait object returns.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send + 'static>>;

/// Runs a model, anywhere in the cluster.
pub trait Inspector: Send + Sync + 'static {
    /// Predicts for one image. The future must not block, and is dropped when the inspection ends without it.
    fn inspect(&self, request: InspectRequest) -> BoxFuture<Result<ModelResponse, InspectError>>;
}

/// Learns of every finished inspection, errors included.
pub trait Observer: Send + Sync + 'static {
    /// Called once for each trigger, on the station's task, so it must not block. A verdict that a PLC's client has to
    /// write is reported when the PLC has confirmed it, or else as the error that replaced it.
    fn observe(&self, inspection: &Inspection);
}

/// An image for a model.
#[derive(Clone, Debug)]
pub struct InspectRequest {
    /// The station's name.
    pub station: String,
    /// The station's settings when the part was triggered.
    pub config: Arc<StationConfig>,
    /// The part's recipe in them.
    pub recipe: Recipe,
    /// The image file.
    pub image: Bytes,
    /// When the prediction is of no more use.
    pub deadline: Instant,
}

/// A model's response.
#[derive(Clone, Debug)]
pub struct ModelResponse {
    /// The version that ran.
    pub model_version: ModelVersion,
    /// The JSON object that `/predict` returns, with its summary.
    pub prediction: PredictionJson,
}

/// Why there is no prediction. Each variant holds a message for the operator.
#[derive(Clone, Debug, thiserror::Error)]
pub enum InspectError {
    /// No node serves the model.
    #[error("{0}")]
    Unavailable(String),
    /// The cluster has no room.
    #[error("{0}")]
    Overloaded(String),
    /// Time ran out.
    #[error("{0}")]
    Deadline(String),
    /// The image is outside the limits of the model's image check.
    #[error("{1}")]
    ImageCheck(Cause, String),
    /// Anything else.
    #[error("{0}")]
    Failed(String),
}

impl InspectError {
    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            Self::Unavailable(_) => ErrorCode::ModelUnavailable,
            Self::Overloaded(_) => ErrorCode::Overloaded,
            Self::Deadline(_) => ErrorCode::Deadline,
            Self::ImageCheck(..) => ErrorCode::ImageCheck,
            Self::Failed(_) => ErrorCode::InferenceFailed,
        }
    }
}

/// A finished inspection.
#[derive(Clone, Debug, Serialize)]
pub struct Inspection {
    /// The station's name.
    pub station: String,
    /// Counts the inspections since the station's start, from 1.
    pub number: u64,
    /// The part number, if the trigger had one.
    pub part: Option<String>,
    /// The recipe that the trigger named.
    pub recipe: Option<u16>,
    /// The [revision](Recipe::revision) of the recipe that judged it.
    pub recipe_revision: Option<String>,
    /// The time of the trigger, in milliseconds since 1970.
    pub time_ms: u64,
    /// OK, NOK or an error.
    #[serde(serialize_with = "outcome_name")]
    pub result: Outcome,
    /// Set if the result is an error.
    pub error: Option<Failure>,
    /// The prediction's best score.
    pub score: Option<f64>,
    /// The model, pipeline or route. Empty if the recipe is unknown.
    pub model: String,
    /// The version that ran.
    pub model_version: Option<ModelVersion>,
    /// The model's response, if it came in time.
    pub prediction: Option<PredictionJson>,
    /// From the trigger to the image.
    #[serde(rename = "image_wait_ms", serialize_with = "optional_millis")]
    pub image_wait: Option<Duration>,
    /// From the image to the result.
    #[serde(rename = "inference_ms", serialize_with = "optional_millis")]
    pub inference: Option<Duration>,
    /// From the trigger to the result.
    #[serde(rename = "total_ms", serialize_with = "millis")]
    pub total: Duration,
    /// The client whose call triggered it. Only the record names it: other clients can read a station's last result.
    #[serde(skip)]
    pub client: Option<RequestClient>,
    /// The image file, as the camera sent it.
    #[serde(skip)]
    pub image: Option<Bytes>,
}

impl Inspection {
    /// A copy without the prediction and the image, which may be large.
    pub(crate) fn summary(&self) -> Self {
        Self {
            station: self.station.clone(),
            part: self.part.clone(),
            recipe_revision: self.recipe_revision.clone(),
            error: self.error.clone(),
            model: self.model.clone(),
            model_version: self.model_version,
            prediction: None,
            client: None,
            image: None,
            ..*self
        }
    }
}

/// Why an inspection has no verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Failure {
    /// The number that a PLC reads.
    pub code: u16,
    /// The code's name.
    pub name: &'static str,
    /// What happened, for a person.
    pub message: String,
    /// What was wrong with the image, if its check has failed.
    #[serde(skip)]
    pub image_check: Option<Cause>,
}

impl Failure {
    pub(crate) fn new(code: ErrorCode, message: Option<String>) -> Self {
        let message = message.unwrap_or_else(|| code.description().to_owned());
        Self { code: code.number(), name: code.name(), message, image_check: None }
    }
}

fn outcome_name<S: Serializer>(outcome: &Outcome, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(outcome.name())
}

fn millis<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(duration.as_micros() as f64 / 1000.0)
}

fn optional_millis<S: Serializer>(duration: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    match duration {
        Some(duration) => millis(duration, serializer),
        None => serializer.serialize_none(),
    }
}
