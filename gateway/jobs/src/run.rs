//! Runs jobs on a dedicated thread, while the cluster has spare sessions.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use http::{HeaderName, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use lineside_brokers::{MODEL_IDENTITY, Models};
use lineside_gateway_core::{
    admission::{auth::Caller, limit::ClientKey},
    cluster::models,
    errors::Rejection,
    gateway::Gateway,
    transport::{body::OutBody, headers},
};
use lineside_jobs::{Answer, Job, Outcome, Owner, Request, Runner, Work};
use lineside_wire::{EngineInfo, ModelInfo, ModelState, TaskInfo};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::watch, time::Instant};

use crate::{auto_route, now, state::Jobs, webhook};

/// The time after a job's start by which the balancer has certainly counted its call.
const BALANCER_LAG: Duration = Duration::from_millis(20);

/// Headers that are not stored with a result, because they concern only one connection or one moment.
const TRANSIENT_HEADERS: [HeaderName; 7] = [
    header::CONNECTION,
    header::CONTENT_LENGTH,
    header::DATE,
    header::TRANSFER_ENCODING,
    headers::REQUEST_ID,
    HeaderName::from_static("ratelimit"),
    HeaderName::from_static("ratelimit-policy"),
];

/// One attempt at a job: its stored request, on behalf of its owner.
pub struct JobRun {
    pub caller: Caller,
    pub timeout: Duration,
    pub request: http::Request<Bytes>,
}

/// Passes a stored request to its route's handler. Dropping the future cancels the request.
pub(crate) type Router = Arc<dyn Fn(JobRun) -> BoxFuture<'static, Response<OutBody>> + Send + Sync>;

/// Runs this gateway's jobs until it leaves the cluster.
pub fn serve(gateway: Arc<Gateway>, jobs: Arc<Jobs>, router: Router) -> LocalBoxFuture<'static, ()> {
    Box::pin(async move {
        let mut keys = gateway.shared.auth.keys_changed.subscribe();
        // Wait for the API keys to load. Until then, no key is known to be valid.
        let is_leaving = tokio::select! {
            known = keys.wait_for(|changes| *changes > 0) => known.is_err(),
            () = gateway.leaving.cancelled() => true,
        };
        if is_leaving {
            return;
        }
        gateway.cluster.in_background();
        if let Some(replicator) = jobs.replicator.get()
            && let Err(error) = replicator.hold().await
        {
            tracing::error!(%error, "jobs that other members took over may also run here: the job store is failing");
        }
        let work = JobRuns {
            gateway: Arc::clone(&gateway),
            jobs: Arc::clone(&jobs),
            router,
            running: Arc::default(),
        };
        let runner = match Runner::new(Arc::clone(&jobs.store), Arc::new(work), jobs.clock.clone()) {
            Ok(runner) => runner,
            Err(error) => {
                return tracing::error!(%error, "jobs are accepted but not run: their thread cannot start");
            }
        };
        let (stop, stopped) = watch::channel(false);
        let drain_timeout = async {
            gateway.leaving.cancelled().await;
            stop.send_replace(true);
            let drain_max = gateway.shared.config().drain_max;
            tokio::time::sleep(drain_max).await;
        };
        let revocations = async {
            loop {
                rank_jobs(&gateway, &jobs).await;
                cancel_revoked(&gateway, &jobs).await;
                if keys.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        let models = ServedModels(&gateway);
        let replication = async { jobs.replicator.wait().await.run().await };
        tokio::select! {
            () = webhook::deliver(&gateway.shared, &jobs) => {}
            () = async { runner.run(stopped).await; jobs.brokers.close().await } => {}
            () = drain_timeout => tracing::warn!("jobs were still running after drain_within: they run again after \
                                                the next start"),
            () = revocations => {}
            () = jobs.brokers.run(&jobs.store, &models, &gateway.leaving) => {}
            () = replication => {}
        }
        if let Some(replicator) = jobs.replicator.get() {
            replicator.finish().await;
        }
    })
}

/// Orders the jobs, also those that wait already, by the present priorities of their owners.
async fn rank_jobs(gateway: &Gateway, jobs: &Jobs) {
    let priorities = Vec::from_iter(gateway.shared.auth.keys.load().accounts().map(|(client, account)| {
        let owner = if let ClientKey::Peer(node) = client {
            Owner::Certificate(node)
        } else {
            Owner::Key(account.id)
        };
        (owner, account.terms().policy.priority)
    }));
    if let Err(error) = jobs.store.set_priorities(priorities).await {
        tracing::warn!(%error, "jobs keep their former order: the job store does not respond");
    }
}

/// Cancels the jobs of clients that are no longer valid.
async fn cancel_revoked(gateway: &Gateway, jobs: &Jobs) {
    let owners = match jobs.store.owners().await {
        Ok(owners) => owners,
        Err(error) => {
            return tracing::warn!(%error, "jobs of revoked keys may still be queued: the job store does not \
                                           respond");
        }
    };
    for owner in owners {
        if gateway.shared.auth.job_owner(owner).is_some() {
            continue;
        }
        match jobs.store.cancel_all(owner, now()).await {
            Ok(count) => {
                tracing::info!(count, "cancelled the jobs of a key or certificate that is no longer valid");
            }
            Err(error) => {
                tracing::warn!(%error, "jobs of a revoked key are still queued: the job store does not \
                                        respond");
            }
        }
    }
}

/// The models as folders and brokers see them.
struct ServedModels<'a>(&'a Gateway);

