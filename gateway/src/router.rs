//! The life cycle of an HTTP request: validation, admission, dispatch, response and metrics.

mod record;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use http::{HeaderValue, Request, Response, StatusCode, Version, header, request::Parts};
use hyper::body::{Body as _, Incoming};
use lineside_gateway_api::{fields, infer, ollama, openai, predict, rerank, rest, tokenize};
use lineside_gateway_core::{
    admission::{
        auth::{Caller, Origin, Permission},
        egress::mark,
        limit::{Allowances, Cost},
    },
    cluster::Change,
    endpoints::{
        Endpoint, JobAction, NO_ROUTE, Operation, RerankApi, Route,
        health::{self, ProbeQuery},
    },
    errors::{Rejection, shown_name},
    gateway::Gateway,
    inference::IgnoredFields,
    request_context::{RequestContext, RequestState},
    routing::register_upstreams,
    telemetry::{metrics, recent::ClientIds, trace::RequestSpan},
    transport::{
        body::{self, InBody, OutBody},
        compression, explain,
        headers::{self, OptionalHeaders as _},
        host,
        response::HttpResponse,
        upload::UploadTimes,
    },
};
use lineside_gateway_grpc as grpc;
use lineside_gateway_jobs as jobs;
use lineside_gateway_jobs::run::JobRun;
use lineside_gateway_rpc::{
    commissioning, dependents, manage, methods, records, services::Shard, socket, stations,
};
use lineside_wire::{FaultCode, time::unix_seconds, wall_clock};
use prometheus_client::metrics::{counter::ConstCounter, gauge::ConstGauge};
use tokio::time::Instant;
use tracing::Instrument;

use crate::{
    conn_guard::{ConnGuard, framing},
    openapi,
    origin::{self, cors},
    web_ui,
};

/// A request in progress. It is dropped unfinished if its client disconnects.
struct Exchange<'a> {
    shard: &'a Arc<Shard>,
    source: Source<'a>,
    state: RequestState,
    /// Set at authentication, even if the key is rejected. `None` on routes that bypass admission.
    caller: Option<Caller>,
    ids: ClientIds,
    /// Whether the router counts the request for its API key.
    counts_for_key: bool,
    route: &'static str,
    /// Whether the route can run a model, which makes the request eligible for the list of recent requests.
    may_infer: bool,
    /// The request's span in its caller's trace.
    span: Option<RequestSpan>,
    /// Whether the client requested the flight record.
    explains: bool,
    /// Whether errors use OpenAI's format.
    as_openai: bool,
    /// Whether errors include the field that TEI's clients read.
    as_tei: bool,
    /// The origin of a page that may read the response.
    allowed_origin: Option<HeaderValue>,
    /// Whether the connection is HTTP/1.x. HTTP/2 has no `Connection: close`.
    is_http1: bool,
    finished: bool,
}

/// Where a request comes from.
#[derive(Clone, Copy)]
enum Source<'a> {
    Connection(&'a ConnGuard),
    /// The job store. The caller was authenticated and charged when it submitted the job.
    Job {
        caller: &'a Caller,
        timeout: Duration,
    },
}

/// Serves one request. Dropping the future cancels its calls to the cluster.
pub(crate) async fn respond(
    shard: &Arc<Shard>,
    guard: &ConnGuard,
    origin: &Origin,
    mut request: Request<Incoming>,
) -> Response<OutBody> {
    host::set_from_uri(&mut request);
    if grpc::is_grpc(request.headers()) {
        // gRPC over HTTP/1.1 is rejected without reading the body.
        let closes = request.version() < Version::HTTP_2;
        let response = grpc::answer(&shard.gateway, origin, request).await;
        guard.end(closes);
        return response;
    }
    let (mut head, body) = request.into_parts();
    exchange(shard, Source::Connection(guard), origin, &mut head, InBody::Incoming(body)).await
}

/// Runs the stored request of a job through its route.
pub(crate) async fn run_job(
    shard: Arc<Shard>,
    JobRun { caller, timeout, request }: JobRun,
) -> Response<OutBody> {
    let origin = Origin { address: caller.address, certificate: None };
    let source = Source::Job { caller: &caller, timeout };
    let (mut head, body) = request.into_parts();
    Box::pin(exchange(&shard, source, &origin, &mut head, InBody::Stored(body))).await
}

