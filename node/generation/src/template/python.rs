//! The tests, filters and formatting in which Jinja2 differs from `minijinja`.

use std::{
    fmt::{self, Display, Formatter, Write as _},
    io::{self, Read as _, Write as _},
};

use icu_properties::props::{EnumeratedProperty as _, GeneralCategory, GeneralCategoryGroup};
use minijinja::{
    Environment, Error, State, Value, filters, functions,
    value::{Kwargs, Rest, ValueKind, ValueOrKwargs, from_args},
};

use super::{methods, output::BoundedOutput};

/// Deepest list or map that is printed: twice the depth that JSON can have. A namespace can contain itself.
const DEPTH_MAX: usize = 256;

pub(super) fn install(environment: &mut Environment<'_>) {
    environment.set_formatter(|output, _, value| write!(output, "{}", Str(value)).map_err(Error::from));
    environment.add_test("iterable", is_iterable);
    // Jinja2 asks for a length and an index, which strings and maps have too.
    environment.add_test("sequence", is_iterable);
    environment.add_filter("string", string);
    environment.add_filter("trim", trim);
    environment.add_filter("join", join);
    environment.add_filter("indent", indent);
    environment.add_filter("int", int);
    environment.add_filter("float", float);
    environment.add_filter("dictsort", dictsort);
    environment.add_function("dict", dict);
    for name in ["default", "d"] {
        environment.add_filter(name, default);
    }
    for name in ["escape", "e"] {
        environment.add_filter(name, escape);
    }
}

/// An argument that can be given by position or by name.
pub(super) fn argument(
    positional: &[Value],
    at: usize,
    named: &Kwargs,
    name: &str,
) -> Result<Option<Value>, Error> {
    match positional.get(at) {
        Some(value) => Ok(Some(value.clone())),
        None => named.has(name).then(|| named.get::<Value>(name)).transpose(),
    }
}

/// Python's `repr` of a float: the shortest digits, with an exponent of two digits or more below 1e-4 and from 1e16.
pub(super) fn float_repr(number: f64) -> String {
    let text = format!("{number:?}").to_lowercase();
    match text.split_once('e').and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?))) {
        Some((digits, exponent)) => format!("{digits}e{exponent:+03}"),
        None => text,
    }
}

/// Python's `str` of a value.
struct Str<'a>(&'a Value);

impl Display for Str<'_> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self.0.kind() {
            ValueKind::String | ValueKind::Undefined => Display::fmt(self.0, out),
            _ => repr(out, self.0, 0),
        }
    }
}

fn repr(out: &mut Formatter<'_>, value: &Value, depth: usize) -> fmt::Result {
    let (open, close) = match value.kind() {
        ValueKind::Undefined => return out.write_str("Undefined"),
        ValueKind::String => return string_repr(out, value.as_str().unwrap_or_default()),
        ValueKind::Number if !value.is_integer() => {
            return out.write_str(&float_repr(f64::try_from(value.clone()).unwrap_or(f64::NAN)));
        }
        _ if depth > DEPTH_MAX => return out.write_str("..."),
        ValueKind::Map => ("{", "}"),
        _ if value.is_tuple() => ("(", if value.len() == Some(1) { ",)" } else { ")" }),
        ValueKind::Seq | ValueKind::Iterable => ("[", "]"),
        _ => return Display::fmt(value, out),
    };
    out.write_str(open)?;
    for (at, item) in value.try_iter().into_iter().flatten().enumerate() {
        out.write_str(if at == 0 { "" } else { ", " })?;
        repr(out, &item, depth + 1)?;
        if value.kind() == ValueKind::Map {
            out.write_str(": ")?;
            repr(out, &value.get_item(&item).unwrap_or_default(), depth + 1)?;
        }
    }
    out.write_str(close)
}

fn string_repr(out: &mut Formatter<'_>, text: &str) -> fmt::Result {
    let quote = if text.contains('\'') && !text.contains('"') { '"' } else { '\'' };
    out.write_char(quote)?;
    let mut written = 0;
    for (at, character) in text.char_indices() {
        if character != quote && character != '\\' && is_printable(character) {
            continue;
        }
        out.write_str(&text[written..at])?;
        written = at + character.len_utf8();
        match (character, u32::from(character)) {
            ('\\' | '\'' | '\n' | '\r' | '\t', _) => write!(out, "{}", character.escape_default())?,
            (_, code @ ..=0xff) => write!(out, "\\x{code:02x}")?,
            (_, code @ ..=0xffff) => write!(out, "\\u{code:04x}")?,
            (_, code) => write!(out, "\\U{code:08x}")?,
        }
    }
    out.write_str(&text[written..])?;
    out.write_char(quote)
}

fn is_printable(character: char) -> bool {
    const UNPRINTABLE: GeneralCategoryGroup =
        GeneralCategoryGroup::Other.union(GeneralCategoryGroup::Separator);
    character == ' ' || !UNPRINTABLE.contains(GeneralCategory::for_char(character))
}

fn is_iterable(value: &Value) -> bool {
    use ValueKind::{Iterable, Map, Seq, String, Undefined};
    matches!(value.kind(), Undefined | String | Seq | Map | Iterable)
}

fn string(state: &State, value: &Value) -> Result<Value, Error> {
    if value.kind() == ValueKind::String {
        return Ok(value.clone());
    }
    BoundedOutput::for_filter(state, |output| write!(output, "{}", Str(value))).map(Value::from)
}

fn trim(state: &State, value: &Value, characters: Option<&str>) -> Result<Value, Error> {
    methods::strip(state, string(state, value)?.as_str().unwrap_or_default(), "strip", characters)
}

