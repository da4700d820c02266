//! The methods of Python's strings, lists and maps that `minijinja_contrib` lacks or implements differently.

use minijinja::{
    Error, ErrorKind, State, Value,
    value::{Kwargs, Tuple, ValueKind, from_args},
};
use minijinja_contrib::pycompat::unknown_method_callback;

use super::python::argument;

/// Bytes of a string that cost one unit of fuel, as `minijinja` charges its own filters.
const BYTES_PER_FUEL: usize = 64;

pub(super) fn call(
    state: &mut State,
    value: &Value,
    name: &str,
    arguments: &[Value],
) -> Result<Value, Error> {
    if let Some(text) = value.as_str() {
        // The engine charges only for results, but `count` and `find` read a whole string to return a number.
        state.consume_fuel((text.len() / BYTES_PER_FUEL) as u64)?;
        if let Some(result) = string_method(state, text, name, arguments)? {
            return Ok(result);
        }
    }
    match (value.kind(), name, arguments) {
        // Nothing can be changed in place, so a copy is the value itself.
        (ValueKind::Map | ValueKind::Seq | ValueKind::Iterable, "copy", []) => Ok(value.clone()),
        (ValueKind::Map, "get", [key, default]) => {
            Ok(value.as_object().and_then(|map| map.get_value(key)).unwrap_or_else(|| default.clone()))
        }
        (ValueKind::Seq | ValueKind::Iterable, "index" | "count", [wanted]) => {
            state.consume_fuel(value.len().unwrap_or(0) as u64)?;
            let mut found = value.try_iter()?.enumerate().filter(|(_, item)| item == wanted);
            let number = if name == "count" { Some(found.count()) } else { found.next().map(|(at, _)| at) };
            number.map(Value::from).ok_or_else(|| invalid("the item is not in the list"))
        }
        _ => unknown_method_callback(state, value, name, arguments),
    }
}

/// Calls a string method. Returns `None` for a method that is not implemented here.
fn string_method(state: &State, text: &str, name: &str, arguments: &[Value]) -> Result<Option<Value>, Error> {
    let first = arguments.first().and_then(Value::as_str);
    Ok(Some(match (name, first) {
        ("strip" | "lstrip" | "rstrip", _) => strip(state, text, name, first)?,
        ("split" | "rsplit", _) => split(text, name == "rsplit", arguments)?,
        ("splitlines", _) => lines(text, arguments.first().is_some_and(Value::is_true)).collect(),
        ("title", _) => title(text).into(),
        ("removeprefix", Some(prefix)) => text.trim_prefix(prefix).into(),
        ("removesuffix", Some(suffix)) => text.trim_suffix(suffix).into(),
        ("partition", Some(separator)) => {
            triple(text.split_once(separator).map_or([text, "", ""], |(head, tail)| [head, separator, tail]))
        }
        ("rpartition", Some(separator)) => {
            triple(text.rsplit_once(separator).map_or(["", "", text], |(head, tail)| [head, separator, tail]))
        }
        ("find", _) if arguments.len() > 1 => {
            find(text, arguments)?.map_or_else(|| Value::from(-1), Value::from)
        }
        ("index", _) => find(text, arguments)?.ok_or_else(|| invalid("substring not found"))?.into(),
        _ => return Ok(None),
    }))
}

/// Returns whether Python treats a character as whitespace, which includes the four separators from U+001C.
pub(super) fn is_space(character: char) -> bool {
    character.is_whitespace() || ('\x1c'..='\x1f').contains(&character)
}

/// `strip`, `lstrip` or `rstrip`.
pub(super) fn strip(state: &State, text: &str, name: &str, characters: Option<&str>) -> Result<Value, Error> {
    // Each stripped character is searched for in `characters`.
    let searches = characters.map_or(0, str::len) / BYTES_PER_FUEL;
    state.consume_fuel(searches.saturating_mul(text.len()) as u64)?;
    let is_stripped =
        |character: char| characters.map_or(is_space(character), |characters| characters.contains(character));
    Ok(Value::from(match name {
        "lstrip" => text.trim_start_matches(is_stripped),
        "rstrip" => text.trim_end_matches(is_stripped),
        _ => text.trim_matches(is_stripped),
    }))
}

