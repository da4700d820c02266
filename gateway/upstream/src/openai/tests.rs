//! The files `llama-*` are responses of llama.cpp's server with SmolLM2.

mod calls;
#[expect(dead_code, reason = "these seeds are recorded or written by hand")]
#[path = "../../../../tests/fuzz/src/stable.rs"]
mod stable;

use lineside_wire::{FinishReason, GenerateParams, GeneratedEnd, GeneratedItem};
use serde_json::{Value, json};

use super::{
    completion::{Expected, Reasoning},
    embeddings,
    errors::ResponseError,
    fuzzing, models,
    request::{self, BUDGET_MAX_TOKENS, Target},
};
use crate::{UpstreamFailure, config::Protocol, context_overflow::is_context_error};

const OPENAI: Target<'_> = Target {
    protocol: Protocol::OpenAi,
    model: "big",
    limits_tokens: false,
    renames_max_tokens: false,
    rejects_template_kwargs: false,
};

fn seed(name: &str) -> Vec<u8> {
    std::fs::read(stable::folder("openai").join(name)).unwrap()
}

fn params() -> GenerateParams {
    GenerateParams::new("chat".parse().unwrap())
}

fn delta(delta: &Value) -> String {
    format!("data: {}\n\n", json!({"choices": [{"delta": delta}]}))
}

fn token(text: &str) -> String {
    delta(&json!({"content": text}))
}

fn finish(reason: &str) -> String {
    format!("data: {}\n\n", json!({"choices": [{"delta": {}, "finish_reason": reason}]}))
}

fn items(body: impl AsRef<[u8]>, expected: Expected) -> Vec<GeneratedItem> {
    let (items, error) = fuzzing::decode([body.as_ref()], expected);
    assert_eq!(error, None);
    items
}

fn error(body: impl AsRef<[u8]>, expected: Expected) -> ResponseError {
    fuzzing::decode([body.as_ref()], expected).1.unwrap()
}

fn text(items: &[GeneratedItem]) -> String {
    items.iter().map(|item| item.text.as_str()).collect()
}

fn end(items: &[GeneratedItem]) -> GeneratedEnd {
    items.last().unwrap().end.unwrap()
}

fn body(params: &GenerateParams, prompt: impl AsRef<[u8]>, target: Target<'_>) -> Value {
    serde_json::from_slice(&request::encode(params, prompt.as_ref(), target).unwrap().0.body.concat())
        .unwrap()
}

#[test]
fn every_seed_and_its_neighbours_pass_the_fuzz_target() {
    stable::try_all("openai", 5_000, fuzzing::openai);
}

#[test]
fn streamed_and_whole_responses_of_llama_cpp_give_the_same_text() {
    for (name, count, cached_tokens) in [("llama-chat", 4, 0), ("llama-whole", 2, 31)] {
        let items = items(seed(name), Expected::default());
        assert_eq!((text(&items).as_str(), items.len()), ("I'm glad", count));
        assert_eq!(
            end(&items),
            GeneratedEnd {
                reason: FinishReason::Length,
                prompt_tokens: 32,
                cached_tokens,
                completion_tokens: 3
            }
        );
        assert!(items.iter().all(|item| item.token.is_none() && item.files.is_none()));
    }
}

#[test]
fn logprobs_are_read_in_both_forms() {
    let asking = |top| Expected { logprobs: Some(top), ..Expected::default() };
    let first = &items(seed("llama-chat-logprobs"), asking(1))[0].logprobs;
    assert_eq!(
        (first.len(), first[0].token, first[0].text.as_str(), first[0].logprob),
        (2, 57, "I", -2.149_885_7)
    );
    assert_eq!(items(seed("llama-text-logprobs"), asking(0))[1].logprobs.len(), 1);

    let (items, error) = fuzzing::decode([&*seed("text-then-error")], asking(1));
    let rows: Vec<Vec<_>> = items
        .iter()
        .map(|item| item.logprobs.iter().map(|token| (&*token.text, token.logprob)).collect())
        .collect();
    assert_eq!(rows, [vec![("a", -1.0), ("z", -0.5)], vec![("b", -9999.0)]]);
    assert_eq!(text(&items), "ab");
    assert!(error.unwrap().problem.ends_with(": out of memory"));
}

