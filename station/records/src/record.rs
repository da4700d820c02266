//! What a record holds.

use std::collections::BTreeSet;

use bytes::Bytes;
use lineside_wire::{
    ImageFormat, RequestClient, Verdict,
    summary::{Label, PredictionJson},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{RecordId, id::TIME_MS_MAX};

/// Longest name, label, part number or request id. Longer text is cut.
pub(crate) const TEXT_BYTES_MAX: usize = 256;
const MESSAGE_BYTES_MAX: usize = 1024;

/// A finished inspection, to be stored.
#[derive(Clone, Debug, Default)]
pub struct NewRecord {
    /// The time of the trigger or request, in milliseconds since 1970.
    pub time_ms: u64,
    /// The station, if one asked.
    pub station: Option<String>,
    /// The part number.
    pub part: Option<String>,
    /// The recipe that the station's trigger named.
    pub recipe: Option<u16>,
    /// The revision of the recipe that judged it.
    pub recipe_revision: Option<String>,
    /// The model, pipeline or route.
    pub model: String,
    /// The version that ran.
    pub version: Option<String>,
    /// The verdict that the caller got.
    pub verdict: Verdict,
    /// The model's response, with its summary.
    pub prediction: Option<PredictionJson>,
    /// Why there is no verdict.
    pub error: Option<Failure>,
    /// How long it took.
    pub durations: Durations,
    /// The request's id in the log.
    pub request_id: Option<String>,
    /// The client that sent the request or triggered the station.
    pub client: Option<RequestClient>,
    /// The image file that the model got. The store decides whether it is kept.
    pub image: Option<Bytes>,
    /// How many images of its station that are not sampled stay in memory, and as many near the threshold.
    pub images_kept: usize,
    /// Whether its score is close to the threshold.
    pub is_near_threshold: bool,
}

impl NewRecord {
    /// Brings every value into the range that can be stored. A record is never rejected for its content.
    pub(crate) fn normalize(&mut self) {
        self.time_ms = self.time_ms.min(TIME_MS_MAX);
        truncate(&mut self.model, TEXT_BYTES_MAX);
        for field in [&mut self.station, &mut self.part, &mut self.version, &mut self.request_id] {
            field.take_if(|text| text.is_empty());
            if let Some(text) = field {
                truncate(text, TEXT_BYTES_MAX);
            }
        }
        if let Some(prediction) = &mut self.prediction {
            prediction.summary.labels.iter_mut().for_each(|found| truncate(&mut found.label, TEXT_BYTES_MAX));
            if let Some(execution) = &mut prediction.summary.execution {
                truncate(&mut execution.provider, TEXT_BYTES_MAX);
                truncate(&mut execution.precision, TEXT_BYTES_MAX);
            }
            // Truncation can make two labels equal.
            let mut seen = BTreeSet::new();
            prediction.summary.labels.retain(|found| seen.insert(found.label.clone()));
        }
        if let Some(error) = &mut self.error {
            truncate(&mut error.code, TEXT_BYTES_MAX);
            truncate(&mut error.message, MESSAGE_BYTES_MAX);
        }
        // JSON has no NaN.
        if !self.durations.total_ms.is_finite() {
            self.durations.total_ms = 0.0;
        }
    }
}

/// A stored inspection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Record {
    /// Its id in the cluster.
    #[schemars(with = "String")]
    pub id: RecordId,
    /// The time of the trigger or request, in milliseconds since 1970.
    pub time_ms: u64,
    /// The name of the member that has it.
    pub member: String,
    /// The station, if one asked.
    pub station: Option<String>,
    /// The part number.
    pub part: Option<String>,
    /// The recipe that the station's trigger named.
    pub recipe: Option<u16>,
    /// The revision of the recipe that judged it, as the station's history lists it.
    pub recipe_revision: Option<String>,
    /// The model, pipeline or route.
    pub model: String,
    /// The version that ran.
    pub version: Option<String>,
    /// The execution provider that ran it; those of a pipeline's steps, with commas between them.
    pub provider: Option<String>,
    /// Its precision, likewise: `fp32`, `bf16` or `fp16`.
    pub precision: Option<String>,
    /// The verdict that the caller got. A correction does not change it.
    pub verdict: Verdict,
    /// The anomaly score, or that of the first label.
    pub score: Option<f64>,
    /// What was found, each once: the top class and the boxes' labels, also of a pipeline's steps. Those of steps that
    /// share the pipeline's verdict come first, and then the best score.
    pub labels: Vec<Label>,
    /// The model's response.
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    pub prediction: Option<serde_json::Value>,
    /// There was a prediction, but it was too large to keep.
    pub prediction_omitted: bool,
    /// Why there is no verdict.
    pub error: Option<Failure>,
    /// How long it took.
    pub durations: Durations,
    /// The request's id in the log.
    pub request_id: Option<String>,
    /// The image, if it was kept.
    pub image: Option<ImageInfo>,
    /// No image was stored, but it is still in memory and can be fetched. A correction stores it.
    #[serde(default)]
    pub image_buffered: bool,
    /// Why no image was kept.
    pub no_image: Option<NoImage>,
    /// What an operator found instead.
    pub correction: Option<Correction>,
    /// The client that sent the request or triggered the station; `null` for a PLC, a camera or a timer.
    pub client: Option<RequestClient>,
    /// The fields of later releases, which a gateway must not drop during a rolling upgrade.
    #[serde(flatten)]
    #[schemars(skip)]
    pub unknown: serde_json::Map<String, serde_json::Value>,
}