async fn exchange(
    shard: &Arc<Shard>,
    source: Source<'_>,
    origin: &Origin,
    head: &mut Parts,
    mut body: InBody,
) -> Response<OutBody> {
    let is_safe = head.method.is_safe();
    let path = head.uri.path().to_owned();
    let mut exchange = Exchange::new(shard, source, head, &body);
    let span = tracing::debug_span!("request", id = ?exchange.state.id, path);
    let outcome = match exchange.serve(head, &path, &mut body, origin).instrument(span).await {
        // Work for a model that may still appear is worth a retry. Read-only requests get the current state.
        Err(rejection) if !is_safe => Err(rejection.known_so_far(&*shard.cluster)),
        outcome => outcome,
    };
    if !exchange.state.body_read && !exchange.state.broken {
        exchange.state.body_read = body::skim(&mut body).await;
    }
    exchange.count(&outcome, head);
    exchange.finish(outcome, head)
}

impl<'a> Exchange<'a> {
    fn new(shard: &'a Arc<Shard>, source: Source<'a>, head: &Parts, body: &InBody) -> Self {
        let (id, replaced_id) = headers::request_ids(&head.headers);
        Self {
            shard,
            source,
            state: RequestState {
                id,
                arrived: Instant::now(),
                model: OnceLock::new(),
                load_time: OnceLock::new(),
                left: Allowances::default(),
                body_read: body.is_end_stream(),
                broken: false,
                is_local_only: false,
                ignored: IgnoredFields::default(),
            },
            caller: None,
            ids: ClientIds::new(replaced_id),
            // A job was counted when it was submitted.
            counts_for_key: matches!(source, Source::Connection(_)),
            route: NO_ROUTE,
            may_infer: false,
            span: None,
            explains: explain::is_asked(&head.headers, &head.uri),
            as_openai: openai::is_ours(head.uri.path()),
            as_tei: false,
            allowed_origin: None,
            is_http1: head.version < Version::HTTP_2,
            finished: false,
        }
    }

    async fn serve(
        &mut self,
        head: &mut Parts,
        path: &str,
        body: &mut InBody,
        origin: &Origin,
    ) -> Result<HttpResponse, Rejection> {
        let shard = self.shard;
        let shared = &shard.shared;
        if let Source::Connection(guard) = self.source {
            if let Some(page) = head.headers.first(&header::ORIGIN) {
                self.allowed_origin = cors::allowed_origin(page, &shared.config().allowed_origins);
            }
            framing::check(head, guard).inspect_err(|_| self.state.broken = true)?;
            // Before authentication, since browsers send no API key with a preflight.
            if let Some(preflight) = self.allowed_origin.as_ref().and_then(|_| cors::preflight(head)) {
                return Ok(preflight);
            }
        }
        let mut route = Route::find(&head.method, path)?;
        let operation = route.operation;
        self.route = operation.label;
        self.may_infer = operation.works;
        self.as_tei = operation.endpoint == Endpoint::Rerank(RerankApi::Tei);
        if operation.works {
            if let Some(model) = route.model() {
                self.state.model = OnceLock::from(shown_name(model));
            }
            let mut traceparent = headers::traceparent(&head.headers);
            self.ids.set_trace(traceparent.as_deref());
            self.span = shared.tracer.trace_request(&mut traceparent);
            if self.span.is_some() {
                headers::set_traceparent(&mut head.headers, traceparent);
            }
        }
        if operation.is_free {
            self.counts_for_key = false;
            if operation.endpoint == Endpoint::Ready
                && ProbeQuery::of(head.uri.query()).is_for_virtual_ip
                && let Some(stations) = shard.services.stations()
            {
                stations.before_virtual_ip_check().await;
            }
            if operation.endpoint == Endpoint::Metrics
                && let Some(management) = shard.cluster.management()
            {
                Box::pin(shard.services.machines.refresh(management)).await;
            }
            return Ok(serve_exempt(shard, operation, head, &self.state.id));
        }
        let config = shared.config();
        if operation.verb.acts() {
            origin::check(head, &config.allowed_origins)
                .map_err(|cause| cause.report(head, shared.now_ms()))?;
        }
        let (caller, is_model_paid) =
            admit(shard, self.source, origin, head, &route, &mut self.caller, &mut self.state.left)?;
        let job_timeout = match self.source {
            Source::Job { timeout, .. } => Some(timeout),
            Source::Connection(_) => None,
        };
        if let Some(query) = head.uri.query().filter(|_| operation.runs_model()) {
            self.state.ignored = fields::read_query(&mut route, query)?;
        }
        let accepts = config.compression.then(|| compression::accepted(&head.headers));
        let mut ctx = RequestContext {
            timeout: headers::timeout(&head.headers, config.deadline_max)?,
            gateway: &shard.gateway,
            state: &mut self.state,
            head,
            body,
            origin,
            caller,
            job_timeout,
            is_model_paid,
        };
        drop(config);
        let response = match jobs::later(&ctx, shard.services.jobs(), operation) {
            Some(later) => later.submit(&mut ctx, route.target.as_ref()).await?,
            None => {
                // JSON-RPC counts each of its calls.
                self.counts_for_key &= !matches!(operation.endpoint, Endpoint::Rpc);
                handle(shard, ctx, route, &mut self.ids.body).await?
            }
        };
        Ok(match accepts {
            Some(accepts) => compression::pack(response, accepts, &shared.bodies),
            None => response,
        })
    }

