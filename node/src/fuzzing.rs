//! Entry points for the fuzz targets. Not public API.

#![doc(hidden)]

pub use lineside_node_generation::{fuzz_reasoning as reasoning, fuzz_tool_calls as tool_calls};
pub use lineside_node_pipeline::fuzzing::pipeline;

/// Maximum length of a rejection reason, which appears in listings and logs.
const REASON_BYTES_MAX: usize = 2048;

/// Scans a model file as a node does before ONNX Runtime reads it, and returns whether it is accepted.
///
/// # Panics
/// The rejection reason quotes the file at unbounded length.
pub fn model(bytes: &[u8]) -> bool {
    is_accepted(lineside_node_repository::scan::refusal(bytes))
}

/// Scans a language model in llama.cpp's GGUF format, and returns whether it is accepted.
///
/// # Panics
/// As [`model`].
pub fn gguf(bytes: &[u8]) -> bool {
    is_accepted(lineside_node_repository::gguf::refusal(bytes))
}

/// Parses a request's CSV or JSON table, and returns whether it is accepted.
///
/// # Panics
/// As [`model`].
pub fn table(bytes: &[u8]) -> bool {
    is_accepted(lineside_node_tasks::table_rejection(bytes))
}

/// Decodes a request's BMP file, and returns whether its rows are read in place.
///
/// # Panics
/// The rows differ from those of the general decoder.
pub fn bmp(bytes: &[u8]) -> bool {
    lineside_node_tasks::is_bmp_read_in_place(bytes)
}

fn is_accepted(reason: Option<String>) -> bool {
    let Some(reason) = reason else { return true };
    assert!(reason.len() <= REASON_BYTES_MAX, "a reason of {} bytes", reason.len());
    false
}
