//! Writes a conversation as the model was taught to read it. The only file that names `minijinja`.
//!
//! Templates are written for Python's Jinja2 as `transformers` sets it up, so this one is set up the same.

mod dates;
mod json;
mod output;

use std::io;

use lineside_node_repository::clipped;
use lineside_node_runtime::backend::guarded;
use minijinja::{
    Environment, Error, ErrorKind, State, UndefinedBehavior, Value, syntax::SyntaxConfig, value::Serde,
};
use minijinja_contrib::pycompat::unknown_method_callback;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::{
    request::{ChatMessage, PROMPT_BYTES_MAX, TemplateOptions},
    tools::{ToolSyntax, for_template},
};
use output::BoundedOutput;

/// Longest complaint that is passed on, in characters.
const COMPLAINT_CHARS_MAX: usize = 500;

/// Work that one rendering may do: a unit is one instruction, or 64 bytes that are read or allocated. Enough for tens of
/// thousands of messages, and for a thousand where a template compares each with all others; under a second of CPU.
const FUEL_MAX: u64 = 8_000_000;

/// Bytes of a string that cost one unit of fuel, as `minijinja` charges its own filters.
const BYTES_PER_FUEL: usize = 64;

const NAME: &str = "chat_template";

/// A model's chat template.
#[derive(Debug)]
pub(crate) struct ChatTemplate {
    environment: Environment<'static>,
    /// Whether it knows the role `developer`.
    has_developer: bool,
    takes_tools: bool,
    tool_syntax: Option<ToolSyntax>,
    marks: Marks,
}

/// How the model writes the beginning and the end of a text, where it has marks for them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Marks {
    #[serde(rename = "bos_token", skip_serializing_if = "Option::is_none")]
    pub(crate) bos: Option<String>,
    #[serde(rename = "eos_token", skip_serializing_if = "Option::is_none")]
    pub(crate) eos: Option<String>,
    #[serde(rename = "pad_token", skip_serializing_if = "Option::is_none")]
    pub(crate) pad: Option<String>,
    #[serde(rename = "unk_token", skip_serializing_if = "Option::is_none")]
    pub(crate) unk: Option<String>,
}

/// Why a conversation cannot be written, for its caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TemplateError {
    /// The template's own words.
    #[error("the model's chat template rejects these messages: {0}")]
    Refused(String),
    /// It does not work.
    #[error("the model's chat template fails on these messages: {0}")]
    Failed(String),
    /// The prompt, or a string on the way to it, exceeds [`PROMPT_BYTES_MAX`].
    #[error(
        "the model's chat template expands these messages and tools to more than {PROMPT_BYTES_MAX} bytes: shorten them"
    )]
    TooLong,
    /// The template used up [`FUEL_MAX`].
    #[error(
        "the model's chat template takes too many steps for these messages and tools: send fewer or shorter ones"
    )]
    TooManySteps,
    /// The caller left, or its timeout passed.
    #[error("the request was cancelled while its chat template ran")]
    Cancelled,
}

impl ChatTemplate {
    /// # Errors
    /// The template is no Jinja: where and why.
    pub(crate) fn new(source: &str, marks: Marks) -> Result<Self, String> {
        let mut environment = Environment::new();
        let syntax = SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build();
        environment.set_syntax(syntax.map_err(|error| error.to_string())?);
        environment.set_undefined_behavior(UndefinedBehavior::Lenient);
        environment.set_fuel(Some(FUEL_MAX));
        environment.set_unknown_method_callback(python_method);
        environment.add_filter("tojson", json::to_json);
        environment.add_function("raise_exception", refuse);
        let has_developer = source.contains("developer");
        environment
            .add_template_owned(NAME, without_generation(source))
            .map_err(|error| clipped(&told(&error), COMPLAINT_CHARS_MAX))?;
        let tool_syntax = ToolSyntax::of(source);
        // They may be written in a way that is not known here.
        let takes_tools = tool_syntax.is_some() || source.contains("tools");
        Ok(Self { environment, has_developer, tool_syntax, takes_tools, marks })
    }

    /// Whether the model is told of tools at all.
    pub(crate) fn takes_tools(&self) -> bool {
        self.takes_tools
    }

