//! Builds a completion's grammar in the language of `llguidance`. Pure.

mod parameters;
#[cfg(test)]
mod tests;

use lineside_wire::Fault;
use serde_json::{Value, json, value::RawValue};

use crate::{
    request::invalid,
    tools::{OfferedTool, ToolSyntax, schema::Budget, xml},
};

/// The longest schema, in bytes, whose parts llguidance may merge, which it does by copying them or comparing them
/// pairwise. Without merging, a schema of this length takes at most 7 MiB and a quarter of a second, and both grow
/// quadratically.
const MERGED_BYTES_MAX: usize = 32 << 10;

/// The schema keywords that are annotations, not constraints.
const ANNOTATIONS: [&str; 15] = [
    "$anchor",
    "$comment",
    "$defs",
    "$id",
    "$schema",
    "contentEncoding",
    "contentMediaType",
    "default",
    "definitions",
    "description",
    "examples",
    "id",
    "readOnly",
    "title",
    "writeOnly",
];

/// The required format of a response.
#[derive(Clone, Debug, Default)]
pub enum ResponseFormat {
    /// Text of any kind.
    #[default]
    Text,
    /// A JSON object.
    Json,
    /// JSON that conforms to this schema.
    Schema(Box<RawValue>),
    /// One of these strings.
    Choice(Vec<String>),
}

/// The tool calls that a completion may consist of.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Calls<'a> {
    pub(crate) syntax: ToolSyntax,
    /// The syntax's markers that are special tokens, which decode to no text.
    pub(crate) markers: &'a [(u32, &'static str)],
    pub(crate) tools: &'a [&'a OfferedTool],
    /// Whether only one call is allowed.
    pub(crate) is_one: bool,
    /// Whether free text may precede the calls or replace them. Only strict tools are then held to their schemas.
    pub(crate) is_optional: bool,
}

/// A grammar, and an estimate of its compilation cost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Grammar {
    pub(crate) text: String,
    /// Whether compiling it may take much memory or time, because parts are merged or it is long.
    pub(crate) may_grow: bool,
}

/// Returns the grammar for a response in `format`, or for `calls`, or for either. `None` if any output is allowed.
///
/// # Errors
/// A schema is invalid. The message is for the caller.
pub(crate) fn grammar(format: &ResponseFormat, calls: Option<Calls<'_>>) -> Result<Option<Grammar>, Fault> {
    let answer = match format {
        ResponseFormat::Text => None,
        ResponseFormat::Json => Some(schema(json!({"type": "object"}))?),
        ResponseFormat::Schema(json) => Some(schema(read(json)?)?),
        ResponseFormat::Choice(texts) => {
            let text = texts.iter().map(|text| json!(text).to_string()).collect::<Vec<_>>().join(" | ");
            // JSON leaves this control character unescaped, which the grammar's lexer rejects.
            let text = text.replace('\x7f', r"\u007f");
            Some(Grammar { may_grow: MERGED_BYTES_MAX < text.len(), text })
        }
    };
    let answer = answer.map(|Grammar { text, may_grow }| {
        ("answer", Grammar { text: format!("answer: {text}\n"), may_grow })
    });
    let calls = calls.map(|calls| calls.rules()).transpose()?.map(|rules| ("calls", rules));
    let (names, parts): (Vec<_>, Vec<_>) = answer.into_iter().chain(calls).unzip();
    let may_grow = parts.iter().any(|part| part.may_grow);
    let rules: String = parts.into_iter().map(|part| part.text).collect();
    let text = format!("start: {}\n{rules}", names.join(" | "));
    Ok((!names.is_empty()).then_some(Grammar { text, may_grow }))
}