fn join(state: &mut State, items: &Value, arguments: Rest<ValueOrKwargs>) -> Result<String, Error> {
    let arguments = arguments.into_values();
    let (positional, named): (&[Value], Kwargs) = from_args(&arguments)?;
    let separator = argument(positional, 0, &named, "d")?.unwrap_or_default();
    let items = match argument(positional, 1, &named, "attribute")? {
        Some(attribute) => {
            let attribute = Kwargs::from_iter([("attribute", attribute)]);
            state.apply_filter("map", &[items.clone(), attribute.into()])?
        }
        None => items.clone(),
    };
    // Empty items cost no bytes.
    state.consume_fuel(items.len().unwrap_or(0) as u64)?;
    let mut items = items.try_iter()?;
    BoundedOutput::for_filter(state, |output| {
        items.next().map_or(Ok(()), |first| write!(output, "{}", Str(&first)))?;
        items.try_for_each(|item| write!(output, "{}{}", Str(&separator), Str(&item)))
    })
}

/// `text | indent(width=4, first=False, blank=False)`, where the width may be a string. A last newline is kept.
fn indent(state: &State, text: &str, arguments: Rest<ValueOrKwargs>) -> Result<String, Error> {
    let arguments = arguments.into_values();
    let (positional, named): (&[Value], Kwargs) = from_args(&arguments)?;
    let width = argument(positional, 0, &named, "width")?.unwrap_or_else(|| Value::from(4));
    let has_first = argument(positional, 1, &named, "first")?.is_some_and(|first| first.is_true());
    let has_blank = argument(positional, 2, &named, "blank")?.is_some_and(|blank| blank.is_true());
    BoundedOutput::for_filter(state, |output| {
        for (at, line) in methods::lines(&format!("{text}\n"), false).enumerate() {
            output.write_all(if at == 0 { "" } else { "\n" }.as_bytes())?;
            if (at == 0 && has_first) || (at > 0 && (has_blank || !line.is_empty())) {
                write_indent(output, &width, 1)?;
            }
            output.write_all(line.as_bytes())?;
        }
        Ok(())
    })
}

/// Writes `depth` times a string, or a number of spaces. Piece by piece, so that the writer's limit bounds the work.
pub(super) fn write_indent<W: ?Sized + io::Write>(
    out: &mut W,
    width: &Value,
    depth: usize,
) -> io::Result<()> {
    if let Some(text) = width.as_str() {
        return (0..depth).try_for_each(|_| out.write_all(text.as_bytes()));
    }
    let spaces = width.as_usize().unwrap_or(0).saturating_mul(depth) as u64;
    io::copy(&mut io::repeat(b' ').take(spaces), out).map(drop)
}

fn default(value: &Value, arguments: Rest<ValueOrKwargs>) -> Result<Value, Error> {
    let arguments = arguments.into_values();
    let (positional, named): (&[Value], Kwargs) = from_args(&arguments)?;
    let replaces_false = argument(positional, 1, &named, "boolean")?.is_some_and(|boolean| boolean.is_true());
    if value.is_undefined() || (replaces_false && !value.is_true()) {
        return Ok(argument(positional, 0, &named, "default_value")?.unwrap_or_else(|| "".into()));
    }
    Ok(value.clone())
}

/// The filter `int`. A value that is not a number becomes 0, and whitespace around a number is ignored.
fn int(state: &State, value: &Value, default: Option<Value>, base: Option<u32>, named: Kwargs) -> Value {
    filters::int(state, &trimmed(value), default, base, named).unwrap_or_else(|_| Value::from(0))
}

fn float(state: &State, value: &Value, default: Option<Value>, named: Kwargs) -> Value {
    filters::float(state, &trimmed(value), default, named).unwrap_or_else(|_| Value::from(0.0))
}

/// The filter `dictsort`, which also accepts its arguments by position.
fn dictsort(state: &State, map: &Value, arguments: Rest<ValueOrKwargs>) -> Result<Value, Error> {
    let arguments = arguments.into_values();
    let (positional, named): (&[Value], Kwargs) = from_args(&arguments)?;
    let mut all = Vec::new();
    for (at, name) in ["case_sensitive", "by", "reverse"].into_iter().enumerate() {
        all.extend(argument(positional, at, &named, name)?.map(|value| (name, value)));
    }
    // The public function charges nothing for its comparisons.
    let count = map.len().unwrap_or(0).max(1);
    state.consume_fuel(count as u64 * u64::from(count.ilog2()))?;
    filters::dictsort(map, Kwargs::from_iter(all))
}

/// `dict` also takes a list of pairs.
fn dict(state: &State, mut source: Option<Value>, named: Kwargs) -> Result<Value, Error> {
    if let Some(pairs) = source.take_if(|source| source.kind() != ValueKind::Map) {
        state.consume_fuel(pairs.len().unwrap_or(0) as u64)?;
        let pairs =
            pairs.try_iter()?.map(|pair| Ok((pair.get_item_by_index(0)?, pair.get_item_by_index(1)?)));
        source = Some(Value::from_pairs(pairs.collect::<Result<Vec<_>, Error>>()?));
    }
    functions::dict(source, named)
}

fn trimmed(value: &Value) -> Value {
    value.as_str().map_or_else(|| value.clone(), |text| text.trim().into())
}

fn escape(state: &State, value: &Value) -> Result<Value, Error> {
    if value.is_safe() {
        return Ok(value.clone());
    }
    let entities = [('&', "&amp;"), ('<', "&lt;"), ('>', "&gt;"), ('"', "&#34;"), ('\'', "&#39;")];
    let text = string(state, value)?.to_string();
    let escaped =
        entities.into_iter().fold(text, |text, (character, entity)| text.replace(character, entity));
    Ok(Value::from_safe_string(escaped))
}
