//! The inference service: the one way from a protocol to a model.
//!
//! ```text
//! protocol ─► Envelope + request ─► permission ─► model ─► rate limit ─► permit ─► quota ─► Cluster ─► route
//! ```
//!
//! A protocol decodes its request, names the caller, and encodes what comes back. Everything between happens here, in one
//! order: for tensors ([`Inference::infer`]), tasks ([`Inference::run_task`]) and generations ([`Inference::generate`]).

mod aliases;
pub(crate) mod document;
mod envelope;
mod fields;
mod generation;
mod images;
mod meter;
mod observed;
mod options;
mod overdue;
mod reasoning;
mod routed;
mod routed_text;
mod shared_fields;
pub(crate) mod streaming;
mod task;
mod tokenize;

use std::{sync::Arc, time::Duration};

use lineside_balancer::{InferCall, Transit};
use lineside_wire::{CallContext, CallMark, Fault, InferParams, ModelName, PayloadBuilder};
use tokio::time::Instant;

use crate::{
    admission::{
        auth::{Caller, Permission},
        capacity::Permit,
        limit::{Allowances, Cost, RateLimited},
    },
    chunks::{LargeRequest, is_large},
    dispatch::{InferenceError, Inferred, infer_on_cluster, note_timeouts},
    errors::{name_timeout, shown_name},
    flight::Flight,
    gateway::{Gateway, shared::Shared},
    request_context::RequestState,
    telemetry::{metrics::Outcome, observe},
    transport::upload::UploadTimes,
};
pub use aliases::effort_of_word;
pub use envelope::{Due, Envelope, Requester};
pub use fields::{FIELDS_MAX, Field, IgnoredFields, Treatment, check as check_fields, check_members};
pub use generation::{
    FinishedGeneration, Generation, GenerationRequest, Generations, LanguageModel, split_tag,
};
pub use options::{GenerationOptions, Prompt, Stops};
pub use reasoning::first_token_of;
pub use shared_fields::{MESSAGES_FIELDS, PROMPT_FIELDS, SHARED_FIELDS};
pub use streaming::Preview;
pub use task::{TaskBody, TaskInput, TaskModel, TaskResponse, TaskRoute};

/// Tensors for a model, with the scheduling options of the request's body.
#[derive(Debug)]
pub struct TensorRequest {
    pub params: InferParams,
    pub payload: PayloadBuilder,
    pub timeout: Option<Duration>,
    /// 1 is the highest; 0 is the model's default.
    pub priority: u8,
    /// Calls of one session go to one node.
    pub session: Option<String>,
    /// The affinity key, which takes precedence over the envelope's.
    pub affinity: Option<String>,
}

impl TensorRequest {
    /// A request without options of its own.
    pub const fn new(params: InferParams, payload: PayloadBuilder) -> Self {
        Self { params, payload, timeout: None, priority: 0, session: None, affinity: None }
    }
}

/// A call that is charged to its rate limits, and counts as in flight until it is dropped.
struct Admitted {
    call: InferCall,
    items: u32,
    _permit: Option<Permit>,
}

/// The inference service, bound to one request.
pub struct Inference<'a> {
    gateway: &'a Arc<Gateway>,
    caller: &'a Caller,
    pub envelope: Envelope,
    /// The state of an HTTP request, whose response reports the remaining quotas, and which is counted by its model.
    state: Option<&'a mut RequestState>,
    transit: Transit,
    /// The time by which the upload has extended the default timeout.
    extension: Duration,
}

impl<'a> Inference<'a> {
    /// Binds the service to a request whose caller is authenticated.
    pub const fn new(gateway: &'a Arc<Gateway>, caller: &'a Caller, envelope: Envelope) -> Self {
        Self {
            gateway,
            caller,
            envelope,
            state: None,
            transit: Transit::new(caller.charged.link_share()),
            extension: Duration::ZERO,
        }
    }