impl ServedModels<'_> {
    fn with<T>(&self, model: &str, read: impl FnOnce(&ModelInfo) -> Option<T>) -> Option<T> {
        let listed = self.0.models_for(model);
        models::find(&listed, model, None).ok().filter(|served| models::takes_requests(served)).and_then(read)
    }
}

impl Models for ServedModels<'_> {
    fn takes_text(&self, model: &str) -> bool {
        auto_route::takes_text(&self.0.models_for(model), model)
    }

    fn version(&self, model: &str) -> Option<String> {
        self.with(model, |served| Some(served.version.to_string()))
    }

    fn identity(&self, model: &str) -> Option<String> {
        // The model list lags behind the nodes: a version that it shows as loading may already serve.
        let is_loading =
            |listed: &ModelInfo| listed.name.as_str() == model && listed.state == ModelState::Loading;
        if self.0.models_for(model).iter().any(is_loading) {
            return None;
        }
        self.with(model, |served| {
            // A pipeline's step models can change while it does not, and an upstream's files are unknown.
            let engine = served
                .engine
                .as_ref()
                .filter(|engine| engine.provider != EngineInfo::PIPELINE && !engine.sha256.is_empty())?;
            // The model list may omit a task's details, or truncate a long value.
            let is_complete = |task: &TaskInfo| {
                task.output.is_some() && !task.settings.iter().any(|setting| setting.value.ends_with("..."))
            };
            engine.tasks.iter().all(is_complete).then_some(())?;
            let parts = (&served.version, &served.inputs, &served.outputs, &engine.sha256, &engine.tasks);
            Some(URL_SAFE_NO_PAD.encode(digest(&SHA256, &serde_json::to_vec(&parts).ok()?)))
        })
    }
}

/// Runs jobs through the gateway's own routes.
struct JobRuns {
    gateway: Arc<Gateway>,
    jobs: Arc<Jobs>,
    router: Router,
    running: Arc<RunningJobs>,
}

/// The start time of each running job, and the bit mask of its model's nodes.
#[derive(Default)]
struct RunningJobs {
    next_number: AtomicU64,
    starts: Mutex<BTreeMap<u64, (Instant, u64)>>,
}

/// Counts a job as running until it is dropped.
struct RunGuard(Arc<RunningJobs>, u64);

impl RunningJobs {
    fn begin(self: &Arc<Self>, nodes: u64) -> RunGuard {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.starts().insert(number, (Instant::now(), nodes));
        RunGuard(Arc::clone(self), number)
    }

    fn starts(&self) -> MutexGuard<'_, BTreeMap<u64, (Instant, u64)>> {
        self.starts.lock()
    }

    /// Returns how many running jobs the balancer may not have counted yet on these nodes. Models without nodes compete
    /// for their upstreams.
    fn uncounted(&self, nodes: u64) -> usize {
        let now = Instant::now();
        let competes = |other: u64| other == nodes || other & nodes != 0;
        self.starts()
            .values()
            .filter(|(since, other)| now < *since + BALANCER_LAG && competes(*other))
            .count()
    }
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        self.0.starts().remove(&self.1);
    }
}

