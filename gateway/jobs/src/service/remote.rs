//! Forwards requests about jobs that another member stores. A job's id names its member.

use std::{borrow::Cow, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use http::{StatusCode, Uri};
use lineside_gateway_core::{
    admission::{auth::Caller, egress::mark},
    endpoints::{Endpoint, Route},
    errors::{Rejection, invalid},
    gateway::Gateway,
    transport::response::HttpResponse,
};
use lineside_jobs::{JobId, Owner, Position, UnixMs};
use lineside_wire::{Fault, JobsAnswer, JobsRequest, MemberRow, NodeId, Standing, time};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::{
    JobService,
    file_id::bare_id,
    options::WAIT_MAX,
    request::JobRequest,
    service,
    state::Jobs,
    status_rows::{BrokerRow, ReplicationRow, WebhookRow},
};

/// The time that another member has to respond, in addition to the wait that the request asks for.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for another gateway's part of a list. A gateway that exceeds it is reported as missing.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Encodes a request for another gateway.
pub(super) fn to_wire(caller: &Caller, request: &JobRequest) -> JobsRequest {
    let (method, mut target) = request.to_url();
    if matches!(request, JobRequest::Retry(_)) && caller.asks_local_only() {
        target.push_str("?local_only=1");
    }
    // Without a key, the id alone decides. A gateway of 0.7.0 then also finds what it has stored without an owner.
    let owner = Some(caller.owner()).filter(|owner| owner.is_verified() || request.id().is_none());
    let owner = owner.unwrap_or_default().as_bytes().to_vec();
    JobsRequest { method: method.to_string(), target, owner, operator: caller.is_operator() }
}

/// Forwards a request to the member that stores the job.
pub(super) async fn forward(
    service: &JobService,
    member: NodeId,
    request: &JobRequest,
) -> Result<HttpResponse, Rejection> {
    let deadline = Instant::now() + WAIT_MAX + RESPONSE_TIMEOUT;
    let request = to_wire(&service.caller, request);
    let (head, body) = service.cluster().pass_on(member, request, deadline).await?;
    let JobsAnswer { status, headers } = head;
    service::stored_response(service.shared(), lineside_jobs::Answer { status, headers, body })
}

/// Forwards a request to the gateway that was restored from the backup of the member `gone`, if there is one.
///
/// That gateway stores the jobs under its own member id. A job's number is random, so no other gateway has the same
/// one.
pub(super) async fn forward_to_replacement(
    service: &JobService,
    request: &JobRequest,
    gone: NodeId,
) -> Option<HttpResponse> {
    let members = service.cluster().members().members;
    if members.iter().any(|row| row.node == gone && row.state != Standing::Revoked.as_str()) {
        return None;
    }
    for row in &members {
        let is_gateway = row.member.as_ref().is_some_and(|member| member.gateway);
        if !is_gateway || !row.state.parse().is_ok_and(Standing::is_present) {
            continue;
        }
        let response = if Some(row.node) == service.own() {
            let answer = service.fetch(request.with_member(row.node)).await;
            service::stored_response(service.shared(), answer)
        } else {
            forward(service, row.node, &request.with_member(row.node)).await
        };
        let absent_statuses = [StatusCode::GONE, StatusCode::NOT_FOUND, StatusCode::NOT_IMPLEMENTED];
        if let Some(response) = response.ok().filter(|response| !absent_statuses.contains(&response.status)) {
            return Some(response);
        }
    }
    None
}

/// Sort key of a listed job.
#[derive(Deserialize)]
struct SortKey<'a> {
    #[serde(borrow)]
    id: Cow<'a, str>,
    /// RFC 3339, or seconds if `created_at_ms` is present.
    created_at: serde_json::Value,
    #[serde(default)]
    created_at_ms: Option<UnixMs>,
}

/// The combined lists of the other gateways.
#[derive(Default)]
pub(crate) struct Lists {
    pub(crate) found: Vec<(Position, Box<RawValue>)>,
    /// The names of the gateways that did not respond.
    pub(crate) missing: Vec<String>,
    pub(super) brokers: Vec<BrokerRow>,
    pub(super) webhooks: Vec<WebhookRow>,
    pub(super) engines: Vec<ReplicationRow>,
}