#[test]
fn tool_calls_come_whole_with_the_end() {
    let with_tools = Expected { has_tools: true, ..Expected::default() };
    let calls = |items: &[GeneratedItem]| -> Vec<String> {
        let calls = items.iter().flat_map(|item| &item.tool_calls);
        calls.map(|call| format!("{} {} {}", call.id, call.name, call.arguments)).collect()
    };
    let fragmented = items(seed("tool-calls"), with_tools);
    assert_eq!(calls(&fragmented), [r#"a weather {"city":"Ulm"}"#, "b time {}"]);
    assert_eq!(
        (text(&fragmented).as_str(), end(&fragmented).reason),
        ("<think>Two cities.</think>", FinishReason::ToolCalls)
    );

    let call = |id: &str, arguments: Value| {
        delta(
            &json!({"tool_calls": [{"index": 0, "id": id, "function": {"name": "f", "arguments": arguments}}]}),
        )
    };
    let same_index =
        items(call("a", json!("{}")) + &call("b", json!({"x": 1})) + &finish("stop"), with_tools);
    assert_eq!(calls(&same_index), ["a f {}", r#"b f {"x":1}"#]);

    let cut = items(call("a", json!("{\"x")) + &finish("length"), with_tools);
    assert_eq!((text(&cut).as_str(), calls(&cut).len()), ("f {\"x", 0));
    assert!(
        error(call("a", json!("{\"x")) + &finish("stop"), with_tools).problem.contains("not a JSON object")
    );
    let endless: String = (0..200).map(|id| call(&id.to_string(), json!("{}"))).collect();
    assert!(error(endless, with_tools).problem.contains("more than 128 tool calls"));
}

#[test]
fn reasoning_goes_where_the_caller_wants_it() {
    let body = delta(&json!({"reasoning": "a", "reasoning_content": "a"}))
        + &delta(&json!({"reasoning": "b", "content": ""}))
        + &token("{}")
        + &finish("stop");
    assert_eq!(text(&items(&body, Expected::default())), "<think>ab</think>{}");
    assert_eq!(text(&items(&body, Expected { reasoning: Reasoning::Omitted, ..Expected::default() })), "{}");
    let separate = Expected { reasoning: Reasoning::Separate, ..Expected::default() };
    let counted = items(&body, separate);
    let reasoning: String = counted.iter().map(|item| item.reasoning.as_str()).collect();
    assert_eq!((reasoning.as_str(), text(&counted).as_str()), ("ab", "{}"));
    assert_eq!(counted.last().unwrap().reasoning_tokens, 2);
    let usage =
        json!({"usage": {"completion_tokens": 9, "completion_tokens_details": {"reasoning_tokens": 7}}});
    assert_eq!(items(format!("{body}data: {usage}\n\n"), separate).last().unwrap().reasoning_tokens, 7);
}

#[test]
fn completion_is_cut_at_max_tokens() {
    let items = items(token("a").repeat(9), Expected { max_tokens: Some(3), ..Expected::default() });
    assert_eq!(
        (text(&items).as_str(), end(&items).reason, end(&items).completion_tokens),
        ("aaa", FinishReason::Length, 3)
    );
}

#[test]
fn empty_chunks_are_tokens_only_from_lineside() {
    let body = token("").repeat(2) + &finish("stop");
    assert_eq!(items(&body, Expected::default()).len(), 1);
    assert_eq!(items(&body, Expected { has_empty_tokens: true, ..Expected::default() }).len(), 3);
    let paused = token("a") + &token("").repeat(9) + &token("b") + &finish("stop");
    let expected = Expected { has_empty_tokens: true, max_tokens: Some(2), ..Expected::default() };
    assert_eq!(text(&items(paused, expected)), "ab");
}

#[test]
fn bad_completions_are_errors_that_say_why() {
    use UpstreamFailure::{Context, Failed, Rejected};
    let context = String::from_utf8(seed("llama-context")).unwrap();
    for (body, failure, words) in [
        (String::new(), Failed, "without a finish reason"),
        (token("a") + "data: [DONE]\n\n", Failed, "without a finish reason"),
        (token("a") + "data: {\"cho", Failed, "incomplete or malformed"),
        ("\n<!DOCTYPE html>".to_owned(), Failed, "HTML"),
        (token("a") + &finish("content_filter"), Rejected, "content filter"),
        (finish("abort"), Failed, "the reason abort"),
        ("data: {\"object\":\"error\",\"message\":\"no GPU\"}\n\n".to_owned(), Failed, ": no GPU"),
        ("error: {\"message\":\"no slot\"}\n\n".to_owned(), Failed, ": no slot"),
        (format!("data: {context}\n\n"), Context, "701 tokens"),
        (format!("{}data: {context}\n\n", token("a")), Failed, "701 tokens"),
        (context.clone(), Context, "701 tokens"),
        ("data: {\"choices\":[{},{}]}\n\n".to_owned(), Failed, "several choices"),
        (token(&"a".repeat(900_000)).repeat(38), Failed, "set max_tokens"),
    ] {
        let error = error(body, Expected::default());
        assert!(error.failure == failure && error.problem.contains(words), "{words}: {error:?}");
    }
    let plain = token("a") + &finish("stop");
    assert!(
        error(&plain, Expected { logprobs: Some(0), ..Expected::default() })
            .problem
            .contains("ignored logprobs")
    );
    assert!(
        error(&plain, Expected { requires_tool_call: true, ..Expected::default() })
            .problem
            .contains("ignored tool_choice")
    );
}

#[test]
fn request_has_only_what_the_caller_set() {
    let messages = json!([{"role": "user", "content": "Hi"}]);
    let chat = json!({"messages": messages, "tools": [], "tool_choice": "auto"}).to_string();
    let usage = json!({"include_usage": true});
    assert_eq!(
        body(&params(), &chat, OPENAI),
        json!({"model": "big", "stream": true, "stream_options": usage, "messages": messages})
    );
    let all = GenerateParams {
        max_tokens: Some(9),
        stop: vec!["x".into()],
        temperature: Some(0.7),
        top_k: Some(4),
        top_p: Some(0.9),
        min_p: Some(0.1),
        repetition_penalty: Some(1.1),
        seed: Some(u64::MAX),
        logprobs: Some(2),
        asked_at: Some(1),
        ..params()
    };
    let wanted = json!({
        "model": "big", "stream": true, "stream_options": usage, "messages": messages, "max_tokens": 9,
        "stop": ["x"], "temperature": 0.7, "top_k": 4, "top_p": 0.9, "min_p": 0.1, "repetition_penalty": 1.1,
        "repeat_penalty": 1.1, "seed": -1, "logprobs": true, "top_logprobs": 2,
    });
    assert_eq!(body(&all, &chat, OPENAI), wanted);
    assert_eq!(body(&all, r#"{"prompt":[1,2]}"#, OPENAI)["logprobs"], 2);
    assert_eq!(body(&params(), r#"{"prompt":"a"}"#, OPENAI).get("max_tokens"), Some(&Value::Null));
}

#[test]
fn other_dialects_become_the_form_of_openai() {
    let body = body(&GenerateParams { tool_calls: true, ..params() }, seed("prompt"), OPENAI);
    let function = json!({"name": "weather", "arguments": r#"{"city":"Ulm"}"#});
    assert_eq!(
        body["messages"][1]["tool_calls"],
        json!([{"id": "000000000", "type": "function", "function": function}])
    );
    assert_eq!(
        body["messages"][2],
        json!({"role": "tool", "content": "rain", "name": "weather", "tool_call_id": "000000000"})
    );
    assert_eq!(body["tools"], json!([{"type": "function", "function": {"name": "time"}}]));
    assert_eq!(body["tool_choice"], "required");
    assert_eq!(
        body["response_format"],
        json!({"type": "json_schema", "json_schema": {"name": "response", "schema": {"type": "object"}}})
    );
    assert_eq!(body["chat_template_kwargs"], json!({"enable_thinking": false}));
}

#[test]
fn options_of_the_document_are_translated() {
    let document = json!({
        "messages": [{"role": "assistant", "content": "a", "thinking": "b"}], "presence_penalty": 0.7,
        "frequency_penalty": -1, "repeat_last_n": 64, "logit_bias": {"7": -100}, "parallel_tool_calls": false,
        "continue_final_message": true, "reasoning_format": "separate", "may_drop": ["tools", "messages"],
    });
    let penalised = GenerateParams { repetition_penalty: Some(2.0), ..params() };
    let wanted = json!({
        "model": "chat", "stream": true, "stream_options": {"include_usage": true},
        "messages": [{"role": "assistant", "content": "a", "reasoning_content": "b"}], "presence_penalty": 0.7,
        "frequency_penalty": -1, "repetition_penalty": 2.0, "repeat_penalty": 2.0, "repeat_last_n": 64,
        "logit_bias": {"7": -100}, "continue_final_message": true, "add_generation_prompt": false,
    });
    assert_eq!(body(&penalised, document.to_string(), Target { model: "chat", ..OPENAI }), wanted);
}

#[test]
fn reasoning_effort_is_sent_in_both_forms_unless_the_server_rejects_one() {
    for (effort, sent, kwargs) in [
        ("none", json!("none"), json!({"enable_thinking": false})),
        ("default", Value::Null, json!({"enable_thinking": true})),
        ("low", json!("low"), json!({"enable_thinking": true, "reasoning_effort": "low"})),
    ] {
        let document = json!({"messages": [], "reasoning_effort": effort}).to_string();
        let both = body(&params(), &document, OPENAI);
        assert_eq!((&both["reasoning_effort"], &both["chat_template_kwargs"]), (&sent, &kwargs));
        let plain = body(&params(), &document, Target { rejects_template_kwargs: true, ..OPENAI });
        assert_eq!((&plain["reasoning_effort"], plain.get("chat_template_kwargs")), (&sent, None));
    }
}

#[test]
fn a_new_message_is_asked_for_unless_the_server_rejects_the_option() {
    let document = json!({"messages": [], "add_generation_prompt": true}).to_string();
    assert_eq!(body(&params(), &document, OPENAI)["add_generation_prompt"], true);
    let plain = body(&params(), &document, Target { rejects_template_kwargs: true, ..OPENAI });
    assert_eq!(plain.get("add_generation_prompt"), None);
}

#[test]
fn token_budget_bounds_every_request() {
    let prompt = json!({"prompt": "x".repeat(5000)}).to_string();
    let limited = Target { limits_tokens: true, ..OPENAI };
    assert_eq!(body(&params(), &prompt, limited)["max_tokens"], BUDGET_MAX_TOKENS);
    let (call, _) = request::encode(&params(), prompt.as_bytes(), limited).unwrap();
    assert!(call.tokens_max > 5000 + u64::from(BUDGET_MAX_TOKENS));

    let image =
        br#"{"messages":[{"role":"user","content":[{"type":"image_url","image_url":{"url":"data:,"}}]}]}"#;
    assert!(request::encode(&params(), image, OPENAI).is_ok());
    assert!(request::encode(&params(), image, limited).unwrap_err().to_string().contains("tokens_per_day"));
}

#[test]
fn what_cannot_be_carried_is_named() {
    let plain = r#"{"prompt":"a"}"#;
    for (params, prompt, words) in [
        (GenerateParams { version: Some("2".parse().unwrap()), ..params() }, plain, "version"),
        (GenerateParams { begun: Some(Box::default()), ..params() }, plain, "resume"),
        (params(), r#"{"prompt":["a","b"]}"#, "prompt must be"),
        (GenerateParams { max_tokens: Some(0), ..params() }, plain, "max_tokens"),
        (GenerateParams { top_p: Some(f32::NAN), ..params() }, plain, "top_p"),
        (params(), "{}", "a prompt or messages"),
        (params(), r#"{"messages":[],"response_format":{"type":"choice","choices":["a"]}}"#, "choice among"),
        (params(), r#"{"prompt":"a","logit_bias":{"7":1}}"#, "logit_bias"),
        (params(), r#"{"prompt":"a","response_format":{"type":"json_object"}}"#, "response_format"),
        (params(), r#"{"messages":[],"tools":[{}]}"#, "tool_calls"),
        (params(), r#"{"messages":[],"tool_choice":"required"}"#, "tool_choice"),
    ] {
        let problem = request::encode(&params, prompt.as_bytes(), OPENAI).unwrap_err();
        assert!(problem.to_string().contains(words), "{problem}");
    }
}

#[test]
fn malformed_embeddings_are_errors() {
    let rows = |first: Value, second: Value| json!({"data": [{"index": 0, "embedding": first}, second]});
    let second = |embedding: Value| json!({"index": 1, "embedding": embedding});
    for (body, dimensions, words) in [
        (json!({"data": []}), None, "not one vector for each"),
        (rows(json!([1]), json!({"index": 0, "embedding": [1]})), None, "not one vector for each"),
        (rows(json!([1]), second(json!([1, 2]))), None, "2 dimensions, not 1"),
        (rows(json!([1, 2]), second(json!([1, 2]))), Some(1), "2 dimensions, not 1"),
        (rows(json!([]), second(json!([]))), None, "finite"),
        (rows(json!([1]), second(json!("AADAfw=="))), None, "finite"),
        (rows(json!([1]), second(json!("AAA="))), None, "finite"),
        (json!({"error": {"message": "no GPU"}}), None, ": no GPU"),
    ] {
        let error =
            embeddings::decode(body.to_string().as_bytes(), embeddings::Expected { texts: 2, dimensions })
                .unwrap_err();
        assert!(error.problem.contains(words), "{error:?}");
    }
}

#[test]
fn models_are_found_by_the_names_that_their_server_accepts() {
    let context = |list: &[u8], name| models::context_of(list, name).unwrap();
    assert_eq!(context(&seed("llama-models"), "any"), Some(512));
    let list = br#"{"data":[{"id":"qwen:latest"},{"id":"org/big","max_model_len":4096}]}"#;
    assert_eq!(
        [context(list, "qwen"), context(list, "org/big"), context(list, "big")],
        [Some(0), Some(4096), None]
    );
    assert_eq!(context(br#"{"data":null}"#, "qwen"), None);
    assert!(models::context_of(b"{}", "qwen").is_err());
}

#[test]
fn context_errors_are_recognised() {
    assert!(is_context_error(&seed("llama-context")));
    assert!(is_context_error(br#"{"error":{"message":"Too long.","code":"context_length_exceeded"}}"#));
    assert!(is_context_error(
        b"The decoder prompt (length 5951) is longer than the maximum model length of 4096."
    ));
    assert!(!is_context_error(br#"{"error":{"message":"temperature must be at most 2"}}"#));

    for message in [
        "the prompt has 900 tokens, and the model's context ends at 512: shorten it",
        "max_tokens is 600, and behind the prompt's 9 tokens the model's context of 512 has room for 503",
    ] {
        assert!(is_context_error(message.as_bytes()));
    }
}
