//! Jobs that another member keeps: the id of a job says which.

use std::{borrow::Cow, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use http::{StatusCode, Uri};
use lineside_gateway_core::{
    admission::{
        auth::{Caller, Who},
        egress::mark,
    },
    endpoints::{Endpoint, Route},
    errors::{Rejection, invalid},
    gateway::Gateway,
    time,
    transport::response::HttpResponse,
};
use lineside_jobs::{JobId, Owner, Position, UnixMs};
use lineside_wire::{Fault, JobsAnswer, JobsRequest, NodeId, Standing};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::{
    JobService,
    file_id::plain,
    options::WAIT_MAX,
    request::JobRequest,
    service,
    state::Jobs,
    status_rows::{BrokerRow, ReplicationRow, WebhookRow},
};

/// How long another member has for a response, beside the time that it is asked to wait.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// How long one has for its part of a list: who does not answer by then is told as missing.
const LIST_WITHIN: Duration = Duration::from_secs(3);

/// Returns a request as it travels to another gateway.
pub(super) fn forwarded(caller: &Caller, request: &JobRequest) -> JobsRequest {
    let (method, mut target) = request.to_url();
    if matches!(request, JobRequest::Retry(_)) && caller.asks_local_only() {
        target.push_str("?local_only=1");
    }
    let owner = caller.owner().as_bytes().to_vec();
    JobsRequest { method: method.to_string(), target, owner, operator: caller.is_operator() }
}

/// Has the member answer that keeps the job.
pub(super) async fn pass_on(
    service: &JobService,
    member: NodeId,
    request: &JobRequest,
) -> Result<HttpResponse, Rejection> {
    let deadline = Instant::now() + WAIT_MAX + ANSWER_WITHIN;
    let request = forwarded(&service.caller, request);
    let (head, body) = service.cluster().pass_on(member, request, deadline).await?;
    let JobsAnswer { status, headers } = head;
    service::as_it_was(service.shared(), lineside_jobs::Answer { status, headers, body })
}

/// Has the gateway answer that was restored from the backup of a member that is gone, if there is one.
///
/// It has the jobs under its own id. A number is a time and 22 random bits, so no other gateway has the same one.
pub(super) async fn ask_replacement(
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
            let answer = service.fetch(request.at(row.node)).await;
            service::as_it_was(service.shared(), answer)
        } else {
            pass_on(service, row.node, &request.at(row.node)).await
        };
        let lacks = [StatusCode::GONE, StatusCode::NOT_FOUND, StatusCode::NOT_IMPLEMENTED];
        if let Some(response) = response.ok().filter(|response| !lacks.contains(&response.status)) {
            return Some(response);
        }
    }
    None
}

/// Sort key of a listed job.
#[derive(Deserialize)]
struct Listed<'a> {
    #[serde(borrow)]
    id: Cow<'a, str>,
    /// RFC 3339, or seconds where the next one is there.
    created_at: serde_json::Value,
    #[serde(default)]
    created_at_ms: Option<UnixMs>,
}

/// What the other gateways have.
#[derive(Default)]
pub(crate) struct Lists {
    pub(crate) found: Vec<(Position, Box<RawValue>)>,
    /// The names of those that did not answer.
    pub(crate) missing: Vec<String>,
    pub(super) brokers: Vec<BrokerRow>,
    pub(super) webhooks: Vec<WebhookRow>,
    pub(super) engines: Vec<ReplicationRow>,
}

/// The lists of the other gateways. Nobody else is asked for a gateway that asks for one itself.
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
    let members = service.cluster().members().members;
    let is_other = |node| Some(node) != service.own();
    let gateways: Vec<_> = members
        .into_iter()
        .filter(|row| is_other(row.node) && row.member.as_ref().is_some_and(|member| member.gateway))
        .collect();
    let deadline = Instant::now() + LIST_WITHIN;
    let request = forwarded(&service.caller, request);
    let asked = gateways.iter().map(|row| service.cluster().pass_on(row.node, request.clone(), deadline));
    for (row, answer) in gateways.iter().zip(join_all(asked).await) {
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

/// Where a job, file or batch stands in a list.
pub(crate) fn position(listed: &RawValue) -> Option<Position> {
    let Listed { id, created_at, created_at_ms } = serde_json::from_str(listed.get()).ok()?;
    let id: JobId = plain(&id).parse().ok()?;
    Some(Position::new(created_at_ms.or_else(|| time::parse(created_at.as_str()?))?, id))
}

/// Its id.
pub(crate) fn id(listed: &RawValue) -> Option<Cow<'_, str>> {
    serde_json::from_str(listed.get()).ok().map(|Listed { id, .. }| id)
}

/// Answers what another gateway passes on.
///
/// # Errors
/// The request is none that a gateway sends.
pub fn answer<'a>(
    gateway: &'a Arc<Gateway>,
    jobs: Option<&'a Arc<Jobs>>,
    request: JobsRequest,
) -> BoxFuture<'a, Result<(JobsAnswer, Bytes), Fault>> {
    Box::pin(async move {
        let owner = Owner::from_bytes(&request.owner).ok_or_else(|| invalid("owner: invalid value"))?;
        let who = Who::Internal { owner, is_operator: request.operator };
        let is_local_only = request.target.split_once('?').is_some_and(|(_, query)| mark::in_query(query));
        let caller = Caller::internal(who).local_only(is_local_only);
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
            Err(rejection) => service::collected(Err(rejection)).await,
        };
        Ok((JobsAnswer { status, headers }, body))
    })
}
