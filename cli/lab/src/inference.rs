//! A small inference request, its encoding for each protocol, and the parsing of its reply.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use lineside_client::Client;
use lineside_wire::{Datatype, Executed, Tensor};
use serde::Deserialize;

use crate::{Body, Http, HttpAnswer, header};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Inference {
    pub(crate) model: &'static str,
    pub(crate) inputs: Vec<Input>,
    /// The name of the output that is checked.
    pub(crate) output: &'static str,
    /// The sequence that the request belongs to, if any.
    pub(crate) sequence: Option<Sequence>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Input {
    pub(crate) name: &'static str,
    pub(crate) values: Values,
}

/// The elements of a vector.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Values {
    Fp32(Vec<f32>),
    Int64(Vec<i64>),
}

/// A request's sequence parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sequence {
    pub(crate) id: String,
    /// Whether this request starts the sequence.
    pub(crate) start: bool,
    /// Whether this request ends the sequence.
    pub(crate) end: bool,
}

/// A well-formed reply. A broken connection or a malformed response is an `Err` instead.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ModelReply {
    Answer {
        /// The elements of the requested output.
        values: Vec<f32>,
        /// The node that ran the request, or empty if the response names none.
        node: String,
        /// The model's version, if the response names it.
        version: Option<u64>,
    },
    Fault {
        code: String,
        /// Whether the model may have run.
        executed: Executed,
        /// Whether the request may be retried.
        retryable: bool,
    },
}

impl Values {
    const fn datatype(&self) -> Datatype {
        match self {
            Self::Fp32(_) => Datatype::Fp32,
            Self::Int64(_) => Datatype::Int64,
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Fp32(values) => values.len(),
            Self::Int64(values) => values.len(),
        }
    }

    fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Fp32(values) => values.iter().flat_map(|value| value.to_le_bytes()).collect(),
            Self::Int64(values) => values.iter().flat_map(|value| value.to_le_bytes()).collect(),
        }
    }

    fn json(&self) -> serde_json::Value {
        match self {
            Self::Fp32(values) => values.as_slice().into(),
            Self::Int64(values) => values.as_slice().into(),
        }
    }
}

impl Inference {
    /// Returns a request to the model `add` for the sum of two vectors.
    pub(crate) fn sum(a: [f32; 2], b: [f32; 2]) -> Self {
        let input = |name, values: [f32; 2]| Input { name, values: Values::Fp32(values.into()) };
        Self { model: "add", inputs: vec![input("a", a), input("b", b)], output: "sum", sequence: None }
    }

    fn document(&self, with_data: bool) -> serde_json::Value {
        let inputs: Vec<_> = self.inputs.iter().map(|input| input.document(with_data)).collect();
        let mut document = serde_json::json!({"inputs": inputs});
        if let Some(Sequence { id, start, end }) = &self.sequence {
            document["parameters"] =
                serde_json::json!({"sequence_id": id, "sequence_start": start, "sequence_end": end});
        }
        document
    }

    /// Encodes the request as plain JSON.
    pub(crate) fn json(&self) -> Body {
        Body { bytes: self.document(true).to_string().into(), json_length: None }
    }

    /// Encodes the request as JSON followed by binary tensors.
    pub(crate) fn binary(&self) -> Body {
        let mut bytes = self.document(false).to_string().into_bytes();
        let json_length = Some(bytes.len());
        bytes.extend(self.inputs.iter().flat_map(|input| input.values.bytes()));
        Body { bytes: bytes.into(), json_length }
    }

    pub(crate) fn rpc(&self) -> Body {
        let mut params = self.document(true);
        params["model"] = self.model.into();
        let request = serde_json::json!({"jsonrpc": "2.0", "id": 1, "method": "infer", "params": params});
        Body { bytes: request.to_string().into(), json_length: None }
    }

    fn path(&self) -> String {
        format!("/v2/models/{}/infer", self.model)
    }
}

