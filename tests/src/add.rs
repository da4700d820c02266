//! Inference requests for the test models `add` and `slow-add`, over HTTP and QUIC.

use std::time::Duration;

use bytes::Bytes;
use lineside_client::{CallError, Client};
use lineside_wire::{Datatype, InferParams, NodeId, PayloadBuilder, Tensor, join_tensors};

use crate::{Http, HttpAnswer, timeouts::DEADLINE};

/// Rounds of `slow-add` that take about a millisecond on one core.
const ROUNDS_PER_MS: u64 = 25;

/// The inputs of one addition. With `rounds`, the request goes to `slow-add` instead of `add`.
#[derive(Clone, Copy, Debug)]
pub struct Addends {
    a: f32,
    b: f32,
    rounds: Option<i64>,
}

/// The response to an addition.
#[derive(Clone, Copy, Debug)]
pub struct SumResponse {
    /// Whether the sum is correct.
    pub is_correct: bool,
    /// The node that ran the model.
    pub node: NodeId,
    /// The number of attempts that the call took.
    pub attempts: u8,
}

impl Addends {
    /// Returns inputs for the model `add`.
    #[must_use]
    pub const fn new(a: f32, b: f32) -> Self {
        Self { a, b, rounds: None }
    }

    /// Returns inputs for the model `slow-add` that take about this long on a dedicated core.
    #[must_use]
    pub fn slowly(self, about: Duration) -> Self {
        let rounds = u64::try_from(about.as_millis()).unwrap_or(u64::MAX).saturating_mul(ROUNDS_PER_MS);
        Self { rounds: i64::try_from(rounds).ok(), ..self }
    }

    /// Returns inputs for the model `slow-add` that keep it running until the call is cancelled.
    #[must_use]
    pub fn endlessly(self) -> Self {
        self.slowly(Duration::from_secs(3600))
    }

    const fn model(&self) -> &'static str {
        if self.rounds.is_some() { "slow-add" } else { "add" }
    }

    /// Returns the path of the HTTP request.
    #[must_use]
    pub fn path(&self) -> String {
        format!("/v2/models/{}/infer", self.model())
    }

    /// Returns the HTTP body, with binary tensors, and the length of its JSON header.
    #[must_use]
    pub fn body(&self) -> (Vec<u8>, usize) {
        let input = |name: &str, datatype: &str, bytes: usize| {
            let size = format!(r#"{{"binary_data_size":{bytes}}}"#);
            format!(r#"{{"name":"{name}","datatype":"{datatype}","shape":[1],"parameters":{size}}}"#)
        };
        let mut inputs = vec![input("a", "FP32", 4), input("b", "FP32", 4)];
        let mut bytes = [self.a, self.b].map(f32::to_le_bytes).concat();
        if let Some(rounds) = self.rounds {
            inputs.push(input("rounds", "INT64", 8));
            bytes.extend(rounds.to_le_bytes());
        }
        let outputs = r#"[{"name":"sum","parameters":{"binary_data":true}}]"#;
        let json = format!(r#"{{"inputs":[{}],"outputs":{outputs}}}"#, inputs.join(","));
        ([json.as_bytes(), &bytes].concat(), json.len())
    }

    /// Returns the parameters and the payload of the QUIC call.
    pub(crate) fn to_call(self) -> (InferParams, PayloadBuilder) {
        let tensor = |name: &str, datatype, bytes: &[u8]| {
            let bytes = Bytes::copy_from_slice(bytes);
            Tensor::new(name, datatype, vec![1], bytes).expect("one element of its size")
        };
        let mut tensors = vec![
            tensor("a", Datatype::Fp32, &self.a.to_le_bytes()),
            tensor("b", Datatype::Fp32, &self.b.to_le_bytes()),
        ];
        tensors.extend(self.rounds.map(|rounds| tensor("rounds", Datatype::Int64, &rounds.to_le_bytes())));
        let (inputs, payload) = join_tensors(&tensors);
        let model = self.model().parse().expect("a legal name");
        (InferParams { inputs, ..InferParams::new(model) }, payload)
    }

    pub(crate) fn is_sum(&self, bytes: &[u8]) -> bool {
        bytes == (self.a + self.b).to_le_bytes()
    }
}

/// Requests a sum over HTTP, with binary tensors and additional headers.
///
/// # Errors
/// No response was received.
pub async fn add_by_http(
    http: &mut Http,
    addends: Addends,
    headers: &[(&str, &str)],
) -> Result<HttpAnswer, std::io::Error> {
    let (body, json_length) = addends.body();
    let length = json_length.to_string();
    let headers = [&[("inference-header-content-length", length.as_str())], headers].concat();
    http.post(&addends.path(), &headers, &body).await
}

impl Addends {
    /// Parses the HTTP response to these inputs.
    ///
    /// # Errors
    /// The response is not a sum. The error contains its status and body.
    pub fn read(self, response: &HttpAnswer) -> Result<SumResponse, String> {
        let invalid = |what: &str| format!("{what}: {} {}", response.status, response.text());
        if response.status != 200 {
            return Err(invalid("no sum"));
        }
        let number = |name| response.header(name).and_then(|value| value.parse::<usize>().ok());
        let json = number("inference-header-content-length").ok_or_else(|| invalid("not binary"))?;
        let node = response.header("x-lineside-node").and_then(|node| node.parse().ok());
        Ok(SumResponse {
            is_correct: response.body.get(json..).is_some_and(|bytes| self.is_sum(bytes)),
            node: node.ok_or_else(|| invalid("the answer names no node"))?,
            attempts: number("x-lineside-attempts")
                .and_then(|n| n.try_into().ok())
                .ok_or_else(|| invalid("no attempts"))?,
        })
    }
}

/// Requests a sum over QUIC.
///
/// # Errors
/// Same as [`InferRequest::send`](lineside_client::InferRequest::send).
pub async fn add_by_quic(client: &Client, addends: Addends) -> Result<SumResponse, CallError> {
    let mut request =
        client.infer(addends.model()).input("a", &[1], &[addends.a]).input("b", &[1], &[addends.b]);
    if let Some(rounds) = addends.rounds {
        request = request.input("rounds", &[1], &[rounds]);
    }
    let response = request.deadline(DEADLINE).send().await?;
    let is_correct = response.output("sum").is_ok_and(|sum| addends.is_sum(sum.bytes()));
    Ok(SumResponse { is_correct, node: response.node, attempts: response.attempts })
}
