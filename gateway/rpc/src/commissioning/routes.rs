//! The HTTP routes of commissioning, which carry files.

use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{HeaderValue, StatusCode, header};
use lineside_gateway_core::{
    admission::auth::Permission,
    endpoints::{self, CommissioningAction},
    errors::Rejection,
    request_context::RequestContext,
    transport::{
        body::{self, BodyLimits},
        compression,
        query::query_pairs,
        response::HttpResponse,
        upload::Upload,
    },
};
use serde_json::json;

use super::{CameraFailure, Label, OfRecipe, backend, engineer};
use crate::{
    records::{rejection, unknown_record},
    services::Shard,
    stations::image_response,
};

/// The backbone is 88 MB, which exceeds the limit for other bodies.
const BACKBONE_BYTES_MAX: usize = 96 << 20;

/// The timeout for uploading the backbone.
const BACKBONE_TIMEOUT: Duration = Duration::from_secs(600);

/// The known camera failure codes. A member of a later release may report others.
const CAMERA_CODES: [&str; 11] = [
    "CAMERA_UNREACHABLE",
    "CAMERA_LOGIN",
    "CAMERA_NO_PASSWORD",
    "CAMERA_CLOCK",
    "CAMERA_CERTIFICATE",
    "CAMERA_REDIRECT",
    "CAMERA_NOT_AN_IMAGE",
    "CAMERA_NO_IMAGE",
    "CAMERA_FROZEN",
    "CAMERA_IN_USE",
    "CAMERA_MISSING_SOFTWARE",
];

/// The maximum length of a record id.
const RECORD_BYTES_MAX: usize = 128;

/// The query string of the teaching image routes. Valid values need no percent-decoding.
#[derive(Default)]
struct Query {
    label: Option<Label>,
    recipe: u16,
    record: Option<String>,
}

impl Query {
    fn read(text: Option<&str>) -> Option<Self> {
        let is_id = |id: &str| {
            id.len() <= RECORD_BYTES_MAX
                && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        let mut query = Self::default();
        for (name, value) in query_pairs(text.unwrap_or_default()) {
            match (&*name, &*value) {
                ("label", "good") => query.label = Some(Label::Good),
                ("label", "bad") => query.label = Some(Label::Bad),
                ("recipe", number) => query.recipe = number.parse().ok()?,
                ("record", id) if is_id(id) => query.record = Some(id.to_owned()),
                _ => return None,
            }
        }
        Some(query)
    }
}

/// Handles a commissioning request whose caller is already authorised.
pub fn answer<'a>(
    shard: &'a Shard,
    ctx: &'a mut RequestContext<'_>,
    action: CommissioningAction,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let backend = backend(shard)?;
        // `/v1/teaching/STATION/images/IMAGE`. Valid names and ids need no percent-decoding.
        let [station, id] =
            [3, 5].map(|at| ctx.head.uri.path().split('/').nth(at).unwrap_or_default().to_owned());
        match action {
            CommissioningAction::TestCamera => {
                let (json, _reservation) = ctx.json().await?;
                // The parser's own message could repeat the password.
                let change = serde_json::from_slice(&json).map_err(|_| {
                    Rejection::bad_request(
                        "the body must be JSON with settings, and perhaps revision, password and certificate",
                    )
                })?;
                let _permit = ctx.enter()?;
                let image = backend.test_camera(change, engineer(shard, ctx.caller)).await?;
                image.map(image_response).map_err(|CameraFailure { code, message }| {
                    let code =
                        CAMERA_CODES.into_iter().find(|known| *known == code).unwrap_or(CAMERA_CODES[0]);
                    Rejection::new(StatusCode::BAD_GATEWAY, code, message)
                })
            }
            CommissioningAction::AddImage => {
                let Some(Query { label: Some(label), recipe, record }) = Query::read(ctx.head.uri.query())
                else {
                    return Err(Rejection::bad_request(
                        "the query must be label=good or label=bad, and may have recipe=NUMBER and record=ID",
                    ));
                };
                let (file, _reservation) = ctx.body().await?;
                let _permit = ctx.enter()?;
                let id = backend.add_image(OfRecipe { station, recipe }, label, record, file).await?;
                Ok(HttpResponse::json(StatusCode::OK, &json!({"id": id, "label": label})))
            }
            CommissioningAction::Heatmap => {
                let (_permit, deadline) = (ctx.enter()?, ctx.deadline(None));
                let id = endpoints::record_of(ctx.head.uri.path()).and_then(|id| id.parse().ok());
                let id = id.ok_or_else(|| rejection(unknown_record()))?;
                let records = shard.record_service(ctx.caller);
                let (record, image) = records.image(id, deadline).await.map_err(rejection)?;
                // A viewer may not run models, but this inference takes no input from the caller.
                if !shard.shared.auth.allows(ctx.caller, Permission::Models, Some(&record.model)) {
                    shard.shared.auth.may(ctx.caller, Permission::Infer, Some(&record.model))?;
                }
                let mut response = HttpResponse::json(StatusCode::OK, &backend.heatmap(record, image).await?);
                response.headers.extend([(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))]);
                Ok(response)
            }
            CommissioningAction::GetImage => {
                let Query { recipe, .. } = Query::read(ctx.head.uri.query())
                    .ok_or_else(|| Rejection::bad_request("the query may have recipe=NUMBER"))?;
                let _permit = ctx.enter()?;
                let missing =
                    || Rejection::new(StatusCode::NOT_FOUND, "NOT_FOUND", "this gateway has no such image");
                backend.image(OfRecipe { station, recipe }, id).await?.map(image_response).ok_or_else(missing)
            }
            CommissioningAction::PutBackbone => {
                if compression::of_request(&ctx.head.headers)?.is_some() {
                    return Err(Rejection::bad_request(
                        "the backbone is sent as it is, without Content-Encoding",
                    ));
                }
                let limits = BodyLimits {
                    bytes_max: BACKBONE_BYTES_MAX,
                    idle_max: shard.shared.config().body_idle_max,
                    deadline: ctx.arrived() + BACKBONE_TIMEOUT,
                    is_named: false,
                };
                let mut upload = Upload::of_at_most(limits.bytes_max, ctx.arrived());
                let collected = body::collect(ctx.body, limits, &mut upload, &shard.shared.bodies, 0).await;
                (ctx.state.body_read, ctx.state.broken) = (collected.is_ok(), collected.is_err());
                let (file, _reservation) = collected?;
                backend.put_backbone(file.into_bytes()).await?;
                Ok(HttpResponse::json(StatusCode::CREATED, &json!({})))
            }
        }
    })
}
