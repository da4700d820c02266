//! One request, from its head to its answer: checked, charged, routed, answered, counted.

use std::sync::{Arc, OnceLock};

use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version, header, request::Parts};
use hyper::body::{Body as _, Incoming};
use lineside_wire::{Fault, FaultCode};
use tokio::time::Instant;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument;

use crate::{
    Change, Cluster,
    answer::Answer,
    auth::{Caller, Cost, Origin, Permission},
    body::{self, OutBody},
    codec,
    conn_guard::ConnGuard,
    errors::{Refusal, shown_name},
    explain, grpc, head,
    health::{self, ProbeQuery},
    infer, jobs,
    limit::{Allowances, TooSoon},
    metrics, ollama, openai, openapi,
    page::{self, recent::Record},
    pages, predict,
    request_context::RequestContext,
    request_log::Ended,
    rest,
    route::{Endpoint, NO_ROUTE, Operation, Route},
    rpc,
    shared::Shared,
    socket,
    trace::RequestSpan,
};

/// One shard's gateway.
pub(crate) struct Gateway {
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) shared: Arc<Shared>,
    /// The order to leave.
    pub(crate) leaving: CancellationToken,
    /// Connections that left HTTP behind, and work that outlives its request: the shard waits for them at its end.
    pub(crate) sockets: TaskTracker,
}

/// What is known of a request while it is worked on. Dropped unfinished when its client hangs up.
pub(crate) struct RequestState<'a> {
    shared: &'a Shared,
    guard: &'a ConnGuard,
    pub(crate) id: HeaderValue,
    pub(crate) arrived: Instant,
    route: &'static str,
    /// Whether it has a model run: then it can be among the last requests that are shown.
    works: bool,
    /// Its part of its caller's trace.
    span: Option<RequestSpan>,
    /// The model that its path or its body names.
    pub(crate) model: OnceLock<String>,
    /// What is left of the limits that the request was charged to.
    left: Allowances,
    /// Whether the next request on the connection can be read.
    pub(crate) body_read: bool,
    /// Whether nobody can say where that next request begins.
    pub(crate) broken: bool,
    /// Whether the client wants to know how its answer came about.
    explains: bool,
    /// Whether refusals have the form that OpenAI's clients read.
    as_openai: bool,
    /// Whether a connection carries one request at a time: HTTP/2 has no header to close it by.
    in_turn: bool,
    finished: bool,
}

impl Drop for RequestState<'_> {
    fn drop(&mut self) {
        if !self.finished {
            self.shared.metrics.answered(self.route, metrics::CLIENT_GONE, self.arrived.elapsed());
        }
    }
}

impl Gateway {
    /// Answers one request. Dropping the future cancels what it asked of the cluster.
    pub(crate) async fn answer(
        self: &Arc<Self>,
        guard: &ConnGuard,
        origin: &Origin,
        request: Request<Incoming>,
    ) -> Response<OutBody> {
        guard.begin();
        if grpc::is_grpc(request.headers()) {
            // Over HTTP/1.1 it is refused, and its body left unread.
            let closes = request.version() < Version::HTTP_2;
            let response = grpc::answer(self, origin, request).await;
            guard.end(closes);
            return response;
        }
        let (head, mut body) = request.into_parts();
        let is_question = head.method.is_safe();
        let path = head.uri.path().to_owned();
        let mut state = RequestState {
            shared: &self.shared,
            guard,
            id: head::request_id(&head.headers),
            arrived: Instant::now(),
            route: NO_ROUTE,
            works: false,
            span: None,
            model: OnceLock::new(),
            left: Allowances::default(),
            body_read: body.is_end_stream(),
            broken: false,
            explains: explain::is_asked(&head.headers, &head.uri),
            as_openai: openai::is_ours(head.uri.path()),
            in_turn: head.version < Version::HTTP_2,
            finished: false,
        };
        let span = tracing::debug_span!("request", id = ?state.id, path = head.uri.path());
        let outcome = self.serve(&mut state, head, &path, &mut body, origin).instrument(span).await;
        let outcome = match outcome {
            // Work for a model that may still turn up is worth another try. Who asks what there is gets what is known.
            Err(refusal) if !is_question => Err(refusal.known_so_far(&*self.cluster)),
            outcome => outcome,
        };
        if !state.body_read && !state.broken {
            state.body_read = body::skim(&mut body).await;
        }
        // By JSON-RPC come calls, too, for which nobody works.
        let is_work = state.works && outcome.as_ref().map_or(true, |answer| answer.node.is_some());
        if is_work {
            if let Some(model) = state.model.get() {
                let status = outcome.as_ref().map_or_else(|refusal| refusal.status, |answer| answer.status);
                let exists = || self.cluster.models().iter().any(|known| known.name.as_str() == model);
                self.shared.metrics.responded(model, state.route, status.as_u16(), exists);
            }
            self.shared.note(outcome.is_ok(), state.span.as_ref(), || state.record(&outcome));
        }
        state.finish(outcome)
    }

