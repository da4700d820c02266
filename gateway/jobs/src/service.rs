//! The job service: one typed entry point for HTTP, JSON-RPC, event streams and other gateways.

pub(crate) mod brokers;
pub mod feed;
pub(crate) mod idempotency;
pub mod remote;
pub(crate) mod replicas;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use lineside_gateway_api::openai;
use lineside_gateway_core::{
    admission::{
        auth::{Caller, Permission},
        egress::Egress,
    },
    cluster::Cluster,
    errors::Rejection,
    gateway::{Gateway, shared::Shared},
    transport::{base_url::BaseUrl, response::HttpResponse},
};
use lineside_jobs::{Job, JobId, Owner, Page, Position, Status};
use lineside_wire::NodeId;
use tokio::time::Instant;

use crate::{
    batch::{batches, files},
    document::{JobDocument, Predictions, revision, status},
    errors::{gone, rejection},
    now,
    request::{JobFilter, JobRequest, Watch},
    run,
    state::Jobs,
    submit,
};
use remote::Lists;

/// The jobs of the whole cluster, as one caller may see them.
#[derive(Clone)]
pub struct JobService {
    pub(super) gateway: Arc<Gateway>,
    /// `None` on a gateway that accepts no jobs. It still forwards requests about other gateways' jobs.
    pub(super) jobs: Option<Arc<Jobs>>,
    pub(super) caller: Caller,
    /// Whether another gateway forwarded the request. Only local jobs are then served, which prevents forwarding loops.
    pub(super) is_forwarded: bool,
    /// The URL at which the caller reaches this gateway. It is applied last, just before a document is sent.
    pub(super) base: BaseUrl,
}

impl JobService {
    /// Binds the service to a caller that has been authenticated and charged against its rate limit.
    pub fn new(gateway: &Arc<Gateway>, jobs: Option<&Arc<Jobs>>, caller: &Caller) -> Self {
        Self {
            gateway: Arc::clone(gateway),
            jobs: jobs.cloned(),
            caller: caller.clone(),
            is_forwarded: false,
            base: BaseUrl::default(),
        }
    }

    /// Returns the service for a caller behind a proxy's path prefix.
    #[must_use]
    pub fn under(self, base: BaseUrl) -> Self {
        Self { base, ..self }
    }

    /// Handles a request locally, or forwards it to the gateway that stores the job.
    pub(super) async fn call(&self, request: JobRequest) -> Result<HttpResponse, Rejection> {
        // Check on every call, because a stream can outlive the API key that opened it.
        self.shared().auth.may(&self.caller, Permission::Infer, None)?;
        if let Some(id) = request.id().filter(|id| Some(id.member) != self.own() && !self.is_forwarded) {
            return match remote::forward(self, id.member, &request).await {
                Err(offline_error) => match replicas::handle(self, &request, id, offline_error).await {
                    Err(offline_error) => {
                        remote::forward_to_replacement(self, &request, id.member).await.ok_or(offline_error)
                    }
                    result => result,
                },
                result => result,
            };
        }
        match request {
            JobRequest::List(filter) => self.list(filter).await,
            JobRequest::ListDocuments { kind, count, after, cursor } => {
                files::list(self, kind, count, after, cursor).await
            }
            JobRequest::Get(id, _)
            | JobRequest::Output(id)
            | JobRequest::Cancel(id)
            | JobRequest::Retry(id) => self.call_local(&request, id).await,
            JobRequest::Changes(after) => feed::local_changes(self, after).await,
            JobRequest::GetFile(file) => files::get(self, file).await,
            JobRequest::FileContent(file, cursor) => files::content(self, file, cursor).await,
            JobRequest::DeleteFile(file) => files::delete(self, file).await,
            JobRequest::GetBatch(id) => batches::get(self, id, false).await,
            JobRequest::CancelBatch(id) => batches::get(self, id, true).await,
        }
    }