impl Calls<'_> {
    /// Returns the rules for calls, with the whitespace that chat templates use, since models were trained on it.
    fn rules(self) -> Result<Grammar, Fault> {
        let (begin, end) = (self.marker(self.syntax.begin()), self.marker(ToolSyntax::END));
        let repeated = |call: &str, between: &str| {
            if self.is_one { call.to_owned() } else { format!("{call} ({between} {call})*") }
        };
        let function = json!(xml::FUNCTION);
        // `opened` is everything after the first marker.
        let opened = match self.syntax {
            ToolSyntax::Hermes => {
                let line = self.space("\n");
                repeated(&format!("{line} tool {line} {end}"), &format!("{line} {begin}"))
            }
            ToolSyntax::Xml => {
                let between = format!(r#""\n" {begin} "\n" {function}"#);
                format!(
                    "\"\\n\" {function} named\nnamed: {}",
                    repeated(&format!(r#"tool "\n" {end}"#), &between)
                )
            }
            // Llama's template allows only one call at a time.
            ToolSyntax::Llama => "tool".to_owned(),
            ToolSyntax::Mistral => format!(r#"" "? "[" {} "]""#, repeated("tool", r#"", ""#)),
            ToolSyntax::Ministral => repeated("tool", &begin),
        };
        let names: Vec<_> = (0..self.tools.len()).map(|number| format!("tool-{number}")).collect();
        let text = format!("calls: {}\nopened: {opened}\ntool: {}\n", self.opening(), names.join(" | "));
        let mut grammar = Grammar { text, may_grow: false };
        if self.syntax == ToolSyntax::Xml {
            grammar.text += &parameters::raw_text();
        }
        let budget = Budget::new();
        for (rule, tool) in names.iter().zip(self.tools) {
            self.add_tool(rule, tool, &budget, &mut grammar)
                .map_err(|error| invalid(format!("the tool {}: {}", tool.name, error.message)))?;
        }
        Ok(grammar)
    }

    /// Returns the rule for the completion's start. The lexer never backtracks, so free text and the marker that ends
    /// it are one terminal.
    fn opening(self) -> String {
        let marker = self.syntax.begin();
        let begin = self.marker(marker);
        match (self.syntax, self.is_optional) {
            (ToolSyntax::Llama, false) => return "opened".to_owned(),
            (ToolSyntax::Llama, true) => {
                return format!(
                    "TEXT? | {begin}? opened\nTEXT: /(?s:.+)/ & ~/\\s*(\\{{\\s*\"name\"|<\\|python_tag)(?s:.*)/"
                );
            }
            (_, false) => return format!("{begin} opened"),
            (_, true) => {}
        }
        let openers: Vec<_> = self.syntax.openers().iter().map(|marker| json!(marker).to_string()).collect();
        let mut rules = if self.token(marker).is_some() {
            format!("TEXT? ({begin} opened)?")
        } else {
            "TEXT?".to_owned()
        };
        rules += " | BEGIN opened";
        if self.syntax == ToolSyntax::Xml {
            rules += &format!(" | FUNCTION named\nFUNCTION: TEXT? {}", json!(xml::FUNCTION));
        }
        let text = format!("/(?s:.+)/ & ~(/(?s:.*)/ ({}) /(?s:.*)/)", openers.join(" | "));
        format!("{rules}\nBEGIN: TEXT? {}\nTEXT: {text}", json!(marker))
    }

    /// Adds the rule for the name and the arguments of a tool.
    fn add_tool(
        self,
        rule: &str,
        tool: &OfferedTool,
        budget: &Budget,
        grammar: &mut Grammar,
    ) -> Result<(), Fault> {
        let parameters = match &tool.parameters {
            Some(_) if self.is_optional && !tool.is_strict => json!({"type": "object"}),
            Some(parameters) => read(parameters)?,
            None => json!({"type": "object", "properties": {}, "additionalProperties": false}),
        };
        let name = json!(tool.name);
        let in_object = |field: &str| {
            let parts = [r#"{"name":"#.to_owned(), format!("{name},"), format!(r#""{field}":"#)];
            let head = if self.is_optional {
                parts.map(|part| format!("{} {}", json!(part), self.space(" "))).join(" ")
            } else {
                json!(parts.join(" ") + " ").to_string()
            };
            (head, json!("}"))
        };
        let (head, tail) = match self.syntax {
            ToolSyntax::Hermes | ToolSyntax::Mistral => in_object("arguments"),
            ToolSyntax::Llama => in_object("parameters"),
            ToolSyntax::Ministral if self.token(ToolSyntax::ARGS).is_some() => {
                (format!("{name} {}", self.marker(ToolSyntax::ARGS)), json!(""))
            }
            ToolSyntax::Ministral => (json!(tool.name.clone() + ToolSyntax::ARGS).to_string(), json!("")),
            ToolSyntax::Xml => (json!(format!("{}>\n", tool.name)).to_string(), json!(xml::FUNCTION_END)),
        };
        let arguments = if self.syntax == ToolSyntax::Xml {
            parameters::rules(rule, &parameters, budget, grammar)?
        } else {
            grammar.add_schema(parameters)?
        };
        grammar.text += &format!("{rule}: {head} {rule}-given {tail}\n{rule}-given: {arguments}\n");
        Ok(())
    }

    /// Returns a whitespace terminal. It is optional if the model decides whether to call a tool, since it may then use
    /// its own spacing.
    fn space(self, text: &str) -> String {
        format!("{}{}", json!(text), if self.is_optional { "?" } else { "" })
    }

    fn token(self, text: &str) -> Option<u32> {
        self.markers.iter().find(|(_, marker)| *marker == text).map(|(token, _)| *token)
    }

    fn marker(self, text: &str) -> String {
        self.token(text).map_or_else(|| json!(text).to_string(), |token| format!("<[{token}]>"))
    }
}

impl Grammar {
    /// Records a schema's cost, and returns its expression.
    fn add_schema(&mut self, json: Value) -> Result<String, Fault> {
        let Self { text, may_grow } = schema(json)?;
        self.may_grow |= may_grow;
        Ok(text)
    }
}

fn read(schema: &RawValue) -> Result<Value, Fault> {
    serde_json::from_str(schema.get()).map_err(|error| invalid(error.to_string()))
}

/// Converts a schema to a grammar expression. Whitespace is bounded, since a model that prefers it would generate
/// nothing else. `oneOf` is treated as `anyOf`, since the matching alternative is unknown until the value ends.
fn schema(mut schema: Value) -> Result<Grammar, Fault> {
    let is_merged = is_merged(&schema);
    let bytes = schema.to_string().len();
    let is_long = MERGED_BYTES_MAX < bytes;
    if is_merged && is_long {
        return Err(invalid(format!(
            "the schema has {bytes} bytes: with allOf, oneOf, patternProperties, or other rules beside anyOf, $ref \
             or enum, at most {MERGED_BYTES_MAX} are allowed"
        )));
    }
    let Some(fields) = schema.as_object_mut() else {
        return Err(invalid("a schema must be a JSON object"));
    };
    let options = json!({"whitespace_pattern": r"[ \n\r\t]{1,40}", "coerce_one_of": true});
    fields.insert("x-guidance".to_owned(), options);
    Ok(Grammar { text: format!("%json {schema}"), may_grow: is_merged || is_long })
}

/// Returns whether llguidance merges parts of a schema. It searches the whole schema, since references may point
/// anywhere, so a property that is named like a keyword counts as one.
fn is_merged(schema: &Value) -> bool {
    /// The keywords that are copied for each value of an `enum`.
    const COPIED: [&str; 5] = ["additionalProperties", "items", "pattern", "prefixItems", "properties"];
    let fields = match schema {
        Value::Object(fields) => fields,
        Value::Array(parts) => return parts.iter().any(is_merged),
        _ => return false,
    };
    let has = |rule: &str| fields.contains_key(rule);
    // Many tools write an `allOf` with nothing but one reference.
    let has_parts =
        |rule: &str| fields.get(rule).and_then(Value::as_array).is_some_and(|parts| 1 < parts.len());
    let rules = fields.keys().filter(|name| !ANNOTATIONS.contains(&name.as_str())).count();
    ["allOf", "oneOf"].into_iter().any(has_parts)
        || has("patternProperties")
        || (1 < rules && ["allOf", "oneOf", "anyOf", "$ref"].into_iter().any(has))
        || (has("enum") && COPIED.into_iter().any(has))
        || fields.values().any(is_merged)
}
