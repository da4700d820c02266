//! Many requests on one stream.

use std::sync::atomic::Ordering;

use futures_util::{Stream, stream};
use lineside_certs::{ApiKeyOrder, Authority, Trust, WholeApiKey};
use lineside_gateway::{GatewayConfig, KeysMode};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{ClientPolicy, wall_clock};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Code, Request, Streaming};

use super::{
    client::{Client, assert_rejected, byte},
    inference::{
        InferParameter, ModelInferRequest, ModelStreamInferResponse, infer_parameter::ParameterChoice,
    },
};
use crate::gate::{Gate, config};

/// A stream whose requests the test sends one by one.
struct InferStream {
    requests: Option<mpsc::Sender<ModelInferRequest>>,
    replies: Streaming<ModelStreamInferResponse>,
}

fn received(requests: mpsc::Receiver<ModelInferRequest>) -> impl Stream<Item = ModelInferRequest> {
    stream::unfold(requests, async |mut requests| Some((requests.recv().await?, requests)))
}

impl InferStream {
    async fn open(client: &Client, metadata: &[(&'static str, &str)]) -> Self {
        Self::open_with(client, metadata, None).await
    }

    /// Opens a stream with a first request, which is queued before the stream can end.
    async fn open_with(
        client: &Client,
        metadata: &[(&'static str, &str)],
        first: Option<ModelInferRequest>,
    ) -> Self {
        let (sender, requests) = mpsc::channel(64);
        if let Some(first) = first {
            sender.send(first).await.unwrap();
        }
        let mut request = Request::new(received(requests));
        for (name, value) in metadata {
            request.metadata_mut().insert(*name, value.parse().unwrap());
        }
        let replies = client.inference().model_stream_infer(request).await.unwrap().into_inner();
        Self { requests: Some(sender), replies }
    }

    async fn send(&self, request: ModelInferRequest) {
        self.requests.as_ref().unwrap().send(request).await.unwrap();
    }

    async fn reply(&mut self) -> ModelStreamInferResponse {
        timeout(PATIENCE, self.replies.message())
            .await
            .expect("an answer comes")
            .unwrap()
            .expect("no end yet")
    }

    /// Returns the byte in the next response.
    async fn byte(&mut self) -> u8 {
        let reply = self.reply().await;
        assert_eq!(reply.error_message, "");
        let response = reply.infer_response.unwrap();
        let last = response.parameters["triton_final_response"].parameter_choice.as_ref();
        assert_eq!(last, Some(&ParameterChoice::BoolParam(true)));
        response.raw_output_contents[0][0]
    }
}

#[tokio::test]
async fn answers_come_in_the_order_of_their_requests() {
    let gate = Gate::open();
    let client = Client::of(&gate).await;
    let mut infer_stream = InferStream::open(&client, &[]).await;
    infer_stream.send(byte("slow", 0)).await;
    for value in 1..6 {
        infer_stream.send(byte("echo", value)).await;
    }
    // The others run concurrently with the slow one, but their responses wait for it.
    eventually("all have run", async || gate.line.calls.lock().unwrap().len() == 6).await;
    gate.line.go.add_permits(1);
    for value in 0..6 {
        assert_eq!(infer_stream.byte().await, value);
    }
    infer_stream.requests = None;
    assert!(timeout(PATIENCE, infer_stream.replies.message()).await.expect("it ends").unwrap().is_none());
}

#[tokio::test]
async fn requests_of_one_sequence_run_one_after_the_other() {
    let gate = Gate::open();
    let client = Client::of(&gate).await;
    let mut infer_stream = InferStream::open(&client, &[]).await;
    let of = |sequence: i64, value| {
        let mut request = byte("slow", value);
        let id = InferParameter { parameter_choice: Some(ParameterChoice::Int64Param(sequence)) };
        request.parameters.insert("sequence_id".to_owned(), id);
        request
    };
    // Three of one sequence, one of another, and one of none (0).
    for (sequence, value) in [(7, 0), (7, 1), (7, 2), (8, 3), (0, 4)] {
        infer_stream.send(of(sequence, value)).await;
    }
    let running = || gate.line.calls.lock().unwrap().len();
    for (place, expected) in [3, 4, 5].into_iter().enumerate() {
        eventually("those run whose turn it is", async || running() == expected).await;
        // The next request of the sequence does not start until the previous one completes.
        tokio::task::yield_now().await;
        assert_eq!(running(), expected);
        let of_seven = gate
            .line
            .calls
            .lock()
            .unwrap()
            .iter()
            .filter(|(call, _)| call.context.session.as_deref() == Some("7"))
            .count();
        assert_eq!(of_seven, place + 1);
        gate.line.go.add_permits(if place == 0 { 3 } else { 1 });
        assert_eq!(usize::from(infer_stream.byte().await), place);
    }
    assert_eq!((infer_stream.byte().await, infer_stream.byte().await), (3, 4));
}

#[tokio::test]
async fn a_wrong_request_is_answered_by_words_and_the_stream_goes_on() {
    let gate = Gate::open();
    let client = Client::of(&gate).await;
    let mut infer_stream = InferStream::open(&client, &[]).await;
    infer_stream.send(ModelInferRequest { id: "7".to_owned(), ..byte("paint", 1) }).await;
    infer_stream.send(byte("echo", 2)).await;
    let reply = infer_stream.reply().await;
    assert!(reply.error_message.starts_with("Request for unknown model"), "{}", reply.error_message);
    let failed = reply.infer_response.unwrap();
    assert_eq!((failed.id.as_str(), failed.model_name.as_str()), ("7", "paint"));
    let text = |name: &str| failed.parameters[name].parameter_choice.clone();
    assert_eq!(text("lineside_code"), Some(ParameterChoice::StringParam("MODEL_NOT_FOUND".to_owned())));
    assert_eq!(text("lineside_executed"), Some(ParameterChoice::StringParam("no".to_owned())));
    assert_eq!(infer_stream.byte().await, 2);
}

#[tokio::test]
async fn who_asks_for_it_gets_an_error_as_the_end_of_the_stream() {
    let gate = Gate::open();
    let client = Client::of(&gate).await;
    let mut infer_stream = InferStream::open(&client, &[("triton_grpc_error", "true")]).await;
    infer_stream.send(byte("echo", 1)).await;
    infer_stream.send(byte("paint", 1)).await;
    assert_eq!(infer_stream.byte().await, 1);
    let status = timeout(PATIENCE, infer_stream.replies.message()).await.expect("it ends").unwrap_err();
    assert_eq!(status.code(), Code::NotFound);
    assert_eq!(status.metadata().get("x-lineside-code").unwrap(), "MODEL_NOT_FOUND");
}

#[tokio::test]
async fn a_stream_that_is_dropped_takes_its_calls_back() {
    let gate = Gate::open();
    let client = Client::of(&gate).await;
    let infer_stream = InferStream::open(&client, &[]).await;
    for value in 0..3 {
        infer_stream.send(byte("slow", value)).await;
    }
    eventually("three wait", async || gate.line.waiting.load(Ordering::SeqCst) == 3).await;
    drop(infer_stream);
    eventually("none waits", async || gate.line.waiting.load(Ordering::SeqCst) == 0).await;
    assert_eq!(gate.line.dropped.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn a_stream_runs_only_so_many_at_once() {
    let gate = Gate::open();
    let client = Client::of(&gate).await;
    let mut infer_stream = InferStream::open(&client, &[]).await;
    for value in 0..40 {
        infer_stream.send(byte("slow", value)).await;
    }
    eventually("sixteen wait", async || gate.line.waiting.load(Ordering::SeqCst) == 16).await;
    gate.line.go.add_permits(40);
    for value in 0..40 {
        assert_eq!(infer_stream.byte().await, value);
    }
    assert_eq!(gate.line.calls.lock().unwrap().len(), 40);
}

#[tokio::test]
async fn a_stream_ends_at_the_time_that_its_client_gave_it() {
    let gate = Gate::paused(config());
    let client = Client::of(&gate).await;
    let mut infer_stream =
        InferStream::open_with(&client, &[("grpc-timeout", "150m")], Some(byte("stuck", 1))).await;
    let ended = async {
        loop {
            match infer_stream.replies.message().await {
                Ok(Some(reply)) => assert!(reply.error_message.contains("timeout"), "{reply:?}"),
                Ok(None) => panic!("an end without a status"),
                Err(status) => return status.code(),
            }
        }
    };
    assert_eq!(gate.ticking(timeout(PATIENCE, ended)).await.expect("it ends"), Code::DeadlineExceeded);
}

#[tokio::test]
async fn a_gateway_that_leaves_answers_what_runs_and_ends_its_streams() {
    let gate = Gate::with(config());
    let client = Client::of(&gate).await;
    let mut infer_stream = InferStream::open(&client, &[]).await;
    let idle = InferStream::open(&client, &[]).await;
    infer_stream.send(byte("slow", 5)).await;
    eventually("it waits", async || gate.line.waiting.load(Ordering::SeqCst) == 1).await;
    gate.shutdown.cancel();
    let mut ended = idle.replies;
    let status = timeout(PATIENCE, ended.message()).await.expect("it ends").unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(status.metadata().get("x-lineside-code").unwrap(), "DRAINING");
    gate.line.go.add_permits(1);
    assert_eq!(infer_stream.byte().await, 5);
    assert!(timeout(PATIENCE, infer_stream.replies.message()).await.expect("it ends").is_err());
    drop((infer_stream, ended, client));
    gate.closed().await.unwrap();
}

#[tokio::test]
async fn a_stream_needs_a_key_like_any_call() {
    let gate = Gate::with(GatewayConfig { keys: KeysMode::Required, ..config() });
    let client = Client::of(&gate).await;
    let request = Request::new(stream::iter([byte("echo", 1)]));
    let status = client.inference().model_stream_infer(request).await.unwrap_err();
    assert_eq!(status.code(), Code::Unauthenticated);
    assert!(status.metadata().contains_key("x-request-id"));
}

#[tokio::test]
async fn a_stream_answers_a_key_only_as_long_as_it_is_valid() {
    let gate = Gate::open();
    let home = tempfile::tempdir().unwrap();
    let authority = Authority::create(&home.path().join("ca"), "plant 2", wall_clock()).unwrap();
    let publish_keys = || {
        let trust = Trust::own(&authority.trust().unwrap()).unwrap();
        gate.shared.auth.set_keys(trust.keys().to_vec());
    };
    let order = ApiKeyOrder {
        name: "press-7".to_owned(),
        lifetime: None,
        policy: ClientPolicy {
            models: vec!["echo".to_owned()],
            methods: vec!["infer".to_owned()].into(),
            ..ClientPolicy::default()
        },
    };
    let key = authority.create_key("anna", &order, wall_clock()).unwrap().to_string();
    publish_keys();
    let client = Client::of(&gate).await;
    let mut request = Request::new(byte("add", 1));
    request.metadata_mut().insert("x-api-key", key.parse().unwrap());
    let status = client.inference().model_infer(request).await.unwrap_err();
    let text = assert_rejected(&status, Code::PermissionDenied, "PERMISSION_DENIED", "no");
    assert!(text.contains("press-7"), "{text}");

    let mut infer_stream = InferStream::open(&client, &[("authorization", &format!("Bearer {key}"))]).await;
    infer_stream.send(byte("echo", 1)).await;
    assert_eq!(infer_stream.byte().await, 1);
    let code = |reply: ModelStreamInferResponse| {
        reply.infer_response.unwrap().parameters["lineside_code"].parameter_choice.clone()
    };
    infer_stream.send(byte("add", 2)).await;
    assert_eq!(
        code(infer_stream.reply().await),
        Some(ParameterChoice::StringParam("PERMISSION_DENIED".to_owned()))
    );
    let id = key.parse::<WholeApiKey>().unwrap().id();
    authority.revoke_key(id, wall_clock()).unwrap().unwrap();
    publish_keys();
    infer_stream.send(byte("echo", 3)).await;
    assert_eq!(
        code(infer_stream.reply().await),
        Some(ParameterChoice::StringParam("UNAUTHENTICATED".to_owned()))
    );
}
