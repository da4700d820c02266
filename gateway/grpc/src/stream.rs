//! `ModelStreamInfer`: runs a stream's inferences concurrently, and responds in request order. A text generation sends
//! one message per token.
//!
//! The requests of one sequence also *run* in order: Triton's clients pipeline them, and each needs the state that the
//! previous one leaves.
//!
//! A separate task drives each stream, so that inferences progress while the client is not reading. Dropping the
//! response stream aborts that task and cancels its calls.

use std::{
    collections::{BTreeMap, HashMap},
    convert::Infallible,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::Stream;
use http::HeaderMap;
use lineside_gateway_core::{errors::shown_name, transport::body::Reservation};
use lineside_wire::{Fault, FaultCode, Parameter};
use tokio::{
    sync::{mpsc, oneshot},
    task::{JoinError, JoinSet},
    time::{Instant, sleep_until},
};
use tonic::{Status, Streaming};

use crate::{
    call_state::{CallState, Message, TensorResponse},
    generated::inference::{
        ModelInferRequest, ModelInferResponse, ModelStreamInferResponse, infer_parameter::ParameterChoice,
    },
    generation::StreamedText,
    request::{self, parameter},
    status,
};

/// The maximum number of running or unread inferences per stream, beyond which requests are not read.
///
/// It keeps a few nodes busy over a LAN's round trip, yet a client that stops reading holds little memory.
const IN_FLIGHT_MAX: usize = 16;

/// The number of messages buffered per generation before its node gets backpressure.
const CHUNKS_MAX: usize = 16;

/// The capacity of the response channel. All other responses count against [`IN_FLIGHT_MAX`].
const CHANNEL_CAPACITY: usize = 1;

/// The idle timeout between requests. The next part may be long in coming, but a dead client must not hold the stream
/// forever.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// The header that makes an error end the stream with a status, instead of being sent as a message.
const END_ON_ERROR: &str = "triton_grpc_error";

/// A response, with the memory reserved for its tensors.
type StreamItem = (Result<ModelStreamInferResponse, Status>, Option<Reservation>);

/// The key of a sequence: the model name and sequence id, as the client sent them.
type Sequence = (String, String);

/// Orders the requests of a sequence.
struct Turn {
    /// Closes when the previous request completes.
    previous: Option<oneshot::Receiver<Infallible>>,
    /// Dropped when this request completes, which releases the next one.
    _own: Option<oneshot::Sender<Infallible>>,
}

/// The responses of one stream.
pub(super) struct ResponseStream {
    responses: mpsc::Receiver<StreamItem>,
    /// How the stream ended; set before the channel closes.
    end: Arc<OnceLock<Result<(), Status>>>,
    is_over: bool,
    /// The reservation of the response that is being written.
    _writing: Option<Reservation>,
    _driver: JoinSet<()>,
}

impl Stream for ResponseStream {
    type Item = Result<ModelStreamInferResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        if let Some((response, reservation)) = ready!(self.responses.poll_recv(cx)) {
            self._writing = reservation;
            return Poll::Ready(Some(response));
        }
        self.is_over = true;
        match self.end.get() {
            Some(Ok(())) => Poll::Ready(None),
            Some(Err(status)) => Poll::Ready(Some(Err(status.clone()))),
            // The driver has panicked.
            None => Poll::Ready(Some(Err(internal_error()))),
        }
    }
}

fn internal_error() -> Status {
    let text = "the stream ended with an internal error; see the gateway's log";
    status::of_fault(Fault::new(FaultCode::Internal, text))
}

