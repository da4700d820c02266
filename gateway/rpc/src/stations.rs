//! `stations.list`, `stations.trigger` and `stations.switch`, with their HTTP routes, authorisation and redaction.
//!
//! The member runs the stations and finds them in the cluster, behind [`StationBackend`]. A station's status and results
//! are JSON that passes through.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use lineside_gateway_core::errors::invalid;
use lineside_gateway_core::{
    admission::auth::{Caller, Permission},
    endpoints,
    errors::{Rejection, shown_name},
    gateway::shared::Shared,
    request_context::RequestContext,
    transport::{headers, query::query_pairs, response::HttpResponse},
};
use lineside_wire::{Fault, FaultCode, ImageFormat, NotReady, RequestClient};
use prometheus_client::registry::Registry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::time::Instant;

use crate::services::Shard;

/// The fields of a station that hold no address of a camera or PLC. A new field stays hidden until it is added here.
const PUBLIC_FIELDS: [&str; 28] = [
    "name",
    "member",
    "model",
    "recipes",
    "recipe_details",
    "region",
    "running",
    "trigger",
    "takes_calls",
    "camera_triggers",
    "deadline_ms",
    "p99_ms",
    "p99_parts",
    "state",
    "counts",
    "counts_since_ms",
    "last",
    "problems",
    "warnings",
    "image_check",
    "image_limits",
    "image_report",
    "missed_defects_unknown",
    "active",
    "standby",
    "switches",
    "revision",
    "outdated",
];

/// The prefix of the warning about a standby that is not ready.
pub const OF_STANDBY: &str = "its standby ";

/// Replaces a message that may contain the address of a camera or PLC.
const REDACTED: &str = "details are shown only to API keys that may call cluster.members";

const FRAME: HeaderName = HeaderName::from_static("x-lineside-frame");
const AGE: HeaderName = HeaderName::from_static("x-lineside-age");

/// The stations of the cluster.
pub trait StationBackend: Send + Sync {
    /// Lists the stations of all gateways that respond by the deadline.
    fn list(&self, deadline: Instant) -> BoxFuture<'_, StationList>;

    /// Triggers a station at most once, and returns its result.
    ///
    /// The station's own deadline bounds the wait. A station with a model that is not `in_scope` is reported as
    /// unknown.
    fn trigger<'a>(
        &'a self,
        params: TriggerParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Value, Fault>>;

    /// Returns the latest image of a station's camera, unless there is none or its number is `after`.
    fn image<'a>(
        &'a self,
        params: ImageParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Option<(ImageHead, Bytes)>, Fault>>;

    /// Switches a station to its other member, and returns the name of the active one. The wait is bounded.
    ///
    /// The default fails with `METHOD_NOT_FOUND`, for a backend without standbys.
    fn switch<'a>(
        &'a self,
        _params: SwitchParams,
        _in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<ActiveMember, Fault>> {
        Box::pin(async { Err(Fault::new(FaultCode::MethodNotFound, "this gateway cannot switch stations")) })
    }

    /// Whether a PLC that connects to the virtual IP should reach this machine. `None` if no station depends on that.
    fn virtual_ip_check(&self) -> Option<Result<(), NotReady>> {
        None
    }

    /// Lets stations that are waiting for the virtual IP check hand over, so that the address follows them at once.
    fn before_virtual_ip_check(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Registers the metrics of the stations in this process.
    fn register_metrics(&self, registry: &mut Registry);
}

/// The result of `stations.list`.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct StationList {
    /// Sorted by name.
    pub stations: Vec<Map<String, Value>>,
    /// The names of the gateways that did not respond.
    pub unreachable: Vec<String>,
}

/// The params of `stations.trigger`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TriggerParams {
    /// The station's name.
    pub station: String,
    /// Returned in the result; 1 to 128 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>", extend("$ref" = "#/components/schemas/PartNumber"))]
    pub part: Option<Part>,
    /// Chooses the model of a station that has recipes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>", extend("$ref" = "#/components/schemas/Recipe"))]
    pub recipe: Option<u16>,
    /// Who triggers. The gateway sets it, never the caller.
    #[serde(skip)]
    pub client: Option<RequestClient>,
}

