//! Calls over HTTP, to a mock.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{
    Datatype, Executed, InferParams, Parameter, Parameters, PayloadBuilder, Task, Tensor, bytes_tensor,
    join_tensors, split_tensors,
};
use serde_json::json;
use tokio::time::{self, Instant};

use super::{delta, end, finish, params, seed, text, token};
use crate::{
    Forwarding, UpstreamError, UpstreamFailure, UpstreamStream,
    config::Protocol,
    mock::{Mock, MockResponse, Then, forwarding},
    openai::{describe, embed},
};

const SHORT: Duration = Duration::from_millis(100);

fn events(body: impl AsRef<[u8]>, then: Then) -> MockResponse {
    MockResponse::stream("text/event-stream", body, then)
}

fn keep_alives() -> Then {
    Then::Repeat(format!(": ping\n\n{}", token("")).into(), Duration::from_millis(5))
}

async fn start(
    mock: &Mock,
    patience: Duration,
    forwarding: Forwarding<'_>,
) -> Result<UpstreamStream, UpstreamError> {
    let prompt = Bytes::from_static(br#"{"messages":[{"role":"user","content":"Hi"}]}"#);
    let params = lineside_wire::GenerateParams { max_tokens: Some(8), ..params() };
    mock.upstream(Protocol::OpenAi).generate(&params, &prompt, patience, forwarding).await
}

async fn whole(mock: &Mock) -> Vec<lineside_wire::GeneratedItem> {
    let mut stream = start(mock, PATIENCE, forwarding("big")).await.unwrap();
    let mut items = Vec::new();
    while let Some(item) = stream.next().await.unwrap() {
        items.push(item);
    }
    items
}

#[tokio::test]
async fn max_tokens_is_renamed_where_the_server_asks_for_it() {
    let message = "Unsupported parameter: 'max_tokens' is not supported with this model. Use 'max_completion_tokens' instead.";
    let rejection = MockResponse::json(400, &json!({"error": {"message": message}}));
    let mock = Mock::start([rejection.clone(), events(seed("llama-chat"), Then::Close), rejection]).await;
    let items = whole(&mock).await;
    assert_eq!((text(&items).as_str(), end(&items).prompt_tokens), ("I'm glad", 32));
    let second = &mock.requests()[1];
    assert_eq!(second.line, "POST /v1/chat/completions");
    assert_eq!((second.json().get("max_tokens"), &second.json()["max_completion_tokens"]), (None, &json!(8)));

    assert!(start(&mock, PATIENCE, forwarding("big")).await.is_err());
    assert_eq!(mock.requests().len(), 4);
}

#[tokio::test]
async fn failure_before_the_first_token_is_an_error_of_the_call() {
    let role = delta(&json!({"role": "assistant", "content": ""}));
    let flood = |bytes: &str| Then::Repeat(bytes.repeat(100).into(), Duration::ZERO);
    for (body, then, words) in [
        (role.clone() + "data: {\"error\":{\"message\":\"no GPU\"}}\n\n", Then::Hang, "no GPU"),
        (role.clone(), Then::Close, "without a finish reason"),
        (role.clone() + "data: ", flood(&"x".repeat(1000)), "without a token"),
        (role.clone(), flood(&format!(":{}\n\n", "x".repeat(1000))), "without a token"),
        ("<html>".to_owned(), Then::Hang, "HTML"),
    ] {
        let mock = Mock::start([events(body, then)]).await;
        let error = start(&mock, PATIENCE, forwarding("big")).await.err().unwrap();
        assert!(error.failure == UpstreamFailure::Failed && error.fault.message.contains(words), "{error}");
    }
    let mock = Mock::start([events(role, keep_alives())]).await;
    let call = forwarding("big");
    let skip_ahead = async {
        eventually("the request arrives", async || mock.requests().len() == 1).await;
        // Keep-alives go on arriving during the time that is left.
        time::pause();
        time::advance(call.deadline - SHORT - Instant::now()).await;
        time::resume();
    };
    let (started, ()) = tokio::join!(start(&mock, PATIENCE, call), skip_ahead);
    assert_eq!(started.err().unwrap().failure, UpstreamFailure::Timeout);
}

#[tokio::test]
async fn failure_after_the_first_token_ends_the_stream() {
    for then in [Then::Close, Then::Hang, keep_alives()] {
        let mock = Mock::start([events(token("a"), then)]).await;
        let mut stream = start(&mock, SHORT, forwarding("big")).await.unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap().text, "a");
        assert_eq!(stream.next().await.unwrap_err().executed, Executed::Yes);
        assert_eq!(stream.next().await, Ok(None));
        eventually("the connections close", async || mock.open_connections() == 0).await;
    }
}

