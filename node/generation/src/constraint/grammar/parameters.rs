//! The grammar of a tool's parameters in the XML format. Pure.
//!
//! Strings are written there without quotes or escapes, so their rules are made here. All other values are JSON.

use std::collections::{HashMap, HashSet};

use lineside_wire::Fault;
use llguidance::regex_to_lark;
use serde_json::{Value, json};

use super::Grammar;
use crate::{
    constraint::GRAMMAR_BYTES_MAX,
    request::invalid,
    tools::{
        schema::{Alternative, Budget, Type, alternatives, referenced},
        xml::{PARAMETER, PARAMETER_END},
    },
};

/// The terminal that [`raw_text`] defines.
const RAW_TEXT: &str = "RAW_TEXT";

/// Keywords that these rules cannot enforce.
const UNSUPPORTED: [&str; 8] = [
    "not",
    "if",
    "dependentRequired",
    "dependentSchemas",
    "maxProperties",
    "minProperties",
    "patternProperties",
    "propertyNames",
];

/// Defines any text in which no line starts with the tag that would end it. The tag is spelled out character by character,
/// because the library exceeds its limits on a negation that is combined with a `maxLength`.
pub(super) fn raw_text() -> String {
    let mut characters =
        PARAMETER_END.chars().rev().map(|character| regex_to_lark(&character.to_string(), ""));
    let last = format!(r"([^{}\n].*)?", characters.next().unwrap_or_default());
    let line = characters.fold(last, |rest, character| format!(r"([^{character}\n].*|{character}{rest})?"));
    format!("{RAW_TEXT}: /{line}(\\n{line})*/\n")
}

/// Adds rules whose names start with `rule`, and returns the expression for all parameters of a call.
///
/// # Errors
/// The schema is invalid. The message is for the caller.
pub(super) fn rules(
    rule: &str,
    root: &Value,
    budget: &Budget,
    grammar: &mut Grammar,
) -> Result<String, Fault> {
    if !root.is_object() {
        return Err(invalid("a schema must be a JSON object"));
    }
    let (mut choices, mut bytes) = (Vec::new(), 0);
    for object in resolve(&[root], root, budget)?.iter().filter(|object| object.allows(Type::Object)) {
        check_keywords(object)?;
        let property = |key: &str| object.property(key, budget).ok_or_else(unresolved);
        let mut sequence = vec![r#""""#.to_owned()];
        for (key, is_required) in keys(object) {
            if key.contains(['>', '\n']) {
                return Err(invalid(format!(
                    "this model cannot write the parameter name {}: rename it",
                    json!(key)
                )));
            }
            let tag = json!(format!("{PARAMETER}{key}>\n"));
            match value(rule, &property(key).map_err(invalid)?, root, budget, grammar)? {
                Some(value) => {
                    sequence.push(format!("({tag} {value}){}", if is_required { "" } else { "?" }));
                }
                None if is_required => {
                    return Err(invalid(format!("no value meets the schema of {}", json!(key))));
                }
                None => {}
            }
        }
        // Only a tool that declares no properties gets keys of the model's choice, which could otherwise repeat one.
        if sequence.len() == 1 && object.keyword("properties").next().is_none() {
            let value = value(rule, &property("").map_err(invalid)?, root, budget, grammar)?;
            sequence.extend(value.map(|value| format!(r"(/{PARAMETER}[^>\n]+>\n/ {value})*")));
        }
        choices.push(sequence.join(" "));
        bytes += choices.last().map_or(0, String::len);
        check_size(grammar.text.len() + bytes)?;
    }
    if choices.is_empty() {
        return Err(invalid("its parameters must have the type object"));
    }
    Ok(choices.join(" | "))
}

/// Returns an object's keys in schema order, and whether each is required.
fn keys<'a>(object: &Alternative<'a>) -> Vec<(&'a str, bool)> {
    let declared = object.keyword("properties").filter_map(Value::as_object).flat_map(serde_json::Map::keys);
    let (is_required, mut seen): (HashSet<_>, HashSet<_>) = (object.required().collect(), HashSet::new());
    let keys = declared.map(String::as_str).chain(object.required()).filter(|key| seen.insert(*key));
    keys.map(|key| (key, is_required.contains(key))).collect()
}