/// Spawns the driver of a stream, and returns its responses.
pub(super) fn open(
    state: Arc<CallState>,
    headers: HeaderMap,
    requests: Streaming<ModelInferRequest>,
) -> ResponseStream {
    let (sender, responses) = mpsc::channel(CHANNEL_CAPACITY);
    let end = Arc::new(OnceLock::new());
    let end_on_error = headers.get(END_ON_ERROR).is_some_and(|value| value.as_bytes() == b"true");
    let driver = Driver {
        state,
        headers,
        end_on_error,
        requests,
        is_open: true,
        running: JoinSet::new(),
        started: 0,
        sent: 0,
        sequences: HashMap::new(),
        ready: BTreeMap::new(),
        chunks: BTreeMap::new(),
        chunk: None,
        end: Ok(()),
    };
    let mut driving = JoinSet::new();
    let driver_end = Arc::clone(&end);
    driving.spawn(async move {
        let outcome = driver.run(&sender).await;
        drop(driver_end.set(outcome));
        drop(sender);
    });
    ResponseStream { responses, end, is_over: false, _writing: None, _driver: driving }
}

struct Driver {
    state: Arc<CallState>,
    headers: HeaderMap,
    end_on_error: bool,
    requests: Streaming<ModelInferRequest>,
    /// Whether requests are still accepted.
    is_open: bool,
    running: JoinSet<(u64, StreamItem)>,
    /// The counts of requests started and responses sent, which are also the numbers of the next ones.
    started: u64,
    sent: u64,
    /// The number and completion signal of each active sequence's newest request. Bounded by the running requests.
    sequences: HashMap<Sequence, (u64, oneshot::Receiver<Infallible>)>,
    /// Completed responses that wait for an earlier one or for channel capacity.
    ready: BTreeMap<u64, StreamItem>,
    /// The non-final messages of each generation, by request number.
    chunks: BTreeMap<u64, mpsc::Receiver<StreamItem>>,
    /// The next chunk to send.
    chunk: Option<StreamItem>,
    /// The stream's final status, once all responses are sent.
    end: Result<(), Status>,
}

/// An event that wakes the driver.
enum Event<'a> {
    /// A request, the end of the request stream, or a read error.
    Request(Result<Option<ModelInferRequest>, Status>),
    /// An inference completed.
    Completed(Result<(u64, StreamItem), JoinError>),
    /// A message of the generation at the head of the queue, or `None` if only its final message remains.
    Chunk(Option<StreamItem>),
    /// The response channel has capacity, or has closed.
    Writable(Result<mpsc::Permit<'a, StreamItem>, mpsc::error::SendError<()>>),
    /// The client left the next response unread for too long.
    WriteTimeout,
    /// The stream's deadline has passed.
    DeadlineExceeded,
    /// The gateway is shutting down.
    Shutdown,
}