    async fn serve(
        self: &Arc<Self>,
        state: &mut RequestState<'_>,
        mut head: Parts,
        path: &str,
        body: &mut Incoming,
        origin: &Origin,
    ) -> Result<Answer, Refusal> {
        head::check(&head, state.guard).inspect_err(|_| state.broken = true)?;
        let route = Route::find(&head.method, path)?;
        let operation = route.operation;
        state.route = operation.label;
        state.works = operation.works;
        if operation.works {
            if let Some(model) = route.model() {
                state.model = OnceLock::from(shown_name(model));
            }
            let mut traceparent = head::traceparent(&head.headers);
            state.span = self.shared.trace_request(&mut traceparent);
            if state.span.is_some() {
                head::set_traceparent(&mut head.headers, traceparent);
            }
        }
        if operation.is_free {
            return Ok(self.free(operation, &head, &state.id));
        }
        if operation.verb.acts() {
            pages::check(&head, &self.shared.config().allowed_origins)?;
        }
        let caller = if let Some(acting) = head.extensions.get::<jobs::Acting>() {
            acting.caller.clone()
        } else if operation.is_public {
            self.shared.anybody(origin, &head.headers)
        } else {
            self.shared.caller(origin, &head.headers)?
        };
        // Whoever only looks at a model takes nothing from those who run it.
        let model = route.model().filter(|_| operation.permission == Some(Permission::Infer));
        self.charge(state, &caller, Cost { model, ..Cost::ONE })?;
        if let Some(permission) = operation.permission.filter(|_| !operation.checks_itself) {
            self.shared.may(&caller, permission, route.model())?;
        }
        let timeout = head::timeout(&head.headers, self.shared.config().deadline_max)?;
        let accepts = self.shared.config().compression.then(|| codec::accepted(&head.headers));
        let mut ctx = RequestContext { gateway: self, state, head, body, origin, caller, timeout };
        let answer = match jobs::later(&ctx, operation) {
            Some(later) => Box::pin(later.hand_in(&mut ctx, route.target.as_ref())).await?,
            None => self.handle(ctx, route).await?,
        };
        Ok(match accepts {
            Some(accepts) => codec::pack(answer, accepts, &self.shared.bodies),
            None => answer,
        })
    }

    async fn handle(
        self: &Arc<Self>,
        mut ctx: RequestContext<'_, '_>,
        Route { operation, target }: Route<'_>,
    ) -> Result<Answer, Refusal> {
        let names_model = target.is_some();
        let target = &target.unwrap_or_default();
        match operation.endpoint {
            Endpoint::Infer => infer::answer(ctx, target).await,
            Endpoint::Rpc => rpc::answer(&mut ctx).await,
            Endpoint::RpcSocket => socket::upgrade(ctx),
            Endpoint::ServerMetadata => Ok(rest::server()),
            Endpoint::Models => Ok(rest::models(&ctx)),
            Endpoint::ModelMetadata => rest::model(&ctx, target).await,
            Endpoint::ModelReady => rest::model_ready(&ctx, target),
            Endpoint::ModelConfig => rest::model_config(&ctx, target).await,
            Endpoint::Statistics => rest::statistics(&ctx, names_model.then_some(target)).await,
            Endpoint::Predict => predict::answer(&mut ctx, target).await,
            Endpoint::Generate => infer::generate(&mut ctx, target, false).await,
            Endpoint::GenerateStream => infer::generate(&mut ctx, target, true).await,
            Endpoint::RepositoryIndex => rest::repository_index(&mut ctx).await,
            Endpoint::RepositoryLoad => rest::repository_change(&mut ctx, Change::Load, &target.model).await,
            Endpoint::RepositoryUnload => {
                rest::repository_change(&mut ctx, Change::Unload, &target.model).await
            }
            Endpoint::RepositoryPush => Box::pin(rest::repository_push(&mut ctx, target)).await,
            Endpoint::Logging => rest::logging(&mut ctx).await,
            Endpoint::SharedMemory(action) => rest::shared_memory(&mut ctx, action).await,
            Endpoint::OpenAiModels => openai::models(&ctx),
            Endpoint::OpenAiModel => openai::model(&ctx, &target.model),
            Endpoint::Embeddings => openai::embeddings(&mut ctx).await,
            Endpoint::ChatCompletions => openai::chat(&mut ctx).await,
            Endpoint::Completions => openai::complete(&mut ctx).await,
            Endpoint::Ollama(action) => Box::pin(ollama::answer(&mut ctx, action)).await,
            Endpoint::Jobs(action) => {
                Box::pin(jobs::answer(&mut ctx, action, names_model.then_some(target))).await
            }
            Endpoint::OpenApi => Ok(openapi::document()),
            Endpoint::Docs => Ok(openapi::page()),
            Endpoint::Page => page::file(&ctx.head),
            Endpoint::Live | Endpoint::Ready | Endpoint::Health | Endpoint::Metrics => {
                Ok(self.free(operation, &ctx.head, &ctx.state.id))
            }
        }
    }