    /// Builds the final response with the common headers, and marks the request as finished.
    fn finish(&mut self, outcome: Result<HttpResponse, Rejection>, head: &mut Parts) -> Response<OutBody> {
        let reused = std::mem::take(&mut head.headers);
        self.finished = true;
        let (flight, mut response) = match outcome {
            Ok(response) => {
                (self.explains.then(|| response.flight.clone()).flatten(), response.into_response(reused))
            }
            Err(rejection) => (rejection.flight(), self.error_response(rejection)),
        };
        let headers = response.headers_mut();
        if !self.state.left.is_empty() {
            self.state.left.write(headers, self.shard.shared.config().x_ratelimit);
        }
        if let Some(names) = self.state.ignored.header() {
            headers.append(IgnoredFields::HEADER, names);
        }
        if let Some(origin) = self.allowed_origin.take() {
            cors::allow(headers, origin);
        }
        let closes = self.state.broken || !self.state.body_read;
        if closes && self.is_http1 {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        if self.explains {
            explain::write(
                headers,
                self.state.id.to_str().unwrap_or_default(),
                flight.as_ref(),
                head.extensions.get::<UploadTimes>().map(|upload| upload.duration).unwrap_or_default(),
                self.state.arrived.elapsed(),
            );
        }
        headers
            .insert(headers::REQUEST_ID, std::mem::replace(&mut self.state.id, HeaderValue::from_static("")));
        if let Source::Connection(guard) = self.source {
            guard.end(closes);
        }
        response
    }

    fn error_response(&self, rejection: Rejection) -> Response<OutBody> {
        let request_id = self.state.id.to_str().unwrap_or_default();
        let route = self.route;
        let code = rejection.name();
        let reason = rejection.message();
        // Only internal errors need an operator's attention.
        if rejection.name() == FaultCode::Internal.name() {
            tracing::error!(request_id, route, code, reason, "internal error");
        } else {
            tracing::debug!(request_id, route, code, reason, "a request was rejected");
        }
        if self.as_openai {
            let body = openai::error_body(&rejection);
            return rejection.with_body(body);
        }
        if self.as_tei {
            let body = rerank::tei_error_body(&rejection, request_id);
            return rejection.with_body(body);
        }
        rejection.into_response(request_id)
    }
}

/// Authenticates a request, charges it to the rate limits, and checks its permission. Returns its caller, and whether
/// the model in its path has been charged. `known` gets the caller and `left` its quotas, even if it is rejected.
#[inline]
fn admit<'c>(
    Gateway { cluster, shared, .. }: &Gateway,
    source: Source<'_>,
    origin: &Origin,
    head: &Parts,
    route: &Route<'_>,
    known: &'c mut Option<Caller>,
    left: &mut Allowances,
) -> Result<(&'c Caller, bool), Rejection> {
    let operation = route.operation;
    let caller = match source {
        Source::Job { caller, .. } => caller.clone().with_stored(&head.headers),
        Source::Connection(_) if operation.is_public => shared.auth.anybody(origin, &head.headers),
        Source::Connection(_) => {
            let unknown = |_: &Rejection| *known = Some(shared.auth.anybody(origin, &head.headers));
            let caller = shared.auth.caller(origin, &head.headers);
            caller
                .and_then(|caller| shared.auth.check_query(caller, head.uri.query()))
                .inspect_err(unknown)?
        }
    };
    let caller = &*known.insert(match head.uri.query() {
        Some(query) => caller.local_only(mark::in_query(query)),
        None => caller,
    });
    let permitted = match operation.permission.filter(|_| !operation.checks_itself) {
        Some(permission) => shared.auth.may(caller, permission, route.model()),
        None => Ok(()),
    };
    // Only authorised inferences count against a model's rate limit.
    let model =
        route.model().filter(|_| operation.permission == Some(Permission::Infer) && permitted.is_ok());
    let is_lookup = matches!(
        operation.endpoint,
        Endpoint::ModelMetadata | Endpoint::Jobs(JobAction::Get) | Endpoint::Rpc
    ) && head.headers.contains_key(headers::LOOKUP);
    if operation.is_charged() && !(is_lookup && shared.limits.charge_lookup(caller)) {
        shared.charge(&**cluster, caller, Cost { model, ..Cost::ONE }, left)?;
    } else {
        shared.limits.report(caller, left);
    }
    permitted?;
    Ok((caller, model.is_some()))
}

