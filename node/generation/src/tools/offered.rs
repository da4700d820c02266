//! The tools of a request, and which of them the model is to call.

use std::collections::{HashMap, HashSet};

use lineside_wire::Fault;
use serde::Deserialize;
use serde_json::{Value, value::RawValue};

use crate::request::invalid;

/// Whether a model calls tools.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ToolChoice {
    /// The model decides.
    #[default]
    Auto,
    /// The model is not shown the tools.
    None,
    /// The model must call at least one tool.
    Required,
    /// The model must call this tool.
    Named(String),
}

/// The parts of a tool that parsing and grammars need. The chat template gets all of it.
#[derive(Clone, Debug)]
pub(crate) struct OfferedTool {
    pub(crate) name: String,
    /// The schema of its arguments, or `None` if it takes none.
    pub(crate) parameters: Option<Box<RawValue>>,
    /// The keys of the `properties` of that schema.
    pub(crate) keys: HashSet<String>,
    /// Whether a grammar constrains its arguments to that schema.
    pub(crate) is_strict: bool,
}

/// Parses a list of tools. An entry in any other form is skipped, and only the template sees it.
pub(crate) fn offered(tools: &RawValue) -> Vec<OfferedTool> {
    #[derive(Deserialize)]
    struct Tool<'a> {
        #[serde(borrow)]
        function: &'a RawValue,
    }
    #[derive(Deserialize)]
    struct Function {
        name: String,
        parameters: Option<Box<RawValue>>,
        #[serde(default)]
        strict: Value,
    }
    #[derive(Deserialize)]
    struct Schema<'a> {
        #[serde(borrow)]
        properties: HashMap<String, &'a RawValue>,
    }
    let tools: Vec<&RawValue> = serde_json::from_str(tools.get()).unwrap_or_default();
    let tool = |tool: &RawValue| {
        let Tool { function } = serde_json::from_str(tool.get()).ok()?;
        let Function { name, parameters, strict } = serde_json::from_str(function.get()).ok()?;
        let schema = parameters.as_ref().and_then(|json| serde_json::from_str::<Schema<'_>>(json.get()).ok());
        let keys = schema.into_iter().flat_map(|schema| schema.properties.into_keys()).collect();
        Some(OfferedTool { name, parameters, keys, is_strict: strict == true })
    };
    tools.into_iter().filter_map(tool).collect()
}

impl ToolChoice {
    /// Reads a `tool_choice` as OpenAI's clients send it.
    ///
    /// # Errors
    /// The value is invalid. The message is for the caller.
    pub fn read(json: &RawValue) -> Result<Self, Fault> {
        #[derive(Deserialize)]
        struct Named {
            function: Function,
        }
        #[derive(Deserialize)]
        struct Function {
            name: String,
        }
        match json.get() {
            r#""auto""# => Ok(Self::Auto),
            r#""none""# => Ok(Self::None),
            r#""required""# => Ok(Self::Required),
            other => match serde_json::from_str(other) {
                Ok(Named { function }) => Ok(Self::Named(function.name)),
                Err(_) => Err(invalid(
                    "tool_choice must be auto, none, required, or a tool: \
                     {\"type\": \"function\", \"function\": {\"name\": \"...\"}}",
                )),
            },
        }
    }
}
