//! The HTTP routes below `/v1/records`.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderValue, StatusCode, header};
use lineside_gateway_core::{
    endpoints::{self, RecordAction},
    errors::{Rejection, invalid},
    request_context::RequestContext,
    transport::response::HttpResponse,
};
use lineside_records::{ImageInfo, Record, RecordId};
use lineside_wire::{Fault, FaultCode};
use serde_json::{Map, Value};

use crate::records::{
    RecordService,
    backend::unknown_record,
    download,
    params::{Call, GetParams, fields_of, read},
};

/// The types that an image is served as. None can hold a script, as SVG can.
const IMAGE_TYPES: [&str; 6] =
    ["image/jpeg", "image/png", "image/bmp", "image/webp", "image/gif", "image/tiff"];

/// Longest body of a correction: a verdict and a label.
const CORRECTION_BYTES_MAX: usize = 4 << 10;

/// Answers a request about records.
///
/// # Errors
/// As [`RecordService::call`].
pub fn answer<'a>(
    ctx: &'a mut RequestContext<'_>,
    service: RecordService,
    action: RecordAction,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let body = if action == RecordAction::Correct { Some(ctx.json().await?) } else { None };
        let json = body.as_ref().map_or(&[][..], |(json, _room)| json);
        let mut response = respond(ctx, service, action, json).await.map_err(rejection)?;
        response.headers.extend([
            (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
            (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        ]);
        Ok(response)
    })
}

async fn respond(
    ctx: &mut RequestContext<'_>,
    service: RecordService,
    action: RecordAction,
    json: &[u8],
) -> Result<HttpResponse, Fault> {
    let (permit, deadline) = (ctx.enter()?, ctx.deadline(None));
    let uri = ctx.head.uri.clone();
    let query = || fields_of(uri.query().unwrap_or_default());
    let id = || {
        endpoints::record_of(uri.path()).and_then(|id| id.parse::<RecordId>().ok()).ok_or_else(unknown_record)
    };
    let call = match action {
        RecordAction::Search => Call::Search(read(query()?)?),
        RecordAction::Series => Call::Series(read(query()?)?),
        RecordAction::Get => Call::Get(GetParams { id: id()? }),
        RecordAction::Correct => Call::Correct(read(correction(json, &id()?)?)?),
        RecordAction::Csv => return download::csv(service, query()?, permit).await,
        RecordAction::Image => {
            let (record, bytes) = service.image(id()?, deadline).await?;
            return held(&service, image_type(&record, &bytes), bytes);
        }
    };
    let json = service.json(call, deadline).await?;
    Ok(HttpResponse { compress: true, ..held(&service, "application/json", json)? })
}

/// A response that counts among the gateway's bodies until a slow client has read it.
fn held(service: &RecordService, content_type: &'static str, body: Bytes) -> Result<HttpResponse, Fault> {
    let room = service.shared().bodies.reserve(body.len())?;
    Ok(HttpResponse::text(StatusCode::OK, content_type, body).holding(room))
}

fn correction(json: &[u8], id: &RecordId) -> Result<Map<String, Value>, Fault> {
    let fields = (json.len() <= CORRECTION_BYTES_MAX).then(|| serde_json::from_slice::<Map<_, _>>(json).ok());
    let mut fields = fields.flatten().filter(|fields| !fields.contains_key("id")).ok_or_else(|| {
        invalid(
            r#"the body must be JSON such as {"verdict":"nok","label":"dent"}, or {"verdict":null} to undo"#,
        )
    })?;
    fields.insert("id".to_owned(), id.to_string().into());
    Ok(fields)
}

fn image_type(record: &Record, file: &[u8]) -> &'static str {
    let stored = record.image.clone().unwrap_or_else(|| ImageInfo::of(file)).media_type;
    IMAGE_TYPES.into_iter().find(|known| stored == *known).unwrap_or("application/octet-stream")
}

/// The response to a fault of the records.
#[must_use]
pub fn rejection(fault: Fault) -> Rejection {
    if fault.code == FaultCode::MethodNotFound {
        Rejection::new(StatusCode::NOT_FOUND, "RECORD_NOT_FOUND", fault.message)
    } else {
        fault.into()
    }
}