/// The params of `stations.switch`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SwitchParams {
    /// The station's name.
    pub station: String,
    /// The member that shall be active; default: the standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Confirms its models and settings, and that an absent member is disconnected. Needs stations.manage.
    #[serde(default)]
    pub force: bool,
}

impl SwitchParams {
    /// Describes the switch for the audit log.
    #[must_use]
    pub fn describe(&self, active: &ActiveMember) -> String {
        format!("{} to {}", if self.force { "forced" } else { "switched" }, active.member)
    }
}

/// The result of `stations.switch`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ActiveMember {
    pub station: String,
    pub member: String,
}

/// The params of a request for a station's live image.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ImageParams {
    pub station: String,
    pub after: Option<u64>,
}

/// The metadata of a live image.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ImageHead {
    /// Counts the camera's images since the station's start.
    pub number: u64,
    pub age_ms: u64,
}

/// The caller's identifier for a part.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(untagged, expecting = "part must be a string, or a whole number that is not negative")]
pub enum Part {
    Number(u64),
    Text(String),
}

impl From<Part> for String {
    fn from(part: Part) -> Self {
        match part {
            Part::Number(number) => number.to_string(),
            Part::Text(text) => text,
        }
    }
}

/// The fault for a station that does not exist, or is outside the caller's scope.
pub fn unknown_station(name: &str) -> Fault {
    let text = format!("there is no station {:?}; `lineside stations` lists them", shown_name(name));
    Fault::new(FaultCode::MethodNotFound, text)
}

/// The models of a listed station: its own, and those of its recipes.
pub fn station_models(row: &Map<String, Value>) -> impl Iterator<Item = &str> {
    let recipes = row.get("recipes").and_then(Value::as_object).into_iter().flat_map(Map::values);
    [row.get("model")]
        .into_iter()
        .chain(recipes.map(Some))
        .map(|model| model.and_then(Value::as_str).unwrap_or_default())
}

/// Lists the stations that the caller may see.
pub(crate) async fn list(shard: &Shard, caller: &Caller, deadline: Instant) -> StationList {
    let Some(stations) = shard.services.stations() else { return StationList::default() };
    let mut list = stations.list(deadline).await;
    list.stations.retain(|row| station_models(row).all(|model| caller.sees_model(model)));
    if !sees_addresses(&shard.shared, caller) {
        list.stations.iter_mut().for_each(redact_station);
    }
    list
}

/// Triggers a station for a caller that may run models.
pub(crate) async fn trigger(shard: &Shard, caller: &Caller, params: TriggerParams) -> Result<Value, Fault> {
    let stations = shard.services.stations().ok_or_else(|| unknown_station(&params.station))?;
    // The image belongs to the station, and follows its model's route regardless of the caller.
    let would_leave = AtomicBool::new(false);
    let may_trigger = |model: &str| {
        let leaves =
            caller.sees_model(model) && caller.asks_local_only() && shard.shared.routing.may_leave(model);
        would_leave.store(leaves, Relaxed);
        caller.sees_model(model) && !leaves
    };
    let outcome = stations.trigger(TriggerParams { client: caller.client(), ..params }, &may_trigger).await;
    if would_leave.into_inner() {
        return Err(invalid(
            "local_only is not supported for a station whose model has a route to an upstream",
        ));
    }
    // By the time of a retry, another part is in front of the camera.
    let mut result = outcome.map_err(|fault| Fault { retryable: false, retry_after_ms: None, ..fault })?;
    if !sees_addresses(&shard.shared, caller) {
        redact_result(&mut result);
    }
    Ok(result)
}

