//! Bounded output of a template or a filter: a small request can expand to any size.

use std::io::{self, Write};

use super::TemplateError;
use crate::request::PROMPT_BYTES_MAX;

/// A buffer that rejects writes beyond [`PROMPT_BYTES_MAX`], and once its request is cancelled.
pub(super) struct BoundedOutput<'a> {
    bytes: Vec<u8>,
    is_cancelled: &'a dyn Fn() -> bool,
}

impl<'a> BoundedOutput<'a> {
    pub(super) fn new(is_cancelled: &'a dyn Fn() -> bool) -> Self {
        Self { bytes: Vec::new(), is_cancelled }
    }

    pub(super) fn into_string(self) -> String {
        String::from_utf8(self.bytes).expect("templates and JSON are written as UTF-8")
    }
}

impl Write for BoundedOutput<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if (self.is_cancelled)() {
            return Err(io::Error::other(TemplateError::Cancelled));
        }
        if self.bytes.len() + bytes.len() > PROMPT_BYTES_MAX {
            return Err(io::Error::other(TemplateError::TooLong));
        }
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
