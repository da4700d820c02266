//! The one place where every finished prediction is seen, whichever route it took.
//!
//! Raw tensors are no prediction: they have no verdict. A pipeline for images gives one also when it is called with tensors.

mod reading;

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use bytes::Bytes;
use lineside_wire::{Fault, ModelName, ModelVersion, Parameter, Parameters, image_check::Cause};

use crate::errors::invalid;
pub(crate) use reading::{Reading, Words, each_part};

/// The parameter of a request that holds its part number. The gateway takes it out.
pub const PART_PARAMETER: &str = "lineside_part";

/// Longest part number, as for a station's trigger.
pub const PART_BYTES_MAX: usize = 128;

/// What a prediction says of a part. A greater one is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The model gives no verdict.
    None,
    Ok,
    /// Not failed, but truncated, marked as unsure by its route, or with a word that the model is not known to use.
    Unsure,
    Nok,
    /// There is no prediction.
    Error,
}

impl Verdict {
    /// The word in JSON and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Nok => "nok",
            Self::Unsure => "unsure",
            Self::Error => "error",
            Self::None => "none",
        }
    }
}

/// What became of one part: an image, or a row or text with a verdict of its own.
#[derive(Clone, Copy, Debug)]
pub struct Prediction<'a> {
    pub model: &'a ModelName,
    /// `None` if no version answered.
    pub version: Option<ModelVersion>,
    pub verdict: Verdict,
    /// The anomaly score, or that of the best label or box.
    pub score: Option<f64>,
    /// The limit of the model's image check that the image is near or beyond.
    pub near_limit: Option<Cause>,
    /// The caller's part number.
    pub part: Option<&'a str>,
    /// The id of an HTTP request.
    pub request_id: Option<&'a str>,
    /// From the request's arrival.
    pub duration: Duration,
    pub error: Option<&'a Fault>,
    /// The node's JSON for this part.
    pub document: Option<&'a [u8]>,
    /// The image as it came.
    pub image: Option<&'a Bytes>,
}

/// Learns of every finished prediction of a model that exists, except for stations, which report their own results.
pub trait PredictionObserver: Send + Sync {
    /// Called before the response is sent, so it must not block.
    fn observe(&self, prediction: &Prediction<'_>);
}

/// The observers of one gateway.
#[derive(Default)]
pub struct Observers(ArcSwap<Vec<Arc<dyn PredictionObserver>>>);

impl Observers {
    /// Adds one for the life of the gateway.
    #[expect(clippy::needless_pass_by_value, reason = "callers convert their own type as they pass it")]
    pub fn add(&self, observer: Arc<dyn PredictionObserver>) {
        self.0.rcu(|known| known.iter().chain([&observer]).cloned().collect::<Vec<_>>());
    }

    pub(crate) fn observe(&self, prediction: &Prediction<'_>) {
        self.0.load().iter().for_each(|observer| observer.observe(prediction));
    }
}

/// Checks a part number.
///
/// # Errors
/// It is empty or too long, or has a control character.
pub fn part_number(text: &str) -> Result<String, Fault> {
    if (1..=PART_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control) {
        Ok(text.to_owned())
    } else {
        Err(invalid(format!("a part number has 1 to {PART_BYTES_MAX} bytes, and no control characters")))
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
