//! The Open Inference Protocol, version 2, over REST: bodies to calls, answers to bodies. Pure.
//!
//! A body is JSON, or JSON with the tensors' raw bytes behind it (the binary tensor data extension). Tensors of the
//! second kind are never copied: they are slices of the body on the way in, and of the node's payload on the way out.
//! A third form is ours, for JSON that can carry nothing else: `"encoding":"base64"`, with a tensor's bytes in `data`.

mod cursor;
mod generate;
mod input;
mod json_data;
mod metadata;
mod number;
mod raw;
mod request;
mod response;

pub use generate::{parse as parse_generate, write as write_generated};
pub(crate) use input::Beside;
pub use input::dims_of;
pub use json_data::parse as parse_data;
pub(crate) use metadata::own_platform;
pub use metadata::{EXTENSIONS, ModelMetadata, ModelReady, ServerMetadata};
pub use raw::raw_request;
pub use request::{Form, InferRequest, Settings, Wants, parse, parse_named};
pub use response::{InferResponse, write};

use lineside_gateway_core::errors::{excerpt, invalid};
use lineside_wire::Fault;

/// How many times as long as a tensor its JSON is, about.
pub const JSON_TIMES: usize = 3;

/// Longest name of a tensor, in bytes. ONNX exporters write paths of modules, which stay well below.
const NAME_BYTES_MAX: usize = 256;

/// Checks the name of a tensor.
#[inline]
pub fn check_name(name: &str) -> Result<(), Fault> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        let text =
            format!("the name {:?} has {} bytes: use 1 to {NAME_BYTES_MAX}", excerpt(name), name.len());
        return Err(invalid(text));
    }
    Ok(())
}