impl Work for JobRuns {
    fn room(&self, model: &str) -> usize {
        let sessions = self.gateway.cluster.sessions(model);
        let spare = sessions.spare().max(self.gateway.shared.routing.capacity(&*self.gateway.cluster, model));
        spare.saturating_sub(self.running.uncounted(sessions.nodes))
    }

    fn nodes(&self, model: &str) -> u64 {
        self.gateway.cluster.sessions(model).nodes
    }

    fn run(&self, job: &Job, request: Request) -> BoxFuture<'static, Outcome> {
        let run = self.running.begin(self.nodes(&job.model));
        let gateway = Arc::clone(&self.gateway);
        let jobs = Arc::clone(&self.jobs);
        let router = Arc::clone(&self.router);
        let (owner, model, version) = (job.owner, job.model.clone(), job.version.clone());
        Box::pin(async move {
            let _run = run;
            let Some(caller) = gateway.shared.auth.job_owner(owner) else {
                cancel_revoked(&gateway, &jobs).await;
                return Outcome::Crowded { retry_after: None };
            };
            let timeout = jobs.config.load().run_max;
            let identity = || ServedModels(&gateway).identity(&model);
            let before = identity();
            let attempt = async {
                let response = match auto_route::resolve(&gateway, &model, version.as_deref(), request).await
                {
                    Ok(request) => router(JobRun { caller, timeout, request: http_request(request)? }).await,
                    Err(fault) => Rejection::from(fault)
                        .into_response(headers::new_request_id().to_str().unwrap_or_default()),
                };
                into_stored(response).await
            };
            match attempt.await {
                Ok(mut answer) => {
                    // If the model changed meanwhile, it is unknown which one ran, so no identity is recorded.
                    let ran = before.filter(|before| identity().as_ref() == Some(before));
                    answer.headers.extend(ran.map(|ran| (MODEL_IDENTITY.to_owned(), ran)));
                    outcome(answer)
                }
                // A retry may not hit the same error.
                Err(error) => Outcome::Unlucky { answer: internal_error(&error), retry_after: None },
            }
        })
    }
}

fn http_request(request: Request) -> Result<http::Request<Bytes>, String> {
    let Request { method, target, headers, body } = request;
    let mut builder = http::Request::builder().method(method.as_str()).uri(target);
    for (name, value) in headers {
        builder = builder.header(name, value.into_bytes());
    }
    builder.body(body).map_err(|error| error.to_string())
}

/// The response for a bug in the gateway.
pub(super) fn internal_error(reason: &str) -> Answer {
    Answer { status: 500, headers: Vec::new(), body: serde_json::json!({"error": reason}).to_string().into() }
}

/// Classifies a response as the outcome of its job's attempt.
fn outcome(answer: Answer) -> Outcome {
    let retry_after = answer.headers.iter().find(|(name, _)| header::RETRY_AFTER == **name);
    let retry_after = retry_after.and_then(|(_, seconds)| seconds.parse().ok()).map(Duration::from_secs);
    match StatusCode::from_u16(answer.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR) {
        status if status.is_success() => Outcome::Answered(answer),
        // The gateway uses these statuses only if nothing has run.
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => Outcome::Crowded { retry_after },
        StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT | StatusCode::REQUEST_TIMEOUT => {
            Outcome::Unlucky { answer, retry_after }
        }
        _ => Outcome::Refused(answer),
    }
}

/// Reads a response to its end, and converts it to its stored form.
pub(super) async fn into_stored(response: Response<OutBody>) -> Result<Answer, String> {
    let (head, mut pieces) = response.into_parts();
    // Copy the data, so that each frame releases its share of the memory budget.
    let mut body = Vec::with_capacity(usize::try_from(pieces.size_hint().lower()).unwrap_or_default());
    while let Some(frame) = pieces.frame().await {
        body.extend_from_slice(&frame.map_err(|error| error.to_string())?.into_data().unwrap_or_default());
    }
    let kept = head.headers.iter().filter(|(name, _)| !TRANSIENT_HEADERS.contains(name));
    let headers = kept.filter_map(|(name, value)| {
        Some((name.to_string(), str::from_utf8(value.as_bytes()).ok()?.to_owned()))
    });
    Ok(Answer { status: head.status.as_u16(), headers: headers.collect(), body: body.into() })
}