/// Switches a station for an operator.
pub(crate) async fn switch(shard: &Shard, caller: &Caller, params: SwitchParams) -> Result<Value, Fault> {
    // A forced switch decides which settings judge the parts.
    if params.force {
        shard.shared.auth.may(caller, Permission::Stations, None)?;
    }
    let stations = shard.services.stations().ok_or_else(|| unknown_station(&params.station))?;
    let outcome = stations.switch(params.clone(), &|model| caller.sees_model(model)).await;
    if let Ok(active) = &outcome {
        shard
            .shared
            .audit(
                lineside_certs::AuditEvent::StationSwitched,
                &active.station,
                caller,
                &params.describe(active),
            )
            .await;
    }
    outcome.map(|active| json!(active)).map_err(|mut fault| {
        if fault.code == FaultCode::InvalidRequest && !sees_addresses(&shard.shared, caller) {
            fault.message = without_details(&fault.message);
        }
        // A retry would switch back.
        Fault { retryable: false, retry_after_ms: None, ..fault }
    })
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Switch", extend("examples" = [{"to": "weld"}]))]
pub(crate) struct SwitchBody {
    /// The member that shall be active; default: the standby.
    to: Option<String>,
    /// Confirms that member's models and settings, and that an absent member is disconnected.
    force: bool,
}

/// `POST /v1/stations/{station}/switch`.
pub fn answer_switch<'a>(
    shard: &'a Shard,
    ctx: &'a mut RequestContext<'_>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let station = endpoints::station_of(ctx.head.uri.path()).unwrap_or_default().into_owned();
        let (json, _reservation) = ctx.json().await?;
        let body = if json.trim_ascii().is_empty() {
            Ok(SwitchBody::default())
        } else {
            serde_json::from_slice(&json)
        };
        let SwitchBody { to, force } = body.map_err(|error| {
            Rejection::bad_request(format!(
                "the body must be empty, or JSON such as {{\"to\":\"weld\"}}: {error}"
            ))
        })?;
        let _permit = ctx.enter()?;
        match switch(shard, ctx.caller, SwitchParams { station, to, force }).await {
            Ok(active) => Ok(HttpResponse::json(StatusCode::OK, &active)),
            Err(fault) if fault.code == FaultCode::InvalidRequest => {
                Err(Rejection::new(StatusCode::CONFLICT, "SWITCH_REJECTED", fault.message))
            }
            Err(fault) => Err(rejection(fault)),
        }
    })
}

/// `GET /v1/stations`.
pub fn answer_list<'a>(
    shard: &'a Shard,
    ctx: &'a mut RequestContext<'_>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let _permit = ctx.enter()?;
        Ok(HttpResponse::json(StatusCode::OK, &list(shard, ctx.caller, ctx.deadline(None)).await))
    })
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Trigger", extend("examples" = [{"part": "4711"}]))]
pub(crate) struct TriggerBody {
    #[schemars(with = "Option<serde_json::Value>", extend("$ref" = "#/components/schemas/PartNumber"))]
    part: Option<Part>,
    #[schemars(with = "Option<serde_json::Value>", extend("$ref" = "#/components/schemas/Recipe"))]
    recipe: Option<u16>,
}

/// `POST /v1/stations/{station}/trigger`.
pub fn answer_trigger<'a>(
    shard: &'a Shard,
    ctx: &'a mut RequestContext<'_>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let station = endpoints::station_of(ctx.head.uri.path()).unwrap_or_default().into_owned();
        let (json, _reservation) = ctx.json().await?;
        let body = if json.trim_ascii().is_empty() {
            Ok(TriggerBody::default())
        } else {
            serde_json::from_slice(&json)
        };
        let TriggerBody { part, recipe } = body.map_err(|error| {
            Rejection::bad_request(format!(
                "the body must be empty, or JSON such as {{\"part\":\"4711\",\"recipe\":2}}: {error}"
            ))
        })?;
        let part = request_part(part, ctx.head.uri.query().unwrap_or_default(), &ctx.head.headers)?;
        let _permit = ctx.enter()?;
        let result = trigger(shard, ctx.caller, TriggerParams { station, part, recipe, client: None })
            .await
            .map_err(rejection)?;
        Ok(HttpResponse::json(StatusCode::OK, &result))
    })
}

/// Returns a trigger's part number from the body or `?part=`, falling back to the header.
pub(crate) fn request_part(
    mut part: Option<Part>,
    query: &str,
    request_headers: &HeaderMap,
) -> Result<Option<Part>, Fault> {
    for (_, value) in query_pairs(query).filter(|(name, _)| name == "part") {
        let number = headers::part_number(value.trim())?;
        if part.is_some_and(|other| String::from(other) != number) {
            return Err(invalid("part is given twice, with different values"));
        }
        part = Some(Part::Text(number));
    }
    if part.is_some() {
        return Ok(part);
    }
    Ok(headers::part(request_headers).map_err(|rejection| invalid(rejection.message()))?.map(Part::Text))
}

