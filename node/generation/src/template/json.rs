//! The filter `tojson`, with the spaces and arguments of Python's `json.dumps`: models were taught to read tools so.

use std::io::{self, Read as _, Write};

use minijinja::{Error, ErrorKind, State, Value, value::Kwargs};
use serde::Serialize;
use serde_json::{Serializer, ser::Formatter};

use super::output::BoundedOutput;

/// Bytes of JSON that cost one unit of fuel, as in the filter that this one replaces.
const BYTES_PER_FUEL: usize = 4;

/// `value | tojson(indent=None, ensure_ascii=False, separators=None, sort_keys=False)`.
#[expect(clippy::needless_pass_by_value, reason = "`minijinja` gives a filter its arguments so")]
pub(super) fn to_json(
    state: &State,
    value: &Value,
    indent: Option<usize>,
    options: Kwargs,
) -> Result<String, Error> {
    let indent = match indent {
        Some(indent) => Some(indent),
        None => options.get::<Option<usize>>("indent")?,
    };
    let separators: Option<Vec<String>> = options.get("separators")?;
    let between = if indent.is_some() { "," } else { ", " };
    let (between, colon) = match separators.as_deref() {
        Some([between, colon]) => (between.clone(), colon.clone()),
        Some(_) => return Err(Error::new(ErrorKind::InvalidOperation, "separators are two texts")),
        None => (between.to_owned(), ": ".to_owned()),
    };
    let is_ascii = options.get::<Option<bool>>("ensure_ascii")?.unwrap_or(false);
    let is_sorted = options.get::<Option<bool>>("sort_keys")?.unwrap_or(false);
    options.assert_all_used()?;
    let format = Python { between, colon, is_ascii, indent, depth: 0, has_value: false };
    // Unsorted first in any case: sorting copies the value, which is safe only once its size is known to be bounded.
    let text = serialize(state, value, format.clone())?;
    if !is_sorted {
        return Ok(text);
    }
    let mut sorted = serde_json::to_value(value).map_err(filter_error)?;
    sorted.sort_all_objects();
    serialize(state, &sorted, format)
}

/// Serialises a value within the size limit of a prompt, and charges the template for the work.
fn serialize(state: &State, value: &impl Serialize, format: Python) -> Result<String, Error> {
    let mut output = BoundedOutput::new(&|| false);
    value.serialize(&mut Serializer::with_formatter(&mut output, format)).map_err(filter_error)?;
    let text = output.into_string();
    state.consume_fuel((text.len() / BYTES_PER_FUEL) as u64)?;
    Ok(text)
}

fn filter_error(error: serde_json::Error) -> Error {
    Error::new(ErrorKind::InvalidOperation, error.to_string()).with_source(io::Error::from(error))
}

#[derive(Clone)]
struct Python {
    between: String,
    colon: String,
    is_ascii: bool,
    indent: Option<usize>,
    depth: usize,
    /// Whether the list or map that ends has anything in it.
    has_value: bool,
}

impl Python {
    fn begin<W: ?Sized + Write>(&mut self, writer: &mut W, bracket: &[u8]) -> io::Result<()> {
        self.depth += 1;
        self.has_value = false;
        writer.write_all(bracket)
    }

    fn next<W: ?Sized + Write>(&mut self, writer: &mut W, is_first: bool) -> io::Result<()> {
        if !is_first {
            writer.write_all(self.between.as_bytes())?;
        }
        self.new_line(writer)
    }

    fn end<W: ?Sized + Write>(&mut self, writer: &mut W, bracket: &[u8]) -> io::Result<()> {
        self.depth -= 1;
        if self.has_value {
            self.new_line(writer)?;
        }
        self.has_value = true;
        writer.write_all(bracket)
    }

    fn new_line<W: ?Sized + Write>(&self, writer: &mut W) -> io::Result<()> {
        let Some(indent) = self.indent else { return Ok(()) };
        writer.write_all(b"\n")?;
        // Streamed, so that the writer's limit applies before any indent is allocated.
        let spaces = indent.saturating_mul(self.depth) as u64;
        io::copy(&mut io::repeat(b' ').take(spaces), writer).map(drop)
    }
}

impl Formatter for Python {
    fn begin_array<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.begin(writer, b"[")
    }

    fn end_array<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.end(writer, b"]")
    }

    fn begin_array_value<W: ?Sized + Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        self.next(writer, first)
    }

    fn end_array_value<W: ?Sized + Write>(&mut self, _writer: &mut W) -> io::Result<()> {
        self.has_value = true;
        Ok(())
    }

    fn begin_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.begin(writer, b"{")
    }

    fn end_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.end(writer, b"}")
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        self.next(writer, first)
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(self.colon.as_bytes())
    }

    fn end_object_value<W: ?Sized + Write>(&mut self, _writer: &mut W) -> io::Result<()> {
        self.has_value = true;
        Ok(())
    }

    fn write_string_fragment<W: ?Sized + Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        if !self.is_ascii {
            return writer.write_all(fragment.as_bytes());
        }
        for letter in fragment.chars() {
            if letter.is_ascii() {
                write!(writer, "{letter}")?;
            } else {
                letter
                    .encode_utf16(&mut [0; 2])
                    .iter()
                    .try_for_each(|unit| write!(writer, "\\u{unit:04x}"))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use minijinja::Environment;

    fn written(template: &str) -> String {
        let mut environment = Environment::new();
        environment.add_filter("tojson", super::to_json);
        environment.render_str(template, ()).unwrap()
    }

    #[test]
    fn the_arguments_are_pythons() {
        assert_eq!(written("{{ {'b': 1, 'a': [1, 2]} | tojson }}"), r#"{"b": 1, "a": [1, 2]}"#);
        assert_eq!(
            written("{{ {'b': 1, 'a': 'é🔧'} | tojson(sort_keys=true, ensure_ascii=true) }}"),
            r#"{"a": "\u00e9\ud83d\udd27", "b": 1}"#
        );
        assert_eq!(written("{{ {'b': [1, 2]} | tojson(separators=(',', ':')) }}"), r#"{"b":[1,2]}"#);
        assert_eq!(written("{{ {'b': [1, {}]} | tojson(indent=1) }}"), "{\n \"b\": [\n  1,\n  {}\n ]\n}");
    }
}
