//! Builds one response, sends it within the broker's size limit, and records the outcome.

use std::sync::atomic::Ordering::Relaxed;

use lineside_jobs::{Job, JobId, Status, StoreError};
use serde_json::json;

use super::{Delivery, Link, LinkError, Response, SessionState};
use crate::{Kind, field, health::Incident};

/// The maximum number of characters of an address that the status shows: senders choose addresses, of any length.
const ADDRESS_CHARS_MAX: usize = 200;

/// The status key of the problem that the latest response could not be sent.
const UNDELIVERED_PROBLEM: &str = "undelivered";

/// Returns the response that a job's request would get over HTTP, or an error response that says why there is none.
/// Returns `None` if the store fails.
pub(crate) async fn response_of(job: &Job, state: &SessionState<'_>) -> Option<Response> {
    let stored = match state.store.answer(job.id).await {
        Ok(stored) => stored,
        Err(StoreError::Full(why) | StoreError::Broken(why) | StoreError::Unavailable(why)) => {
            tracing::warn!(job = %job.id, why, "a response cannot be read");
            return None;
        }
        Err(StoreError::KeyReused(_) | StoreError::Stale { .. }) => None,
    };
    let response = match stored {
        Some(response) => Response { job: Some(job.id), status: response.status, body: response.body },
        None => {
            let reason = match (job.status, job.attempts.last()) {
                (_, Some(last)) => last.reason.as_str(),
                (Status::Canceled, None) => "it was cancelled, or timed out",
                (_, None) => "it has no response",
            };
            let document = json!({"error": reason, "code": job.status.as_str(), "job": job.id.to_string()});
            Response { job: Some(job.id), status: 500, body: document.to_string().into() }
        }
    };
    // MQTT 3.1.1 clients have only the id to match a response by, and the routes for texts and tables do not return it.
    let needs_id = !response.is_success() || matches!(state.config.kind, Kind::Mqtt | Kind::Mqtt3);
    Some(if needs_id { with_id_of(response, job.id, state).await } else { response })
}

/// Adds the `id` of a job's request to a response that lacks one.
async fn with_id_of(response: Response, job: JobId, state: &SessionState<'_>) -> Response {
    if field::top_level(&response.body, "id").is_some() {
        return response;
    }
    match state.store.request(job).await {
        Ok(Some(request)) => with_id(response, &request.body),
        Ok(None) | Err(_) => response,
    }
}

/// Adds the `id` of a request, if it has one, to a response.
pub(super) fn with_id(response: Response, request: &[u8]) -> Response {
    let body = field::top_level(request, "id").and_then(|id| field::append(&response.body, "id", &id));
    match body {
        Some(body) => Response { body: body.into(), ..response },
        None => response,
    }
}

/// Adds the serving version to a response that names none, such as an error.
fn with_version(response: &Response, state: &SessionState<'_>) -> Response {
    let lacks_version =
        field::top_level(&response.body, "model_version").is_none() && field::is_json(&response.body);
    let version = lacks_version.then(|| json!(state.models.version(&state.config.model)));
    match version.and_then(|version| field::append(&response.body, "model_version", &version)) {
        Some(body) => Response { body: body.into(), ..response.clone() },
        None => response.clone(),
    }
}

/// Sends a response. If it is too large for the broker, sends an error that says where to fetch it instead.
pub(super) async fn send<L: Link>(
    link: &L,
    to: &str,
    response: &Response,
    state: &SessionState<'_>,
) -> Result<Delivery, LinkError> {
    let bytes = response.body.len();
    let delivery = match state.config.kind {
        Kind::Folder => link.respond(to, &with_version(response, state)).await?,
        _ => state.size_limit.guard(bytes, link.respond(to, response)).await?,
    };
    let Some(job) = response.job.filter(|_| delivery == Delivery::TooLarge) else { return Ok(delivery) };
    let why = format!(
        "the response has {bytes} bytes, more than the broker accepts: GET /v1/predictions/{job}/output has it"
    );
    let document = json!({"error": why, "code": "LIMIT_EXCEEDED", "job": job.to_string()});
    let short = Response { job: Some(job), status: 413, body: document.to_string().into() };
    let short = with_id_of(short, job, state).await;
    let delivery = link.respond(to, &short).await?;
    if delivery == Delivery::Confirmed {
        state.health.report(Incident::ResponseTooLarge, why);
    }
    Ok(delivery)
}

/// Records the outcome of a delivery in the counters, the status and the log.
pub(super) fn record_delivery(
    delivery: &Delivery,
    to: &str,
    is_retried: bool,
    response: &Response,
    state: &SessionState<'_>,
) {
    let (broker, health) = (&state.config.name, state.health);
    let job = response.job.map(|job| job.to_string()).unwrap_or_default();
    let address = || to.chars().take(ADDRESS_CHARS_MAX).collect::<String>();
    // With Sparkplug, results have readers even if nobody subscribes to the responses.
    let wants_receiver = state.config.sparkplug.is_none();
    let why = match delivery {
        Delivery::Confirmed => {
            health.answered.fetch_add(1, Relaxed);
            return health.problem(UNDELIVERED_PROBLEM, None);
        }
        Delivery::LeftToSource => return,
        Delivery::RetryLater(why) if is_retried => {
            tracing::warn!(broker, job, why, "a response cannot be sent now");
            return health.problem(UNDELIVERED_PROBLEM, Some(format!("a response waits: {why}")));
        }
        Delivery::NoReceiver if is_retried => {
            if wants_receiver {
                let why = format!("there is no receiver at {}. It is retried for a minute", address());
                health.report(Incident::NoReceiver, why);
            }
            return;
        }
        Delivery::NoReceiver => "there is no receiver",
        Delivery::TooLarge => "it is larger than the broker accepts",
        Delivery::RetryLater(why) | Delivery::Undeliverable(why) => why.as_str(),
    };
    health.unwanted.fetch_add(1, Relaxed);
    health.problem(UNDELIVERED_PROBLEM, None);
    if *delivery == Delivery::NoReceiver {
        tracing::debug!(broker, job, "a response has no receiver, and was dropped");
    } else {
        tracing::warn!(broker, job, why, "a response is undeliverable, and was dropped");
    }
    if wants_receiver || *delivery != Delivery::NoReceiver {
        let hint = response.job.map(|job| format!(". GET /v1/predictions/{job}/output has it"));
        let why = format!("to {}: {why}{}", address(), hint.unwrap_or_default());
        health.report(Incident::ResponseDropped, why);
    }
}
