//! What another Lineside offers beyond the Open Inference Protocol: predictions, and whole descriptions of models.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use http::{HeaderValue, header};
use lineside_wire::{
    Datatype, FaultCode, InferParams, ModelInfo, ModelState, ModelVersion, Parameter, PayloadBuilder, Task,
    TensorHeader, method,
};
use serde::{
    Deserialize, Deserializer,
    de::{Error as _, MapAccess, Visitor},
};
use serde_json::{json, value::RawValue};
use tokio::time::Instant;

use crate::{
    Forwarding, UNSURE, Upstream, UpstreamError, UpstreamFailure, UpstreamReply,
    error::FormatError,
    exchange::HttpCall,
    oip::{self, malformed, model_path},
};

/// Bytes of the length before an element of BYTES.
const LENGTH_BYTES: usize = 4;

/// The fields that a gateway adds to a node's prediction. This gateway adds its own.
const GATEWAY_FIELDS: [&str; 6] = ["model_name", "model_version", "source", "reason", "unsure", "job"];

pub(crate) async fn predict(
    upstream: &Arc<Upstream>,
    params: &InferParams,
    payload: &PayloadBuilder,
    forwarding: Forwarding<'_>,
) -> Result<UpstreamReply, UpstreamError> {
    let call = request(params, payload, forwarding.model).map_err(|problem| upstream.unsupported(problem))?;
    let mut exchange = upstream.send(call, forwarding).await?;
    let body = exchange.body(forwarding).await?;
    let PredictResponse { version, is_unsure, tensor } =
        prediction(&body).map_err(|error| malformed(&mut exchange, error))?;
    let output = TensorHeader {
        name: Task::PREDICTION.to_owned(),
        datatype: Datatype::Bytes,
        shape: vec![1],
        byte_length: tensor.len() as u64,
    };
    let took = exchange.succeed(None);
    Ok(UpstreamReply {
        version,
        outputs: vec![output],
        parameters: is_unsure.then(|| (UNSURE.to_owned(), Parameter::Bool(true))).into_iter().collect(),
        payload: tensor.into(),
        took,
    })
}

pub(crate) async fn describe(
    upstream: &Arc<Upstream>,
    model: &str,
    deadline: Instant,
) -> Result<ModelInfo, UpstreamError> {
    match models_get(upstream, model, deadline).await {
        // A reverse proxy may pass on only the paths of the Open Inference Protocol.
        Err(error) if matches!(error.failure, UpstreamFailure::Unauthorized | UpstreamFailure::Missing) => {
            oip::describe(upstream, model, deadline).await
        }
        described => described,
    }
}

async fn models_get(
    upstream: &Arc<Upstream>,
    model: &str,
    deadline: Instant,
) -> Result<ModelInfo, UpstreamError> {
    #[derive(Deserialize)]
    struct RpcResponse {
        result: Option<ModelInfo>,
        error: Option<RpcError>,
    }

    #[derive(Deserialize)]
    struct RpcError {
        code: i32,
        message: String,
    }

    let request =
        json!({ "jsonrpc": "2.0", "id": 1, "method": method::MODELS_GET, "params": { "model": model } });
    let call = HttpCall::post("/rpc", "application/json", vec![request.to_string().into()]);
    let forwarding = Forwarding::control(model, deadline);
    let mut exchange = upstream.send(HttpCall { is_inference: false, ..call }, forwarding).await?;
    let response = serde_json::from_slice(&exchange.body(forwarding).await?);
    match response.map_err(|error| malformed(&mut exchange, error))? {
        RpcResponse { result: Some(info), .. } => {
            // Such a description lacks the inputs and tasks, and the caller would keep it.
            if info.state != ModelState::Ready && !info.engine.as_ref().is_some_and(|engine| engine.on_demand)
            {
                let problem = format!("its model {model} is {}", info.state.as_str());
                return Err(exchange.fail_as(UpstreamFailure::Unavailable, problem));
            }
            exchange.succeed(None);
            Ok(info)
        }
        RpcResponse { error: Some(RpcError { code, message }), .. } => {
            Err(match FaultCode::from_number(code) {
                Some(FaultCode::ModelNotFound | FaultCode::InvalidParams) => upstream.missing(model),
                Some(FaultCode::PermissionDenied) => exchange.fail_as(UpstreamFailure::Unauthorized, message),
                _ => exchange.fail_as(UpstreamFailure::Unavailable, message),
            })
        }
        RpcResponse { .. } => Err(malformed(&mut exchange, "it has neither a result nor an error")),
    }
}

