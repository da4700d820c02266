//! Tests of a whole node: a real mesh over loopback, and either ONNX Runtime or a mock engine.

#![allow(clippy::duplicate_mod, reason = "the same stories are told of two ways to call a node")]

mod batching;
mod deadlines;
mod elastic;
mod engine;
mod generate;
mod graph;
#[cfg(target_os = "linux")]
pub(crate) mod idle;
mod isolation;
mod line;
mod load_check;
pub(crate) mod onnx;
mod overload;
mod pipelines;
mod reload;
mod rewritten_files;
mod rollouts;
mod row_proof;
mod safety;
mod sequences;
mod tasks;
mod test_node;
#[path = "../../generation/src/test_tokenizer.rs"]
mod test_tokenizer;
mod validation;
mod workshop;

mod stories;

// The same tests with in-process calls, which `TestNode` selects by the test's name.
#[path = "batching.rs"]
mod batching_in_process;
#[path = "deadlines.rs"]
mod deadlines_in_process;
#[path = "onnx.rs"]
mod onnx_in_process;
#[path = "overload.rs"]
mod overload_in_process;
#[path = "sequences.rs"]
mod sequences_in_process;
#[path = "stories.rs"]
mod stories_in_process;
