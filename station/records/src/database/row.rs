//! A record as it is stored. The names of [`Body`]'s fields, and of the types in it, are part of the format.

use rusqlite::{Connection, OptionalExtension as _, types::Type};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{signed, unsigned};
use crate::{
    Correction, Durations, Failure, ImageInfo, Label, Member, NoImage, Record, RecordId, Verdict, prediction,
    queue::Entry,
};

#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) sequence: u64,
    pub(crate) time_ms: u64,
    pub(crate) body: Body,
    /// JSON text.
    pub(crate) prediction: Option<String>,
}

/// As [`Record`]. Absent values are left out, which halves a typical row.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Body {
    pub(crate) model: String,
    pub(crate) verdict: Verdict,
    pub(crate) labels: Vec<Label>,
    durations: Durations,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) station: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) part: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    recipe: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    recipe_revision: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    provider: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    precision: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<f64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    prediction_omitted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Failure>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) image: Option<ImageInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) no_image: Option<NoImage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) correction: Option<Correction>,
    #[serde(default, skip_serializing_if = "Details::is_empty")]
    details: Details,
}

/// The later fields of a row. Those that this release does not know outlast a correction.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Details {
    client: Option<lineside_wire::RequestClient>,
    #[serde(flatten)]
    unknown: serde_json::Map<String, serde_json::Value>,
}

impl Details {
    fn is_empty(&self) -> bool {
        self.client.is_none() && self.unknown.is_empty()
    }
}

impl Row {
    pub(crate) fn new(sequence: u64, entry: Entry) -> Self {
        let Entry { record, no_image } = entry;
        let (json, summary) = record.prediction.map(|found| (found.json, found.summary)).unzip();
        let summary = summary.unwrap_or_default();
        let prediction = json.as_deref().and_then(prediction::kept).map(str::to_owned);
        let (provider, precision) = summary.execution.map(|ran| (ran.provider, ran.precision)).unzip();
        let body = Body {
            model: record.model,
            verdict: record.verdict,
            labels: summary.labels,
            durations: record.durations,
            station: record.station,
            part: record.part,
            recipe: record.recipe,
            recipe_revision: record.recipe_revision,
            version: record.version,
            provider,
            precision: precision.filter(|precision| !precision.is_empty()),
            score: summary.decisive_score,
            prediction_omitted: json.is_some() && prediction.is_none(),
            error: record.error,
            request_id: record.request_id,
            image: record.image.as_deref().map(ImageInfo::of),
            no_image,
            correction: None,
            details: Details { client: record.client, ..Details::default() },
        };
        Self { sequence, time_ms: record.time_ms, body, prediction }
    }

    /// The row and its size in bytes. The time must match too: a new database uses the numbers again.
    pub(super) fn load(db: &Connection, id: &RecordId) -> rusqlite::Result<Option<(Self, usize)>> {
        let sql = "SELECT body, prediction, octet_length(body) + coalesce(octet_length(prediction), 0) \
                   FROM records WHERE sequence = ? AND time_ms = ?";
        let RecordId { sequence, time_ms, .. } = *id;
        let read = |row: &rusqlite::Row<'_>| {
            let body = from_json(row.get_ref(0)?.as_str()?)?;
            Ok((Self { sequence, time_ms, body, prediction: row.get(1)? }, unsigned(row, 2)? as usize))
        };
        db.prepare_cached(sql)?.query_row((signed(sequence), signed(time_ms)), read).optional()
    }

    pub(super) fn into_record(self, member: &Member) -> rusqlite::Result<Record> {
        let Self { sequence, time_ms, body, prediction } = self;
        Ok(Record {
            id: RecordId { time_ms, sequence, member: member.id.clone() },
            time_ms,
            member: member.name.clone(),
            station: body.station,
            part: body.part,
            recipe: body.recipe,
            recipe_revision: body.recipe_revision,
            model: body.model,
            version: body.version,
            provider: body.provider,
            precision: body.precision,
            verdict: body.verdict,
            score: body.score,
            labels: body.labels,
            prediction: prediction.as_deref().map(from_json).transpose()?,
            prediction_omitted: body.prediction_omitted,
            error: body.error,
            durations: body.durations,
            request_id: body.request_id,
            image: body.image,
            image_buffered: false,
            no_image: body.no_image,
            correction: body.correction,
            client: body.details.client,
            unknown: body.details.unknown,
        })
    }
}

fn from_json<T: DeserializeOwned>(json: &str) -> rusqlite::Result<T> {
    serde_json::from_str(json)
        .map_err(|error| rusqlite::Error::FromSqlConversionFailure(0, Type::Text, error.into()))
}

pub(super) fn to_json(value: &impl Serialize) -> rusqlite::Result<String> {
    serde_json::to_string(value).map_err(|error| rusqlite::Error::ToSqlConversionFailure(error.into()))
}