/// Calls the route's handler. All return boxed futures except `infer::answer`, where an allocation matters (see
/// ARCHITECTURE.md). `body_id` gets the `id` of an inference's body.
async fn handle(
    shard: &Arc<Shard>,
    mut ctx: RequestContext<'_>,
    Route { operation, target }: Route<'_>,
    body_id: &mut Option<String>,
) -> Result<HttpResponse, Rejection> {
    let names_model = target.is_some();
    let target = &target.unwrap_or_default();
    match operation.endpoint {
        Endpoint::Infer => infer::answer(ctx, target, body_id).await,
        Endpoint::Rpc => methods::answer(shard, &mut ctx).await,
        Endpoint::RpcSocket => socket::upgrade(shard, &mut ctx),
        Endpoint::ServerMetadata => Ok(rest::server()),
        Endpoint::Models => Ok(rest::models(&ctx)),
        Endpoint::ModelMetadata => rest::model(&ctx, target).await,
        Endpoint::ModelReady => rest::model_ready(&ctx, target),
        Endpoint::ModelConfig => rest::model_config(&ctx, target).await,
        Endpoint::Statistics => rest::statistics(&ctx, names_model.then_some(target)).await,
        Endpoint::Predict => predict::answer(&mut ctx, target).await,
        Endpoint::Generate => infer::generate(&mut ctx, target, false, body_id).await,
        Endpoint::GenerateStream => infer::generate(&mut ctx, target, true, body_id).await,
        Endpoint::RepositoryIndex => rest::repository_index(&mut ctx).await,
        Endpoint::RepositoryLoad => rest::repository_change(&mut ctx, Change::Load, &target.model).await,
        Endpoint::RepositoryUnload => {
            let response = rest::repository_change(&mut ctx, Change::Unload, &target.model).await?;
            Ok(Box::pin(dependents::warn(shard, ctx.caller, &target.model, response)).await)
        }
        Endpoint::RepositoryPush => {
            let response = rest::repository_push(&mut ctx, target).await?;
            Ok(Box::pin(dependents::warn(shard, ctx.caller, &target.model, response)).await)
        }
        Endpoint::Logging => rest::logging(&mut ctx).await,
        Endpoint::SharedMemory(action) => rest::shared_memory(&mut ctx, action).await,
        Endpoint::OpenAiModels => openai::models(&ctx),
        Endpoint::OpenAiModel => openai::model(&ctx, &target.model),
        Endpoint::Embeddings => openai::embeddings(&mut ctx).await,
        Endpoint::Rerank(api) => rerank::answer(&mut ctx, api).await,
        Endpoint::ChatCompletions => openai::chat(&mut ctx).await,
        Endpoint::Completions => openai::complete(&mut ctx).await,
        Endpoint::Tokenize => tokenize::answer(&mut ctx).await,
        Endpoint::Responses => openai::respond(&mut ctx).await,
        Endpoint::Ollama(action) => ollama::answer(&mut ctx, action).await,
        Endpoint::Jobs(action) => {
            let service = shard.job_service(ctx.caller);
            jobs::answer(&mut ctx, service, action, names_model.then_some(target)).await
        }
        Endpoint::Stations => stations::answer_list(shard, &mut ctx).await,
        Endpoint::StationImage => stations::answer_image(shard, &mut ctx).await,
        Endpoint::StationTrigger => stations::answer_trigger(shard, &mut ctx).await,
        Endpoint::StationSwitch => stations::answer_switch(shard, &mut ctx).await,
        Endpoint::Commissioning(action) => commissioning::answer(shard, &mut ctx, action).await,
        Endpoint::Login => manage::login::answer(&mut ctx).await,
        Endpoint::Records(action) => {
            let service = shard.record_service(ctx.caller);
            records::answer(&mut ctx, service, action).await
        }
        Endpoint::OpenApi => openapi::document(&ctx),
        Endpoint::Docs => Ok(openapi::page()),
        Endpoint::Page => web_ui::file(ctx.head),
        Endpoint::Live | Endpoint::Ready | Endpoint::Health | Endpoint::Metrics => {
            Ok(serve_exempt(shard, operation, ctx.head, &ctx.state.id))
        }
    }
}

