//! The parameters with which nodes and gateways run a large request in chunks.
//!
//! A node allows chunks by keys in the map [`DeclaredInfo::parameters`](crate::DeclaredInfo::parameters).

use std::time::Duration;

use crate::EngineInfo;

/// How long a chunk should run: about the longest that a small request waits behind one, or that the last one leaves
/// the other nodes idle.
pub const RUN_TIME: Duration = Duration::from_millis(100);

/// Parameter of a table: after this many microseconds, the node responds with the rows that it has.
pub const TIME_US: &str = "chunk_time_us";
/// Parameter of a table: the node leaves out this many rows at the start.
pub const SKIP_ROWS: &str = "chunk_skip_rows";
/// Parameter of a table: the node runs at most this many rows.
pub const ROWS: &str = "chunk_rows";
/// Parameter of a response that [`TIME_US`] has cut short: its rows and those of the table, as `1024/50000`.
pub const PROGRESS: &str = "chunk_progress";

const TASK: &str = "lineside.chunk_task";
const TENSOR_BYTES: &str = "lineside.chunk_bytes";
const INDEPENDENT_ROWS: &str = "lineside.independent_rows";

/// Sets the values of [`allows_task`] and [`tensor_bytes`], overriding any from the model's files.
pub fn allow(engine: &mut EngineInfo, has_task: bool, tensor_bytes: Option<u64>) {
    let parameters = &mut engine.declared.parameters;
    parameters.retain(|key, _| key != TASK && key != TENSOR_BYTES);
    parameters.extend(has_task.then(|| (TASK.to_owned(), "true".to_owned())));
    parameters.extend(tensor_bytes.map(|bytes| (TENSOR_BYTES.to_owned(), bytes.to_string())));
}

/// Publishes `none` unless [`allow`] has set a chunk size. Gateways of every release read that as no size.
pub fn default_tensor_bytes(engine: &mut EngineInfo) {
    engine.declared.parameters.entry(TENSOR_BYTES.to_owned()).or_insert_with(|| "none".to_owned());
}

/// Whether the texts, documents or records of the model's task may run in chunks.
#[must_use]
pub fn allows_task(engine: &EngineInfo) -> bool {
    engine.declared.parameters.get(TASK).is_some_and(|value| value == "true")
}

/// Returns the input bytes of the smallest useful chunk of raw tensors; `None` if they must not be split.
#[must_use]
pub fn tensor_bytes(engine: &EngineInfo) -> Option<u64> {
    engine.declared.parameters.get(TENSOR_BYTES)?.parse().ok()
}

/// States whether the model's rows are proven or declared to be independent, overriding any value from its files.
pub fn set_independent_rows(engine: &mut EngineInfo, are_independent: bool) {
    engine.declared.parameters.insert(INDEPENDENT_ROWS.to_owned(), are_independent.to_string());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_keeps_the_parameter_present_and_its_meaning_unchanged() {
        let mut engine = EngineInfo::default();
        for (bytes, text) in [(Some(4096), "4096"), (None, "none")] {
            allow(&mut engine, false, bytes);
            default_tensor_bytes(&mut engine);
            assert_eq!((tensor_bytes(&engine), &*engine.declared.parameters[TENSOR_BYTES]), (bytes, text));
        }
    }

    #[test]
    fn a_gateway_reads_what_a_node_allows_and_a_released_node_allows_nothing() {
        let mut engine = EngineInfo::default();
        for (has_task, bytes) in [(true, Some(1)), (true, None), (false, Some(4096)), (false, None)] {
            allow(&mut engine, has_task, bytes);
            assert_eq!((allows_task(&engine), tensor_bytes(&engine)), (has_task, bytes));
        }
        assert_eq!(engine, EngineInfo::default());
    }
}
