//! The REST codec of the Open Inference Protocol, version 2: decodes requests and encodes responses. Pure.
//!
//! A body is JSON, optionally followed by raw tensor bytes (the binary tensor data extension). Binary tensors are never
//! copied: they are slices of the request's body or of the node's payload. Lineside adds a third form, for transports
//! that carry only JSON: `"encoding":"base64"`, with a tensor's bytes in `data`.

mod generate;
mod input;
mod json_data;
mod metadata;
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

/// The approximate ratio of a tensor's size in JSON to its binary size.
pub const JSON_TIMES: usize = 3;

/// The longest tensor name, in bytes. ONNX exporters use module paths as names, which are much shorter.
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

/// Returns the message for a duplicate key.
#[cold]
pub(crate) fn duplicate(field: &[u8]) -> String {
    format!("duplicate field `{}`", field.escape_ascii())
}
