//! The state of one call, from admission to response.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use http::{HeaderMap, StatusCode};
use lineside_gateway_core::{
    admission::{
        auth::{Caller, Origin, Permission},
        limit::{ClientKey, Cost},
    },
    cluster::{Cluster, deadline::shorter},
    dispatch::{InferenceError, Inferred},
    endpoints,
    flight::Flight,
    gateway::{Gateway, shared::Shared},
    inference::{Due, Envelope, Inference},
    request_log::{CountedCall, LoggedRequest},
    telemetry::recent::RequestOutcome,
    transport::{body::Reservation, headers, shared_memory::Access},
};
use lineside_wire::{CallContext, Fault};
use tokio::time::Instant;
use tonic::{Response, Status, codec::CompressionEncoding};

use crate::{
    body::{CallMemory, CallRecord},
    generated::inference::{ModelInferRequest, ModelInferResponse},
    generation::StreamedText,
    request, status,
};

/// An admitted call.
pub(super) struct CallState {
    pub(super) gateway: Arc<Gateway>,
    origin: Origin,
    /// `None` for methods that need no authentication.
    pub(crate) caller: Option<Caller>,
    pub(super) arrived: Instant,
    /// The call's `X-Request-Id`.
    id: String,
    /// The client's own `X-Request-Id`, if `id` replaces it.
    replaced_id: Option<String>,
    /// Whether a message of the call's stream has been counted.
    has_messages: AtomicBool,
    /// The timeout that the client requested.
    pub(super) timeout: Option<Duration>,
    traceparent: Option<String>,
    affinity: Option<String>,
    part: Option<String>,
    /// The call's access to shared memory.
    pub(super) memory: Access,
    /// The compression of the request messages.
    pub(super) compression: Option<CompressionEncoding>,
    pub(super) call_memory: Arc<CallMemory>,
    /// The flight of the call's first inference.
    flight: OnceLock<Flight>,
}

/// The result of a successful inference.
pub(super) struct TensorResponse {
    pub(super) response: ModelInferResponse,
    /// The memory reserved for the output tensors.
    pub(super) reservation: Reservation,
    flight: Flight,
}

/// A request message with its memory reservation.
pub(super) struct Message {
    pub(super) request: ModelInferRequest,
    pub(super) reservation: Reservation,
    pub(super) bytes: u64,
    pub(super) arrived: Instant,
}

/// How a method is admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// Without any check, so that an overloaded gateway can still report its state.
    Exempt,
    /// Authenticated, but not charged to a rate limit.
    Probe,
    Charged,
}

impl CallState {
    /// Authenticates a call, and charges it to the rate limit unless it is a probe. An exempt call skips both.
    ///
    /// # Errors
    /// Authentication fails, a rate limit is exceeded, or a header such as the timeout is invalid.
    pub(super) fn admit(
        gateway: &Arc<Gateway>,
        origin: &Origin,
        headers: &HeaderMap,
        admission: Admission,
        replaced_id: Option<String>,
        record: &mut CallRecord,
    ) -> Result<Self, Status> {
        let (shared, arrived, traceparent) = (&gateway.shared, record.arrived, headers::traceparent(headers));
        let id = headers::request_id(headers).to_str().unwrap_or_default().to_owned();
        let logged = || {
            LoggedRequest::new(id.clone(), endpoints::GRPC, arrived)
                .with_ids(replaced_id.clone(), traceparent.as_deref())
        };
        let caller = if admission == Admission::Exempt {
            if let Some(counted) = record.for_key.take() {
                counted.discard();
            }
            None
        } else {
            let caller = shared.auth.caller(origin, headers).map_err(|rejection| {
                logged().by(&shared.auth.anybody(origin, headers)).end(shared, &(&rejection).into());
                status::of_rejection(&rejection)
            })?;
            if let Some(counted) = &mut record.for_key {
                counted.set_caller(&caller);
            }
            if admission == Admission::Charged {
                gateway.admit(&caller, Cost::ONE, logged).map_err(status::of_fault)?;
            }
            Some(caller)
        };
        let requested = headers::timeout(headers, shared.config().deadline_max)
            .map_err(|rejection| status::of_rejection(&rejection))?;
        let timeout = shorter(requested, grpc_timeout(headers).map_err(status::of_fault)?);
        Ok(Self {
            gateway: Arc::clone(gateway),
            origin: origin.clone(),
            caller,
            arrived,
            id,
            replaced_id,
            has_messages: AtomicBool::new(false),
            timeout,
            traceparent,
            part: headers::part(headers).map_err(|rejection| status::of_rejection(&rejection))?,
            affinity: headers::affinity(headers).map_err(|rejection| status::of_rejection(&rejection))?,
            memory: shared.shared_memory(origin.address, headers),
            compression: compression(headers),
            call_memory: CallMemory::new(&shared.bodies),
            flight: OnceLock::new(),
        })
    }

