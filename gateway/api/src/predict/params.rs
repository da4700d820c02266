//! Decodes a JSON-RPC prediction, whose input and parameters are in one JSON object.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use lineside_gateway_core::{
    dispatch::InferenceError,
    errors::{Rejection, excerpt, invalid},
    inference::{FIELDS_MAX, Field, IgnoredFields, Inference, TaskBody, TaskRoute, check_members},
    telemetry::observe::PART_PARAMETER,
    transport::body::Reservation,
    worker_pool,
};
use lineside_json::{Cursor, from_members};
use lineside_wire::{Fault, InputMedia, Parameter, Parameters};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::value::RawValue;

use super::{
    parameter,
    prediction::{Output, PredictCall},
};
use crate::{
    fields::{PREDICT_FIELDS, RPC_FIELDS},
    oip::duplicate,
};

/// The fields in addition to the options of `/predict`.
const OWN_FIELDS: &[Field] = &[
    Field::honoured("model"),
    Field::honoured("image"),
    Field::honoured("document"),
    Field::honoured("content_type"),
];

#[derive(Deserialize)]
struct Fields<'a> {
    model: String,
    version: Option<String>,
    image: Option<String>,
    content_type: Option<String>,
    #[serde(borrow)]
    top_k: Option<&'a RawValue>,
    #[serde(borrow)]
    threshold: Option<&'a RawValue>,
    #[serde(borrow)]
    heatmap: Option<&'a RawValue>,
    part: Option<Parameter>,
}

/// The decoded params of `predict`.
pub struct PredictRequest {
    pub model: String,
    version: Option<String>,
    body: Bytes,
    is_image: bool,
    content_type: Option<String>,
    parameters: Parameters,
    /// The request's fields that have no effect.
    pub ignored: IgnoredFields,
}

impl PredictRequest {
    /// Decodes the params, in the worker pool if they are large. The reservation `reservation` covers the params, and
    /// then the decoded request.
    ///
    /// # Errors
    /// A param is invalid, or the memory budget is exhausted.
    pub async fn decode<T: DeserializeOwned + Send + 'static>(
        json: Bytes,
        mut reservation: Reservation,
    ) -> Result<((T, Self), Reservation), Fault> {
        // Reserve memory for the unescaped string and the decoded image.
        reservation.grow(json.len().saturating_mul(2))?;
        worker_pool::run(json.len(), move || Ok((Self::parse(&json)?, reservation))).await
    }

    /// Decodes the params. `T` has the fields of the transport. Pure.
    ///
    /// # Errors
    /// A param is invalid.
    pub fn parse<T: DeserializeOwned>(json: &Bytes) -> Result<(T, Self), Fault> {
        let to_fault = |error| invalid(format!("params: {error}"));
        let (members, document) = members(json)?;
        let named = || members.iter().map(|(name, value)| (name.as_str(), *value));
        let all =
            named().map(|(name, value)| (name, value.get())).chain(document.map(|json| ("document", json)));
        let ignored = check_members(&[OWN_FIELDS, PREDICT_FIELDS, RPC_FIELDS], all)?;
        let own = from_members(named()).map_err(to_fault)?;
        let fields: Fields<'_> = from_members(named()).map_err(to_fault)?;
        let mut parameters = Parameters::new();
        let given = [("top_k", fields.top_k), ("threshold", fields.threshold), ("heatmap", fields.heatmap)];
        for (name, value) in given {
            if let Some(value) = value.and_then(|value| parameter(name, value.get())) {
                parameters.insert(name.to_owned(), value.map_err(|rejection| fault(&rejection))?);
            }
        }
        parameters.extend(fields.part.map(|part| (PART_PARAMETER.to_owned(), part)));
        let is_image = fields.image.is_some();
        let (body, content_type) = match (fields.image, document.filter(|json| *json != "null")) {
            (Some(image), None) => (decode_image(&image)?, None),
            (None, Some(text)) if text.starts_with('"') => (
                Cursor::new(text.as_bytes(), "params: document").string()?.into_owned().into(),
                fields.content_type,
            ),
            (None, Some(value)) => (json.slice_ref(value.as_bytes()), Some("application/json".to_owned())),
            _ => return Err(invalid("params: give either image (base64) or document (a text, CSV or JSON)")),
        };
        Ok((
            own,
            Self {
                model: fields.model,
                version: fields.version,
                body,
                is_image,
                content_type,
                parameters,
                ignored,
            },
        ))
    }

    /// Runs the request, and encodes the same response as `/predict`.
    ///
    /// # Errors
    /// The model does not take the input, or the call fails.
    pub async fn run(
        self,
        inference: Inference<'_>,
        reservation: Reservation,
    ) -> Result<TaskBody, InferenceError> {
        let model = inference.task_model(&self.model, self.version.as_deref(), TaskRoute::Predict)?;
        let implied = match model.spec.map(|spec| spec.media) {
            Some(InputMedia::Image) if !self.is_image => {
                return Err(
                    invalid("params: this model takes images: give image (base64), not document").into()
                );
            }
            // A string is the text itself, even if it looks like JSON.
            Some(InputMedia::Text) => "text/plain",
            _ => "",
        };
        let content_type = self.content_type.as_deref().unwrap_or(implied);
        let call = PredictCall::new(model, content_type, self.body, self.parameters);
        call.map_err(|rejection| fault(&rejection))?.run(inference, reservation, Output::default()).await
    }
}

/// Members by name.
type Members<'a> = BTreeMap<String, &'a RawValue>;

/// Returns the members of the params, and apart from them the JSON of `document`, which may be a large table.
fn members(json: &[u8]) -> Result<(Members<'_>, Option<&str>), Fault> {
    let (mut cursor, mut members, mut document) = (Cursor::new(json, "params"), Members::new(), None);
    cursor.object(|cursor, name| {
        let is_duplicate = match name {
            b"document" => document.replace(cursor.raw()?).is_some(),
            // One more than the limit is kept, which is then reported.
            _ if members.len() > FIELDS_MAX => cursor.raw().map(|_| false)?,
            _ => members.insert(String::from_utf8_lossy(name).into_owned(), cursor.value()?).is_some(),
        };
        if is_duplicate { Err(cursor.fault(&excerpt(&duplicate(name)))) } else { Ok(()) }
    })?;
    cursor.end().map(|()| (members, document))
}

/// Decodes a base64 image, with or without a data URI prefix.
fn decode_image(image: &str) -> Result<Bytes, Fault> {
    let data = image.split_once(";base64,").map_or(image, |(_, data)| data);
    BASE64
        .decode(data)
        .map(Bytes::from)
        .map_err(|error| invalid(format!("params: image is not base64: {error}")))
}

fn fault(rejection: &Rejection) -> Fault {
    invalid(format!("params: {}", rejection.message()))
}