    /// The gateway's limits and metrics, which outlive this request.
    pub fn shared(&self) -> &'a Arc<Shared> {
        &self.gateway.shared
    }

    /// Lists these fields of the request as ignored in the HTTP response.
    #[must_use]
    pub fn ignoring(mut self, fields: &IgnoredFields) -> Self {
        if let Some(state) = &mut self.state {
            state.ignored.extend(fields);
        }
        self
    }

    /// Extends the default timeout by the time that the upload has added.
    #[must_use]
    pub const fn after_upload(mut self, upload: UploadTimes) -> Self {
        self.extension = upload.extension;
        self
    }

    /// Returns the request's deadline. `timeout` is the one that its body names, which includes the upload.
    fn deadline(&self, timeout: Option<Duration>) -> Instant {
        let deadline = self.envelope.deadline(self.shared(), timeout);
        let is_named = timeout.is_some() || self.envelope.timeout.is_some();
        if is_named || self.extension.is_zero() { deadline } else { deadline + self.extension }
    }

    pub(crate) fn over_http(self, state: &'a mut RequestState) -> Self {
        Self { state: Some(state), ..self }
    }

    /// Runs a model on tensors.
    ///
    /// # Errors
    /// The gateway rejects the request, or the call fails.
    pub async fn infer(mut self, request: TensorRequest) -> Result<Inferred, InferenceError> {
        self.authorize(Some(request.params.model.as_str()))?;
        let mut admitted = self.admit(request, 1)?;
        self.call(&mut admitted).await
    }

    /// Admits an authorised request that holds this many `items`.
    fn admit(&mut self, request: TensorRequest, items: u32) -> Result<Admitted, InferenceError> {
        let model = request.params.model.as_str();
        self.charge(model, items)?;
        let enter = || self.shared().capacity.enter_for(self.caller.charged, || self.live(model));
        let permit = self.envelope.due.permit.then(enter).transpose()?;
        Ok(Admitted { call: self.cluster_call(request), items, _permit: permit })
    }

    fn authorize(&self, model: Option<&str>) -> Result<(), Fault> {
        if let (Some(state), Some(model)) = (&self.state, model) {
            state.model.get_or_init(|| shown_name(model));
        }
        self.gateway.shared.auth.may(self.caller, Permission::Infer, model)
    }

    /// Charges a request that holds this many `items`, such as texts to embed. The first is the request's own call.
    fn charge(&mut self, model: &str, items: u32) -> Result<(), RateLimited> {
        let Due { calls, bytes, model: is_model_due, .. } = self.envelope.due;
        let items = items.saturating_sub(1);
        if !is_model_due && calls == 0 && items == 0 && bytes == 0 {
            return Ok(());
        }
        let cost = Cost { calls, items, bytes, model: is_model_due.then_some(model) };
        let mut unreported = Allowances::default();
        let left = self.state.as_mut().map_or(&mut unreported, |state| &mut state.left);
        self.gateway.shared.charge(&*self.gateway.cluster, self.caller, cost, left)
    }

    /// Takes the context out of the envelope. `affinity` is the body's.
    fn context(&mut self, affinity: Option<String>) -> CallContext {
        let mut context = std::mem::take(&mut self.envelope.context);
        // One mark would send the call from the node back to a gateway, and the other would give it line priority.
        context.mark = None;
        context.client_priority = self.caller.policy(|policy| policy.priority).unwrap_or_default();
        let affinity = affinity.or(context.affinity);
        context.affinity = self.gateway.shared.auth.affinity(self.caller, affinity);
        context
    }

    fn permit(&self) -> Result<Option<Permit>, Fault> {
        self.envelope.due.permit.then(|| self.shared().capacity.enter(self.caller.charged)).transpose()
    }

    /// Returns `model`, or `None` for a job, which no part waits for.
    fn live<'m>(&self, model: &'m str) -> Option<&'m str> {
        (!self.envelope.requester.is_job()).then_some(model)
    }

    /// Combines a request with its envelope.
    fn cluster_call(&mut self, request: TensorRequest) -> InferCall {
        let TensorRequest { mut params, payload, timeout, priority, session, affinity } = request;
        let mut context = self.context(affinity);
        // Both replace what a client may have sent.
        params.line = matches!(self.envelope.requester, Requester::Station)
            || self.shared().capacity.is_line(self.live(params.model.as_str()));
        params.client = if params.line { 0 } else { self.transit.client() };
        context.mark = params.line.then_some(CallMark::Line);
        if priority != 0 {
            context.priority = priority;
        }
        context.session = session.or(context.session);
        context.session_owner =
            context.session.as_ref().map(|_| self.caller.owner().as_bytes().to_vec()).unwrap_or_default();
        let deadline = self.deadline(timeout);
        if timeout.is_some() {
            self.envelope.timeout = timeout;
        }
        InferCall { params, payload, deadline, context }
    }

    /// Returns the timeouts of a call that may run in chunks. An explicit timeout limits the whole request.
    fn large_request(&self, call: &InferCall) -> LargeRequest<'_> {
        let Envelope { arrived, timeout, stream_deadline, .. } = self.envelope;
        let is_job = self.envelope.requester.is_job();
        let config = self.shared().config();
        let is_named = timeout.is_some() || is_job || stream_deadline.is_some();
        let latest = if is_named { call.deadline } else { arrived + config.chunked_deadline };
        LargeRequest::new(call.deadline, config.deadline, latest, is_job, &self.transit)
    }

    async fn call_large(&self, call: &InferCall, begun: Instant) -> Result<Inferred, InferenceError> {
        let (dispatcher, large) = (&self.gateway.dispatcher, self.large_request(call));
        let outcome = large.infer(dispatcher, call, None).await;
        note_timeouts(dispatcher, &call.params.model, begun, &self.transit, outcome.as_ref().err());
        outcome
    }

    /// Calls the cluster and the model's route, and counts and reports the outcome.
    async fn call(&self, Admitted { call, items, .. }: &mut Admitted) -> Result<Inferred, InferenceError> {
        let shared = self.shared();
        let part = observe::take_part(&mut call.params.parameters)?;
        // Parts are never charged.
        let mut reservation = if !call.params.line && meter::has_quota(self.caller) {
            Some(Box::pin(meter::reserve(shared, self.caller, 1)).await?)
        } else {
            None
        };
        let begun = Instant::now();
        let _pending = shared.metrics.pending(&call.params.model);
        let route = shared.routing.route(call.params.model.as_str());
        let mut outcome = match (&route, self.envelope.requester.escalation()) {
            (None, None) if is_large(call) => Box::pin(self.call_large(call, begun)).await,
            (None, None) => {
                let outcome = infer_on_cluster(&self.gateway.dispatcher, call, &self.transit).await;
                note_timeouts(
                    &self.gateway.dispatcher,
                    &call.params.model,
                    begun,
                    &self.transit,
                    outcome.as_ref().err(),
                );
                outcome
            }
            (None, Some(escalation)) => return Err(escalation.without_route().into()),
            // Boxed, so that it does not enlarge the future of every request.
            (Some(route), _) => Box::pin(self.call_routed(route, call, begun))
                .await
                .map(|response| self.with_source(response)),
        };
        if let Some(failures) = self.transit.failures() {
            let (Ok(Inferred { flight: Flight { failed_attempts, .. }, .. })
            | Err(InferenceError { failed_attempts, .. })) = &mut outcome;
            *failed_attempts = shared.names.attempts(&failures);
        }
        let model = &call.params.model;
        match &mut outcome {
            Ok(Inferred { reply, .. }) => {
                shared.metrics.inferred(Some(model), Outcome::Answered(&reply.report, begun.elapsed()));
                let used = meter::of_call(call, *items, reply);
                reservation.iter_mut().for_each(|reservation| reservation.settle(used.into()));
                shared.usage.count(self.caller, model.as_str(), used);
            }
            Err(error) => {
                reservation
                    .iter_mut()
                    .for_each(|reservation| reservation.settle(meter::of_failure(&error.fault)));
                name_timeout(&mut error.fault, self.envelope.requester.timeout_setting());
                error.count(shared, model, route.is_some());
            }
        }
        // An escalation job concerns a part that has already been reported.
        if observed::may_predict(&call.params) && self.envelope.requester.escalation().is_none() {
            match &mut outcome {
                Ok(inferred) => Box::pin(self.observe(call, part, inferred)).await,
                Err(error) if error.is_known || route.is_some() => self.observe_error(call, part, error),
                Err(_) => {}
            }
        }
        outcome
    }
}

impl InferenceError {
    /// Counts the failure in the metrics of `model`.
    fn count(&self, shared: &Shared, model: &ModelName, has_route: bool) {
        let outcome = Outcome::Failed(self.fault.code, self.call.map_or(0, |(_, attempts)| attempts));
        shared.metrics.inferred((self.is_known || has_route).then_some(model), outcome);
        tracing::debug!(%model, code = self.fault.code.name(), error = self.fault.message, "an inference failed");
    }
}