    pub(super) fn cluster(&self) -> &dyn Cluster {
        &*self.gateway.cluster
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.gateway.shared
    }

    /// Returns the key under which the call's permits are counted. Exempt calls take none.
    pub(super) fn client(&self) -> ClientKey {
        self.caller.as_ref().map_or(ClientKey::Address(0), |caller| caller.charged)
    }

    pub(super) fn deadline(&self) -> Instant {
        self.shared().deadline(self.arrived, self.timeout)
    }

    /// Returns the deadline for loading or unloading a model.
    pub(super) fn change_deadline(&self) -> Instant {
        self.shared().change_deadline(self.arrived, self.timeout)
    }

    /// Returns the deadline of a stream, if its client set a timeout.
    pub(super) fn stream_deadline(&self) -> Option<Instant> {
        self.timeout.and_then(|timeout| self.arrived.checked_add(timeout))
    }

    /// Checks that the caller has `permission` for `model`.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub(super) fn may(&self, permission: Permission, model: Option<&str>) -> Result<(), Status> {
        let Some(caller) = &self.caller else { return Ok(()) };
        self.shared().auth.may(caller, permission, model).map_err(status::of_fault)
    }

    pub(super) fn record_flight(&self, logged: &mut LoggedRequest, flight: Flight) {
        logged.flight = Some(flight.clone());
        // A stream keeps the flight of its first inference.
        let _ = self.flight.set(flight);
    }

    /// Starts the log entry of one message, and returns it with an envelope that charges `calls` to the rate limit.
    pub(super) fn begin(
        &self,
        message: &Message,
        calls: u32,
        stream_deadline: Option<Instant>,
    ) -> (LoggedRequest, Envelope) {
        let Message { request, arrived, .. } = message;
        let logged = LoggedRequest::new(self.id.clone(), endpoints::GRPC, *arrived)
            .with_ids(self.replaced_id.clone(), self.traceparent.as_deref());
        let mut logged = self.caller.iter().fold(logged, LoggedRequest::by);
        match request::id(&request.id) {
            Some("") => {}
            Some(own) => logged.append_id(own),
            None => logged.ids.body = Some(request.id.clone()),
        }
        logged.is_for(&request.model_name);
        let traceparent = logged.trace(self.shared(), self.traceparent.clone());
        let envelope = Envelope {
            stream_deadline,
            context: CallContext { traceparent, affinity: self.affinity.clone(), ..CallContext::default() },
            due: Due { calls, bytes: message.bytes, ..Due::USUAL },
            part: self.part.clone(),

            ..Envelope::new(*arrived, self.timeout)
        };
        (logged, envelope)
    }

    /// Begins to count one message of a stream for its API key. The stream itself then no longer counts.
    pub(super) fn count_message(&self, caller: Option<&Caller>) -> CountedCall {
        self.has_messages.store(true, Ordering::Relaxed);
        CountedCall::new(self.shared(), caller)
    }

    pub(super) fn has_messages(&self) -> bool {
        self.has_messages.load(Ordering::Relaxed)
    }

    /// Returns the flight of the call's first inference.
    pub(super) fn flight(&self) -> Option<&Flight> {
        self.flight.get()
    }

    /// Authenticates the caller again for a stream's next message, since its key may have become invalid.
    pub(super) fn caller(&self, headers: &HeaderMap) -> Result<Caller, Status> {
        self.shared().auth.caller(&self.origin, headers).map_err(|rejection| status::of_rejection(&rejection))
    }

    /// Serves a unary `ModelInfer` call.
    pub(super) async fn infer(
        &self,
        request: ModelInferRequest,
    ) -> Result<Response<ModelInferResponse>, Status> {
        let (reservation, bytes) = self.call_memory.take().map_err(status::of_fault)?;
        let message = Message { request, reservation, bytes, arrived: self.arrived };
        let caller = self.caller.as_ref().ok_or_else(|| Status::internal("an inference is never free"))?;
        if self.may_be_for_text(&message.request) && self.is_for_text(&message.request, caller).await {
            let StreamedText { text, head } = self.generate(message, caller, 0, None).await?;
            let flight = text.flight();
            let whole = text.whole().await.map_err(status::of_fault)?;
            let mut response = Response::new(head.message(&whole.text, true));
            status::add_flight(response.metadata_mut(), &flight);
            return Ok(response);
        }
        // Admission has already charged for this inference.
        let TensorResponse { response, reservation, flight } = self.run(message, caller, 0, None).await?;
        self.call_memory.keep(reservation);
        let mut response = Response::new(response);
        status::add_flight(response.metadata_mut(), &flight);
        Ok(response)
    }

    /// Runs one inference, and charges `calls` to the rate limit.
    pub(super) async fn run(
        &self,
        message: Message,
        caller: &Caller,
        calls: u32,
        stream_deadline: Option<Instant>,
    ) -> Result<TensorResponse, Status> {
        let (mut logged, envelope) = self.begin(&message, calls, stream_deadline);
        let inference =
            Inference::new(&self.gateway, caller, envelope).after_upload(self.call_memory.upload());
        let inferred = self.run_logged(inference, message, &mut logged).await;
        self.end_logged(logged, &inferred);
        inferred
    }

    /// Logs the outcome of an inference, or of the start of a text generation.
    pub(super) fn end_logged<T>(&self, logged: LoggedRequest, outcome: &Result<T, Status>) {
        let request_outcome =
            outcome.as_ref().map_or_else(status::outcome, |_| RequestOutcome::well(StatusCode::OK));
        logged.end(self.shared(), &request_outcome);
    }

    /// Logs the attempts of a failed inference, and returns its status.
    pub(super) fn failed(&self, logged: &mut LoggedRequest, error: InferenceError) -> Status {
        logged.failed(&error);
        error.flight().into_iter().for_each(|flight| self.record_flight(logged, flight));
        status::of_inference(error)
    }

    async fn run_logged(
        &self,
        inference: Inference<'_>,
        Message { request, mut reservation, .. }: Message,
        logged: &mut LoggedRequest,
    ) -> Result<TensorResponse, Status> {
        let mut decoded = request::read(request, &self.memory).map_err(status::of_fault)?;
        // Only the compressed size has been reserved so far.
        let decompressed = if self.compression.is_some() { decoded.sliced } else { 0 };
        reservation.grow(decoded.copied + decompressed).map_err(status::of_fault)?;
        let id = std::mem::take(&mut decoded.id);
        let memory = std::mem::take(&mut decoded.memory);
        let outcome = inference.infer(decoded.into_request()).await;
        // Release the request's memory, so that the response can reserve it.
        drop(reservation);
        let Inferred { reply, room: reservation, flight, .. } =
            outcome.map_err(|error| self.failed(logged, error))?;
        self.record_flight(logged, flight.clone());
        let response = request::write(reply, id, &memory).map_err(status::of_fault)?;
        Ok(TensorResponse { response, reservation, flight })
    }
}