/// `splitlines`.
pub(super) fn lines(mut text: &str, keeps_ends: bool) -> impl Iterator<Item = &str> {
    let is_end = |character: char| matches!(character, '\n'..='\r' | '\x1c'..='\x1e' | '\u{85}' | '\u{2028}' | '\u{2029}');
    std::iter::from_fn(move || {
        if text.is_empty() {
            return None;
        }
        let (at, end) = text.match_indices(is_end).next().unwrap_or((text.len(), ""));
        let next = at + if text[at..].starts_with("\r\n") { 2 } else { end.len() };
        let line = &text[..if keeps_ends { next } else { at }];
        text = &text[next..];
        Some(line)
    })
}

/// `split(sep=None, maxsplit=-1)` or `rsplit`.
fn split(text: &str, is_from_end: bool, arguments: &[Value]) -> Result<Value, Error> {
    let (positional, named): (&[Value], Kwargs) = from_args(arguments)?;
    let separator = argument(positional, 0, &named, "sep")?.unwrap_or_default();
    let splits = argument(positional, 1, &named, "maxsplit")?.and_then(|splits| splits.as_usize());
    let parts_max = splits.unwrap_or(usize::MAX).saturating_add(1);
    let mut parts: Vec<Value> = match separator.as_str() {
        Some("") => return Err(invalid("empty separator")),
        Some(separator) if is_from_end => text.rsplitn(parts_max, separator).map(Value::from).collect(),
        Some(separator) => text.splitn(parts_max, separator).map(Value::from).collect(),
        None => words(text, is_from_end, parts_max),
    };
    if is_from_end {
        parts.reverse();
    }
    Ok(parts.into())
}

/// Splits at runs of whitespace, and returns the parts in the order in which they are found. The last one is the
/// remainder.
fn words(mut text: &str, is_from_end: bool, words_max: usize) -> Vec<Value> {
    let mut words = Vec::new();
    loop {
        text = if is_from_end { text.trim_end_matches(is_space) } else { text.trim_start_matches(is_space) };
        if text.is_empty() {
            return words;
        }
        let split = if is_from_end {
            text.rsplit_once(is_space).map(|(rest, word)| (word, rest))
        } else {
            text.split_once(is_space)
        };
        let (word, rest) = split.filter(|_| words.len() + 1 < words_max).unwrap_or((text, ""));
        words.push(Value::from(word));
        text = rest;
    }
}

/// `find(part, start=0)`. Positions count characters.
fn find(text: &str, arguments: &[Value]) -> Result<Option<usize>, Error> {
    let (part, start): (&str, Option<usize>) = from_args(arguments)?;
    let start = start.unwrap_or(0);
    let from = text.char_indices().map(|(at, _)| at).chain([text.len()]).nth(start);
    Ok(from.and_then(|from| Some(start + text[from..].split_once(part)?.0.chars().count())))
}

/// Unlike the filter of this name, the method begins a word after every character that has no case.
fn title(text: &str) -> String {
    let mut titled = String::with_capacity(text.len());
    let mut is_in_word = false;
    for character in text.chars() {
        if is_in_word {
            titled.extend(character.to_lowercase());
        } else {
            titled.extend(character.to_uppercase());
        }
        is_in_word = character.is_lowercase() || character.is_uppercase();
    }
    titled
}

fn triple(parts: [&str; 3]) -> Value {
    Tuple::from(Vec::from(parts.map(Value::from))).into()
}

fn invalid(reason: &'static str) -> Error {
    Error::new(ErrorKind::InvalidOperation, reason)
}
