//! The one place where every finished prediction is seen, whichever route it took.
//!
//! Raw tensors have no verdict, so they are not predictions. An image pipeline gives one even when it is called with
//! tensors.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use bytes::Bytes;
use lineside_wire::{
    ExecutionInfo, Fault, ModelName, ModelVersion, Parameter, Parameters, RequestClient, Verdict,
    image_check::Cause, summary::PredictionView,
};

use crate::{errors::invalid, transport::headers::part_number};

/// The parameter of a request that holds its part number. The gateway takes it out.
pub const PART_PARAMETER: &str = lineside_wire::PART_PARAMETER;

/// The result for one part: an image, or a row or text with its own verdict.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    pub model: &'a ModelName,
    /// The version that responded, if any.
    pub version: Option<ModelVersion>,
    pub verdict: Verdict,
    /// The anomaly score, or that of the best label or box.
    pub score: Option<f64>,
    /// The limit of the model's image check that the image is near or beyond.
    pub near_limit: Option<Cause>,
    /// The caller's part number.
    pub part: Option<&'a str>,
    /// Who sent the request.
    pub client: Option<&'a RequestClient>,
    /// The id of an HTTP request.
    pub request_id: Option<&'a str>,
    /// The time since the request's arrival.
    pub duration: Duration,
    pub error: Option<&'a Fault>,
    /// The parsed prediction for this part, and the node's JSON for it.
    pub document: Option<(&'a PredictionView<'a>, &'a [u8])>,
    /// The image as it was received.
    pub image: Option<&'a Bytes>,
    /// How the node ran the model; `None` for an upstream.
    pub execution: Option<&'a ExecutionInfo>,
}

/// Observes every finished prediction of an existing model, except those of stations, which report their own results.
pub trait PredictionObserver: Send + Sync {
    /// Called before the response is sent, so it must not block.
    fn observe(&self, prediction: &Observation<'_>);
}

/// The observers of one gateway.
#[derive(Default)]
pub struct Observers(ArcSwap<Vec<Arc<dyn PredictionObserver>>>);

impl Observers {
    /// Adds an observer for the life of the gateway.
    #[expect(clippy::needless_pass_by_value, reason = "callers convert their own type as they pass it")]
    pub fn add(&self, observer: Arc<dyn PredictionObserver>) {
        self.0.rcu(|known| known.iter().chain([&observer]).cloned().collect::<Vec<_>>());
    }

    pub(crate) fn observe(&self, prediction: &Observation<'_>) {
        self.0.load().iter().for_each(|observer| observer.observe(prediction));
    }
}

/// Takes the part number out of a request's parameters.
pub(crate) fn take_part(parameters: &mut Parameters) -> Result<Option<String>, Fault> {
    match parameters.remove(PART_PARAMETER) {
        None => Ok(None),
        Some(Parameter::Text(text)) => part_number(&text).map(Some),
        Some(Parameter::Integer(number)) => Ok(Some(number.to_string())),
        Some(_) => Err(invalid(format!("the parameter {PART_PARAMETER} must be a string or a whole number"))),
    }
}
