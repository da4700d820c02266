//! Text generation with a fake language model: complete, streamed and interrupted.

use serde_json::{Value, json};

use crate::{
    caller::Reply,
    gate::{Gate, config},
    language::talk,
};

fn gate() -> Gate {
    let gate = Gate::with(config());
    gate.line.further.lock().unwrap().push(talk());
    gate
}

fn chat(text: &str, more: &Value) -> String {
    let mut request = json!({"messages": [{"role": "user", "content": text}]});
    request.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    request.to_string()
}

/// Returns the data of each event, with `null` for the end marker.
fn events(reply: &Reply) -> Vec<Value> {
    assert_eq!(reply.header("content-type"), Some("text/event-stream; charset=utf-8"));
    let text = reply.text();
    let events = text.strip_suffix("\n\n").unwrap().split("\n\n");
    events
        .map(|event| serde_json::from_str(event.strip_prefix("data: ").unwrap()).unwrap_or(Value::Null))
        .collect()
}

#[tokio::test]
async fn a_text_comes_whole_or_token_by_token_and_says_what_it_took() {
    let gate = gate();
    let mut caller = gate.caller().await;
    let reply = caller.post("/v1/chat/completions", chat("Why?", &json!({"n": 2}))).await;
    let answer = reply.json();
    assert_eq!(answer["choices"][1]["message"]["content"], "1 2 3 ", "{answer}");
    assert_eq!((&answer["usage"]["prompt_tokens"], &answer["model"]), (&json!(10), &json!("talk")));
    assert_eq!(reply.header("x-lineside-attempts"), Some("2"));

    let options = json!({"stream": true, "max_tokens": 2, "stream_options": {"include_usage": true}});
    let chunks = events(&caller.post("/v1/chat/completions", chat("Why?", &options)).await);
    let deltas: Vec<_> =
        chunks.iter().filter_map(|event| event["choices"][0]["delta"]["content"].as_str()).collect();
    assert_eq!((deltas.concat(), chunks.len()), ("1 2 ".to_owned(), 5));
    assert_eq!((&chunks[2]["choices"][0]["finish_reason"], &chunks[4]), (&json!("length"), &Value::Null));
    assert_eq!(chunks[3]["usage"]["total_tokens"], 7);

    let body = json!({"text_input": "Why?", "parameters": {"max_tokens": 2}}).to_string();
    let chunks = events(&caller.post("/v2/models/talk/generate_stream", body).await);
    assert_eq!(chunks[1]["text_output"], "2 ");
}

#[tokio::test]
async fn more_prompts_than_a_node_writes_at_once_take_turns() {
    let gate = gate();
    let mut caller = gate.caller().await;
    let request = |stream: bool| json!({"prompt": vec!["Why?"; 12], "n": 2, "stream": stream}).to_string();
    let answer = caller.post("/v1/completions", request(false)).await.json();
    let texts: Vec<_> = answer["choices"].as_array().unwrap().iter().map(|choice| &choice["text"]).collect();
    assert_eq!(texts, [&json!("1 2 3 "); 24]);
    let chunks = events(&caller.post("/v1/completions", request(true)).await);
    let ends = chunks.iter().filter(|event| event["choices"][0]["finish_reason"] == "length").count();
    assert_eq!((ends, chunks.last()), (24, Some(&Value::Null)));
    // A failure among the first prompts sets the HTTP status.
    let body = json!({"prompt": ["Why?", "busy"], "stream": true}).to_string();
    assert_eq!(caller.post("/v1/completions", body).await.status, 503);
}

#[tokio::test]
async fn a_text_that_breaks_off_says_so_in_its_last_event() {
    let gate = gate();
    let mut caller = gate.caller().await;
    let reply = caller.post("/v1/chat/completions", chat("lost", &json!({"stream": true}))).await;
    let chunks = events(&reply);
    assert_eq!((reply.status, chunks.len()), (200, 3));
    assert!(chunks[2]["error"]["message"].as_str().unwrap().contains("reset"), "{chunks:?}");
    // Without streaming, the error sets the HTTP status.
    let reply = caller.post("/v1/chat/completions", chat("lost", &json!({}))).await;
    assert_eq!(reply.status, 502, "{}", reply.text());
    let reply = caller.post("/v1/completions", r#"{"prompt": "busy", "stream": true}"#).await;
    assert_eq!((reply.status, reply.header("retry-after")), (503, Some("2")), "{}", reply.text());
    assert!(caller.get("/metrics").await.text().contains("lineside_infer"));
}

#[tokio::test]
async fn what_is_no_request_for_a_text_is_refused_in_words() {
    let gate = gate();
    let mut caller = gate.caller().await;
    for (path, body, status, message) in [
        ("/v1/chat/completions", chat("x", &json!({"model": "add"})), 400, "add is not a language model"),
        ("/v1/chat/completions", chat("x", &json!({"model": "sing"})), 404, "sing"),
        ("/v1/chat/completions", chat("x", &json!({"n": 100})), 400, "from 1 to 8"),
        ("/v1/chat/completions", chat("x", &json!({"top_logprobs": 3})), 400, "logprobs: true"),
        ("/v1/chat/completions", chat("x", &json!({"mirostat": 2})), 400, "mirostat is not supported"),
        ("/v1/chat/completions", chat("x", &json!({"model": "talk:7"})), 404, "version 7"),
        ("/v1/completions", r#"{"prompt": "x", "tools": [{}]}"#.to_owned(), 400, "tools need messages"),
        ("/v1/chat/completions", r#"{"prompt": "x"}"#.to_owned(), 400, "messages"),
        ("/v1/completions", r#"{"prompt": "x", "echo": true}"#.to_owned(), 400, "echo"),
        ("/v2/models/talk/generate", r#"{"prompt": "x"}"#.to_owned(), 400, "text_input"),
    ] {
        let reply = caller.post(path, &body).await;
        assert_eq!(reply.status, status, "{body}: {}", reply.text());
        assert!(reply.text().contains(message), "{body}: {}", reply.text());
    }
}