/// Serves the health and metrics routes, which bypass authentication and limits.
fn serve_exempt(shard: &Shard, operation: &Operation, head: &Parts, id: &HeaderValue) -> HttpResponse {
    let query = head.uri.query();
    match operation.endpoint {
        Endpoint::Metrics => {
            let members = shard.cluster.members();
            let diagnostics = shard.cluster.diagnostics(members.clone(), shard.shared.now_ms() / 1000);
            let models = shard.cluster.models();
            let web = shard.shared.tls.as_ref().map(|tls| tls.left(shard.shared.clock.now()));
            let tries = (shard.cluster.tries(), shard.cluster.panic());
            let own = (shard.cluster.membership(), shard.cluster.trust());
            let mut others = shard.services.jobs().map(|jobs| jobs.metrics()).unwrap_or_default();
            register_upstreams(
                &mut others,
                crate::upstream_report::UpstreamReport::of(&shard.shared.routing, &*shard.cluster),
            );
            metrics::register_links(&mut others, &shard.cluster.links(), &members.members);
            shard.services.machines.register(&mut others, &members.members);
            shard.shared.register_key_requests(&mut others);
            metrics::register_bodies(&mut others, shard.shared.bodies.taken());
            let lost_lines = ConstCounter::new(shard.shared.access_log.lost_lines());
            others.register(
                "lineside_http_access_log_lost_lines",
                "Lines that the access log could not write",
                lost_lines,
            );
            if let Some(stations) = shard.services.stations() {
                stations.register_metrics(&mut others);
            }
            if let Some(records) = shard.services.records() {
                records.register_metrics(&mut others);
            }
            if let Some(time) = shard.cluster.backup_time() {
                let now = unix_seconds(wall_clock());
                let age = ConstGauge::new(now.saturating_sub(time).cast_signed());
                others.register(
                    "lineside_backup_age_seconds",
                    "Age of this member's newest complete backup",
                    age,
                );
            }
            let text = shard.shared.metrics.text((members, diagnostics), &models, tries, own, web, others);
            if metrics::wants_plain(&head.headers) {
                HttpResponse::text(StatusCode::OK, metrics::PLAIN, metrics::plain(&text))
            } else {
                HttpResponse::text(StatusCode::OK, metrics::CONTENT_TYPE, text)
            }
        }
        Endpoint::Health => health::health(&shard.shared.checks(&*shard.cluster), id),
        Endpoint::Ready => {
            let probe = ProbeQuery::of(query);
            let checks = if probe.is_for_virtual_ip {
                let stations = shard.services.stations().and_then(|stations| stations.virtual_ip_check());
                shard.shared.virtual_ip_checks(&*shard.cluster, stations)
            } else {
                shard.shared.checks(&*shard.cluster)
            };
            health::ready(&checks, &probe, id)
        }
        _ => health::live(&ProbeQuery::of(query)),
    }
}
