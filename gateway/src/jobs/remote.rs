//! Jobs that another member keeps: the id of a job says which.

use std::{borrow::Cow, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use lineside_jobs::{JobId, Owner, Position, UnixMs};
use lineside_wire::{Fault, FaultCode, JobsAnswer, JobsRequest, NodeId};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::{
    Acting, brokers::BrokerRow, copied::EngineRow, endpoints, files, options::WAIT_MAX, replay, run,
};
use crate::{
    answer::Answer,
    auth::{Caller, Who},
    errors::Refusal,
    gateway::Gateway,
    request_context::RequestContext,
    rfc3339,
};

/// How long another member has for an answer, beside the time that it is asked to wait.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// How long one has for its part of a list: who does not answer by then is told as missing.
const LIST_WITHIN: Duration = Duration::from_secs(3);

/// Whether another gateway asks for what is kept here, and for nothing else.
pub(super) fn is_passed_on(ctx: &RequestContext<'_, '_>) -> bool {
    ctx.head.extensions.get::<Acting>().is_some_and(|acting| acting.is_passed_on)
}

pub(super) fn request(caller: &Caller, method: &http::Method, target: &str) -> JobsRequest {
    JobsRequest {
        method: method.to_string(),
        target: target.to_owned(),
        owner: caller.owner().as_bytes().to_vec(),
        operator: caller.is_operator(),
    }
}

/// Has the member answer that keeps the job.
pub(super) async fn pass_on(ctx: &RequestContext<'_, '_>, member: NodeId) -> Result<Answer, Refusal> {
    let deadline = Instant::now() + WAIT_MAX + ANSWER_WITHIN;
    let target = ctx.head.uri.path_and_query().map_or("/", |target| target.as_str());
    let request = request(&ctx.caller, &ctx.head.method, target);
    let (head, body) = ctx.cluster().pass_on(member, request, deadline).await?;
    let JobsAnswer { status, headers } = head;
    endpoints::as_it_was(ctx.shared(), lineside_jobs::Answer { status, headers, body })
}

/// What of a list is looked at to bring it into order.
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
pub(super) struct Lists {
    pub(super) found: Vec<(Position, Box<RawValue>)>,
    /// The names of those that did not answer.
    pub(super) missing: Vec<String>,
    pub(super) brokers: Vec<BrokerRow>,
    pub(super) engines: Vec<EngineRow>,
}

/// The lists of the other gateways. Nobody else is asked for a gateway that asks for one itself.
pub(super) async fn lists(ctx: &RequestContext<'_, '_>, own: Option<NodeId>, target: &str) -> Lists {
    #[derive(Deserialize)]
    struct List {
        #[serde(alias = "data")]
        results: Vec<Box<RawValue>>,
        #[serde(default)]
        brokers: Vec<BrokerRow>,
        #[serde(default)]
        engines: Vec<EngineRow>,
    }
    let mut lists = Lists::default();
    if is_passed_on(ctx) {
        return lists;
    }
    let members = ctx.cluster().members().members;
    let is_other = |node| Some(node) != own;
    let gateways: Vec<_> = members
        .into_iter()
        .filter(|row| is_other(row.node) && row.member.as_ref().is_some_and(|member| member.gateway))
        .collect();
    let deadline = Instant::now() + LIST_WITHIN;
    let request = request(&ctx.caller, &http::Method::GET, target);
    let asked = gateways.iter().map(|row| ctx.cluster().pass_on(row.node, request.clone(), deadline));
    for (row, answer) in gateways.iter().zip(join_all(asked).await) {
        let list = answer.ok().filter(|(head, _)| head.status == 200);
        match list.and_then(|(_, body)| serde_json::from_slice::<List>(&body).ok()) {
            Some(list) => {
                let found = list.results.into_iter().filter_map(|job| Some((position(&job)?, job)));
                lists.found.extend(found);
                lists.brokers.extend(list.brokers);
                lists.engines.extend(list.engines);
            }
            None => lists.missing.push(row.name.clone()),
        }
    }
    lists
}

/// Where a job, file or batch stands in a list.
pub(super) fn position(listed: &RawValue) -> Option<Position> {
    let Listed { id, created_at, created_at_ms } = serde_json::from_str(listed.get()).ok()?;
    let id: JobId = files::plain(&id).parse().ok()?;
    Some(Position::new(created_at_ms.or_else(|| rfc3339::parse(created_at.as_str()?))?, id))
}

/// Its id.
pub(super) fn id(listed: &RawValue) -> Option<Cow<'_, str>> {
    serde_json::from_str(listed.get()).ok().map(|Listed { id, .. }| id)
}

/// Answers what another gateway passes on.
///
/// # Errors
/// The request is none that a gateway sends.
pub(crate) async fn answer(
    gateway: &Arc<Gateway>,
    request: JobsRequest,
) -> Result<(JobsAnswer, Bytes), Fault> {
    let invalid = |text: String| Fault::new(FaultCode::InvalidParams, text);
    let owner = Owner::from_bytes(&request.owner).ok_or_else(|| invalid("owner: it is none".to_owned()))?;
    let who = Who::Vouched { owner, is_operator: request.operator };
    let acting = Acting { is_passed_on: true, ..Acting::vouched(who) };
    let http = http::Request::builder().method(request.method.as_str()).uri(request.target);
    let http = http.body(Bytes::new()).map_err(|error| invalid(error.to_string()))?;
    let response = replay::send(gateway, &acting, http).await;
    let response = response.map_err(|error| Fault::new(FaultCode::Internal, error))?;
    let lineside_jobs::Answer { status, headers, body } = run::stored(response);
    Ok((JobsAnswer { status, headers }, body))
}
