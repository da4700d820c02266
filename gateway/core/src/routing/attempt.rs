//! Calls one target, and checks that its response can stand in for the route's model.

use std::{sync::Arc, time::Duration};

use lineside_balancer::{InferCall, InferReply, TextCall, TextStream, Transit};
use lineside_gateway_upstream::{
    Forwarding, Upstream, UpstreamError, UpstreamFailure, UpstreamReply, UpstreamStream, conform,
};
use lineside_wire::{
    CallContext, Executed, Fault, FaultCode, GenerateParams, GeneratedItem, InferParams, InferResult,
    LoadReport, ModelInfo, ModelName, ModelVersion, NodeId, PayloadBuilder, RunReport, Task, TaskSpec,
    TensorSpec,
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::{Miss, Route, Routing, Target, escalation, truncated::truncated_format};
use crate::{
    cluster::models::find,
    dispatch::{Dispatcher, infer_on_cluster, start_on_cluster},
    errors::{excerpt, has_run, invalid, unknown_model},
    transport::body::Reservation,
};

/// Time to find out whether the link is down after a job's call has failed.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The context shared by all attempts of one request.
#[derive(Clone, Copy)]
pub(crate) struct Attempt<'a> {
    pub(crate) routing: &'a Routing,
    pub(crate) dispatcher: &'a Dispatcher,
    pub(crate) route: &'a Route,
    pub(crate) deadline: Instant,
    pub(crate) context: &'a CallContext,
    /// Gateways that have forwarded the request so far.
    pub(crate) hops: u8,
    pub(crate) is_job: bool,
}

/// The tokens of a generation, from a node or from an upstream.
pub(crate) enum TokenStream {
    Node(Box<TextStream>),
    /// An upstream's stream, with the id of the gateway that called it.
    Upstream(Box<UpstreamStream>, NodeId),
}

impl TokenStream {
    pub(crate) async fn next(&mut self) -> Result<Option<GeneratedItem>, Fault> {
        match self {
            Self::Node(stream) => stream.next().await.map_err(|error| error.fault()),
            Self::Upstream(stream, _) => stream.next().await,
        }
    }

    /// The member that did the work, and the attempts that it took.
    pub(crate) fn worker(&self) -> (NodeId, u8) {
        match self {
            Self::Node(stream) => (stream.node, stream.attempts),
            Self::Upstream(_, gateway) => (*gateway, 1),
        }
    }
}