impl Input {
    fn document(&self, with_data: bool) -> serde_json::Value {
        let Self { name, values } = self;
        let mut document =
            serde_json::json!({"name": name, "datatype": values.datatype(), "shape": [values.len()]});
        if with_data {
            document["data"] = values.json();
        } else {
            document["parameters"] = serde_json::json!({"binary_data_size": values.bytes().len()});
        }
        document
    }
}

/// Sends a request over HTTP.
///
/// # Errors
/// The connection broke, or the response is malformed.
pub(crate) async fn infer_http(
    http: &mut Http,
    inference: &Inference,
    body: &Body,
    deadline: Duration,
) -> anyhow::Result<ModelReply> {
    read_http(&http.infer(&inference.path(), body, deadline).await?, inference.output)
}

/// Sends a request over JSON-RPC.
///
/// # Errors
/// The connection broke, or the response is malformed.
pub(crate) async fn infer_rpc(
    http: &mut Http,
    inference: &Inference,
    deadline: Duration,
) -> anyhow::Result<ModelReply> {
    read_rpc(&http.infer("/rpc", &inference.rpc(), deadline).await?, inference.output)
}

/// Sends a request over QUIC, with the client library.
///
/// # Errors
/// A tensor is invalid, or the response lacks the output.
pub(crate) async fn infer_quic(
    client: &Client,
    inference: &Inference,
    deadline: Duration,
) -> anyhow::Result<ModelReply> {
    let mut request = client.infer(inference.model).output(inference.output).deadline(deadline);
    for Input { name, values } in &inference.inputs {
        let shape = vec![values.len() as u64];
        request = request.tensor(Tensor::new(*name, values.datatype(), shape, values.bytes().into())?);
    }
    if let Some(Sequence { id, start, end }) = &inference.sequence {
        request = request.session(id).parameter("sequence_start", *start).parameter("sequence_end", *end);
    }
    match request.send().await {
        Ok(response) => {
            let values = response.output(inference.output)?.to_vec::<f32>()?;
            Ok(ModelReply::Answer {
                values,
                node: response.node.to_string(),
                version: Some(response.version.0),
            })
        }
        Err(error) => {
            let fault = error.fault();
            let executed = fault.executed;
            let retryable = fault.retryable;
            Ok(ModelReply::Fault { code: fault.code.name().to_owned(), executed, retryable })
        }
    }
}

#[derive(Deserialize)]
struct InferResponse {
    model_version: Option<String>,
    outputs: Vec<Output>,
}

#[derive(Deserialize)]
struct Output {
    name: String,
    data: Vec<f32>,
}

fn to_reply(decoded: InferResponse, output: &str, node: String) -> anyhow::Result<ModelReply> {
    let found = decoded.outputs.into_iter().find(|found| found.name == output);
    let values = found.with_context(|| format!("the response has no {output}"))?.data;
    let version = decoded.model_version.and_then(|version| version.parse().ok());
    Ok(ModelReply::Answer { values, node, version })
}

fn node(response: &HttpAnswer) -> String {
    response.header(header::NODE).unwrap_or_default().to_owned()
}

/// The body of an HTTP error.
#[derive(Deserialize)]
pub(crate) struct HttpFault {
    pub(crate) code: String,
    executed: Executed,
    pub(crate) retryable: bool,
}

impl HttpFault {
    pub(crate) fn of(response: &HttpAnswer) -> anyhow::Result<Self> {
        serde_json::from_slice(&response.body)
            .map_err(|_| anyhow!("{} without a code: {}", response.status, response.text()))
    }
}

/// Parses an HTTP response.
fn read_http(response: &HttpAnswer, output: &str) -> anyhow::Result<ModelReply> {
    if response.status == 200 {
        let decoded =
            serde_json::from_slice(&response.body).context("the response has an unexpected format")?;
        return to_reply(decoded, output, node(response));
    }
    let HttpFault { code, executed, retryable } = HttpFault::of(response)?;
    Ok(ModelReply::Fault { code, executed, retryable })
}