/// Adds a rule for a value that meets all of `schemas`, with its closing tag, and returns its name; `None` if no value does.
fn value(
    rule: &str,
    schemas: &[&Value],
    root: &Value,
    budget: &Budget,
    grammar: &mut Grammar,
) -> Result<Option<String>, Fault> {
    let allowed = resolve(schemas, root, budget)?;
    // The length of the grammar so far makes the name unique.
    let name = format!("{rule}-{}", grammar.text.len());
    let end = json!(format!("\n{PARAMETER_END}\n"));
    let mut strings = Vec::new();
    let mut bytes = grammar.text.len();
    for alternative in allowed.iter().filter(|alternative| alternative.allows(Type::String)) {
        strings.push(string(alternative)?);
        bytes += strings.last().map_or(0, String::len);
        check_size(bytes)?;
    }
    let is_allowed = |kind: &Type| *kind != Type::String && allowed.iter().any(|one| one.allows(*kind));
    let others: Vec<_> = Type::ALL.into_iter().filter(is_allowed).map(Type::name).collect();
    let mut choices = Vec::new();
    // An unrestricted string covers the text of every other value.
    if !others.is_empty() && !strings.iter().any(|string| string == RAW_TEXT) {
        let json = match (schemas, strings.is_empty()) {
            (_, false) if others == ["null"] => json!({"type": "null"}),
            (_, false) => json!({"allOf": schemas, "type": others}),
            ([schema], true) => (*schema).clone(),
            (_, true) => json!({"allOf": schemas}),
        };
        let json = grammar.add_schema(self_contained(json, root)?)?;
        grammar.text += &format!("{name}-json: {json}\n");
        choices.push(format!("{name}-json {end}"));
    }
    if !strings.is_empty() {
        // The lexer never backtracks, so a string and its end are one terminal.
        let terminal = name.to_uppercase().replace('-', "_");
        grammar.text += &format!("{terminal}: ({}) {end}\n", strings.join(" | "));
        choices.push(terminal);
    }
    if choices.is_empty() {
        return Ok(None);
    }
    grammar.text += &format!("{name}: {}\n", choices.join(" | "));
    check_size(grammar.text.len())?;
    Ok(Some(name))
}

/// Returns the terminal expression for a string.
fn string(schema: &Alternative<'_>) -> Result<String, Fault> {
    check_keywords(schema)?;
    let mut parts = vec![RAW_TEXT.to_owned()];
    let constants = schema.keyword("const").map(std::slice::from_ref);
    for values in constants.chain(schema.keyword("enum").filter_map(Value::as_array).map(Vec::as_slice)) {
        let strings: Vec<_> = values.iter().filter(|value| value.is_string()).map(Value::to_string).collect();
        parts.push(format!("({})", strings.join(" | ")));
    }
    parts.extend(
        schema.keyword("minLength").filter_map(Value::as_u64).map(|min| format!("/(?s:.{{{min},}})/")),
    );
    parts.extend(
        schema.keyword("maxLength").filter_map(Value::as_u64).map(|max| format!("/(?s:.{{0,{max}}})/")),
    );
    for pattern in schema.keyword("pattern").filter_map(Value::as_str).filter(|pattern| !pattern.is_empty()) {
        // A pattern matches anywhere unless it is anchored.
        let open = |is_anchored: bool| if is_anchored { "" } else { "/(?s:.*)/" };
        let (before, after) = (open(pattern.replace("[^", "").contains('^')), open(pattern.contains('$')));
        parts.push(format!("({before} /{}/ {after})", regex_to_lark(pattern, "dw")));
    }
    for name in schema.keyword("format").filter_map(Value::as_str) {
        let pattern = format_pattern(name)
            .ok_or_else(|| invalid(format!("the format {} is not supported", json!(name))))?;
        parts.push(format!("/{pattern}/"));
    }
    Ok(parts.join(" & "))
}