    /// Answers what no limit holds back.
    fn free(&self, operation: &Operation, head: &Parts, id: &HeaderValue) -> Answer {
        let query = head.uri.query();
        match operation.endpoint {
            Endpoint::Metrics => {
                let members = self.cluster.members();
                let diagnostics = self.cluster.diagnostics(members.clone(), self.shared.now_ms() / 1000);
                let models = self.cluster.models();
                let web = self.shared.tls.as_ref().map(|tls| tls.left(self.shared.clock.now()));
                let tries = (self.cluster.tries(), self.cluster.panic());
                let own = (self.cluster.membership(), self.cluster.trust());
                let jobs = self.shared.jobs().map(|jobs| (jobs.brokers(), jobs.engine())).unwrap_or_default();
                let text = self.shared.metrics.text((members, diagnostics), &models, tries, own, web, jobs);
                if metrics::wants_plain(&head.headers) {
                    Answer::text(StatusCode::OK, metrics::PLAIN, metrics::plain(&text))
                } else {
                    Answer::text(StatusCode::OK, metrics::CONTENT_TYPE, text)
                }
            }
            Endpoint::Health => health::health(&self.shared.checks(&*self.cluster), id),
            Endpoint::Ready => health::ready(&self.shared.checks(&*self.cluster), &ProbeQuery::of(query), id),
            _ => health::live(&ProbeQuery::of(query)),
        }
    }

    /// Charges a request, or more of it, to its caller.
    pub(crate) fn charge(
        &self,
        state: &mut RequestState<'_>,
        caller: &Caller,
        cost: Cost<'_>,
    ) -> Result<(), TooSoon> {
        self.shared.charge(&*self.cluster, caller, cost, &mut state.left)
    }

    /// The same for what has no head of an answer left to tell it in.
    pub(crate) fn charge_more(&self, caller: &Caller, cost: Cost<'_>) -> Result<(), Fault> {
        self.shared.charge(&*self.cluster, caller, cost, &mut Allowances::default()).map_err(Fault::from)
    }
}

impl RequestState<'_> {
    /// What became of it, for those who look for it later.
    fn record(&self, outcome: &Result<Answer, Refusal>) -> Record {
        let flight = outcome.as_ref().map_or_else(Refusal::flight, |answer| answer.flight);
        let ended = outcome.as_ref().map_or_else(Ended::from, |answer| Ended::well(answer.status));
        let id = self.id.to_str().unwrap_or_default().to_owned();
        let model = self.model.get().cloned();
        Record::new(self.shared, (id, self.route, self.arrived), model, flight, &ended)
    }

    /// Writes the head of the answer, and counts it.
    fn finish(mut self, outcome: Result<Answer, Refusal>) -> Response<OutBody> {
        self.finished = true;
        let (flight, mut response) = match outcome {
            Ok(answer) => (answer.flight, answer.into_response()),
            Err(refusal) => (refusal.flight(), self.refused(refusal)),
        };
        let status = response.status();
        let headers = response.headers_mut();
        self.limits(headers);
        let closes = self.broken || !self.body_read;
        if closes && self.in_turn {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        if self.explains {
            explain::write(headers, self.id.to_str().unwrap_or_default(), flight, self.arrived.elapsed());
        }
        headers.insert(head::REQUEST_ID, std::mem::replace(&mut self.id, HeaderValue::from_static("")));
        self.guard.end(closes);
        self.shared.metrics.answered(self.route, status.as_u16(), self.arrived.elapsed());
        response
    }

    fn refused(&self, refusal: Refusal) -> Response<OutBody> {
        let request_id = self.id.to_str().unwrap_or_default();
        let route = self.route;
        let code = refusal.name();
        let reason = refusal.message();
        // What the client did wrong is its own affair; a defect of ours is somebody's work.
        if refusal.name() == FaultCode::Internal.name() {
            tracing::error!(request_id, route, code, reason, "a request failed by a defect");
        } else {
            tracing::debug!(request_id, route, code, reason, "a request was refused");
        }
        if self.as_openai {
            let body = openai::error_body(&refusal);
            return refusal.with_body(body);
        }
        refusal.into_response(request_id)
    }

    fn limits(&self, headers: &mut HeaderMap) {
        self.left.write(headers, self.shared.config().x_ratelimit);
    }
}
