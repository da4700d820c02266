//! Escalates a prediction that is unsure, or was sampled for an audit, to a target: immediately, or as a job.

use std::{sync::Weak, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, header};
use lineside_balancer::InferReply;
use lineside_gateway_upstream::{
    config::{Reason, UnsureMode},
    unsure,
};
use lineside_jobs::{NewJob, Owner, Request};
use lineside_wire::{
    Fault, FaultCode, InferParams, ModelInfo, Parameter, PayloadBuilder, Task, time::unix_ms,
};
use tokio::time::{Instant, timeout_at};

use super::{Attempt, Route, Target, image_check};
use crate::{
    admission::egress::Egress, errors::invalid, flight::source::Source, transport::body::Reservation,
    worker_pool,
};

/// Marks a job as an escalation: `REASON TARGET DECISION`. Jobs never keep a client's header of this name.
const ESCALATION: HeaderName = HeaderName::from_static("x-lineside-escalation");

/// The time reserved for returning the edge's prediction if a target times out; at most a tenth of the remaining time.
const MARGIN_MAX: Duration = Duration::from_millis(250);

/// Longest time that the edge's prediction waits for its job to be stored.
const SUBMIT_TIMEOUT: Duration = Duration::from_millis(500);

/// The job's side of an escalation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Escalation {
    reason: Reason,
    target: String,
    /// The edge's decision.
    decision: String,
}

impl Escalation {
    /// Reads the escalation from the headers of a running job.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        let (reason, rest) = headers.get(ESCALATION)?.to_str().ok()?.split_once(' ')?;
        let (target, decision) = rest.split_once(' ').unwrap_or((rest, ""));
        let reason = Reason::ALL.into_iter().find(|known| known.name() == reason)?;
        Some(Self { reason, target: target.to_owned(), decision: decision.to_owned() })
    }

    /// Calls the target, if the route and the caller still allow it.
    pub(crate) async fn run(
        &self,
        attempt: Attempt<'_>,
        request: PredictRequest<'_>,
    ) -> Result<(InferReply, Reservation, Source), Fault> {
        let target = attempt.route.target(&self.target).ok_or_else(|| self.without_route())?;
        if let Some(why) = request.egress.prohibition().filter(|_| target.upstream.is_some()) {
            return Err(Fault::new(
                FaultCode::PermissionDenied,
                format!("{} was not asked: {why}", self.target),
            ));
        }
        let pause = |fault: Fault| {
            let pause = target.backoff.fail(Instant::now()).as_millis();
            let wait = fault.retry_after_ms.unwrap_or_default().max(u64::try_from(pause).unwrap_or(u64::MAX));
            fault.retry_after_ms(wait)
        };
        if target.backoff.jobs_max(Instant::now()) == 0 {
            let text = format!("{} was not asked: it has just rejected this gateway's key", self.target);
            return Err(pause(Fault::new(FaultCode::Unreachable, text)));
        }
        match attempt.infer(target, request.params, request.payload).await {
            Ok((reply, reservation)) => {
                target.backoff.succeed();
                target.count_response(self.reason);
                target.count_comparison(decision(&reply).await == self.decision);
                let source = Source::of_reply(&target.name, self.reason, &reply);
                Ok((reply, reservation, source))
            }
            Err(miss) => {
                target.count_failure();
                Err(pause(miss.fault))
            }
        }
    }

    /// The fault for a job whose permission has been withdrawn in the settings.
    pub(crate) fn without_route(&self) -> Fault {
        invalid(format!("this job was to ask {}, which is no longer a target of its model", self.target))
    }
}

/// A request for a prediction.
#[derive(Clone, Copy)]
pub(crate) struct PredictRequest<'a> {
    pub(crate) params: &'a InferParams,
    pub(crate) payload: &'a PayloadBuilder,
    pub(crate) egress: Egress,
    pub(crate) owner: Owner,
}

impl Route {
    /// Whether any target judges predictions.
    pub(crate) fn escalates(&self) -> bool {
        self.targets
            .iter()
            .any(|target| target.is_for(Reason::Unsure) || target.config.unsure.audit_share > 0.0)
    }

    /// Returns the params with which a node's prediction can be judged by this route's rules.
    pub(crate) fn prepared(&self, params: &InferParams, models: &[ModelInfo]) -> InferParams {
        let mut params = params.clone();
        if let Some(own) = self.own(models) {
            let judges = self.targets.iter().filter(|target| target.is_for(Reason::Unsure));
            unsure::prepare(judges.map(|target| &target.config.unsure), own, &mut params.parameters);
        }
        params
    }
}