impl Record {
    /// The region of the image that the model got, if its station has one.
    #[must_use]
    pub fn region(&self) -> Option<[u32; 4]> {
        Deserialize::deserialize(self.prediction.as_ref()?.get("region")?).ok()
    }
}

/// Why an inspection has no verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RecordError")]
pub struct Failure {
    /// The stable name of the error.
    pub code: String,
    /// What happened, for a person.
    pub message: String,
}

/// How long an inspection took, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RecordDurations")]
pub struct Durations {
    /// From the trigger or request to the result.
    pub total_ms: f64,
    /// From the image to the result.
    pub inference_ms: Option<f64>,
    /// From the trigger to the image.
    pub image_wait_ms: Option<f64>,
}

/// A stored image file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageInfo {
    /// Derived from the file's first bytes, never from what a caller said: it is safe to serve.
    pub media_type: String,
    /// The file's length.
    pub bytes: u64,
}

impl ImageInfo {
    /// Describes a file.
    #[must_use]
    pub fn of(file: &[u8]) -> Self {
        let media_type = ImageFormat::of(file).map_or("application/octet-stream", ImageFormat::media_type);
        Self { media_type: media_type.to_owned(), bytes: file.len() as u64 }
    }

    /// The usual end of such a file's name, without the dot; `bin` for an unknown format.
    #[must_use]
    pub fn extension(&self) -> &'static str {
        let format = ImageFormat::ALL.into_iter().find(|format| format.media_type() == self.media_type);
        format.map_or("bin", ImageFormat::extension)
    }
}

/// Why a record has no image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NoImage {
    /// The request had none, or the camera sent none.
    NotSent,
    /// It was not among the share of OK images.
    NotSampled,
    /// Too much was waiting for the disk.
    DiskSlow,
    /// The disk or `bytes_max` had no room for it, or a newer record has replaced it.
    DiskFull,
    /// The disk failed.
    DiskError,
    /// It would have displaced too many others.
    TooLarge,
}

/// An operator's verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RecordCorrection")]
pub struct Correction {
    /// Who gave it.
    pub by: String,
    /// When, in milliseconds since 1970.
    pub time_ms: u64,
    /// The right verdict: OK or NOK.
    pub verdict: Verdict,
    /// The right label.
    pub label: Option<String>,
}

impl Correction {
    /// Words a correction, or its withdrawal, for the audit log.
    #[must_use]
    pub fn describe(correction: Option<&Self>) -> String {
        let Some(Self { by, verdict, label, .. }) = correction else { return "withdrawn".to_owned() };
        let label = label.as_ref().map(|label| format!(" ({label})")).unwrap_or_default();
        format!("{}{label}, by {by}", verdict.name())
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        let is_text = |text: &String| (1..=TEXT_BYTES_MAX).contains(&text.len());
        if !matches!(self.verdict, Verdict::Ok | Verdict::Nok) {
            Err("a correction's `verdict` must be `ok` or `nok`".to_owned())
        } else if !self.label.iter().all(|label| is_text(label) && !label.contains(char::is_control)) {
            Err(format!("a correction's `label` must be one line of 1 to {TEXT_BYTES_MAX} bytes"))
        } else if !is_text(&self.by) {
            Err(format!("a correction's author must have 1 to {TEXT_BYTES_MAX} bytes"))
        } else {
            Ok(())
        }
    }
}

pub(crate) fn truncate(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
        text.shrink_to_fit();
    }
}

/// The member whose records these are. Neither value is stored, so both may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The end of each record's id.
    pub id: String,
    /// The name that records show.
    pub name: String,
}
