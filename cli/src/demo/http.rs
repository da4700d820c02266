//! Sends the demo's samples as HTTP requests in the Open Inference Protocol.

use std::time::Duration;

use anyhow::{Context as _, bail};
use lineside_lab::{Body, Http, header};
use serde::Deserialize;

use super::{
    samples::{Prediction, Sample},
    tally::Reply,
};

/// Calls a model. The deadline is passed to the gateway, but the caller must enforce it.
pub(super) async fn infer(
    http: &mut Http,
    sample: &Sample,
    body: &Body,
    deadline: Duration,
) -> anyhow::Result<Reply> {
    let response = http.infer(&format!("/v2/models/{}/infer", sample.model), body, deadline).await?;
    if response.status != 200 {
        bail!("{}: {}", response.status, response.text());
    }
    let node = response.header(header::NODE).context("the response names no node")?.to_owned();
    let attempts = response.header(header::ATTEMPTS).and_then(|attempts| attempts.parse().ok()).unwrap_or(1);
    Ok(Reply { prediction: prediction(sample, &response.body)?, node, attempts })
}

/// Encodes a sample as plain JSON, as `curl` would send it.
pub(super) fn json(sample: &Sample) -> Body {
    let data: Vec<f32> = sample.values().collect();
    let input = serde_json::json!({
        "name": sample.input, "datatype": "FP32", "shape": sample.shape, "data": data,
    });
    Body { bytes: serde_json::json!({"inputs": [input]}).to_string().into(), json_length: None }
}

/// Encodes a sample with the binary tensor extension: a quarter of the bytes, and no numbers to parse.
pub(super) fn binary(sample: &Sample) -> Body {
    let input = serde_json::json!({
        "name": sample.input, "datatype": "FP32", "shape": sample.shape,
        "parameters": {"binary_data_size": sample.bytes.len()},
    });
    let mut bytes = serde_json::json!({"inputs": [input]}).to_string().into_bytes();
    let json_length = Some(bytes.len());
    bytes.extend_from_slice(&sample.bytes);
    Body { bytes: bytes.into(), json_length }
}

/// Reads the model's prediction from a JSON response.
fn prediction(sample: &Sample, body: &[u8]) -> anyhow::Result<Prediction> {
    #[derive(Deserialize)]
    struct InferResponse {
        outputs: Vec<Output>,
    }
    #[derive(Deserialize)]
    struct Output {
        name: String,
        data: serde_json::Value,
    }
    let InferResponse { outputs } =
        serde_json::from_slice(body).context("the response has an unexpected format")?;
    let output = outputs.into_iter().find(|output| output.name == sample.output);
    let data = output.with_context(|| format!("the response has no {}", sample.output))?.data;
    match sample.expected {
        Prediction::Class(_) => {
            let probabilities: Vec<f32> = serde_json::from_value(data).context("probabilities")?;
            Ok(Prediction::Class(argmax(&probabilities).context("no probabilities")?))
        }
        Prediction::Anomalous(_) => match data.as_array().and_then(|data| data.first()?.as_bool()) {
            Some(anomalous) => Ok(Prediction::Anomalous(anomalous)),
            None => bail!("{} is not a boolean: {data}", sample.output),
        },
    }
}

/// Returns the index of the largest value.
pub(super) fn argmax(values: &[f32]) -> Option<usize> {
    values.iter().enumerate().max_by(|a, b| a.1.total_cmp(b.1)).map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::{super::samples, *};

    fn sample_for(model: &str) -> Sample {
        samples::samples().into_iter().find(|sample| sample.model == model).expect("a sample")
    }

    #[test]
    fn a_binary_body_is_json_and_then_the_tensor() {
        let sample = sample_for(samples::SURFACE);
        let body = binary(&sample);
        let (head, tensor) = body.bytes.split_at(body.json_length.unwrap());
        let head: serde_json::Value = serde_json::from_slice(head).unwrap();
        assert_eq!(head["inputs"][0]["parameters"]["binary_data_size"], tensor.len());
        assert_eq!(tensor, sample.bytes);
    }

    #[test]
    fn the_checked_output_is_found_among_others() {
        let picture = sample_for(samples::SURFACE);
        let body = br#"{"model_name":"m","outputs":[{"name":"x","data":[9]},{"name":"probabilities","datatype":"FP32","shape":[1,5],"data":[0.1,0.2,0.6,0.05,0.05]}]}"#;
        assert_eq!(prediction(&picture, body).unwrap(), Prediction::Class(2));
        let row = sample_for(samples::VIBRATION);
        let body = br#"{"outputs":[{"name":"score","data":[0.9]},{"name":"anomalous","data":[true]}]}"#;
        assert_eq!(prediction(&row, body).unwrap(), Prediction::Anomalous(true));
        for wrong in [&b"{}"[..], br#"{"outputs":[]}"#, br#"{"outputs":[{"name":"anomalous","data":[1]}]}"#] {
            assert!(prediction(&row, wrong).is_err());
        }
    }
}