    /// How the model writes calls of tools; `None` where it has none, or in a way that is not known here.
    pub(crate) fn tool_syntax(&self) -> Option<ToolSyntax> {
        self.tool_syntax
    }

    /// The text for the model, which ends where its answer begins. `now` is in seconds since 1970, for templates that tell
    /// the date. `is_cancelled` is checked at every write; a template that writes nothing ends with its fuel.
    ///
    /// # Errors
    /// See [`TemplateError`].
    pub(crate) fn render(
        &self,
        messages: &[ChatMessage],
        tools: Option<&RawValue>,
        options: &TemplateOptions,
        now: u64,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<String, TemplateError> {
        let failed = |text: &str| TemplateError::Failed(clipped(text, COMPLAINT_CHARS_MAX));
        let messages = messages.iter().map(|message| self.message(message)).collect::<Result<_, _>>();
        let context = Context {
            options,
            messages: messages.map_err(|text: String| failed(&text))?,
            tools: tools.map(given).transpose().map_err(|text| failed(&text))?,
            documents: None,
            add_generation_prompt: true,
            strftime_now: Value::from_function(move |format: String| dates::written(&format, now)),
            marks: &self.marks,
        };
        let context = Value::from(Serde(&context));
        let template = self.environment.get_template(NAME).map_err(|error| failed(&told(&error)))?;
        let mut output = BoundedOutput::new(is_cancelled);
        match guarded(|| template.render_captured_to(context, &mut output).map(drop)) {
            Ok(Ok(())) => Ok(output.into_string()),
            Ok(Err(error)) => Err(known_cause(&error).unwrap_or_else(|| failed(&told(&error)))),
            Err(panic) => Err(failed(&panic)),
        }
    }

    fn message<'a>(&self, message: &'a ChatMessage) -> Result<Message<'a>, String> {
        let role = match message.role.as_str() {
            "developer" if !self.has_developer => "system",
            role => role,
        };
        Ok(Message {
            role,
            content: &message.content,
            name: message.name.as_deref(),
            tool_calls: message.tool_calls.as_deref().map(calls).transpose()?,
            tool_call_id: message.tool_call_id.as_deref(),
        })
    }
}

/// What a template can use.
#[derive(Serialize)]
struct Context<'a> {
    /// Of the caller. First: what has the same name below takes its place.
    #[serde(flatten)]
    options: &'a TemplateOptions,
    messages: Vec<Message<'a>>,
    tools: Option<Value>,
    documents: Option<Value>,
    add_generation_prompt: bool,
    strftime_now: Value,
    #[serde(flatten)]
    marks: &'a Marks,
}

/// Templates ask whether a field is there.
#[derive(Serialize)]
struct Message<'a> {
    role: &'a str,
    content: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_calls: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_call_id: Option<&'a str>,
}

fn calls(json: &RawValue) -> Result<Value, String> {
    Ok(Value::from(Serde(&for_template(json)?)))
}

/// JSON of the caller, in its order.
fn given(json: &RawValue) -> Result<Value, String> {
    serde_json::from_str(json.get()).map_err(|error| error.to_string())
}