fn request(params: &InferParams, payload: &PayloadBuilder, model: &str) -> Result<HttpCall, FormatError> {
    let length = match &params.inputs[..] {
        [input] if input.datatype == Datatype::Bytes && input.shape.iter().all(|dim| *dim == 1) => {
            input.byte_length
        }
        _ => {
            return Err(FormatError::Request(
                "a prediction has one input, with one element of BYTES".to_owned(),
            ));
        }
    };
    let pieces = payload.clone().into_chunks();
    let file: Vec<Bytes> =
        oip::slice(&pieces, LENGTH_BYTES..usize::try_from(length).unwrap_or(usize::MAX)).collect();
    if file.is_empty() {
        return Err(FormatError::Request("the input is empty".to_owned()));
    }
    let mut call =
        HttpCall::post(model_path(model, params.version) + "/predict", "application/octet-stream", file);
    let mut separator = '?';
    for (name, value) in &params.parameters {
        let value = match (name.as_str(), value) {
            (Task::CONTENT_TYPE, Parameter::Text(media)) => {
                let media = HeaderValue::from_bytes(media.as_bytes())
                    .map_err(|_| FormatError::Request("the content type is invalid".to_owned()))?;
                call.headers.insert(header::CONTENT_TYPE, media);
                continue;
            }
            ("top_k" | "threshold", Parameter::Integer(number)) => number.to_string(),
            ("threshold", Parameter::Number(number)) => number.to_string(),
            ("heatmap", Parameter::Bool(flag)) => flag.to_string(),
            _ => {
                return Err(FormatError::Request(format!(
                    "/predict does not take the parameter {name:?} with this value"
                )));
            }
        };
        call.path += &format!("{separator}{name}={value}");
        separator = '&';
    }
    Ok(call)
}

/// A response of `/predict`, as the node sent it to its gateway.
pub(crate) struct PredictResponse {
    version: Option<ModelVersion>,
    is_unsure: bool,
    /// One element of BYTES. The fields keep their order, and their values their spelling.
    tensor: Vec<u8>,
}

pub(crate) fn prediction(body: &[u8]) -> serde_json::Result<PredictResponse> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let prediction = json.deserialize_map(PredictionVisitor { capacity: LENGTH_BYTES + body.len() })?;
    json.end().map(|()| prediction)
}

struct PredictionVisitor {
    capacity: usize,
}

impl<'de> Visitor<'de> for PredictionVisitor {
    type Value = PredictResponse;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a prediction")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<PredictResponse, A::Error> {
        let (mut tensor, mut version) = (Vec::with_capacity(self.capacity), None);
        let mut is_unsure = false;
        tensor.extend_from_slice(b"\0\0\0\0{");
        while let Some((name, value)) = fields.next_entry::<String, &RawValue>()? {
            if name == "model_version" {
                version = Some(serde_json::from_str(value.get()).ok());
            }
            is_unsure |= name == "unsure" && value.get() == "true";
            if !GATEWAY_FIELDS.contains(&name.as_str()) {
                serde_json::to_writer(&mut tensor, &name).map_err(A::Error::custom)?;
                tensor.push(b':');
                tensor.extend_from_slice(value.get().as_bytes());
                tensor.push(b',');
            }
        }
        tensor.pop_if(|last| *last == b',');
        tensor.push(b'}');
        let length = u32::try_from(tensor.len() - LENGTH_BYTES).map_err(A::Error::custom)?;
        tensor[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        // Any other server's JSON object would otherwise pass as a prediction.
        Ok(PredictResponse {
            version: version.ok_or_else(|| A::Error::missing_field("model_version"))?,
            is_unsure,
            tensor,
        })
    }
}