#[tokio::test]
async fn finish_reason_ends_the_stream_whatever_follows() {
    let done = Then::Repeat(b"data: [DONE]\n\n".into(), Duration::ZERO);
    // Concurrently, because two of them wait for a usage report that never comes.
    join_all([Then::Close, Then::Hang, keep_alives(), done].map(|then| async move {
        let mock = Mock::start([events(token("a") + &finish("stop"), then)]).await;
        let end = end(&whole(&mock).await);
        assert_eq!((end.prompt_tokens, end.completion_tokens), (0, 1));
    }))
    .await;
}

#[tokio::test]
async fn reported_usage_or_the_whole_reservation_is_charged() {
    let prompt = Bytes::from_static(br#"{"messages":[{"role":"user","content":"Hi"}]}"#);
    for (body, tokens) in [
        (seed("llama-chat"), 35..36),
        ((token("a") + &finish("stop")).into(), 1024..2048),
        ((token("a") + &finish("content_filter")).into(), 1024..2048),
    ] {
        let mock = Mock::start([events(body, Then::Close)]).await;
        let upstream = mock.upstream(Protocol::OpenAi);
        let mut stream = upstream.generate(&params(), &prompt, PATIENCE, forwarding("big")).await.unwrap();
        while let Ok(Some(_)) = stream.next().await {}
        let status = upstream.status();
        assert!(tokens.contains(&status.tokens) && status.in_flight == 0, "{status:?}");
    }
}

#[tokio::test]
async fn dropping_the_stream_closes_its_connection() {
    let mock = Mock::start([events(token("a"), Then::Hang)]).await;
    drop(start(&mock, PATIENCE, forwarding("big")).await.unwrap());
    eventually("the connections close", async || mock.open_connections() == 0).await;
}

fn embedding(input: &str, elements: [&[u8]; 2], parameters: Parameters) -> (InferParams, PayloadBuilder) {
    let tensor =
        Tensor::new(input, Datatype::Bytes, vec![2], bytes_tensor(elements).unwrap().into()).unwrap();
    let (inputs, payload) = join_tensors(&[tensor]);
    let (model, task) = (params().model, Some(Task::Embed));
    (InferParams { inputs, parameters, task, ..InferParams::new(model) }, payload)
}

#[tokio::test]
async fn embeddings_become_the_outputs_of_the_task() {
    let mock =
        Mock::start([MockResponse::new(200, &["content-type: application/json"], seed("embeddings"))]).await;
    let parameters =
        [("dimensions".into(), Parameter::Integer(2)), ("prompt".into(), Parameter::Text("query".into()))];
    let (params, payload) = embedding(Task::TEXT, [b"a", b"\"b\""], parameters.into());
    let reply =
        embed(&mock.upstream(Protocol::Lineside), &params, &payload, forwarding("big")).await.unwrap();
    let sent = json!({"model": "big", "encoding_format": "base64", "dimensions": 2, "prompt_name": "query", "truncate": true, "input": ["a", "\"b\""]});
    assert_eq!(mock.requests()[0].json(), sent);
    let outputs = split_tensors(reply.outputs, &reply.payload).unwrap();
    assert_eq!((outputs[0].name.as_str(), outputs[0].shape.dims()), (Task::EMBEDDING, &[2, 2][..]));
    assert_eq!(outputs[0].bytes, [1.0, 2.0, 3.0, 4.0].map(f32::to_le_bytes).concat());
    assert_eq!(outputs[1].bytes, [3, 4].map(u32::to_le_bytes).concat());

    let openai = mock.upstream(Protocol::OpenAi);
    let error = embed(&openai, &params, &payload, forwarding("big")).await.unwrap_err();
    assert!(
        error.failure == UpstreamFailure::Unsupported && error.fault.message.contains("parameter prompt"),
        "{error}"
    );

    let (mut params, payload) = embedding(Task::TOKENS, [&[1, 0, 0, 0], &[0, 1, 0, 0]], Parameters::new());
    params.outputs = vec![Task::TOKEN_COUNT.into()];
    assert_eq!(embed(&openai, &params, &payload, forwarding("big")).await.unwrap().outputs.len(), 1);
    assert_eq!(mock.requests()[1].json()["input"], json!([[1], [256]]));
}

#[tokio::test]
async fn description_has_generations_and_embeddings() {
    let mock =
        Mock::start([MockResponse::json(200, &json!({"data": [{"id": "org/big", "max_model_len": 99}]}))])
            .await;
    let (upstream, deadline) = (mock.upstream(Protocol::OpenAi), Instant::now() + PATIENCE);
    let model = describe(&upstream, "org/big", deadline).await.unwrap();
    assert_eq!((model.tasks, model.engine.unwrap().text.unwrap().context), (vec![Task::Embed], 99));
    assert_eq!(describe(&upstream, "small", deadline).await.unwrap_err().failure, UpstreamFailure::Missing);
}