/// Fetches the lists of the other gateways. A forwarded request is not fanned out again, and gets empty lists.
pub(crate) async fn lists(service: &JobService, request: &JobRequest) -> Lists {
    #[derive(Deserialize)]
    struct List {
        #[serde(alias = "data")]
        results: Vec<Box<RawValue>>,
        #[serde(default)]
        brokers: Vec<BrokerRow>,
        #[serde(default)]
        webhooks: Vec<WebhookRow>,
        #[serde(default)]
        engines: Vec<ReplicationRow>,
    }
    let mut lists = Lists::default();
    if service.is_forwarded {
        return lists;
    }
    let gateways = other_gateways(service);
    let deadline = Instant::now() + LIST_TIMEOUT;
    let request = to_wire(&service.caller, request);
    let calls = gateways.iter().map(|row| service.cluster().pass_on(row.node, request.clone(), deadline));
    for (row, answer) in gateways.iter().zip(join_all(calls).await) {
        let list = answer.ok().filter(|(head, _)| head.status == 200);
        match list.and_then(|(_, body)| serde_json::from_slice::<List>(&body).ok()) {
            Some(list) => {
                let found = list.results.into_iter().filter_map(|job| Some((position(&job)?, job)));
                lists.found.extend(found);
                lists.brokers.extend(list.brokers);
                lists.webhooks.extend(list.webhooks);
                lists.engines.extend(list.engines);
            }
            None => lists.missing.push(row.name.clone()),
        }
    }
    lists
}

pub(super) fn other_gateways(service: &JobService) -> Vec<MemberRow> {
    let mut rows = service.cluster().members().members;
    rows.retain(|row| {
        Some(row.node) != service.own() && row.member.as_ref().is_some_and(|member| member.gateway)
    });
    rows
}

/// Returns the list position of a job, file or batch.
pub(crate) fn position(listed: &RawValue) -> Option<Position> {
    let SortKey { id, created_at, created_at_ms } = serde_json::from_str(listed.get()).ok()?;
    let id: JobId = bare_id(&id).parse().ok()?;
    Some(Position::new(created_at_ms.or_else(|| time::parse(created_at.as_str()?))?, id))
}

/// Returns the id of a listed job, file or batch.
pub(crate) fn id(listed: &RawValue) -> Option<Cow<'_, str>> {
    serde_json::from_str(listed.get()).ok().map(|SortKey { id, .. }| id)
}

/// Handles a request that another gateway has forwarded.
///
/// # Errors
/// The request is not one that a gateway sends.
pub fn answer<'a>(
    gateway: &'a Arc<Gateway>,
    jobs: Option<&'a Arc<Jobs>>,
    request: JobsRequest,
) -> BoxFuture<'a, Result<(JobsAnswer, Bytes), Fault>> {
    Box::pin(async move {
        let owner = Owner::from_bytes(&request.owner).ok_or_else(|| invalid("owner: invalid value"))?;
        let is_local_only = request.target.split_once('?').is_some_and(|(_, query)| mark::in_query(query));
        let caller = Caller::internal(owner, request.operator).local_only(is_local_only);
        let service = JobService { is_forwarded: true, ..JobService::new(gateway, jobs, &caller) };
        let unknown = || invalid("target: it is not a request that a gateway forwards");
        let (method, uri) =
            request.method.parse().ok().zip(request.target.parse::<Uri>().ok()).ok_or_else(unknown)?;
        let Ok(Endpoint::Jobs(action)) =
            Route::find(&method, uri.path()).map(|route| route.operation.endpoint)
        else {
            return Err(unknown());
        };
        let lineside_jobs::Answer { status, headers, body } = match JobRequest::of_url(action, &uri) {
            Ok(request) => service.fetch(request.ok_or_else(unknown)?).await,
            Err(rejection) => service::buffer_response(Err(rejection)).await,
        };
        Ok((JobsAnswer { status, headers }, body))
    })
}
