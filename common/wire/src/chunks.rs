//! What nodes and gateways agree on to run a large request in chunks.
//!
//! A node allows chunks by a clause of [`EngineInfo::finding`]. Released members relay and hash that text, whereas they
//! would drop a new field, and released programs build the struct by literal.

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

const TASKS: &str = "; many texts or records run in chunks";
const TENSORS: [&str; 2] = ["; large tensors run in chunks of ", " bytes or more"];

/// Returns what a node appends to its finding, to allow chunks for the model's task and for its raw tensors.
#[must_use]
pub fn finding(has_task: bool, tensor_bytes: Option<u64>) -> String {
    let [before, after] = TENSORS;
    let tensors = tensor_bytes.map(|bytes| format!("{before}{bytes}{after}")).unwrap_or_default();
    format!("{}{tensors}", if has_task { TASKS } else { "" })
}

/// Whether the texts, documents or records of the model's task may run in chunks.
#[must_use]
pub fn allows_task(engine: &EngineInfo) -> bool {
    engine.finding.contains(TASKS)
}

/// Returns the input bytes of the smallest useful chunk of raw tensors; `None` if they must not be split.
#[must_use]
pub fn tensor_bytes(engine: &EngineInfo) -> Option<u64> {
    let [before, after] = TENSORS;
    engine.finding.split_once(before)?.1.split_once(after)?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_reads_what_a_node_allows_and_a_released_node_allows_nothing() {
        for (has_task, bytes) in [(false, None), (true, None), (false, Some(4096)), (true, Some(1))] {
            let finding =
                format!("batched up to 4 rows{}; a long run uses 2 cores", finding(has_task, bytes));
            let engine = EngineInfo { finding, ..EngineInfo::default() };
            assert_eq!((allows_task(&engine), tensor_bytes(&engine)), (has_task, bytes));
        }
    }
}