impl Driver {
    /// Runs the stream to completion, and returns its final status.
    async fn run(mut self, responses: &mpsc::Sender<StreamItem>) -> Result<(), Status> {
        let leaving = self.state.gateway.leaving.clone();
        let notice = self.state.shared().config().notice;
        let shutdown = async {
            leaving.cancelled().await;
            tokio::time::sleep(notice).await;
        };
        let mut shutdown = std::pin::pin!(shutdown);
        let deadline = self.state.stream_deadline();
        let unread_max = self.state.shared().config().write_idle_max;
        let mut unread_until = None;
        while self.is_open || self.sent < self.started {
            let is_text = self.chunks.contains_key(&self.sent);
            let is_ready = self.chunk.is_some() || (!is_text && self.ready.contains_key(&self.sent));
            let until = if is_ready {
                *unread_until.get_or_insert_with(|| Instant::now() + unread_max)
            } else {
                Instant::now()
            };
            let event = tokio::select! {
                request = self.requests.message(), if self.is_open && self.has_capacity() => Event::Request(request),
                Some(outcome) = self.running.join_next() => Event::Completed(outcome),
                chunk = next_chunk(&mut self.chunks, self.sent), if is_text && self.chunk.is_none() => Event::Chunk(chunk),
                permit = responses.reserve(), if is_ready => Event::Writable(permit),
                () = sleep_until(until), if is_ready => Event::WriteTimeout,
                () = sleep_until(deadline.unwrap_or(until)), if deadline.is_some() => Event::DeadlineExceeded,
                () = shutdown.as_mut(), if self.is_open => Event::Shutdown,
            };
            match event {
                Event::Request(Ok(Some(request))) => self.begin(request, deadline),
                Event::Request(Ok(None)) => self.is_open = false,
                Event::Request(Err(error)) => {
                    let outcome = status::outcome(&error);
                    // A message that is too large or invalid was a request. A connection that broke was none.
                    if matches!(outcome.status, 400 | 413) {
                        self.state.count_message(self.state.caller.as_ref()).end(&outcome);
                    }
                    self.close(error);
                }
                Event::Completed(Ok((number, response))) => {
                    self.sequences.retain(|_, (newest, _)| *newest != number);
                    self.ready.insert(number, response);
                }
                Event::Completed(Err(_)) => return Err(internal_error()),
                Event::Chunk(Some(chunk)) => self.chunk = Some(chunk),
                Event::Chunk(None) => drop(self.chunks.remove(&self.sent)),
                Event::Writable(permit) => {
                    let Ok(permit) = permit else { return Ok(()) };
                    if let Some((response, reservation)) = self.chunk.take() {
                        unread_until = None;
                        permit.send((response, reservation));
                        continue;
                    }
                    let Some((response, reservation)) = self.ready.remove(&self.sent) else { continue };
                    unread_until = None;
                    self.sent += 1;
                    match response {
                        Ok(response) => permit.send((Ok(response), reservation)),
                        Err(status) => return Err(status),
                    }
                }
                Event::WriteTimeout => {
                    return Err(error_status(
                        FaultCode::Cancelled,
                        "the client does not read the stream's responses",
                    ));
                }
                Event::DeadlineExceeded => {
                    let text =
                        "the stream timed out; the timeout is set by grpc-timeout or X-Request-Timeout-Ms";
                    return Err(error_status(FaultCode::DeadlineExceededRunning, text));
                }
                Event::Shutdown => {
                    self.close(error_status(
                        FaultCode::Draining,
                        "this gateway is shutting down: try another gateway",
                    ));
                }
            }
        }
        self.end
    }

    fn has_capacity(&self) -> bool {
        self.started - self.sent < IN_FLIGHT_MAX as u64
    }

    /// Stops accepting requests. Those in flight still get their responses.
    fn close(&mut self, status: Status) {
        (self.is_open, self.end) = (false, Err(status));
    }

    /// Queues a request behind the previous one of its sequence, if it has one.
    fn turn(&mut self, request: &ModelInferRequest, number: u64) -> Turn {
        let Some(sequence) = sequence(request) else { return Turn { previous: None, _own: None } };
        let (own, ended) = oneshot::channel();
        let previous = self.sequences.insert(sequence, (number, ended));
        Turn { previous: previous.map(|(_, ended)| ended), _own: Some(own) }
    }

