//! Inspection records as CSV and as training labels.
//!
//! ```text
//!   record ──► csv       a row whose cells stay text in a spreadsheet
//!          ──► classes   the class of its image
//!          ──► yolo      the boxes of its image
//! ```
//!
//! Pure: it opens no file. A label that cannot be known is never guessed: the result is then [`Unlabelled`].

pub mod classes;
pub mod csv;
mod label;
pub mod yolo;

pub use label::{Labelled, LabelledBy, Model, Unlabelled, file_name};

#[cfg(test)]
mod testing {
    use crate::Record;
    use serde_json::{Value, json};

    /// A record with these fields of its JSON form.
    pub(crate) fn record(fields: Value) -> Record {
        let mut record = json!({
            "id": "019b5f2c3a10000000002a-ab12", "time_ms": 1_798_092_000_250_u64, "member": "press",
            "model": "welds", "verdict": "none", "labels": [], "prediction_omitted": false,
            "durations": {"total_ms": 41.25},
        });
        let Value::Object(fields) = fields else { panic!("fields are an object") };
        record.as_object_mut().unwrap().extend(fields);
        serde_json::from_value(record).unwrap()
    }

    pub(crate) fn correction(verdict: &str, label: Option<&str>) -> Value {
        json!({"by": "anna", "time_ms": 1, "verdict": verdict, "label": label})
    }
}
