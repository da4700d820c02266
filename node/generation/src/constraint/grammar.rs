//! The grammar of an answer, in the language of `llguidance`. Pure.

use serde_json::{Value, json, value::RawValue};

use crate::tools::{OfferedTool, ToolSyntax};

/// Longest schema, in bytes, whose parts the library merges: it copies them for that, or compares each with each. Without that
/// one of this length takes 7 MiB and a quarter of a second at most, which grow with its square.
const MERGED_BYTES_MAX: usize = 32 << 10;

/// Members of a schema that are no rules.
const NOTES: [&str; 15] = [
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

/// What an answer is to look like.
#[derive(Clone, Debug, Default)]
pub enum ResponseFormat {
    /// Text of any kind.
    #[default]
    Text,
    /// A JSON object.
    Json,
    /// JSON that meets this schema.
    Schema(Box<RawValue>),
}

/// The calls that an answer may consist of.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Calls<'a> {
    pub(crate) syntax: ToolSyntax,
    /// The tokens of its marks, where those have no text.
    pub(crate) marks: &'a [(u32, &'static str)],
    pub(crate) tools: &'a [&'a OfferedTool],
    /// Whether one call is all.
    pub(crate) is_one: bool,
}

/// A grammar, and what is known of it before it is compiled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Grammar {
    pub(crate) text: String,
    /// Whether compiling it may take much memory or time: parts are merged, or it is long.
    pub(crate) may_grow: bool,
}

/// The grammar of an answer that is in a format, or, where there are some, calls; `None` where it may be anything.
///
/// # Errors
/// What is wrong with a schema, for the caller.
pub(crate) fn grammar(format: &ResponseFormat, calls: Option<Calls<'_>>) -> Result<Option<Grammar>, String> {
    let answer = match format {
        ResponseFormat::Text => None,
        ResponseFormat::Json => Some(schema(json!({"type": "object"}))?),
        ResponseFormat::Schema(json) => Some(schema(read(json)?)?),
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
    /// Calls with the spaces that chat templates write: models were taught to write them so.
    fn rules(self) -> Result<Grammar, String> {
        let begin = self.mark(self.syntax.begin());
        let call = match self.syntax {
            ToolSyntax::Hermes => {
                let end = self.mark(self.syntax.end().unwrap_or_default());
                format!("{begin} \"\\n\" tool \"\\n\" {end}")
            }
            ToolSyntax::Llama | ToolSyntax::Mistral => "tool".to_owned(),
        };
        let more = |between: &str| if self.is_one { String::new() } else { format!(" ({between} call)*") };
        let calls = match self.syntax {
            ToolSyntax::Hermes => format!("call{}", more(r#""\n""#)),
            // Its template says that there is one at a time.
            ToolSyntax::Llama => "call".to_owned(),
            ToolSyntax::Mistral => format!(r#"{begin} " "? "[" call{} "]""#, more(r#"", ""#)),
        };
        let numbers = (0..self.tools.len()).map(|number| format!("tool-{number}"));
        let names: Vec<_> = numbers.collect();
        let mut text = format!("calls: {calls}\ncall: {call}\ntool: {}\n", names.join(" | "));
        let mut may_grow = false;
        for (rule, tool) in names.iter().zip(self.tools) {
            let parameters = match &tool.parameters {
                Some(parameters) => read(parameters),
                None => Ok(json!({"type": "object", "properties": {}, "additionalProperties": false})),
            };
            let parameters =
                parameters.and_then(schema).map_err(|error| format!("the tool {}: {error}", tool.name))?;
            let head = format!(r#"{{"name": {}, "{}": "#, json!(tool.name), self.syntax.arguments());
            let head = json!(head);
            text += &format!("{rule}: {head} {rule}-given \"}}\"\n{rule}-given: {}\n", parameters.text);
            may_grow |= parameters.may_grow;
        }
        Ok(Grammar { text, may_grow })
    }

    fn mark(&self, text: &str) -> String {
        match self.marks.iter().find(|(_, mark)| *mark == text) {
            Some((token, _)) => format!("<[{token}]>"),
            None => json!(text).to_string(),
        }
    }
}

fn read(schema: &RawValue) -> Result<Value, String> {
    serde_json::from_str(schema.get()).map_err(|error| error.to_string())
}

/// A schema as a part of a grammar. Its spaces have an end: a model that likes them best would write nothing else. `oneOf`
/// is read as `anyOf`, as nobody can tell before the end which one of several it will be.
fn schema(mut schema: Value) -> Result<Grammar, String> {
    let is_merged = is_merged(&schema);
    let bytes = schema.to_string().len();
    let is_long = MERGED_BYTES_MAX < bytes;
    if is_merged && is_long {
        return Err(format!(
            "the schema has {bytes} bytes: with allOf, oneOf, patternProperties, or other rules beside anyOf, $ref or \
             enum, at most {MERGED_BYTES_MAX} are read"
        ));
    }
    let Some(members) = schema.as_object_mut() else {
        return Err("a schema must be a JSON object".to_owned());
    };
    let options = json!({"whitespace_pattern": r"[ \n\r\t]{1,40}", "coerce_one_of": true});
    members.insert("x-guidance".to_owned(), options);
    Ok(Grammar { text: format!("%json {schema}"), may_grow: is_merged || is_long })
}

/// Whether the library merges parts of a schema. Looks at everything in it, for references may lead anywhere: a property that
/// has the name of a rule counts as one.
fn is_merged(schema: &Value) -> bool {
    /// Rules that are copied for each value of an `enum`.
    const COPIED: [&str; 5] = ["additionalProperties", "items", "pattern", "prefixItems", "properties"];
    let members = match schema {
        Value::Object(members) => members,
        Value::Array(parts) => return parts.iter().any(is_merged),
        _ => return false,
    };
    let has = |rule: &str| members.contains_key(rule);
    // Many tools write an `allOf` with nothing but one reference.
    let has_parts =
        |rule: &str| members.get(rule).and_then(Value::as_array).is_some_and(|parts| 1 < parts.len());
    let rules = members.keys().filter(|name| !NOTES.contains(&name.as_str())).count();
    ["allOf", "oneOf"].into_iter().any(has_parts)
        || has("patternProperties")
        || (1 < rules && ["allOf", "oneOf", "anyOf", "$ref"].into_iter().any(has))
        || (has("enum") && COPIED.into_iter().any(has))
        || members.values().any(is_merged)
}