/// Lets each target judge the best prediction so far, and returns the best one at the end.
pub(crate) async fn escalate(
    attempt: Attempt<'_>,
    request: PredictRequest<'_>,
    (mut reply, mut reservation, mut source): (InferReply, Reservation, Source),
) -> (InferReply, Reservation, Source) {
    // The edge has failed this part, and no target may pass it on such an image.
    if image_check::has_failed(document(&reply)).await {
        unsure::clean(&mut reply.result.parameters);
        return (reply, reservation, source);
    }
    let margin = MARGIN_MAX.min(attempt.deadline.saturating_duration_since(Instant::now()) / 10);
    let attempt = Attempt { deadline: attempt.deadline - margin, ..attempt };
    // A target that stood in for the edge is not called again, nor is any before it.
    let targets = &attempt.route.targets;
    let first = targets.iter().position(|target| target.name == source.name).map_or(0, |at| at + 1);
    for target in &targets[first..] {
        let Some(reason) = judge(target, &reply).await else { continue };
        if reason == Reason::Unsure {
            (source.is_unsure, source.reason) = (true, source.reason.or(Some(reason)));
        }
        if source.job.is_some() || target.upstream.is_some() && request.egress.prohibition().is_some() {
            continue;
        }
        if target.config.unsure.mode == UnsureMode::Job {
            source.job = submit(attempt, request, target, reason, &reply).await;
            source.reason = source.reason.or(source.job.is_some().then_some(reason));
            continue;
        }
        // A later rule may judge a local target's candidates, too.
        let prepared = target
            .upstream
            .is_none()
            .then(|| attempt.route.prepared(request.params, &attempt.dispatcher.cluster.models()));
        match attempt.infer(target, prepared.as_ref().unwrap_or(request.params), request.payload).await {
            Ok(better) => {
                target.count_response(reason);
                target.count_comparison(decision(&better.0).await == decision(&reply).await);
                source = Source::of_reply(&target.name, reason, &better.0);
                (reply, reservation) = better;
            }
            Err(miss) => {
                target.count_failure();
                tracing::debug!(target = target.name, error = miss.fault.message, "an escalation failed");
            }
        }
    }
    unsure::clean(&mut reply.result.parameters);
    (reply, reservation, source)
}

async fn judge(target: &Target, reply: &InferReply) -> Option<Reason> {
    let rule = target.config.unsure;
    if target.is_for(Reason::Unsure) {
        let (document, parameters) = (document(reply), reply.result.parameters.clone());
        if worker_pool::run(document.len(), move || unsure::is_unsure(&rule, &document, &parameters)).await {
            return Some(Reason::Unsure);
        }
    }
    (rand::random::<f64>() < rule.audit_share).then_some(Reason::Audit)
}

async fn decision(reply: &InferReply) -> String {
    let document = document(reply);
    worker_pool::run(document.len(), move || unsure::decision(&document)).await
}

/// The JSON of a prediction: the one element of the one output.
pub(super) fn document(reply: &InferReply) -> Bytes {
    element(&reply.payload)
}

/// The image or the document of a request for a prediction.
pub(super) fn input(payload: &PayloadBuilder) -> Bytes {
    match &payload.clone().into_chunks()[..] {
        [length, element] if length.len() == size_of::<u32>() => element.clone(),
        [whole] => element(whole),
        chunks => element(&chunks.concat().into()),
    }
}

/// The only element of a BYTES tensor, without its length prefix.
fn element(tensor: &Bytes) -> Bytes {
    tensor.slice(size_of::<u32>().min(tensor.len())..)
}

/// Submits the job that calls `target`, and returns its id.
async fn submit(
    attempt: Attempt<'_>,
    request: PredictRequest<'_>,
    target: &Target,
    reason: Reason,
    reply: &InferReply,
) -> Option<String> {
    let store = attempt.routing.jobs.get().and_then(Weak::upgrade)?;
    let mut stored = stored_request(request);
    let escalation = format!("{} {} {}", reason.name(), target.name, decision(reply).await);
    stored.headers.push((ESCALATION.to_string(), escalation));
    let model = request.params.model.to_string();
    let job = NewJob { owner: request.owner, model, request: stored, ..NewJob::default() };
    let deadline = attempt.deadline.min(Instant::now() + SUBMIT_TIMEOUT);
    // After a timeout the job is still stored, but its id is unknown.
    let submitted =
        timeout_at(deadline, store.submit(job, unix_ms(attempt.routing.clock.now()))).await.ok()?;
    let problem = submitted.as_ref().err().map(|error| format!("its jobs cannot be stored: {error}"));
    if problem.is_some() {
        target.count_failure();
    }
    target.set_problem(problem);
    submitted.ok().map(|job| job.name().to_string())
}

/// The HTTP request for the same prediction.
fn stored_request(PredictRequest { params, payload, egress, .. }: PredictRequest<'_>) -> Request {
    let mut content_type = "application/octet-stream";
    let mut query = Vec::new();
    for (name, value) in &params.parameters {
        match (name.as_str(), value) {
            (Task::CONTENT_TYPE, Parameter::Text(media)) => content_type = media,
            ("top_k" | "threshold" | "heatmap", value) => {
                query.extend(serde_json::to_string(value).map(|value| format!("{name}={value}")));
            }
            _ => {}
        }
    }
    let body = input(payload);
    let mut headers = vec![(header::CONTENT_TYPE.to_string(), content_type.to_owned())];
    headers.extend(egress.stored());
    let target = format!("/v2/models/{}/predict?{}", params.model, query.join("&"));
    Request {
        method: Method::POST.to_string(),
        target: target.trim_end_matches('?').to_owned(),
        headers,
        body,
    }
}
