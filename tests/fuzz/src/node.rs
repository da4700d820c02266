//! The target of `lineside-node`. Its tests include this file. What it looks at is the crate's own affair, so it is there,
//! in a module that is no part of its interface.

/// A model's file, as a node looks into it before ONNX Runtime does.
pub fn model(bytes: &[u8]) {
    lineside_node::fuzzing::model(bytes);
}

/// A language model in the form of llama.cpp, likewise.
pub fn gguf(bytes: &[u8]) {
    lineside_node::fuzzing::gguf(bytes);
}

/// A table in a request, as CSV or JSON.
pub fn table(bytes: &[u8]) {
    lineside_node::fuzzing::table(bytes);
}

/// An image file in a request: a BMP whose rows are read in place, or the structure of another format.
pub fn bmp(bytes: &[u8]) {
    lineside_node::fuzzing::bmp(bytes);
}

/// A pipeline's file, and the predictions of its steps.
pub fn pipeline(bytes: &[u8]) {
    lineside_node::fuzzing::pipeline(bytes);
}

/// What a language model writes, as the parsers of reasoning and of tool calls read it.
pub fn tool_calls(bytes: &[u8]) {
    lineside_node::fuzzing::reasoning(&bytes[..bytes.len().min(32)]);
    lineside_node::fuzzing::tool_calls(bytes);
}