/// Parses a JSON-RPC response.
fn read_rpc(response: &HttpAnswer, output: &str) -> anyhow::Result<ModelReply> {
    #[derive(Deserialize)]
    struct Reply {
        result: Option<InferResponse>,
        error: Option<RpcError>,
    }
    #[derive(Deserialize)]
    struct RpcError {
        data: Data,
    }
    #[derive(Deserialize)]
    struct Data {
        name: String,
        executed: Executed,
        retryable: bool,
    }
    if response.status != 200 {
        return read_http(response, output);
    }
    let body = &response.body;
    let reply = serde_json::from_slice(body)
        .with_context(|| format!("not a JSON-RPC response: {}", response.text()))?;
    match reply {
        Reply { result: Some(decoded), .. } => to_reply(decoded, output, node(response)),
        Reply { error: Some(RpcError { data }), .. } => {
            let Data { name, executed, retryable } = data;
            Ok(ModelReply::Fault { code: name, executed, retryable })
        }
        Reply { result: None, error: None } => bail!("a response with neither result nor error"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, body: &'static str) -> HttpAnswer {
        let headers =
            [(http::HeaderName::from_static(header::NODE), http::HeaderValue::from_static("press"))];
        HttpAnswer { status, headers: headers.into_iter().collect(), body: body.into() }
    }

    #[test]
    fn all_encodings_carry_the_same_request() {
        let mut inference = Inference::sum([1.0, 2.0], [3.0, 4.0]);
        inference.sequence = Some(Sequence { id: "s".into(), start: true, end: false });
        let parse = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).unwrap();
        let json = parse(&inference.json().bytes);
        assert_eq!(
            (&json["inputs"][1]["data"][1], &json["parameters"]["sequence_id"]),
            (&4.0.into(), &"s".into())
        );
        let binary = inference.binary();
        let (head, tensors) = binary.bytes.split_at(binary.json_length.unwrap());
        let head = parse(head);
        assert_eq!((&head["inputs"][0]["parameters"]["binary_data_size"], tensors.len()), (&8.into(), 16));
        assert_eq!(tensors[4..8], 2.0_f32.to_le_bytes());
        let rpc = parse(&inference.rpc().bytes);
        assert_eq!((&rpc["params"]["model"], &rpc["params"]["inputs"]), (&"add".into(), &json["inputs"]));
    }

    #[test]
    fn outputs_and_typed_errors_are_parsed_and_anything_else_fails() {
        let sum =
            r#"{"model_version":"3","outputs":[{"name":"x","data":[9]},{"name":"sum","data":[4.0,6.0]}]}"#;
        let success = |version| ModelReply::Answer { values: vec![4.0, 6.0], node: "press".into(), version };
        assert_eq!(read_http(&response(200, sum), "sum").unwrap(), success(Some(3)));
        let busy = r#"{"error":"full","code":"BUSY","executed":"no","retryable":true}"#;
        let fault = ModelReply::Fault { code: "BUSY".into(), executed: Executed::No, retryable: true };
        assert_eq!(read_http(&response(503, busy), "sum").unwrap(), fault);
        assert_eq!(read_rpc(&response(503, busy), "sum").unwrap(), fault);
        for (status, body) in [(200, "{}"), (200, r#"{"outputs":[]}"#), (503, "out of order"), (200, busy)] {
            assert!(read_http(&response(status, body), "sum").is_err(), "{body}");
        }
        let reply = r#"{"id":1,"result":{"outputs":[{"name":"sum","data":[4,6]}]}}"#;
        assert_eq!(read_rpc(&response(200, reply), "sum").unwrap(), success(None));
        let error =
            r#"{"id":1,"error":{"code":-32004,"data":{"name":"BUSY","executed":"no","retryable":true}}}"#;
        assert_eq!(read_rpc(&response(200, error), "sum").unwrap(), fault);
        assert!(read_rpc(&response(200, r#"{"id":1}"#), "sum").is_err());
    }
}