impl Attempt<'_> {
    /// Runs tensors or a task on `target`. The reply names the route's model.
    pub(crate) async fn infer(
        self,
        target: &Target,
        params: &InferParams,
        payload: &PayloadBuilder,
    ) -> Result<(InferReply, Reservation), Miss> {
        let models = self.dispatcher.cluster.models();
        // A model that is not loaded now may still be described.
        let unloaded = || find(&models, self.route.model.as_str(), None).ok();
        let own = self.route.own(&models).or_else(|| unloaded().filter(|model| !model.inputs.is_empty()));
        // A full or absent edge has not validated the request.
        let checked = match own {
            Some(own) => check_inputs(own, params),
            None => target.with_model(&models, |model| check_inputs(model, params)).unwrap_or(Ok(())),
        };
        checked?;
        let spec = own.zip(params.task).and_then(|(own, task)| TaskSpec::of(own, task));
        if let Some(spec) = spec.filter(|spec| !spec.can_leave && target.upstream.is_some()) {
            return Err(Miss::skipped(invalid(format!(
                "requests for [{}] never leave the cluster",
                spec.section
            ))));
        }
        let mismatch = || target.mismatch(own?, &models, params.task);
        if let Some(mismatch) = mismatch() {
            return Err(unusable(target, &mismatch, Executed::No).into());
        }
        let (mut reply, room) = match &target.upstream {
            Some(upstream) => self.infer_upstream(target, upstream, params, payload).await?,
            None => self.infer_locally(target, params, payload).await?,
        };
        // Check again, since the description is refreshed when another version responds.
        let problem = mismatch().or_else(|| {
            conform::response(own, params, &reply.result.outputs, &reply.payload)
                .err()
                .map(|mismatch| mismatch.to_string())
        });
        target.set_problem(problem.clone());
        if let Some(problem) = problem {
            return Err(unusable(target, &problem, Executed::Yes).into());
        }
        reply.result.model = self.route.model.clone();
        Ok((reply, room))
    }

    async fn infer_locally(
        self,
        target: &Target,
        params: &InferParams,
        payload: &PayloadBuilder,
    ) -> Result<(InferReply, Reservation), Fault> {
        let params = InferParams { model: local_name(target)?, ..params.clone() };
        let call = InferCall {
            params,
            payload: payload.clone(),
            deadline: self.deadline,
            context: self.context.clone(),
        };
        let inferred = infer_on_cluster(self.dispatcher, &call, &Transit::default())
            .await
            .map_err(|error| error.fault)?;
        Ok((inferred.reply, inferred.room))
    }

    async fn infer_upstream(
        self,
        target: &Target,
        upstream: &Arc<Upstream>,
        params: &InferParams,
        payload: &PayloadBuilder,
    ) -> Result<(InferReply, Reservation), Miss> {
        let Dispatcher { cluster, tracer, .. } = self.dispatcher;
        // No node has validated the file, so check it before it is charged to a budget.
        if params.task == Some(Task::Predict)
            && matches!(&params.inputs[..], [only] if only.name == Task::IMAGE)
            && let Some(format) = truncated_format(&escalation::input(payload))
        {
            return Err(invalid(format!("the {format} file ends early: a part of it was not sent")).into());
        }
        let room = Mutex::new(self.dispatcher.bodies.reserve(0)?);
        let reserve = |bytes| room.lock().grow(bytes).map_err(has_run);
        let mut context = self.context.clone();
        let span = tracer.trace_call(&target.name, &mut context);
        let outcome = upstream.infer(params, payload, self.forwarding(target, &context, &reserve)).await;
        if let Some(span) = span {
            tracer.traced_upstream(span, &upstream.config().name, outcome.as_ref().err());
        }
        let UpstreamReply { version, outputs, parameters, payload, took } = match outcome {
            Ok(reply) => reply,
            Err(error) => return Err(self.miss(target, upstream, error).await),
        };
        let mut room = room.into_inner();
        room.cover(payload.len()).map_err(has_run)?;
        if params.version.is_none() {
            target.follow_version(version, self.deadline).await;
        }
        let version = version.unwrap_or(ModelVersion(1));
        let report = RunReport {
            node: self.routing.own_id(&**cluster),
            load: LoadReport::default(),
            queue_us: 0,
            model_load_us: 0,
            run_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
            attempts: 1,
            batch: 1,
        };
        let result = InferResult { model: params.model.clone(), version, outputs, parameters };
        Ok((InferReply { result, payload, report }, room))
    }

    /// Starts a generation on `target`, and waits for its first token.
    pub(crate) async fn generate(self, target: &Target, call: &TextCall) -> Result<TokenStream, Miss> {
        let Dispatcher { cluster, tracer, .. } = self.dispatcher;
        let deadline = self.deadline
            + call.prefill_time().min(self.routing.config.get().deadline_max.saturating_sub(call.patience));
        let Some(upstream) = &target.upstream else {
            return Ok(Self { deadline, ..self }.generate_locally(target, call).await?);
        };
        let mut context = self.context.clone();
        let span = tracer.trace_call(&target.name, &mut context);
        // A stream holds one event at a time.
        let mut forwarding = self.forwarding(target, &context, &|_| Ok(()));
        forwarding.deadline = deadline;
        let outcome = upstream.generate(&call.params, &call.prompt, call.patience, forwarding).await;
        if let Some(span) = span {
            tracer.traced_upstream(span, &upstream.config().name, outcome.as_ref().err());
        }
        match outcome {
            Ok(stream) => Ok(TokenStream::Upstream(Box::new(stream), self.routing.own_id(&**cluster))),
            Err(error) => Err(self.miss(target, upstream, error).await),
        }
    }

    async fn generate_locally(self, target: &Target, call: &TextCall) -> Result<TokenStream, Fault> {
        let late =
            |code| Fault::new(code, format!("{} gave no token within the request's timeout", target.name));
        if self.deadline <= Instant::now() {
            return Err(late(FaultCode::DeadlineExceeded));
        }
        let params = GenerateParams { model: local_name(target)?, ..call.params.clone() };
        let call = TextCall { params, known_at: None, ..call.clone() };
        // The call's timeout also applies between tokens, so it cannot be shortened to the remaining time.
        let started = timeout_at(self.deadline, start_on_cluster(self.dispatcher, call)).await;
        let stream = started.map_err(|_| late(FaultCode::DeadlineExceededRunning))?;
        Ok(TokenStream::Node(Box::new(stream.map_err(|error| error.fault)?)))
    }

    fn forwarding<'a>(
        self,
        target: &'a Target,
        context: &'a CallContext,
        reserve: &'a (dyn Fn(usize) -> Result<(), Fault> + Sync),
    ) -> Forwarding<'a> {
        Forwarding {
            model: &target.config.model,
            deadline: self.deadline,
            hops: self.hops.saturating_add(1),
            traceparent: context.traceparent.as_deref(),
            body_bytes_max: self.routing.config.get().body_bytes_max,
            reserve,
        }
    }

    async fn miss(self, target: &Target, upstream: &Arc<Upstream>, error: UpstreamError) -> Miss {
        if error.failure == UpstreamFailure::Missing {
            // Refresh, so that `status` reports the missing model.
            target.description.refresh_soon();
        }
        if error.failure == UpstreamFailure::Unauthorized {
            target.backoff.reject_key(Instant::now());
        }
        // A job that was in flight when the link went down waits like the others, and loses no attempt.
        if self.is_job
            && matches!(error.failure, UpstreamFailure::Timeout | UpstreamFailure::Failed)
            && let Err(down) = upstream.probe(Instant::now() + PROBE_TIMEOUT).await
            && matches!(down.failure, UpstreamFailure::Unavailable | UpstreamFailure::Timeout)
        {
            return Fault::new(FaultCode::Unreachable, down.fault.message).into();
        }
        error.into()
    }
}

