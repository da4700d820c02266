//! Text generation over gRPC, with Triton's `text_input` and `text_output` tensors.
//!
//! A unary call returns the whole text, and a stream one message per token.

use bytes::Bytes;
use lineside_gateway_core::{
    admission::{auth::Caller, egress::mark},
    cluster::{deadline::shorter, models::awaits_first_load},
    dispatch::InferenceError,
    errors::invalid,
    gateway::loaded,
    inference::{Generation, GenerationOptions, GenerationRequest, Inference, PROMPT_FIELDS, Prompt},
};
use lineside_wire::{
    Datatype, Fault, ModelInfo, ModelVersion, Parameter, Parameters, bytes_elements, bytes_tensor,
};
use serde_json::value::to_raw_value;
use tokio::time::Instant;
use tonic::Status;

use crate::{
    call_state::{CallState, Message},
    generated::inference::{ModelInferRequest, ModelInferResponse, model_infer_response::InferOutputTensor},
    request::{self, DecodedRequest, parameter},
};

/// The names of a language model's input and output.
const INPUT: &str = "text_input";
const OUTPUT: &str = "text_output";

/// The input that enables streaming in Triton. It is ignored here, because the method decides.
const STREAM: &str = "stream";

/// A running generation, with the fields that all its responses share.
pub(super) struct StreamedText {
    pub(super) text: Generation,
    pub(super) head: TextHead,
}

#[derive(Clone)]
pub(super) struct TextHead {
    id: String,
    model: String,
    version: ModelVersion,
    /// The source that serves a routed model. A stream's metadata cannot report it per request.
    source: Parameters,
}

impl TextHead {
    /// Builds a response that carries `text`.
    pub(super) fn message(&self, text: &str, is_last: bool) -> ModelInferResponse {
        let bytes = bytes_tensor([text.as_bytes()]).map(Bytes::from).unwrap_or_default();
        let output = InferOutputTensor {
            name: OUTPUT.to_owned(),
            datatype: Datatype::Bytes.as_str().to_owned(),
            shape: vec![1],
            ..InferOutputTensor::default()
        };
        let last = ("triton_final_response".to_owned(), parameter(Parameter::Bool(is_last)));
        let source = self.source.iter().map(|(name, value)| (name.clone(), parameter(value.clone())));
        ModelInferResponse {
            model_name: self.model.clone(),
            model_version: self.version.to_string(),
            id: self.id.clone(),
            parameters: source.chain([last]).collect(),
            outputs: vec![output],
            raw_output_contents: vec![bytes],
        }
    }
}

fn is_language_model(model: &ModelInfo) -> bool {
    model.engine.as_ref().is_some_and(|engine| engine.text.is_some())
}

impl CallState {
    /// Whether a request is for a language model, or looks so and its model has yet to be loaded.
    pub(super) fn may_be_for_text(&self, request: &ModelInferRequest) -> bool {
        let models = self.gateway.models_for(&request.model_name);
        let has_prompt = || request.inputs.iter().any(|input| input.name == INPUT);
        let mut versions = models.iter().filter(|model| model.name.as_str() == request.model_name);
        versions.any(|model| is_language_model(model) || (awaits_first_load(model) && has_prompt()))
    }

    /// Settles [`Self::may_be_for_text`], by a load if necessary.
    pub(super) async fn is_for_text(&self, request: &ModelInferRequest, caller: &Caller) -> bool {
        let (name, version) = (request.model_name.as_str(), Some(request.model_version.as_str()));
        if !caller.sees_model(name) {
            return true;
        }
        let deadline = self.shared().deadline(Instant::now(), None);
        let models = loaded(&self.gateway, (name, version.filter(|it| !it.is_empty())), deadline, None).await;
        models.iter().any(|model| model.name.as_str() == name && is_language_model(model))
    }

    /// Starts a generation, and charges `calls` to the rate limit.
    pub(super) async fn generate(
        &self,
        message: Message,
        caller: &Caller,
        calls: u32,
        stream_deadline: Option<Instant>,
    ) -> Result<StreamedText, Status> {
        let (mut logged, envelope) = self.begin(&message, calls, stream_deadline);
        let started = self.start(Inference::new(&self.gateway, caller, envelope), message).await;
        let started = started.map_err(|error| self.failed(&mut logged, error));
        if let Ok(started) = &started {
            self.record_flight(&mut logged, started.text.flight());
        }
        self.end_logged(logged, &started);
        started
    }

    async fn start(
        &self,
        mut inference: Inference<'_>,
        message: Message,
    ) -> Result<StreamedText, InferenceError> {
        let decoded = request::read(message.request, &self.memory)?;
        let (timeout, affinity) = decoded.scheduling();
        let envelope = &mut inference.envelope;
        envelope.timeout = shorter(envelope.timeout, timeout);
        envelope.context.affinity = affinity.or(envelope.context.affinity.take());
        let (request, mut head) = Self::text_request(&mut inference, decoded).await?;
        drop(message.reservation);
        let text = inference.generate(request).await?;
        if let Some(source) = text.flight().source {
            source.write(&mut head.source);
        }
        Ok(StreamedText { text, head })
    }

    async fn text_request(
        inference: &mut Inference<'_>,
        decoded: DecodedRequest,
    ) -> Result<(GenerationRequest, TextHead), Fault> {
        let (id, params, payload) = decoded.into_parts();
        let version = params.version.map(|version| version.to_string());
        let model = inference.language_model(Some(params.model.as_str()), version.as_deref()).await?;
        let inputs: Vec<_> = params.inputs.iter().filter(|input| input.name != STREAM).collect();
        let [input] = inputs[..] else {
            return Err(invalid(format!("{} takes one input, {INPUT}", params.model)));
        };
        let at = params.inputs.iter().take_while(|other| other.name != input.name).count();
        let bytes = payload.get(at).cloned().unwrap_or_default();
        let elements = (input.name == INPUT && input.datatype == Datatype::Bytes)
            .then(|| bytes_elements(&bytes, input.shape.iter().product()));
        let text = match elements {
            Some(Ok(elements)) if elements.len() == 1 => std::str::from_utf8(elements[0]).ok(),
            _ => None,
        };
        let malformed = || invalid(format!("{INPUT} must be one element of BYTES, a UTF-8 string"));
        let prompt = to_raw_value(text.ok_or_else(malformed)?).expect("a text is JSON");
        let options = serde_json::to_vec(&params.parameters).expect("numbers and texts are JSON");
        inference.envelope.is_local_only |= mark::in_body(&options);
        let options = GenerationOptions::read(&[PROMPT_FIELDS], &options, false)?;
        let head = TextHead {
            id,
            model: params.model.as_str().to_owned(),
            version: model.version,
            source: Parameters::new(),
        };
        let request = GenerationRequest::new(&model, &options, &Prompt::Text { prompt: &prompt })?;
        Ok((request, head))
    }
}
