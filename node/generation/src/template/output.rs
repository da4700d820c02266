//! Bounded output of a template or a filter: a small request can expand to any size.

use std::io::{self, Write};

use minijinja::{Error, ErrorKind, State};

use super::TemplateError;
use crate::request::PROMPT_BYTES_MAX;

/// Bytes that a filter formats for one unit of fuel, as in the filters of `minijinja`.
const FORMATTED_BYTES_PER_FUEL: usize = 4;

/// A buffer that rejects writes beyond [`PROMPT_BYTES_MAX`], and once its request is cancelled.
pub(super) struct BoundedOutput<'a> {
    bytes: Vec<u8>,
    is_cancelled: &'a dyn Fn() -> bool,
}

impl<'a> BoundedOutput<'a> {
    pub(super) fn new(is_cancelled: &'a dyn Fn() -> bool) -> Self {
        Self { bytes: Vec::new(), is_cancelled }
    }

    /// Builds the result of a filter within the size limit, and charges the template for the work.
    pub(super) fn for_filter(
        state: &State,
        write: impl FnOnce(&mut BoundedOutput<'_>) -> io::Result<()>,
    ) -> Result<String, Error> {
        let mut output = BoundedOutput::new(&|| false);
        write(&mut output)
            .map_err(|error| Error::new(ErrorKind::InvalidOperation, error.to_string()).with_source(error))?;
        state.consume_fuel((output.bytes.len() / FORMATTED_BYTES_PER_FUEL) as u64)?;
        Ok(output.into_string())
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