/// Returns the pattern for a string format's common forms. llguidance keeps its own patterns private.
fn format_pattern(name: &str) -> Option<String> {
    const DATE: &str =
        "[0-9]{4}-((0[1-9]|1[0-2])-(0[1-9]|[12][0-9])|(0[13-9]|1[0-2])-30|(0[13578]|1[02])-31)";
    const TIME: &str = r"([01][0-9]|2[0-3])(:[0-5][0-9]){2}(\.[0-9]+)?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9])";
    const LABEL: &str = "[a-zA-Z0-9]([a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?";
    const OCTET: &str = "(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])";
    const HEX: &str = "[0-9a-fA-F]";
    let groups = |more: &str| format!("{HEX}{{1,4}}(:{HEX}{{1,4}}){{{more}}}");
    Some(match name {
        "date" => DATE.to_owned(),
        "time" => TIME.to_owned(),
        "date-time" => format!("{DATE}T{TIME}"),
        "duration" => {
            let clock = "T([0-9]+H([0-9]+M([0-9]+S)?)?|[0-9]+M([0-9]+S)?|[0-9]+S)";
            format!("P([0-9]+W|{clock}|([0-9]+Y([0-9]+M([0-9]+D)?)?|[0-9]+M([0-9]+D)?|[0-9]+D)({clock})?)")
        }
        "email" => format!(r"[a-zA-Z0-9_%+'-]+(\.[a-zA-Z0-9_%+'-]+)*@{LABEL}(\.{LABEL})*"),
        "hostname" => format!(r"{LABEL}(\.{LABEL})*"),
        "ipv4" => format!(r"{OCTET}(\.{OCTET}){{3}}"),
        "ipv6" => format!("{}|({})?::({})?", groups("7"), groups("0,3"), groups("0,2")),
        "uri" => format!(r"[a-zA-Z][a-zA-Z0-9+.-]*:([a-zA-Z0-9._~:\/?#@!$&'()*+,;=-]|%{HEX}{{2}})*"),
        "uuid" => format!("{HEX}{{8}}(-{HEX}{{4}}){{3}}-{HEX}{{12}}"),
        _ => return None,
    })
}

/// Turns a part of `root` into a standalone schema, with copies of only the definitions that it references.
fn self_contained(mut schema: Value, root: &Value) -> Result<Value, Fault> {
    let mut references = References::default();
    references.renumber(&mut schema);
    let (mut definitions, mut bytes) = (serde_json::Map::new(), 0);
    while let Some((reference, number)) = references.pending.pop() {
        let definition = referenced(&reference, root).ok_or_else(unresolved).map_err(invalid)?;
        bytes += definition.to_string().len();
        check_size(bytes)?;
        let mut definition = definition.clone();
        references.renumber(&mut definition);
        definitions.insert(number.to_string(), definition);
    }
    if let Some(fields) = schema.as_object_mut().filter(|_| !definitions.is_empty()) {
        fields.insert("$defs".to_owned(), Value::Object(definitions));
    }
    Ok(schema)
}

#[derive(Default)]
struct References {
    numbers: HashMap<String, usize>,
    /// The references whose targets have not been copied yet.
    pending: Vec<(String, usize)>,
}

impl References {
    /// Points every reference in a schema at the copy of its target.
    fn renumber(&mut self, schema: &mut Value) {
        if let Some(Value::String(reference)) = schema.get_mut("$ref") {
            let next = self.numbers.len();
            let number = *self.numbers.entry(reference.clone()).or_insert(next);
            if number == next {
                self.pending.push((reference.clone(), number));
            }
            *reference = format!("#/$defs/{number}");
        }
        match schema {
            Value::Object(fields) => fields.values_mut().for_each(|field| self.renumber(field)),
            Value::Array(items) => items.iter_mut().for_each(|item| self.renumber(item)),
            _ => {}
        }
    }
}

fn resolve<'a>(
    schemas: &[&'a Value],
    root: &'a Value,
    budget: &Budget,
) -> Result<Vec<Alternative<'a>>, Fault> {
    alternatives(schemas, root, budget).ok_or_else(unresolved).map_err(invalid)
}

fn unresolved() -> String {
    "its schema has a $ref that points to no part of it, or the tools have too many combinations of $ref, allOf, \
     anyOf, oneOf and enum: send fewer or simpler ones".to_owned()
}

fn check_keywords(schema: &Alternative<'_>) -> Result<(), Fault> {
    match UNSUPPORTED.into_iter().find(|name| schema.keyword(name).next().is_some()) {
        Some(name) => {
            Err(invalid(format!("{name} cannot be enforced in this model's tool call format: remove it")))
        }
        None => Ok(()),
    }
}

/// Parts are copied for each parameter that refers to them, so the limit is checked while the grammar grows.
fn check_size(bytes: usize) -> Result<(), Fault> {
    if bytes > GRAMMAR_BYTES_MAX {
        return Err(invalid(format!(
            "the schemas expand to more than {GRAMMAR_BYTES_MAX} bytes: send fewer or shorter ones"
        )));
    }
    Ok(())
}
