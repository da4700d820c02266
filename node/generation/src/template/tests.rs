use std::{cell::Cell, collections::BTreeMap, env, fs};

use serde::Deserialize;

use super::*;

const NOW: u64 = 1_798_045_200;

/// Templates, each with Jinja2's prompts for some conversations. A prompt is `None` if Jinja2 fails.
#[derive(Deserialize)]
struct Corpus {
    conversations: BTreeMap<String, Conversation>,
    cases: BTreeMap<String, Case>,
}

#[derive(Deserialize)]
struct Case {
    template: String,
    prompts: BTreeMap<String, Option<String>>,
}

#[derive(Deserialize)]
struct Conversation {
    messages: Vec<CorpusMessage>,
    tools: Option<Box<RawValue>>,
    #[serde(default)]
    options: TemplateOptions,
    ending: Option<String>,
}

#[derive(Clone, Deserialize)]
struct CorpusMessage {
    role: String,
    content: String,
    name: Option<String>,
    tool_calls: Option<Box<RawValue>>,
    tool_call_id: Option<String>,
    reasoning: Option<String>,
}

impl Conversation {
    fn render(&self, template: &ChatTemplate) -> Result<String, TemplateError> {
        let message = |CorpusMessage { role, content, name, tool_calls, tool_call_id, reasoning }| {
            ChatMessage { role, content, name, tool_calls, tool_call_id, reasoning }
        };
        let messages: Vec<_> = self.messages.iter().cloned().map(message).collect();
        let ending = match self.ending.as_deref() {
            Some("continue") => Ending::ContinueFinalMessage,
            Some("bare") => Ending::Bare,
            _ => Ending::GenerationPrompt,
        };
        let (tools, options) = (self.tools.as_deref(), &self.options);
        template.render(&Chat { messages: &messages, tools, options, ending, now: NOW }, &|| false)
    }
}

