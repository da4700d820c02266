//! Reads a call in the XML format of Qwen3-Coder. Values are neither quoted nor escaped, so the tool's schema types them.
//!
//! ```text
//! <function=NAME>
//! <parameter=KEY>
//! VALUE
//! </parameter>
//! </function>
//! ```

use std::collections::HashSet;

use serde_json::{Value, json, value::RawValue};

use super::{
    OfferedTool, Scan, ToolSyntax, new_call,
    schema::{Alternative, Budget, Type, alternatives},
};

pub(crate) const FUNCTION: &str = "<function=";
pub(crate) const FUNCTION_END: &str = "</function>";
pub(crate) const PARAMETER: &str = "<parameter=";
pub(crate) const PARAMETER_END: &str = "</parameter>";

/// Why a text is not a complete call.
enum Mismatch {
    Incomplete,
    Invalid,
}

/// Parses the text after `<tool_call>`, or after `<function=` if `is_bare`. `is_last` means that no more text follows.
pub(super) fn scan(text: &str, is_bare: bool, tools: &[OfferedTool], is_last: bool, budget: &Budget) -> Scan {
    let read = |is_lenient| -> Result<Scan, Mismatch> {
        let (name, rest) = tag_name(if is_bare { text } else { after(text, FUNCTION)? })?;
        let tool = tools.iter().find(|tool| tool.name == name).ok_or(Mismatch::Invalid)?;
        let (parameters, rest) = parameters(rest, tool, is_lenient)?;
        Ok(Scan::Calls(text.len() - rest.len(), vec![new_call(name, arguments(tool, &parameters, budget))]))
    };
    match read(false) {
        Ok(scan) => scan,
        Err(Mismatch::Invalid) => Scan::Text(0),
        Err(Mismatch::Incomplete) if is_last => read(true).unwrap_or(Scan::Incomplete),
        Err(Mismatch::Incomplete) => Scan::Incomplete,
    }
}

/// Skips whitespace and `tag`, and returns the rest.
fn after<'a>(text: &'a str, tag: &str) -> Result<&'a str, Mismatch> {
    let text = text.trim_start();
    text.strip_prefix(tag).ok_or(if tag.starts_with(text) { Mismatch::Incomplete } else { Mismatch::Invalid })
}

/// Returns the name that ends an opening tag, and the text after the tag.
fn tag_name(text: &str) -> Result<(&str, &str), Mismatch> {
    let (name, rest) = text.split_at(text.find(['>', '\n']).ok_or(Mismatch::Incomplete)?);
    Ok((name, rest.strip_prefix('>').ok_or(Mismatch::Invalid)?))
}

/// Keys with the texts of their values.
type Parameters<'a> = Vec<(&'a str, &'a str)>;

/// Parses the parameters up to `</function>`, and returns them with the text after it.
fn parameters<'a>(
    mut text: &'a str,
    tool: &OfferedTool,
    is_lenient: bool,
) -> Result<(Parameters<'a>, &'a str), Mismatch> {
    let (mut parameters, mut used) = (Vec::new(), HashSet::new());
    loop {
        match after(text, FUNCTION_END) {
            Ok(rest) => return Ok((parameters, rest)),
            Err(Mismatch::Incomplete) => return Err(Mismatch::Incomplete),
            Err(Mismatch::Invalid) => {}
        }
        let (key, rest) = tag_name(after(text, PARAMETER)?)?;
        used.insert(key);
        // A grammar puts each closing tag in its place, and has checked the value up to there.
        let continues = |rest: &str| !tool.is_strict && continues_call(rest, tool, &used);
        let (value, rest) = value(rest, is_lenient, continues).ok_or(Mismatch::Incomplete)?;
        // One line break on each side belongs to the tags.
        let value = value.trim_prefix('\n');
        parameters.push((key, value.trim_suffix('\n')));
        text = rest;
    }
}

/// Returns whether a text begins with a declared parameter that the call still lacks, or with the end of the call.
fn continues_call(text: &str, tool: &OfferedTool, used: &HashSet<&str>) -> bool {
    if let Ok(rest) = after(text, FUNCTION_END) {
        return [ToolSyntax::END, ToolSyntax::Xml.begin(), FUNCTION]
            .iter()
            .any(|tag| after(rest, tag).is_ok());
    }
    let key = after(text, PARAMETER).and_then(tag_name);
    key.is_ok_and(|(key, _)| tool.keys.contains(key) && !used.contains(key))
}

/// Returns a value with its line breaks, and the text after its closing tag. A value may contain tags, as source code
/// does. The tag that closes it precedes another tag of the call, and starts a line if the value did, unless the call
/// clearly `continues` after it. `is_lenient` is the last resort for models that misplace or omit the tag.
fn value(text: &str, is_lenient: bool, continues: impl Fn(&str) -> bool) -> Option<(&str, &str)> {
    let is_tag = |rest: &str| rest.starts_with(PARAMETER) || rest.starts_with(FUNCTION_END);
    text.match_indices('<').find_map(|(at, _)| {
        let (value, rest) = text.split_at(at);
        let Some(rest) = rest.strip_prefix(PARAMETER_END) else {
            return (is_lenient && value.ends_with('\n') && is_tag(rest)).then_some((value, rest));
        };
        let is_placed = is_lenient || value.ends_with('\n') || !value.starts_with('\n') || continues(rest);
        (is_placed && is_tag(rest.trim_start())).then_some((value, rest))
    })
}

/// Converts the parameters to a JSON object. Once the budget is used up, values are parsed as if they had no schema.
fn arguments(tool: &OfferedTool, parameters: &[(&str, &str)], budget: &Budget) -> String {
    let schema = tool.parameters.as_deref().map(RawValue::get).filter(|json| budget.read(json).is_some());
    let root: Value = schema.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
    let objects = alternatives(&[&root], &root, budget).unwrap_or_default();
    let allowed = |key: &str| {
        let mut allowed = Vec::new();
        for object in &objects {
            let schemas = object.property(key, budget)?;
            if !schemas.is_empty() {
                allowed.extend(alternatives(&schemas, &root, budget)?);
            }
        }
        Some(allowed)
    };
    let field = |(key, text): &(&str, &str)| {
        format!("{}:{}", json!(key), typed(text, &allowed(key).unwrap_or_default(), &root, budget))
    };
    format!("{{{}}}", parameters.iter().map(field).collect::<Vec<_>>().join(","))
}

/// Converts a value to JSON. If a string is allowed, the value is a string unless it is exact JSON that meets another
/// alternative.
fn typed<'a>(text: &str, allowed: &[Alternative<'a>], root: &'a Value, budget: &Budget) -> String {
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
    let admits =
        |value: &Value| allowed.is_empty() || allowed.iter().any(|one| one.admits(value, root, budget));
    let fits = |kind| {
        serde_json::from_str::<Value>(json).is_ok_and(|value| admits(&value))
            // Neither reading is known to be valid, and a string seldom looks like these.
            || matches!(kind, Type::Array | Type::Object) && allows(kind) && !admits(&json!(text))
    };
    let is_json =
        kind.is_some_and(|kind| !may_be_string || (kind != Type::String && !is_listed() && fits(kind)));
    if is_json { json.to_owned() } else { json!(text).to_string() }
}
