//! Reads a call in the XML format of Qwen3-Coder. Values are neither quoted nor escaped, so the tool's schema types them.
//!
//! ```text
//! <function=NAME>
//! <parameter=KEY>
//! VALUE
//! </parameter>
//! </function>
//! ```

use serde_json::{Value, json, value::RawValue};

use super::{
    OfferedTool, Scan, new_call,
    schema::{Alternative, Type, alternatives},
};

pub(crate) const FUNCTION: &str = "<function=";
pub(crate) const FUNCTION_END: &str = "</function>";
pub(crate) const PARAMETER: &str = "<parameter=";
pub(crate) const PARAMETER_END: &str = "</parameter>";

/// Why a text is no whole call.
enum Mismatch {
    Incomplete,
    Invalid,
}

/// Reads the text after `<tool_call>`, or after `<function=` if `is_bare`. `is_over` says that no more text will come.
pub(super) fn scan(text: &str, is_bare: bool, tools: &[OfferedTool], is_over: bool) -> Scan {
    let read = |is_lenient| -> Result<Scan, Mismatch> {
        let (name, rest) = tag_name(if is_bare { text } else { after(text, FUNCTION)? })?;
        let tool = tools.iter().find(|tool| tool.name == name).ok_or(Mismatch::Invalid)?;
        let (parameters, rest) = parameters(rest, is_lenient)?;
        Ok(Scan::Calls(text.len() - rest.len(), vec![new_call(name, arguments(tool, &parameters))]))
    };
    match read(false) {
        Ok(scan) => scan,
        Err(Mismatch::Invalid) => Scan::Text(0),
        Err(Mismatch::Incomplete) if is_over => read(true).unwrap_or(Scan::Incomplete),
        Err(Mismatch::Incomplete) => Scan::Incomplete,
    }
}

/// The text after spaces and a tag.
fn after<'a>(text: &'a str, tag: &str) -> Result<&'a str, Mismatch> {
    let text = text.trim_start();
    text.strip_prefix(tag).ok_or(if tag.starts_with(text) { Mismatch::Incomplete } else { Mismatch::Invalid })
}

/// The name that an opening tag ends with, and the text after the tag.
fn tag_name(text: &str) -> Result<(&str, &str), Mismatch> {
    let (name, rest) = text.split_at(text.find(['>', '\n']).ok_or(Mismatch::Incomplete)?);
    Ok((name, rest.strip_prefix('>').ok_or(Mismatch::Invalid)?))
}

/// Keys with the texts of their values.
type Parameters<'a> = Vec<(&'a str, &'a str)>;

/// The parameters up to `</function>`, and the text after that.
fn parameters(mut text: &str, is_lenient: bool) -> Result<(Parameters<'_>, &str), Mismatch> {
    let mut parameters = Vec::new();
    loop {
        match after(text, FUNCTION_END) {
            Ok(rest) => return Ok((parameters, rest)),
            Err(Mismatch::Incomplete) => return Err(Mismatch::Incomplete),
            Err(Mismatch::Invalid) => {}
        }
        let (key, rest) = tag_name(after(text, PARAMETER)?)?;
        let (value, rest) = value(rest, is_lenient).ok_or(Mismatch::Incomplete)?;
        // One line break on each side belongs to the tags.
        let value = value.strip_prefix('\n').unwrap_or(value);
        parameters.push((key, value.strip_suffix('\n').unwrap_or(value)));
        text = rest;
    }
}

/// A value with its line breaks, and the text after its closing tag. A value may contain tags, as source code does: the one
/// that closes it precedes another tag of the call, and starts a line if the value did. `is_lenient` is the last resort for
/// models that misplace or omit it.
fn value(text: &str, is_lenient: bool) -> Option<(&str, &str)> {
    let is_tag = |rest: &str| rest.starts_with(PARAMETER) || rest.starts_with(FUNCTION_END);
    text.match_indices('<').find_map(|(at, _)| {
        let (value, rest) = text.split_at(at);
        let Some(rest) = rest.strip_prefix(PARAMETER_END) else {
            return (is_lenient && value.ends_with('\n') && is_tag(rest)).then_some((value, rest));
        };
        let is_placed = is_lenient || value.ends_with('\n') || !value.starts_with('\n');
        (is_placed && is_tag(rest.trim_start())).then_some((value, rest))
    })
}

/// The parameters as a JSON object.
fn arguments(tool: &OfferedTool, parameters: &[(&str, &str)]) -> String {
    let root = tool.parameters.as_ref().and_then(|json| serde_json::from_str(json.get()).ok());
    let root: Value = root.unwrap_or_default();
    let objects = alternatives(&[&root], &root).unwrap_or_default();
    let member = |(key, text): &(&str, &str)| {
        let schemas = objects.iter().map(|object| object.property(key)).filter(|schemas| !schemas.is_empty());
        let allowed: Vec<_> = schemas.filter_map(|schemas| alternatives(&schemas, &root)).flatten().collect();
        format!("{}:{}", json!(key), typed(text, &allowed))
    };
    format!("{{{}}}", parameters.iter().map(member).collect::<Vec<_>>().join(","))
}

/// A value as JSON. Where a string is allowed too, only exact JSON of another allowed type is not a string.
fn typed(text: &str, allowed: &[Alternative<'_>]) -> String {
    let allows = |kind| allowed.is_empty() || allowed.iter().any(|alternative| alternative.allows(kind));
    let may_be_string = allows(Type::String);
    let json = match text.trim() {
        // Templates write earlier calls with Python's `str`, and models imitate that.
        "True" if !may_be_string => "true",
        "False" if !may_be_string => "false",
        "None" if !may_be_string => "null",
        json => json,
    };
    let is_listed = || allowed.iter().filter_map(Alternative::values).flatten().any(|value| value == text);
    // A raw value keeps all digits of a number.
    let kind = serde_json::from_str::<&RawValue>(json).ok().map(|json| Type::of_json(json.get()));
    let is_json =
        kind.is_some_and(|kind| !may_be_string || (kind != Type::String && allows(kind) && !is_listed()));
    if is_json { json.to_owned() } else { json!(text).to_string() }
}