/// tests/real/test_chat_templates.py checks the corpus against Jinja2, and can fill in another one, of published
/// templates, whose path is then given in `LINESIDE_TEMPLATE_CORPUS`.
#[test]
fn prompts_are_those_of_jinja2_byte_for_byte() {
    let other = env::var_os("LINESIDE_TEMPLATE_CORPUS").map(|path| fs::read_to_string(path).unwrap());
    let corpus: Corpus =
        serde_json::from_str(other.as_deref().unwrap_or(include_str!("corpus.json"))).unwrap();
    let special_tokens = SpecialTokens {
        bos: Some("<s>".to_owned()),
        eos: Some("</s>".to_owned()),
        ..SpecialTokens::default()
    };
    let mut differences = Vec::new();
    for (name, case) in &corpus.cases {
        let template = ChatTemplate::new(&case.template, special_tokens.clone())
            .map_err(|error| TemplateError::Failed(error.to_string()));
        for (conversation, expected) in &case.prompts {
            let given = &corpus.conversations[conversation];
            let prompt = template.as_ref().map_err(Clone::clone).and_then(|template| given.render(template));
            if prompt.as_ref().ok() != expected.as_ref() {
                differences.push(format!("{name}, {conversation}\n here: {prompt:?}\n Jinja2: {expected:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "\n{}", differences.join("\n"));
}

#[test]
fn requests_with_tools_get_the_tool_use_template() {
    let mut template = ChatTemplate::new("plain", SpecialTokens::default()).unwrap();
    assert!(!template.takes_tools());
    template.set_tool_use("{{ tools | length }}").unwrap();
    assert!(template.takes_tools());
    for (tools, expected) in [("null", "plain"), ("[]", "plain"), ("[{}]", "1")] {
        let chat: Conversation =
            serde_json::from_str(&format!(r#"{{"messages": [], "tools": {tools}}}"#)).unwrap();
        assert_eq!(chat.render(&template).unwrap(), expected, "{tools}");
    }
}

#[test]
fn a_template_does_not_get_the_fields_that_it_would_reject() {
    let source = "{% for m in messages %}{{ 'tool_calls' in m }}{{ m.thinking }} {% endfor %}\
        {# both content and thinking #}";
    let chat = r#"{"messages": [
        {"role": "assistant", "content": "a", "reasoning": "1", "tool_calls": []},
        {"role": "assistant", "content": "", "reasoning": "2", "tool_calls": [{}]},
        {"role": "assistant", "content": "a", "reasoning": "3", "tool_calls": [{}]}]}"#;
    let chat: Conversation = serde_json::from_str(chat).unwrap();
    let template = ChatTemplate::new(source, SpecialTokens::default()).unwrap();
    assert_eq!(chat.render(&template).unwrap(), "False1 True2 True ");
}

fn rendered(template: &str, messages: &[(&str, &str)], tools: Option<&str>) -> Result<String, TemplateError> {
    let special_tokens = SpecialTokens { bos: Some("<s>".to_owned()), ..SpecialTokens::default() };
    let template = ChatTemplate::new(template, special_tokens).unwrap();
    let messages: Vec<_> = messages.iter().map(|(role, content)| ChatMessage::new(*role, *content)).collect();
    let tools = tools.map(|tools| RawValue::from_string(tools.to_owned()).unwrap());
    let options = serde_json::from_str(r#"{"enable_thinking": false, "messages": "mine"}"#).unwrap();
    let (tools, ending) = (tools.as_deref(), Ending::default());
    template.render(&Chat { messages: &messages, tools, options: &options, ending, now: NOW }, &|| false)
}

/// The chat template of SmolLM2. Qwen's is much the same.
const CHATML: &str = "{% for message in messages %}{% if loop.first and messages[0]['role'] != 'system' %}\
    {{ '<|im_start|>system\nBe kind.<|im_end|>\n' }}{% endif %}\
    {{'<|im_start|>' + message['role'] + '\n' + message['content'] + '<|im_end|>' + '\n'}}{% endfor %}\
    {% if add_generation_prompt %}{{ '<|im_start|>assistant\n' }}{% endif %}";

#[test]
fn a_conversation_is_rendered_in_the_model_s_format() {
    let text = rendered(CHATML, &[("user", "2 < 3 & \"4\"?")], None).unwrap();
    let expected = "<|im_start|>system\nBe kind.<|im_end|>\n<|im_start|>user\n2 < 3 & \"4\"?<|im_end|>\n\
        <|im_start|>assistant\n";
    assert_eq!(text, expected);
}

#[test]
fn a_template_rejects_with_its_own_message() {
    let template =
        "{% if messages[0].role != 'user' %}{{ raise_exception('Begin with a user.') }}{% endif %}ok";
    assert_eq!(rendered(template, &[("user", "x")], None), Ok("ok".to_owned()));
    let error = TemplateError::Refused("Begin with a user.".to_owned());
    assert_eq!(rendered(template, &[("assistant", "x")], None), Err(error));
    assert!(matches!(rendered("{{ 1 + messages }}", &[], None), Err(TemplateError::Failed(_))));
}

#[test]
fn a_caller_sets_template_variables_but_cannot_replace_the_messages() {
    let template = "{% if enable_thinking is defined and enable_thinking is false %}<think></think>{% endif %}\
        {{ messages[0].content }}";
    assert_eq!(rendered(template, &[("user", "x")], None).unwrap(), "<think></think>x");
}

#[test]
fn the_developer_role_falls_back_to_system() {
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
        "{% set unused = 'a' | indent(1000000000000, true) %}",
        "{% set unused = range(1000) | join(messages[0].content) %}",
        "{% set unused = (messages * 1000) | string %}",
        "{{ messages * 1000 }}",
        "{{ messages[0].content }}{{ messages[0].content }}.",
    ] {
        let outcome = rendered(template, &[("user", &long)], Some(&nested));
        assert_eq!(outcome.err(), Some(TemplateError::TooLong), "{template}");
    }
    let fits = rendered("{{ messages[0].content }}{{ messages[0].content }}", &[("user", &long)], None);
    assert_eq!(fits.unwrap().len(), PROMPT_BYTES_MAX);
}

#[test]
#[ignore = "a long run"]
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
    assert_eq!(rendered(quadratic, &vec![("user", sentence.as_str()); 1_000], None).unwrap().len(), 90_000);
}

#[test]
fn a_cancelled_request_stops_its_template_at_the_next_write() {
    let template = ChatTemplate::new(CHATML, SpecialTokens::default()).unwrap();
    let messages = vec![ChatMessage::new("user", "x"); 1_000];
    let checks = Cell::new(0);
    let is_cancelled = || checks.replace(checks.get() + 1) >= 10;
    let (options, ending) = (&TemplateOptions::new(), Ending::default());
    let outcome =
        template.render(&Chat { messages: &messages, tools: None, options, ending, now: 0 }, &is_cancelled);
    assert_eq!((outcome, checks.get()), (Err(TemplateError::Cancelled), 11));
}

#[test]
fn an_invalid_template_is_rejected_with_its_line_number() {
    let error = ChatTemplate::new("a\n{% for %}", SpecialTokens::default()).unwrap_err();
    assert!(error.to_string().contains("line 2"), "{error}");
}
