//! What runs of models took.

use serde_json::{Value, json};

use super::{count, named};

pub(super) fn schemas() -> Value {
    json!({
        "Spent": {
            "type": "object",
            "required": ["count", "ns"],
            "properties": {"count": count("The count."), "ns": count("The total duration, in nanoseconds.")},
        },
        "BatchStatistics": {
            "type": "object",
            "required": ["batch_size", "compute_input", "compute_infer", "compute_output"],
            "properties": {
                "batch_size": count("The number of rows in the batch."),
                "compute_input": named("Spent"),
                "compute_infer": named("Spent"),
                "compute_output": named("Spent"),
            },
        },
    })
}