    fn begin(&mut self, request: ModelInferRequest, deadline: Option<Instant>) {
        let number = self.started;
        self.started += 1;
        let mut turn = self.turn(&request, number);
        let state = Arc::clone(&self.state);
        let end_on_error = self.end_on_error;
        // Identifies the request in an error response.
        let template = ModelInferResponse {
            model_name: shown_name(&request.model_name),
            model_version: request.model_version.chars().take(32).collect(),
            id: request::id(&request.id).unwrap_or_default().to_owned(),
            ..ModelInferResponse::default()
        };
        let chunks = self.state.may_be_for_text(&request).then(|| {
            let (chunks, receiver) = mpsc::channel(CHUNKS_MAX);
            self.chunks.insert(number, receiver);
            chunks
        });
        let taken = self.state.call_memory.take().map_err(status::of_fault);
        let caller = self.state.caller(&self.headers);
        let counted = state.count_message(caller.as_ref().ok());
        let arrived = Instant::now();
        self.running.spawn(async move {
            if let Some(previous) = turn.previous.take() {
                // The sender signals by being dropped.
                let Err(_) = previous.await;
            }
            let outcome = async {
                let (reservation, bytes) = taken?;
                let caller = caller?;
                let message = Message { request, reservation, bytes, arrived };
                if let Some(chunks) = chunks
                    && state.is_for_text(&message.request, &caller).await
                {
                    let text = state.generate(message, &caller, u32::from(number > 0), deadline).await?;
                    return Ok((Ok(stream_response(stream_text(text, &chunks).await?)), None));
                }
                // Admission has already charged for the stream's first inference.
                state.run(message, &caller, u32::from(number > 0), deadline).await.map(succeeded)
            };
            let outcome: Result<StreamItem, Status> = outcome.await;
            match &outcome {
                Ok(_) => counted.end_as(Ok(())),
                Err(error) => counted.end(&status::outcome(error)),
            }
            let response = match outcome {
                Ok(response) => response,
                Err(status) if end_on_error => (Err(status), None),
                Err(status) => (Ok(failed(&status, template)), None),
            };
            drop(turn);
            (number, response)
        });
    }
}

/// Returns the sequence of a request, if it has one. An overlong id is rejected later.
fn sequence(request: &ModelInferRequest) -> Option<Sequence> {
    let id = match request.parameters.get("sequence_id")?.parameter_choice.as_ref()? {
        ParameterChoice::Int64Param(0) | ParameterChoice::Uint64Param(0) => return None,
        ParameterChoice::Int64Param(id) => id.to_string(),
        ParameterChoice::Uint64Param(id) => id.to_string(),
        ParameterChoice::StringParam(id) if !id.is_empty() => id.clone(),
        ParameterChoice::StringParam(_) | ParameterChoice::BoolParam(_) | ParameterChoice::DoubleParam(_) => {
            return None;
        }
    };
    Some((request.model_name.clone(), id))
}

fn error_status(code: FaultCode, text: &str) -> Status {
    status::of_fault(Fault::new(code, text))
}

/// Receives the next chunk of the generation with this request number.
async fn next_chunk(
    chunks: &mut BTreeMap<u64, mpsc::Receiver<StreamItem>>,
    number: u64,
) -> Option<StreamItem> {
    chunks.get_mut(&number)?.recv().await
}

/// Sends a generation token by token, and returns its final message.
async fn stream_text(
    StreamedText { mut text, head }: StreamedText,
    chunks: &mpsc::Sender<StreamItem>,
) -> Result<ModelInferResponse, Status> {
    let mut last = String::new();
    while let Some(item) = text.next().await.map_err(status::of_fault)? {
        if item.end.is_some() {
            last = item.text;
        } else if !item.text.is_empty()
            && chunks.send((Ok(stream_response(head.message(&item.text, false))), None)).await.is_err()
        {
            return Err(error_status(FaultCode::Cancelled, "the stream is closed"));
        }
    }
    Ok(head.message(&last, true))
}

fn stream_response(response: ModelInferResponse) -> ModelStreamInferResponse {
    ModelStreamInferResponse { error_message: String::new(), infer_response: Some(response) }
}

fn succeeded(inferred: TensorResponse) -> StreamItem {
    let TensorResponse { mut response, reservation, .. } = inferred;
    // Each request has one response. Clients that allow for several rely on this flag.
    response.parameters.insert("triton_final_response".to_owned(), parameter(Parameter::Bool(true)));
    (Ok(stream_response(response)), Some(reservation))
}

/// Builds an error response that leaves the stream open, with machine-readable details as parameters.
fn failed(status: &Status, mut template: ModelInferResponse) -> ModelStreamInferResponse {
    for (name, value) in status::details(status) {
        template.parameters.insert(name.to_owned(), parameter(Parameter::Text(value)));
    }
    ModelStreamInferResponse { error_message: status.message().to_owned(), infer_response: Some(template) }
}
