//! Test requests with synthetic input, for `lineside upstreams --check`.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use lineside_balancer::TextCall;
use lineside_gateway_upstream::config::{Protocol, TargetConfig};
use lineside_wire::{
    CallContext, Datatype, Fault, FaultCode, GenerateParams, InferParams, InputMedia, ModelInfo, ModelName,
    PayloadBuilder, Task, TaskSpec, TensorHeader, TensorSpec, bytes_tensor,
};
use tokio::time::Instant;

use super::{Attempt, Route, Routing, Target};
use crate::{dispatch::Dispatcher, errors::invalid};

/// A grey image of 64 by 64 pixels, as PNG.
const IMAGE: &[u8] = include_bytes!("check.png");

/// Maximum size of a synthetic tensor, so that an upstream's description cannot exhaust the gateway's memory.
const TENSOR_BYTES_MAX: u64 = 32 << 20;

/// The result of a test request to a target.
pub struct TargetCheck {
    pub model: ModelName,
    pub target: TargetConfig,
    pub took: Duration,
    /// A summary of the test, or the error.
    pub outcome: Result<String, String>,
}

/// Sends a test request with synthetic input to each target of this upstream, or of all upstreams.
pub(crate) fn check<'a>(
    routing: &'a Routing,
    dispatcher: &'a Dispatcher,
    upstream: Option<&'a str>,
    deadline: Instant,
) -> BoxFuture<'a, Vec<TargetCheck>> {
    Box::pin(async move {
        let table = routing.table.load_full();
        // Check an upstream's targets sequentially, so that the check stays within its concurrency limit.
        let names =
            table.upstreams.iter().map(|upstream| Some(upstream.config().name.as_str())).chain([None]);
        let checks = names.filter(|name| upstream.is_none() || *name == upstream).map(|name| {
            check_all(
                routing,
                dispatcher,
                table.routes.values().map(|route| &**route).collect(),
                name,
                deadline,
            )
        });
        join_all(checks.collect::<Vec<_>>()).await.into_iter().flatten().collect()
    })
}

async fn check_all(
    routing: &Routing,
    dispatcher: &Dispatcher,
    routes: Vec<&Route>,
    upstream: Option<&str>,
    deadline: Instant,
) -> Vec<TargetCheck> {
    let (context, mut checks) = (CallContext::default(), Vec::new());
    for route in routes {
        for target in &route.targets {
            if target.config.upstream.as_deref() != upstream {
                continue;
            }
            let attempt =
                Attempt { routing, dispatcher, route, deadline, context: &context, hops: 0, is_job: false };
            let begun = Instant::now();
            let outcome = check_one(attempt, target).await.map_err(|fault| fault.message);
            let (model, target) = (route.model.clone(), target.config.clone());
            checks.push(TargetCheck { model, target, took: begun.elapsed(), outcome });
        }
    }
    checks
}

async fn check_one(attempt: Attempt<'_>, target: &Target) -> Result<String, Fault> {
    let models = attempt.dispatcher.cluster.models();
    let described = match &target.upstream {
        Some(upstream) => {
            let model = upstream.describe(&target.config.model, attempt.deadline).await;
            target.described(model.clone());
            model.map_err(|error| error.fault)?
        }
        None => crate::cluster::models::find(&models, &target.name, None)?.clone(),
    };
    // Callers send what the route's model takes.
    let own = attempt.route.own(&models);
    let model = own.unwrap_or(&described);
    if model.engine.as_ref().is_some_and(|engine| engine.text.is_some()) {
        return match generate(attempt, target).await {
            // OpenAI's model list does not show whether a model generates or embeds.
            Err(fault) if model.tasks.contains(&Task::Embed) => {
                infer(attempt, target, model, &described).await.map_err(|_| fault)
            }
            generated => generated,
        };
    }
    if let Some(mismatch) = own.and_then(|own| target.mismatch(own, &models, own.tasks.first().copied())) {
        return Err(invalid(format!("{} cannot stand in for this model: {mismatch}", target.name)));
    }
    let is_lineside =
        target.upstream.as_ref().is_none_or(|upstream| upstream.config().protocol == Protocol::Lineside);
    match infer(attempt, target, model, &described).await {
        // Other servers return the same error for a format that they cannot parse, which would affect every request.
        Err(fault) if fault.code == FaultCode::InvalidParams && is_lineside => {
            Ok(format!("the model exists, but no valid test input could be generated: {}", fault.message))
        }
        inferred => inferred,
    }
}

