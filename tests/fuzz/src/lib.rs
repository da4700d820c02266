//! What the fuzz targets do with the bytes they are given.
//!
//! Tests of the packages include these files, so that the seeds and some thousand neighbours of them are tried wherever
//! the tests run; only the search for new inputs needs the fuzzer.

mod certs;
mod gateway;
mod mesh;
mod node;
mod parts;
mod prediction;
mod records;
mod station;
mod wire;

pub use certs::{enrolment, identity, token};
pub use gateway::{jsonrpc, oip};
pub use mesh::serve;
pub use node::{gguf, model, pipeline, table, tool_calls};
pub use prediction::prediction;
pub use records::records;
pub use station::{camera, modbus, plc};
pub use wire::{frame, message};

/// OpenAI's protocol: an upstream's response, or a request for a generation.
pub fn openai(bytes: &[u8]) {
    lineside_gateway_upstream::fuzzing::openai(bytes);
    gateway::responses(bytes);
    gateway::ollama(bytes);
    gateway::completions(bytes);
    gateway::batch_file(bytes);
    gateway::egress(bytes);
}

/// An image, as a gateway and a node read it.
pub fn bmp(bytes: &[u8]) {
    gateway::egress(bytes);
    node::bmp(bytes);
}
