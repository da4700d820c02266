//! Counts the verdicts of a finished prediction, and reports it to the gateway's observers.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::HeaderValue;
use lineside_balancer::InferCall;
use lineside_wire::{
    Datatype, ExecutionInfo, Fault, FaultCode, InferParams, ModelName, ModelVersion, RequestClient, Task,
    Verdict,
    summary::{PredictionView, Summary, VerdictWords},
};

use super::Inference;
use crate::{
    dispatch::{InferenceError, Inferred},
    telemetry::observe::Observation,
    worker_pool,
};

/// The length prefix of an element of a BYTES tensor.
const LENGTH_BYTES: usize = size_of::<u32>();

/// The data shared by all parts that one request inspects.
struct Request {
    model: ModelName,
    part: Option<String>,
    client: Option<RequestClient>,
    image: Option<Bytes>,
    id: Option<HeaderValue>,
    duration: Duration,
    execution: Option<ExecutionInfo>,
}

/// Whether the call may give a prediction. A pipeline for images also takes its image as a tensor.
pub(super) fn may_predict(params: &InferParams) -> bool {
    params.task.map_or_else(|| has_image(params), |task| task == Task::Predict)
}

fn has_image(params: &InferParams) -> bool {
    matches!(&params.inputs[..], [input] if input.name == Task::IMAGE && input.datatype == Datatype::Bytes)
}

impl Inference<'_> {
    /// Reports a prediction, and stores its worst verdict in the flight record. A station also gets the summary.
    pub(super) async fn observe(&self, call: &InferCall, part: Option<String>, inferred: &mut Inferred) {
        let execution = ExecutionInfo::take(&mut inferred.reply.result.parameters);
        let result = &inferred.reply.result;
        let [output] = &result.outputs[..] else { return };
        if output.name != Task::PREDICTION || output.datatype != Datatype::Bytes {
            return;
        }
        let (request, version) = (Request { execution, ..self.request(call, part) }, result.version);
        let document = element(&inferred.reply.payload);
        let is_unsure = inferred.flight.source.as_ref().is_some_and(|source| source.is_unsure);
        let (shared, models) = (Arc::clone(self.shared()), self.gateway.models_for(request.model.as_str()));
        let (response_model, is_station) = (result.model.clone(), self.envelope.requester.is_station());
        let (worst, summary) = worker_pool::run(document.len(), move || {
            let words = VerdictWords::of(&models, request.model.as_str(), version);
            let mut worst = Verdict::None;
            let mut report = |prediction: Observation<'_>| {
                worst = worst.worst(prediction.verdict);
                if !is_station {
                    shared.observers.observe(&prediction);
                }
            };
            let mut summary = None;
            match PredictionView::parse(if is_unjudged_table(&document) { b"{}" } else { &document }) {
                Ok(whole) => {
                    whole.each_part(&document, &mut |part, json| {
                        part.word().inspect(|word| shared.metrics.judged(&response_model, version, word));
                        report(request.judged(version, part, part.verdict(words, is_unsure), json));
                    });
                    summary = is_station.then(|| Summary { execution: request.execution, ..whole.summary() });
                }
                Err(error) => {
                    let fault =
                        Fault::new(FaultCode::Internal, format!("the prediction cannot be read: {error}"));
                    report(request.failed(&fault));
                }
            }
            (worst, summary)
        })
        .await;
        inferred.summary =
            summary.map(|read| Box::new(Summary { is_unsure: is_unsure || read.is_unsure, ..read }));
        inferred.flight.verdict = (!matches!(worst, Verdict::None | Verdict::Error)).then(|| worst.name());
    }

    /// Reports that a model which exists gave no prediction.
    pub(super) fn observe_error(&self, call: &InferCall, part: Option<String>, error: &InferenceError) {
        // The job will be retried, and its part would count twice.
        let is_retried = self.envelope.requester.is_job() && error.fault.retryable;
        if is_retried || self.envelope.requester.is_station() {
            return;
        }
        let name = call.params.model.as_str();
        let predicts = || {
            let models = self.gateway.models_for(name);
            models.iter().any(|model| model.name.as_str() == name && model.tasks.contains(&Task::Predict))
        };
        if call.params.task.is_some() || predicts() {
            self.shared().observers.observe(&self.request(call, part).failed(&error.fault));
        }
    }

    fn request(&self, call: &InferCall, part: Option<String>) -> Request {
        let image = has_image(&call.params).then(|| match &call.payload.clone().into_chunks()[..] {
            [whole] => element(whole),
            [length, image] if length.len() == LENGTH_BYTES => image.clone(),
            chunks => element(&chunks.concat().into()),
        });
        Request {
            model: call.params.model.clone(),
            part: part.or_else(|| self.envelope.part.clone()),
            client: self.caller.client(),
            image,
            id: self.state.as_ref().map(|state| state.id.clone()),
            duration: self.envelope.arrived.elapsed(),
            execution: None,
        }
    }
}

impl Request {
    fn without_result(&self) -> Observation<'_> {
        Observation {
            model: &self.model,
            version: None,
            verdict: Verdict::Error,
            score: None,
            near_limit: None,
            part: self.part.as_deref(),
            client: self.client.as_ref(),
            request_id: self.id.as_ref().and_then(|id| id.to_str().ok()),
            duration: self.duration,
            error: None,
            document: None,
            image: self.image.as_ref(),
            execution: self.execution.as_ref(),
        }
    }

    fn failed<'a>(&'a self, fault: &'a Fault) -> Observation<'a> {
        Observation { error: Some(fault), near_limit: fault.failed_image_check(), ..self.without_result() }
    }

    fn judged<'a>(
        &'a self,
        version: ModelVersion,
        part: &'a PredictionView<'a>,
        verdict: Verdict,
        json: &'a [u8],
    ) -> Observation<'a> {
        Observation {
            version: Some(version),
            verdict,
            score: part.score(),
            near_limit: part.near_limit(),
            document: Some((part, json)),
            ..self.without_result()
        }
    }
}

/// Whether a prediction has only rows without verdicts, of which an observer learns nothing. They may be megabytes.
fn is_unjudged_table(document: &[u8]) -> bool {
    document.starts_with(br#"{"rows":["#)
        && document.ends_with(b"]}")
        && memchr::memmem::find(document, b"verdict").is_none()
}

/// The first element of a BYTES tensor, truncated to the available bytes.
fn element(tensor: &Bytes) -> Bytes {
    let Some((length, rest)) = tensor.split_first_chunk() else { return Bytes::new() };
    tensor.slice_ref(&rest[..rest.len().min(u32::from_le_bytes(*length) as usize)])
}