async fn generate(attempt: Attempt<'_>, target: &Target) -> Result<String, Fault> {
    let call = TextCall {
        params: GenerateParams { max_tokens: Some(1), ..GenerateParams::new(attempt.route.model.clone()) },
        prompt: Bytes::from_static(br#"{"messages":[{"role":"user","content":"Hello"}]}"#),
        patience: attempt.deadline.saturating_duration_since(Instant::now()),
        waits_for_reading: false,
        context: CallContext::default(),
        known_at: None,
    };
    let mut stream = attempt.generate(target, &call).await.map_err(|miss| miss.fault)?;
    while stream.next().await?.is_some() {}
    Ok("generated one token".to_owned())
}

async fn infer(
    attempt: Attempt<'_>,
    target: &Target,
    model: &ModelInfo,
    described: &ModelInfo,
) -> Result<String, Fault> {
    let task = model.tasks.iter().copied().find(|task| described.tasks.contains(task));
    let document = task.and_then(|task| TaskSpec::of(model, task)).and_then(|spec| match spec.media {
        InputMedia::Image => Some((Task::IMAGE, IMAGE)),
        InputMedia::Text if spec.task == Task::Embed => Some((Task::TEXT, &b"Hello"[..])),
        InputMedia::Text => Some((Task::DOCUMENT, b"Hello")),
        InputMedia::Json => Some((Task::DOCUMENT, spec.example.as_bytes())),
        // The table's columns are not known here.
        InputMedia::Table => None,
    });
    let (task, inputs, done) = match document {
        Some((name, element)) => {
            let spec = TensorSpec { name: name.to_owned(), datatype: Datatype::Bytes, shape: vec![1] };
            (task, vec![synthetic_tensor(&spec, element)?], format!("answered a synthetic {name}"))
        }
        None => {
            let specs = if model.inputs.is_empty() { &described.inputs } else { &model.inputs };
            let inputs = specs.iter().map(|spec| synthetic_tensor(spec, b"0")).collect::<Result<_, _>>()?;
            (None, inputs, "answered tensors of zeros".to_owned())
        }
    };
    let (inputs, tensors): (Vec<_>, Vec<_>) = inputs.into_iter().unzip();
    let mut payload = PayloadBuilder::new();
    tensors.into_iter().for_each(|tensor| payload.push(tensor));
    let params = InferParams { inputs, task, ..InferParams::new(attempt.route.model.clone()) };
    attempt.infer(target, &params, &payload).await.map(|_| done).map_err(|miss| miss.fault)
}

/// A tensor of zeros, or of this `element` for BYTES. Variable dimensions are 1.
fn synthetic_tensor(spec: &TensorSpec, element: &[u8]) -> Result<(TensorHeader, Bytes), Fault> {
    let shape: Vec<u64> = spec.shape.iter().map(|dim| u64::try_from(*dim).unwrap_or(1)).collect();
    let one = match spec.datatype.width() {
        Some(width) => vec![0; width],
        None => bytes_tensor([element]).unwrap_or_default(),
    };
    let count = shape.iter().try_fold(1, |count: u64, dim| count.checked_mul(*dim));
    let count = count.filter(|count| count.saturating_mul(one.len() as u64) <= TENSOR_BYTES_MAX);
    let count = count.ok_or_else(|| invalid(format!("the input {} is too large", spec.name)))?;
    let bytes = Bytes::from(one.repeat(usize::try_from(count).unwrap_or_default()));
    let header = TensorHeader {
        name: spec.name.clone(),
        datatype: spec.datatype,
        shape,
        byte_length: bytes.len() as u64,
    };
    Ok((header, bytes))
}