/// Returns the compression of a call's requests, which its responses then use too.
///
/// Most clients do not compress, and on a LAN they gain nothing from compressed responses, which cost the gateway a
/// core.
fn compression(headers: &HeaderMap) -> Option<CompressionEncoding> {
    match headers.get("grpc-encoding")?.as_bytes() {
        b"gzip" => Some(CompressionEncoding::Gzip),
        b"deflate" => Some(CompressionEncoding::Deflate),
        _ => None,
    }
}

/// Parses the `grpc-timeout` header: at most eight digits and a unit.
///
/// # Errors
/// The header is present but malformed.
fn grpc_timeout(headers: &HeaderMap) -> Result<Option<Duration>, Fault> {
    const DIGITS_MAX: usize = 8;
    let Some(value) = headers.get("grpc-timeout") else { return Ok(None) };
    let malformed = || {
        lineside_gateway_core::errors::invalid(
            "grpc-timeout must be one to eight digits and a unit: H, M, S, m, u or n",
        )
    };
    let (unit, digits) = value.as_bytes().split_last().ok_or_else(malformed)?;
    if !(1..=DIGITS_MAX).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return Err(malformed());
    }
    let number = digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));
    match unit {
        b'H' => Ok(Some(Duration::from_secs(number * 3_600))),
        b'M' => Ok(Some(Duration::from_secs(number * 60))),
        b'S' => Ok(Some(Duration::from_secs(number))),
        b'm' => Ok(Some(Duration::from_millis(number))),
        b'u' => Ok(Some(Duration::from_micros(number))),
        b'n' => Ok(Some(Duration::from_nanos(number))),
        _ => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeout(text: &str) -> Result<Option<Duration>, Fault> {
        let value = http::HeaderValue::from_str(text).expect("a legal value");
        grpc_timeout(&HeaderMap::from_iter([(http::HeaderName::from_static("grpc-timeout"), value)]))
    }

    #[test]
    fn a_timeout_is_a_number_and_a_unit() {
        assert_eq!(grpc_timeout(&HeaderMap::new()), Ok(None));
        assert_eq!(timeout("99999999H"), Ok(Some(Duration::from_secs(359_999_996_400))));
        assert_eq!(timeout("2M"), Ok(Some(Duration::from_secs(120))));
        assert_eq!(timeout("1500m"), Ok(Some(Duration::from_millis(1_500))));
        assert_eq!(timeout("7u"), Ok(Some(Duration::from_micros(7))));
        assert_eq!(timeout("0n"), Ok(Some(Duration::ZERO)));
        for malformed in ["", "S", "5", "5s", "-1S", "1.5S", "123456789S", "1 S", "999999999999999999999S"] {
            assert!(timeout(malformed).is_err(), "{malformed:?} was taken for a timeout");
        }
    }
}
