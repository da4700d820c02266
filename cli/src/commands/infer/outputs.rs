//! Formats an inference response as text or JSON.

use std::time::Duration;

use half::{bf16, f16};
use lineside_client::{Answer, Element, Output};
use lineside_gateway::upstream::UNSURE;
use lineside_wire::{Datatype, Parameter};
use serde_json::{Map, Value, json};

use crate::output::{
    prediction::{lines, shortened},
    time_us,
};

/// Returns the response as one JSON object, with elements flattened in row-major order. A prediction's fields replace
/// `outputs`.
pub(super) fn json(
    response: &Answer,
    prediction: Option<Map<String, Value>>,
    node_name: &str,
    took: Duration,
) -> Value {
    let output = |output: &Output| {
        json!({
            "name": output.name(),
            "datatype": output.datatype(),
            "shape": output.shape(),
            "data": elements(output),
        })
    };
    let mut document = json!({
        "model": response.model.as_str(),
        "version": response.version,
        "outputs": response.outputs().iter().map(output).collect::<Vec<_>>(),
        "node": response.node,
        "node_name": node_name,
        "attempts": response.attempts,
        "queue_us": micros(response.queued),
        "run_us": micros(response.ran),
        "total_us": micros(took),
    });
    for field in ["source", "reason", "job"] {
        if let Some(value) = route_parameter(response, field) {
            document[field] = value.into();
        }
    }
    if is_unsure(response) {
        document["unsure"] = true.into();
    }
    if let (Some(prediction), Some(fields)) = (prediction, document.as_object_mut()) {
        fields.shift_remove("outputs");
        fields.extend(prediction);
    }
    document
}

/// Returns the response as text: one line per output, or the prediction, then the node and the timings.
pub(super) fn text(
    response: &Answer,
    prediction: Option<&Map<String, Value>>,
    node_name: &str,
    took: Duration,
) -> String {
    let mut lines = prediction.map_or_else(|| response.outputs().iter().map(line).collect(), lines);
    let time = |time: Duration| time_us(micros(time));
    lines.push(format!(
        "{} version {} on {node_name}, attempts {}, queued {}, ran {}, total {}",
        response.model,
        response.version,
        response.attempts,
        time(response.queued),
        time(response.ran),
        time(took),
    ));
    if let (Some(source), Some(reason)) =
        (route_parameter(response, "source"), route_parameter(response, "reason"))
    {
        lines.push(format!("answered by {source}, reason: {reason}"));
    }
    if is_unsure(response) {
        lines.push("the prediction is unsure".to_owned());
    }
    lines.extend(route_parameter(response, "job").map(|job| format!("job {job} asks for a second opinion")));
    lines.join("\n") + "\n"
}

fn is_unsure(response: &Answer) -> bool {
    response.parameters.contains_key(UNSURE)
}

/// Returns a parameter that a gateway adds to the response of a model with a route.
fn route_parameter<'a>(response: &'a Answer, field: &str) -> Option<&'a str> {
    match response.parameters.get(&format!("lineside_{field}"))? {
        Parameter::Text(text) => Some(text),
        _ => None,
    }
}

fn line(output: &Output) -> String {
    let dims: Vec<_> = output.shape().iter().map(ToString::to_string).collect();
    format!("{} {}[{}] = {}", output.name(), output.datatype(), dims.join(","), shortened(&elements(output)))
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Converts the elements to JSON. NaN and infinities become `null`, and invalid UTF-8 is replaced.
fn elements(output: &Output) -> Vec<Value> {
    fn numbers<T: Element>(output: &Output, json: impl Fn(T) -> Value) -> Vec<Value> {
        // The conversion cannot fail, because the caller has matched the datatype.
        output.to_vec::<T>().unwrap_or_default().into_iter().map(json).collect()
    }
    match output.datatype() {
        Datatype::Bool => numbers::<bool>(output, Value::from),
        Datatype::Uint8 => numbers::<u8>(output, Value::from),
        Datatype::Uint16 => numbers::<u16>(output, Value::from),
        Datatype::Uint32 => numbers::<u32>(output, Value::from),
        Datatype::Uint64 => numbers::<u64>(output, Value::from),
        Datatype::Int8 => numbers::<i8>(output, Value::from),
        Datatype::Int16 => numbers::<i16>(output, Value::from),
        Datatype::Int32 => numbers::<i32>(output, Value::from),
        Datatype::Int64 => numbers::<i64>(output, Value::from),
        Datatype::Fp16 => numbers::<f16>(output, |number| shortest_decimal(f32::from(number))),
        Datatype::Bf16 => numbers::<bf16>(output, |number| shortest_decimal(f32::from(number))),
        Datatype::Fp32 => numbers::<f32>(output, shortest_decimal),
        Datatype::Fp64 => numbers::<f64>(output, Value::from),
        Datatype::Bytes => {
            let blobs = output.to_blobs().unwrap_or_default();
            blobs.into_iter().map(|blob| Value::from(String::from_utf8_lossy(&blob).into_owned())).collect()
        }
    }
}

/// Converts an `f32` to its shortest decimal form: 0.1, not 0.10000000149011612.
fn shortest_decimal(number: f32) -> Value {
    number.to_string().parse::<f64>().map_or(Value::Null, Value::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_the_digits_of_their_own_type() {
        assert_eq!(shortest_decimal(0.1).to_string(), "0.1");
        assert_eq!(shortest_decimal(3.0).to_string(), "3.0");
        assert_eq!(shortest_decimal(f32::NAN), Value::Null);
        assert_eq!(shortest_decimal(f32::INFINITY), Value::Null);
    }
}
