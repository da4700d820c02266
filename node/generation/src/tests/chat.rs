//! Reasoning, prefill and dropped messages, with a model that follows a script.

use lineside_wire::Dropped;
use serde_json::{Value, json};

use super::*;

/// The script is a variable of the template, and includes what the template writes after the `^`.
const TEMPLATE: &str = "!{{ script }}${% if tools %}<tool_call>{\"name\": N, \"arguments\": A}</tool_call>{% endif %}\
    {% for m in messages %}\
    {% if m.role == 'assistant' %}^{% endif %}{{ m.content }};{% endfor %}\
    {% if add_generation_prompt %}^{% if opens %}<think>\
    {% elif enable_thinking is false or is_off and not enable_thinking %}<think></think>{% endif %}{% endif %}";

const CALL: &str = "<tool_call>\n{\"name\": \"halt\", \"arguments\": {}}\n</tool_call>";

#[derive(Clone, Debug, Default, PartialEq)]
struct Response {
    reasoning: String,
    text: String,
    calls: usize,
}

fn response(reasoning: &str, text: &str, calls: usize) -> Response {
    Response { reasoning: reasoning.to_owned(), text: text.to_owned(), calls }
}

impl Response {
    fn add(&mut self, reasoning: &str, text: &str, calls: &[ToolCall]) {
        self.reasoning += reasoning;
        self.text += text;
        self.calls += calls.len();
    }
}

/// A chat with separate reasoning; `more` adds or replaces fields of its document.
fn chat(script: &str, more: &Value) -> GenerateRequest {
    let mut document =
        json!({"messages": [{"role": "user", "content": "Hi"}], "reasoning_format": "separate"});
    document.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    document["chat_template_kwargs"]["script"] = json!(script);
    let prompt = Prompt::Document(document.to_string().into());
    GenerateRequest { prompt, max_tokens: Some(200), tells_tool_calls: true, ..GenerateRequest::default() }
}

fn tools() -> Value {
    json!([{"type": "function", "function": {"name": "halt"}}])
}

fn seven() -> Value {
    json!({"type": "json_schema", "json_schema": {"schema": {"const": 7}}})
}

struct Run {
    tokens: Vec<GeneratedToken>,
    start: GenerationStart,
    end: GenerationResult,
}

impl Run {
    async fn of(model: &TestModel, request: GenerateRequest) -> Result<Self, Fault> {
        let mut generation = model.send(request)?;
        let mut tokens = Vec::new();
        while let Some(token) = generation.next().await {
            tokens.push(token);
        }
        Ok(Self { tokens, start: generation.start(), end: generation.finish().await? })
    }

    /// Returns the whole response, starting with these earlier tokens.
    fn after(&self, earlier: &[GeneratedToken]) -> Response {
        let mut response = Response::default();
        for token in earlier.iter().chain(&self.tokens) {
            response.add(&token.reasoning, &token.text, &token.tool_calls);
        }
        response.add(&self.end.reasoning, &self.end.text, &self.end.tool_calls);
        response
    }
}

/// Checks the response, also after a failover at every few tokens.
async fn check(model: &TestModel, request: GenerateRequest, expected: Response) -> Run {
    let run = Run::of(model, request.clone()).await.unwrap();
    assert_eq!(run.after(&[]), expected, "{request:?}");
    for at in (1..=run.tokens.len()).rev().step_by(3) {
        let earlier = &run.tokens[..at];
        let begun = ResumePoint {
            tokens: earlier.iter().map(|token| token.token).collect(),
            text_bytes: earlier.iter().map(|token| token.text.len()).sum(),
            is_revised: run.start.is_revised,
        };
        let resumed = Run::of(model, GenerateRequest { begun, ..request.clone() }).await.unwrap();
        assert_eq!(resumed.after(earlier), expected, "resumed at {at}");
        assert_eq!(resumed.end.reasoning_tokens, run.end.reasoning_tokens, "resumed at {at}");
    }
    run
}

#[tokio::test]
async fn reasoning_is_separated_wherever_the_prompt_ends() {
    let model = TestModel::with_template(1, Some(TEMPLATE));
    let script = "<think>\nHm.</think>\n\nFour.";
    let run = check(&model, chat(script, &json!({})), response("Hm.", "Four.", 0)).await;
    assert_eq!(run.end.reasoning_tokens, "<think>\nHm.</think>".len());
    let off_by_default = json!({"chat_template_kwargs": {"is_off": true}});
    check(&model, chat(script, &off_by_default), response("Hm.", "Four.", 0)).await;
    let opens = json!({"chat_template_kwargs": {"opens": true}});
    check(&model, chat(script, &opens), response("Hm.", "Four.", 0)).await;
    let short = GenerateRequest { max_tokens: Some(7), ..chat(script, &opens) };
    check(&model, short, response("Hm.</t", "", 0)).await;
    let stopped = GenerateRequest { stop: vec!["m.".to_owned()], ..chat(script, &opens) };
    check(&model, stopped, response("H", "", 0)).await;
    let off = json!({"reasoning_effort": "none"});
    check(&model, chat("<think></think>Four.", &off), response("", "Four.", 0)).await;
    let off = json!({"reasoning_effort": "none", "chat_template_kwargs": {"opens": true}});
    check(&model, chat("<think>\n</think>\n\nFour.", &off), response("", "Four.", 0)).await;
}