fn local_name(target: &Target) -> Result<ModelName, Fault> {
    target.name.parse().map_err(|_| unknown_model(&target.name, None))
}

fn unusable(target: &Target, problem: &str, executed: Executed) -> Fault {
    let text = format!("{} cannot stand in for this model: {problem}", target.name);
    Fault { executed, ..Fault::new(FaultCode::InferenceFailed, text) }
}

/// Rejects tensors that certainly do not fit the model's inputs. What depends on the server is left to it.
fn check_inputs(model: &ModelInfo, params: &InferParams) -> Result<(), Fault> {
    if model.engine.as_ref().is_some_and(|engine| engine.stateful) {
        let text = "has a stateful model at one end of its route, and sequences are never routed";
        return Err(invalid(format!("{} {text}: call the cluster that has the model", params.model)));
    }
    if params.task.is_some() || model.inputs.is_empty() {
        return Ok(());
    }
    // Other servers have optional inputs, and do not mark them.
    let is_absent = |spec: &&TensorSpec| params.inputs.iter().all(|input| input.name != spec.name);
    let absent = model.inputs.iter().filter(|_| model.engine.is_some()).find(is_absent);
    for input in &params.inputs {
        let name = excerpt(&input.name);
        let Some(spec) = model.inputs.iter().find(|spec| spec.name == input.name) else {
            let names: Vec<_> = model.inputs.iter().map(|spec| spec.name.as_str()).collect();
            return Err(invalid(format!(
                "{} has no input {name:?}: it takes {}",
                params.model,
                names.join(", ")
            )));
        };
        let dims = &input.shape;
        let is_dim =
            |(wanted, given): (&i64, &u64)| u64::try_from(*wanted).ok().is_none_or(|wanted| wanted == *given);
        // Servers differ in how they declare scalars and tensors of unknown rank.
        let fits = if dims.len() == spec.shape.len() {
            spec.shape.iter().zip(dims).all(is_dim)
        } else {
            spec.shape.len() <= 1
        };
        if input.datatype != spec.datatype || !fits {
            return Err(invalid(format!(
                "the input {name:?} of {} must be {} {:?}, and is {} {dims:?}",
                params.model, spec.datatype, spec.shape, input.datatype
            )));
        }
    }
    if let Some(spec) = absent {
        return Err(invalid(format!("{} needs the input {:?}", params.model, excerpt(&spec.name))));
    }
    let is_unknown = |name: &&String| model.outputs.iter().all(|spec| spec.name != **name);
    match params.outputs.iter().filter(|_| !model.outputs.is_empty()).find(is_unknown) {
        Some(name) => Err(invalid(format!("{} has no output {:?}", params.model, excerpt(name)))),
        None => Ok(()),
    }
}