    /// Like [`Self::call`], but buffers the whole response, in the form in which another gateway would send it.
    ///
    /// The future is boxed because it is recursive: handling one request may need another.
    pub(super) fn fetch(&self, request: JobRequest) -> BoxFuture<'_, lineside_jobs::Answer> {
        Box::pin(async { buffer_response(self.call(request).await).await })
    }

    /// Returns this gateway's name, if it stores jobs.
    pub(super) fn own_name(&self) -> String {
        let own = self.cluster().members().members.into_iter().find(|row| Some(row.node) == self.own());
        own.map(|row| row.name).unwrap_or_default()
    }

    /// Returns the local jobs, or a rejection if this gateway accepts none.
    pub(super) fn local(&self) -> Result<&Arc<Jobs>, Rejection> {
        self.jobs.as_ref().ok_or_else(|| {
            let text = "this gateway accepts no jobs (jobs.enabled): try another gateway";
            Rejection::new(StatusCode::NOT_IMPLEMENTED, "JOBS_OFF", text)
        })
    }

    /// Returns this member's id, if it stores jobs.
    pub(super) fn own(&self) -> Option<NodeId> {
        self.jobs.as_ref().map(|jobs| jobs.member)
    }

    /// Returns the owner to which lists are limited; `None` for an operator.
    pub(super) fn visible_owner(&self) -> Option<Owner> {
        (!self.caller.is_operator()).then(|| self.caller.owner())
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.gateway.shared
    }

    pub(super) fn cluster(&self) -> &dyn Cluster {
        &*self.gateway.cluster
    }

    /// Handles a request about one job that is stored locally under this id.
    pub(super) async fn call_local(
        &self,
        request: &JobRequest,
        id: JobId,
    ) -> Result<HttpResponse, Rejection> {
        let jobs = self.local()?;
        let mut job = find(self, jobs, id).await?;
        let changed = match request {
            JobRequest::Output(_) => {
                let answer = self.answer(jobs, &mut job).await?;
                return output(self, &job, answer);
            }
            JobRequest::Cancel(_) => {
                // Another member may have taken the job over while this one was offline, and must then cancel it. If
                // that member is offline too, it learns of the cancellation later.
                if let Some(replicator) = jobs.replicator.get()
                    && let Some(holder) = replicator.holder(&job).await
                    && let Ok(response) = remote::forward(self, holder, request).await
                {
                    return Ok(response);
                }
                jobs.store.cancel(job.id, now()).await
            }
            JobRequest::Retry(_) => {
                if self.caller.asks_local_only() {
                    check_local_only(jobs, job.id).await?;
                }
                jobs.store.retry(job.id, now()).await
            }
            JobRequest::Get(_, Some(Watch { revision: seen, timeout })) => {
                jobs.wait(job.id, Instant::now() + *timeout, |job| revision(job) != *seen).await
            }
            _ => Ok(Some(job)),
        };
        let mut job = changed.map_err(rejection)?.ok_or_else(gone)?;
        let answer = match job.status {
            Status::Succeeded => self.answer(jobs, &mut job).await?,
            _ => None,
        };
        document(self, &job, answer.as_ref())
    }

    /// Returns a job's response. An operator who looks at another client's is not its reader.
    async fn answer(&self, jobs: &Jobs, job: &mut Job) -> Result<Option<lineside_jobs::Answer>, Rejection> {
        let is_reader = !self.caller.is_operator() || self.caller.owner() == job.owner;
        if is_reader { jobs.deliver(job).await } else { jobs.store.answer(job.id).await }.map_err(rejection)
    }

    /// Lists the jobs of all gateways that respond.
    async fn list(&self, filter: JobFilter) -> Result<HttpResponse, Rejection> {
        let count = filter.count();
        let Lists { mut found, missing, mut brokers, mut webhooks, mut engines } =
            remote::lists(self, &JobRequest::List(filter.clone())).await;
        if let Some(jobs) = &self.jobs {
            brokers.extend(brokers::local_rows(self, jobs));
            webhooks.extend(brokers::local_webhook_rows(self, jobs));
            engines.extend(replicas::local_row(self, jobs));
            let (owner, only) = (self.visible_owner(), filter.states());
            let own = match filter.key.clone() {
                Some(key) => Vec::from_iter(
                    idempotency::find_here(jobs, self.caller.owner(), key, filter.fingerprint).await?,
                ),
                None => {
                    let page = Page { owner, behind: filter.cursor, only, count, batch: None };
                    jobs.store.list(page).await.map_err(rejection)?
                }
            };
            let row = |job: &Job| (Position::of(job), JobDocument::of(job, None).json());
            found.extend(own.iter().map(row));
        }
        found.sort_by_key(|(position, _)| std::cmp::Reverse(*position));
        replicas::deduplicate(&mut found);
        let next = found
            .get(count as usize - 1)
            .filter(|_| filter.key.is_none())
            .map(|(last, _)| filter.next_url(*last));
        found.truncate(count as usize);
        let results = found.into_iter().map(|(_, job)| job).collect();
        let list = Predictions { previous: None, next, results, missing, engines, brokers, webhooks };
        Ok(HttpResponse { compress: true, ..HttpResponse::json(StatusCode::OK, &list) })
    }
}