/// `GET /v1/stations/{station}/image`.
pub fn answer_image<'a>(
    shard: &'a Shard,
    ctx: &'a mut RequestContext<'_>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let station = endpoints::station_of(ctx.head.uri.path()).unwrap_or_default().into_owned();
        let after = ctx.head.uri.query().filter(|query| !query.is_empty()).map(|query| {
            let number = query.strip_prefix("after=").and_then(|number| number.parse().ok());
            number.ok_or_else(|| {
                Rejection::bad_request("the query can only be after=NUMBER, with an image's X-Lineside-Frame")
            })
        });
        let params = ImageParams { station, after: after.transpose()? };
        let _permit = ctx.enter()?;
        let stations =
            shard.services.stations().ok_or_else(|| rejection(unknown_station(&params.station)))?;
        let caller = ctx.caller;
        let image = stations.image(params, &|model| caller.sees_model(model)).await.map_err(rejection)?;
        let Some((ImageHead { number, age_ms }, bytes)) = image else {
            return Ok(HttpResponse::text(StatusCode::NO_CONTENT, "", Bytes::new()));
        };
        let mut response = image_response(bytes);
        response.headers.extend([(FRAME, number.into()), (AGE, (age_ms / 1000).into())]);
        Ok(response)
    })
}

pub(crate) fn image_response(file: Bytes) -> HttpResponse {
    // Unlike SVG, none of these formats can contain a script.
    let known = ImageFormat::of(&file);
    let mut response = HttpResponse::text(
        StatusCode::OK,
        known.map_or("application/octet-stream", ImageFormat::media_type),
        file,
    );
    response.headers.extend([
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    ]);
    response
}

fn rejection(fault: Fault) -> Rejection {
    // Not 503, which clients retry by themselves.
    if matches!(fault.code, FaultCode::Busy | FaultCode::InvalidRequest) {
        Rejection::new(StatusCode::CONFLICT, "TRIGGER_REJECTED", fault.message)
    } else if fault.code == FaultCode::MethodNotFound {
        Rejection::new(StatusCode::NOT_FOUND, "STATION_NOT_FOUND", fault.message)
    } else if fault.code == FaultCode::Unreachable {
        // Without the `Retry-After` of other faults.
        Rejection::new(StatusCode::SERVICE_UNAVAILABLE, fault.code.name(), fault.message)
    } else {
        fault.into()
    }
}

fn sees_addresses(shared: &Shared, caller: &Caller) -> bool {
    shared.auth.allows(caller, Permission::Cluster, None)
}

fn redact_station(row: &mut Map<String, Value>) {
    row.retain(|field, _| PUBLIC_FIELDS.contains(&field.as_str()));
    row.get_mut("last").into_iter().for_each(redact_result);
    let problems = row.get_mut("problems").and_then(Value::as_array_mut);
    problems.into_iter().flatten().for_each(|problem| *problem = REDACTED.into());
    let Some(standby) = row.get_mut("standby") else { return };
    let shorten = |text: &mut Value| *text = text.as_str().map(without_details).into();
    standby.get_mut("reason").into_iter().for_each(shorten);
    let switches = row.get_mut("switches").and_then(Value::as_array_mut).into_iter().flatten();
    switches.filter_map(|switch| switch.get_mut("cause")).for_each(shorten);
    let warnings = row.get_mut("warnings").and_then(Value::as_array_mut).into_iter().flatten();
    warnings.filter(|text| text.as_str().is_some_and(|text| text.starts_with(OF_STANDBY))).for_each(shorten);
}

/// Truncates a message about a standby at its first colon. Only the rest can quote a camera or PLC.
fn without_details(text: &str) -> String {
    text.split_once(": ").map_or(text, |(summary, _)| summary).to_owned()
}

fn redact_result(result: &mut Value) {
    if let Some(message) = result.pointer_mut("/error/message") {
        *message = REDACTED.into();
    }
}
