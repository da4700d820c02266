//! Splits a response body into server-sent events. Pure.

use std::mem;

use super::errors::ResponseError;

/// The data of one event.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    Data(Vec<u8>),
    Error(Vec<u8>),
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Framing {
    #[default]
    Unknown,
    Events,
    /// A server that ignores `stream` sends one JSON document, which counts as one event.
    Document,
}

/// Its caller limits the bytes between two events.
#[derive(Default)]
pub(super) struct EventReader {
    framing: Framing,
    line: Vec<u8>,
    data: Vec<u8>,
    is_error: bool,
    is_after_cr: bool,
}

impl EventReader {
    /// Reads a piece that has no line end, or one as its last byte.
    pub(super) fn read(&mut self, piece: &[u8]) -> Result<Option<Event>, ResponseError> {
        // The first byte decides: servers and proxies are careless with the content type.
        if self.framing == Framing::Unknown {
            self.framing = match piece.trim_ascii_start().first() {
                None => return Ok(None),
                Some(b'{') => Framing::Document,
                Some(b'<') => {
                    return Err(ResponseError::failed(
                        "it sent an HTML page, not an event stream: check its URL, and any proxy on the way",
                    ));
                }
                Some(_) => Framing::Events,
            };
            return self.read(piece.trim_ascii_start());
        }
        if self.framing == Framing::Document {
            self.data.extend_from_slice(piece);
            return Ok(None);
        }
        let was_after_cr = mem::replace(&mut self.is_after_cr, piece.ends_with(b"\r"));
        Ok(match piece {
            b"\n" if was_after_cr => None,
            [line @ .., b'\r' | b'\n'] => {
                self.line.extend_from_slice(line);
                self.end_line()
            }
            _ => {
                self.line.extend_from_slice(piece);
                None
            }
        })
    }

    /// Returns the event that the end of the body completes.
    pub(super) fn finish(&mut self) -> Option<Event> {
        self.end_line().or_else(|| self.end_event())
    }

    fn end_line(&mut self) -> Option<Event> {
        if self.line.is_empty() {
            return self.end_event();
        }
        let line = self.line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.line);
        // Older versions of llama.cpp send a field `error`.
        let error = line.strip_prefix(b"error:");
        if let Some(data) = line.strip_prefix(b"data:").or(error) {
            self.data.extend_from_slice(data);
            self.data.push(b'\n');
        }
        self.is_error |=
            error.is_some() || line.strip_prefix(b"event:").is_some_and(|name| name.trim_ascii() == b"error");
        self.line.clear();
        None
    }

    fn end_event(&mut self) -> Option<Event> {
        let data = mem::take(&mut self.data);
        if mem::take(&mut self.is_error) {
            return Some(Event::Error(data));
        }
        (!data.trim_ascii().is_empty()).then_some(Event::Data(data))
    }
}
