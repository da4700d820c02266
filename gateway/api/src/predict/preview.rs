//! Decodes a request from the start of its image file, so that the file can be streamed to a node. Pure.

use std::ops::Range;

use bytes::Bytes;
use lineside_gateway_core::{
    inference::{Preview, TaskInput, TaskModel},
    transport::placeholder::placeholder,
};
use lineside_wire::{Parameters, Task};

use super::{
    form, input_part,
    media::{self, Media},
};

/// Enough for a form's parameters, the headers of its file, and the file's signature.
pub(super) const HEAD_BYTES: usize = 4 << 10;

/// Returns `None` unless the body of this `length` seems to hold an image that the model takes.
pub(super) fn decode(
    model: TaskModel,
    content_type: &str,
    head: &[u8],
    length: usize,
    mut parameters: Parameters,
) -> Option<Preview> {
    let (file, content_type) = match media::essence(content_type).as_str() {
        "multipart/form-data" => (file_in_form(content_type, head, length, &mut parameters)?, ""),
        _ => (0..length, content_type),
    };
    media::check(model.spec, content_type, &head[file.start..])
        .ok()
        .filter(|media| *media == Media::Image)?;
    let input = TaskInput::one(Task::IMAGE, 1, placeholder(file.clone())?, parameters).ok()?;
    Some(Preview::new(model.request(input), file.len()))
}

/// Returns the byte range of a form's file, assuming that it is the last part. If it is not, the real call has a
/// different length than the preview.
fn file_in_form(
    content_type: &str,
    head: &[u8],
    length: usize,
    parameters: &mut Parameters,
) -> Option<Range<usize>> {
    let closing = format!("\r\n--{}--\r\n", form::boundary(content_type).ok()?);
    let truncated = Bytes::from([head, closing.as_bytes()].concat());
    let file = input_part(&truncated, content_type, parameters).ok()?.bytes;
    Some(head.strip_suffix(&file[..])?.len()..length.checked_sub(closing.len())?)
}