#[tokio::test]
async fn a_call_inside_reasoning_is_ignored_and_calls_can_be_limited_to_one() {
    let model = TestModel::with_template(1, Some(TEMPLATE));
    let considered = format!("<think>{CALL}</think>No.");
    check(&model, chat(&considered, &json!({"tools": tools()})), response(CALL, "No.", 0)).await;
    let inline = json!({"tools": tools(), "reasoning_format": null});
    check(&model, chat(&considered, &inline), response("", &considered, 0)).await;
    let strict = json!([{"function": {"name": "halt", "strict": true}}]);
    let off = json!({"tools": strict, "reasoning_effort": "none"});
    let closed = chat(&format!("<think></think>{considered}"), &off);
    check(&model, closed, response("", &considered, 0)).await;
    let no_switch = TestModel::with_template(1, Some(&TEMPLATE.replace("enable_thinking is false", "false")));
    check(&no_switch, chat(&considered, &off), response(CALL, "No.", 0)).await;
    let two = format!("<think>Hm.</think>{CALL}\n{CALL}");
    for (choice, is_parallel, calls) in [("auto", true, 2), ("auto", false, 1), ("required", false, 1)] {
        let more = json!({"tools": tools(), "tool_choice": choice, "parallel_tool_calls": is_parallel});
        let run = Run::of(&model, chat(&two, &more)).await.unwrap();
        assert_eq!((run.after(&[]), run.end.reason), (response("Hm.", "", calls), FinishReason::ToolCalls));
    }
}

#[tokio::test]
async fn a_schema_applies_after_separate_reasoning_and_else_at_once() {
    let model = TestModel::with_template(1, Some(TEMPLATE));
    let script = "<think>Hm.</think>Four.";
    let request = chat(script, &json!({"response_format": seven()}));
    let with_stop = GenerateRequest { stop: vec!["m".to_owned()], ..request };
    check(&model, with_stop, response("Hm.", "7", 0)).await;
    for more in [
        json!({"response_format": seven(), "reasoning_format": null}),
        json!({"response_format": seven(), "reasoning_effort": "none"}),
    ] {
        check(&model, chat(script, &more), response("", "7", 0)).await;
    }
    let unclosed = Run::of(&model, chat("<think>Hm.", &json!({"response_format": seven()}))).await.unwrap();
    assert_eq!(unclosed.end.reason, FinishReason::Length);
}

#[tokio::test]
async fn only_separated_reasoning_and_a_continued_message_are_revised() {
    let model = TestModel::with_template(1, Some(TEMPLATE));
    for (more, is_revised) in [(json!({}), true), (json!({"reasoning_format": null}), false)] {
        let request = chat("<think>Hm.", &more);
        assert_eq!(Run::of(&model, request.clone()).await.unwrap().start.is_revised, is_revised);
        let begun = ResumePoint { tokens: vec![u32::from(b'<')], text_bytes: 0, is_revised: !is_revised };
        let fault = Run::of(&model, GenerateRequest { begun, ..request }).await.err().unwrap();
        assert_eq!(fault.code, FaultCode::ModelUnavailable);
    }
    let request = chat("Four.", &json!({}));
    assert!(Run::of(&model, request.clone()).await.unwrap().tokens[0].has_skipped_reasoning);
    let begun = ResumePoint { tokens: vec![u32::from(b'F')], text_bytes: 1, is_revised: false };
    assert_eq!(Run::of(&model, GenerateRequest { begun, ..request }).await.unwrap().after(&[]).text, "our.");
}