/// Checks that a stored job is local-only. A retry runs the stored request unchanged, so it cannot add the mark.
async fn check_local_only(jobs: &Jobs, id: JobId) -> Result<(), Rejection> {
    let Some(stored) = jobs.store.request(id).await.map_err(rejection)? else { return Ok(()) };
    let mut marks = Egress::default().forbid(true).stored();
    if marks.all(|mark| stored.headers.contains(&mark)) {
        return Ok(());
    }
    Err(Rejection::bad_request("local_only cannot be added to a job that lacks it: submit a new job with it"))
}

/// Reads a response into memory. An error is encoded in OpenAI's format, as on every route under `/v1`.
pub(super) async fn buffer_response(outcome: Result<HttpResponse, Rejection>) -> lineside_jobs::Answer {
    let response = outcome.map_or_else(
        |rejection| {
            let body = openai::error_body(&rejection);
            rejection.with_body(body)
        },
        |response| response.into_response(HeaderMap::new()),
    );
    run::into_stored(response).await.unwrap_or_else(|error| run::internal_error(&error))
}

/// Returns a job's document as a response.
pub(super) fn document(
    service: &JobService,
    job: &Job,
    answer: Option<&lineside_jobs::Answer>,
) -> Result<HttpResponse, Rejection> {
    let document = JobDocument::of(job, answer).json().get().to_owned();
    let reservation = service.shared().bodies.reserve(document.len())?;
    let response = HttpResponse::text(StatusCode::OK, "application/json", document).holding(reservation);
    Ok(HttpResponse { compress: true, ..response })
}

/// Returns the response that a synchronous request would have got, or 202 if the job has not finished.
pub(super) fn output(
    service: &JobService,
    job: &Job,
    answer: Option<lineside_jobs::Answer>,
) -> Result<HttpResponse, Rejection> {
    if !job.status.is_final() {
        return Ok(submit::accepted_response(job));
    }
    if let Some(answer) = answer {
        return stored_response(service.shared(), answer);
    }
    let reason = job.attempts.last().map_or("its owner cancelled it", |last| last.reason.as_str());
    let text = format!("this job has no response, it is {}: {reason}", status(job.status));
    Err(Rejection::new(StatusCode::CONFLICT, "JOB_HAS_NO_ANSWER", text))
}

/// Converts a stored response into an HTTP response.
pub(super) fn stored_response(
    shared: &Arc<Shared>,
    answer: lineside_jobs::Answer,
) -> Result<HttpResponse, Rejection> {
    let lineside_jobs::Answer { status, headers, body } = answer;
    let reservation = shared.bodies.reserve(body.len())?;
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let headers = headers.into_iter().filter(|(name, _)| name != lineside_brokers::MODEL_IDENTITY);
    let headers = headers.filter_map(|(name, value)| {
        Some((HeaderName::try_from(name).ok()?, HeaderValue::try_from(value.into_bytes()).ok()?))
    });
    let headers = headers.collect();
    Ok(HttpResponse { headers, compress: true, ..HttpResponse::text(status, "", body).holding(reservation) })
}

/// Returns the job, if the caller may see it.
async fn find(service: &JobService, jobs: &Jobs, id: JobId) -> Result<Job, Rejection> {
    let id = match jobs.replicator.get() {
        // This member may have taken over another member's job.
        Some(replicator) if id.member != jobs.member => {
            replicator.here(id).await.map_err(rejection)?.ok_or_else(gone)?
        }
        _ => id,
    };
    let job = jobs.store.get(id).await.map_err(rejection)?;
    job.filter(|job| service.caller.sees(job.owner)).ok_or_else(gone)
}
