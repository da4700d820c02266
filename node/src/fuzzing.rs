//! What the fuzz targets reach of this crate. No part of its interface.

#![doc(hidden)]

pub use lineside_node_generation::{fuzz_reasoning as reasoning, fuzz_tool_calls as tool_calls};
pub use lineside_node_pipeline::fuzzing::pipeline;

/// Longest reason, in bytes: it is written into lists and logs.
const REASON_BYTES_MAX: usize = 2048;

/// The bytes of a model's file, as a node reads them before ONNX Runtime does. Says whether they are taken.
///
/// # Panics
/// A reason repeats what the file says without measure.
pub fn model(bytes: &[u8]) -> bool {
    is_taken(lineside_node_repository::scan::refusal(bytes))
}

/// The bytes of a language model in the form of llama.cpp, likewise.
///
/// # Panics
/// As [`model`].
pub fn gguf(bytes: &[u8]) -> bool {
    is_taken(lineside_node_repository::gguf::refusal(bytes))
}

/// The bytes of a table in a request, CSV or JSON, likewise.
///
/// # Panics
/// As [`model`].
pub fn table(bytes: &[u8]) -> bool {
    is_taken(lineside_node_tasks::table_rejection(bytes))
}

/// The bytes of a BMP file in a request. Says whether its rows are read in place.
///
/// # Panics
/// They differ from what the general decoder reads.
pub fn bmp(bytes: &[u8]) -> bool {
    lineside_node_tasks::is_bmp_read_in_place(bytes)
}

fn is_taken(reason: Option<String>) -> bool {
    let Some(reason) = reason else { return true };
    assert!(reason.len() <= REASON_BYTES_MAX, "a reason of {} bytes", reason.len());
    false
}