/// What a template calls to refuse messages.
fn refuse(words: String) -> Result<Value, Error> {
    Err(Error::new(ErrorKind::InvalidOperation, "refused").with_source(Refusal(words)))
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refusal(String);

/// Calls a method of Python's strings, lists and maps.
fn python_method(
    state: &mut State,
    value: &Value,
    method: &str,
    arguments: &[Value],
) -> Result<Value, Error> {
    // The engine charges for results only, and `count` or `find` read a whole string for a number.
    state.consume_fuel((value.as_str().map_or(0, str::len) / BYTES_PER_FUEL) as u64)?;
    unknown_method_callback(state, value, method, arguments)
}

/// Finds the template's own rejection, or the limit that stopped it, among the causes of an error.
fn known_cause(error: &Error) -> Option<TemplateError> {
    let mut source: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(error) = source {
        if let Some(Refusal(words)) = error.downcast_ref() {
            return Some(TemplateError::Refused(clipped(words, COMPLAINT_CHARS_MAX)));
        }
        if error.downcast_ref::<Error>().is_some_and(|error| error.kind() == ErrorKind::OutOfFuel) {
            return Some(TemplateError::TooManySteps);
        }
        let of_output = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        if let Some(limit) = of_output.and_then(|inner| inner.downcast_ref::<TemplateError>()) {
            return Some(limit.clone());
        }
        source = error.source();
    }
    None
}

fn told(error: &Error) -> String {
    match error.line() {
        Some(line) => format!("{error} (line {line})"),
        None => error.to_string(),
    }
}

/// `{% generation %}` marks the answers for training. It changes no text, and this Jinja does not know it.
fn without_generation(source: &str) -> String {
    let mut replaced = String::with_capacity(source.len());
    let mut rest = source;
    while let Some((before, behind)) = rest.split_once("{%") {
        let Some((tag, after)) = behind.split_once("%}") else { break };
        let word = tag.trim_matches(|letter: char| letter.is_whitespace() || matches!(letter, '-' | '+'));
        let tag = match word {
            "generation" => tag.replace("generation", "if true"),
            "endgeneration" => tag.replace("endgeneration", "endif"),
            _ => tag.to_owned(),
        };
        replaced.extend([before, "{%", &tag, "%}"]);
        rest = after;
    }
    replaced + rest
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn rendered(
        template: &str,
        messages: &[(&str, &str)],
        tools: Option<&str>,
    ) -> Result<String, TemplateError> {
        let marks = Marks { bos: Some("<s>".to_owned()), ..Marks::default() };
        let template = ChatTemplate::new(template, marks).unwrap();
        let messages: Vec<_> =
            messages.iter().map(|(role, content)| ChatMessage::new(*role, *content)).collect();
        let tools = tools.map(|tools| RawValue::from_string(tools.to_owned()).unwrap());
        let options = serde_json::from_str(r#"{"enable_thinking": false, "messages": "mine"}"#).unwrap();
        template.render(&messages, tools.as_deref(), &options, 1_798_045_200, &|| false)
    }

    /// What SmolLM2, and in much the same form Qwen, is published with.
    const CHATML: &str = "{% for message in messages %}{% if loop.first and messages[0]['role'] != 'system' %}\
        {{ '<|im_start|>system\nBe kind.<|im_end|>\n' }}{% endif %}\
        {{'<|im_start|>' + message['role'] + '\n' + message['content'] + '<|im_end|>' + '\n'}}{% endfor %}\
        {% if add_generation_prompt %}{{ '<|im_start|>assistant\n' }}{% endif %}";

    #[test]
    fn a_conversation_is_written_as_the_model_reads_it() {
        let text = rendered(CHATML, &[("user", "2 < 3 & \"4\"?")], None).unwrap();
        let expected = "<|im_start|>system\nBe kind.<|im_end|>\n<|im_start|>user\n2 < 3 & \"4\"?<|im_end|>\n\
            <|im_start|>assistant\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn a_template_refuses_in_its_own_words() {
        let template =
            "{% if messages[0].role != 'user' %}{{ raise_exception('Begin with a user.') }}{% endif %}ok";
        assert_eq!(rendered(template, &[("user", "x")], None), Ok("ok".to_owned()));
        let refused = TemplateError::Refused("Begin with a user.".to_owned());
        assert_eq!(rendered(template, &[("assistant", "x")], None), Err(refused));
        assert!(matches!(rendered("{{ 1 + messages }}", &[], None), Err(TemplateError::Failed(_))));
    }

    #[test]
    fn tools_keep_their_order_and_pythons_spaces() {
        let tools = r#"[{"type":"function","a":[1,2.5,null,true],"é":"<b>"}]"#;
        let text = rendered("{% for tool in tools %}{{ tool | tojson }}{% endfor %}", &[], Some(tools));
        assert_eq!(text.unwrap(), r#"{"type": "function", "a": [1, 2.5, null, true], "é": "<b>"}"#);
        let text =
            rendered("{{ tools | tojson(indent=2) }}{{ tools is none }}", &[], Some("[{\"b\":[],\"a\":{}}]"));
        assert_eq!(text.unwrap(), "[\n  {\n    \"b\": [],\n    \"a\": {}\n  }\n]False");
    }

    #[test]
    fn the_methods_and_marks_of_pythons_templates_are_there() {
        let template = "{{ bos_token }}{%- set m = messages[0].content.strip().split(':') %}\n    {%- generation %}\n\
            {{ m[-1].title() }}{% endgeneration -%}\n{{ strftime_now('%d %b %Y') }}{{ pad_token is defined }}";
        assert_eq!(rendered(template, &[("user", " a:weld ")], None).unwrap(), "<s>Weld23 Dec 2026False");
    }

    #[test]
    fn a_caller_tells_the_template_what_it_asks_for_and_nothing_else() {
        let template = "{% if enable_thinking is defined and enable_thinking is false %}<think></think>{% endif %}\
            {{ messages[0].content }}";
        assert_eq!(rendered(template, &[("user", "x")], None).unwrap(), "<think></think>x");
    }

    #[test]
    fn a_model_without_developers_takes_them_for_the_system() {
        let roles = "{{ messages[0].role }}";
        assert_eq!(rendered(roles, &[("developer", "x")], None).unwrap(), "system");
        assert_eq!(
            rendered(&format!("{roles}{{# developer #}}"), &[("developer", "x")], None).unwrap(),
            "developer"
        );
    }

    #[test]
    fn output_and_intermediate_strings_are_bounded() {
        let nested = format!("{}{}1{}", "[".repeat(100), "1,".repeat(100_000), "]".repeat(100));
        let long = "x".repeat(PROMPT_BYTES_MAX / 2);
        for template in [
            "{{ tools | tojson(indent=4) }}",
            "{% set unused = tools | tojson(indent=4, sort_keys=true) %}",
            "{{ [1] | tojson(indent=1000000000000) }}",
            "{{ messages[0].content }}{{ messages[0].content }}.",
        ] {
            let outcome = rendered(template, &[("user", &long)], Some(&nested));
            assert_eq!(outcome.err(), Some(TemplateError::TooLong), "{template}");
        }
        let fits = rendered("{{ messages[0].content }}{{ messages[0].content }}", &[("user", &long)], None);
        assert_eq!(fits.unwrap().len(), PROMPT_BYTES_MAX);
    }

    #[test]
    fn steps_are_bounded_also_where_nothing_is_written() {
        let long = "x".repeat(1 << 20);
        let mut messages = vec![("user", ""); 40_000];
        messages[0].1 = &long;
        for template in [
            "{% for a in messages %}{% for b in messages %}{% endfor %}{% endfor %}",
            "{% for a in messages %}{% set n = messages[0].content.find('y') %}{% endfor %}",
            "{% for a in messages %}{% set json = messages[0] | tojson %}{% endfor %}",
            "{{ messages[0].content.replace('x', messages[0].content) }}",
        ] {
            assert_eq!(
                rendered(template, &messages, None).err(),
                Some(TemplateError::TooManySteps),
                "{template}"
            );
        }
    }

    #[test]
    fn long_conversations_are_within_the_limits() {
        let sentence = "The weld is good. ".repeat(5);
        assert!(rendered(CHATML, &vec![("user", sentence.as_str()); 30_000], None).unwrap().len() > 3 << 20);
        // Some templates look through all earlier messages for each one, and some collect the prompt in a variable.
        let quadratic = "{% set ns = namespace(text='') %}{% for m in messages %}{% for i in range(loop.index0) %}\
            {% if messages[i].role == 'tool' %}!{% endif %}{% endfor %}{% set ns.text = ns.text + m.content %}\
            {% endfor %}{{ ns.text }}";
        assert_eq!(
            rendered(quadratic, &vec![("user", sentence.as_str()); 1_000], None).unwrap().len(),
            90_000
        );
    }

    #[test]
    fn a_cancelled_request_stops_its_template_at_the_next_write() {
        let template = ChatTemplate::new(CHATML, Marks::default()).unwrap();
        let messages = vec![ChatMessage::new("user", "x"); 1_000];
        let checks = Cell::new(0);
        let is_cancelled = || checks.replace(checks.get() + 1) >= 10;
        let outcome = template.render(&messages, None, &TemplateOptions::new(), 0, &is_cancelled);
        assert_eq!((outcome, checks.get()), (Err(TemplateError::Cancelled), 11));
    }

    #[test]
    fn what_is_no_template_is_refused_with_its_line() {
        let refused = ChatTemplate::new("a\n{% for %}", Marks::default()).unwrap_err();
        assert!(refused.contains("line 2"), "{refused}");
    }
}
