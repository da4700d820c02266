//! The ONNX file format, as far as Lineside writes or edits it. Pure.
//!
//! Graphs are built from weights in other formats: GGUF files, and the backbone of a taught model.

mod graph;
pub mod protobuf;

pub use graph::{Attribute, FLOAT, INT32, INT64, Length, MICROSOFT, OnnxGraph, UINT8};