#[tokio::test]
async fn a_final_message_of_the_assistant_is_continued() {
    let model = TestModel::with_template(1, Some(TEMPLATE));
    let ending = |last: Value| json!([{"role": "user", "content": "Hi"}, last]);
    let begun = ending(json!({"role": "assistant", "content": "It is"}));
    let thinking = "<think>\nLet me see.</think>Four.";
    for (script, more, expected) in [
        ("It is four.", json!({"messages": begun}), response("", " four.", 0)),
        (
            "It is four.",
            json!({"messages": begun, "continue_final_message": true}),
            response("", " four.", 0),
        ),
        ("It is<think>Hm.</think>four.", json!({"messages": begun}), response("Hm.", "four.", 0)),
        ("Four.", json!({"messages": begun, "add_generation_prompt": true}), response("", "Four.", 0)),
        ("Four.", json!({"messages": begun, "response_format": seven()}), response("", "7", 0)),
        (
            thinking,
            json!({"messages": ending(json!({"role": "assistant", "content": ""}))}),
            response("Let me see.", "Four.", 0),
        ),
        (
            thinking,
            json!({"messages": ending(json!({"role": "assistant", "reasoning_content": "Let me"}))}),
            response(" see.", "Four.", 0),
        ),
    ] {
        assert_eq!(Run::of(&model, chat(script, &more)).await.unwrap().after(&[]), expected, "{more}");
    }
    let run = Run::of(&model, chat("It is four.", &json!({"messages": begun}))).await.unwrap();
    assert!(run.start.is_revised && !run.tokens.iter().any(|token| token.has_skipped_reasoning));
    let both = json!({"messages": begun, "continue_final_message": true, "response_format": seven()});
    assert!(Run::of(&model, chat("", &both)).await.err().unwrap().message.contains("cannot be combined"));
}

#[tokio::test]
async fn the_oldest_messages_are_dropped_where_the_caller_allows_it() {
    let model = TestModel::with_template(1, Some("{% for m in messages %}{{ m.content }}{% endfor %}"));
    // With the reserve for the response, the context holds eight of these.
    let message = |role: char| {
        let role = ["system", "user", "assistant", "tool"].into_iter().find(|name| name.starts_with(role));
        json!({"role": role, "content": "x".repeat(100)})
    };
    for (roles, dropped) in [("suauauau", 0), ("suauauauauau", 4), ("suatuatuatt", 3), ("suatatatatatat", 6)]
    {
        let messages: Vec<_> = roles.chars().map(message).collect();
        let request = chat("", &json!({"messages": messages, "may_drop": ["messages"]}));
        let run = Run::of(&model, request).await.unwrap();
        assert_eq!(run.start.dropped.messages, dropped, "{roles}");
        assert_eq!(run.end.usage.prompt_tokens, 100 * (roles.len() - dropped as usize), "{roles}");
    }
    for (roles, may_drop) in [("suauauauauau", json!([])), ("uassssssssssu", json!(["messages"]))] {
        let messages: Vec<_> = roles.chars().map(message).collect();
        let run = Run::of(&model, chat("", &json!({"messages": messages, "may_drop": may_drop}))).await;
        assert!(crate::tests::is_context_overflow(&run.err().unwrap()), "{roles}");
    }
}

#[tokio::test]
async fn tools_are_dropped_without_a_place_and_rejected_in_an_unknown_format() {
    let request =
        |choice: &str| chat("", &json!({"tools": tools(), "tool_choice": choice, "may_drop": ["tools"]}));
    let without = TestModel::with_template(1, Some("x"));
    let dropped = Run::of(&without, request("auto")).await.unwrap().start.dropped;
    assert_eq!(dropped, Dropped { tools: true, messages: 0 });
    assert!(Run::of(&without, request("required")).await.err().unwrap().message.contains("no place"));
    let unknown = TestModel::with_template(1, Some("x{{ tools }}"));
    assert!(unknown.generator.info().diagnostics[0].contains("not supported"));
    assert!(Run::of(&unknown, request("auto")).await.err().unwrap().message.contains("not supported"));
    assert!(Run::of(&unknown, request("none")).await.unwrap().start.dropped.is_empty());
}

#[tokio::test]
async fn tokenizing_gives_the_prompt_of_the_generation() {
    let model = TestModel::with_template(1, Some(TEMPLATE));
    let count = async |request: &GenerateRequest| {
        let Prompt::Document(document) = &request.prompt else { panic!("{request:?}") };
        let response = model.generator.tokenize(document.clone()).unwrap().await.unwrap();
        serde_json::from_slice::<Value>(&response).unwrap()["tokens"].as_array().unwrap().len()
    };
    let begun = json!([{"role": "user", "content": "Hi"}, {"role": "assistant", "content": "It is"}]);
    for more in [
        json!({"chat_template_kwargs": {"is_off": true}}),
        json!({"tools": tools(), "tool_choice": "none"}),
        json!({"messages": begun, "response_format": seven()}),
    ] {
        let request = chat("", &more);
        assert_eq!(
            count(&request).await,
            Run::of(&model, request).await.unwrap().end.usage.prompt_tokens,
            "{more}"
        );
    }
    let long = vec![json!({"role": "user", "content": "x".repeat(CONTEXT)}); 2];
    assert!(count(&chat("", &json!({"messages": long, "may_drop": ["messages"]}))).await > 2 * CONTEXT);
}

#[test]
fn a_template_that_expands_too_far_is_a_context_error() {
    let fault = crate::request::context_overflow(None, crate::template::TemplateError::TooLong.to_string());
    assert!(crate::tests::is_context_overflow(&fault));
}
