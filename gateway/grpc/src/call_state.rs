//! What is known of one call while it is worked on.

use std::{
    sync::{Arc, OnceLock},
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
    inference::{Envelope, Inference},
    request_log::LoggedRequest,
    telemetry::recent::RequestOutcome,
    transport::{body::Reservation, headers, shared_memory::Access},
};
use lineside_wire::{CallContext, Fault};
use tokio::time::Instant;
use tonic::{Response, Status, codec::CompressionEncoding};

use crate::{
    body::Held,
    generated::inference::{ModelInferRequest, ModelInferResponse},
    generation::StreamedText,
    request, status,
};

/// A call that was let in.
pub(super) struct CallState {
    pub(super) gateway: Arc<Gateway>,
    origin: Origin,
    /// Nobody in particular, where anybody may ask.
    pub(crate) caller: Option<Caller>,
    pub(super) arrived: Instant,
    /// The call's `X-Request-Id`.
    id: String,
    /// The time that the client names.
    pub(super) timeout: Option<Duration>,
    traceparent: Option<String>,
    affinity: Option<String>,
    part: Option<String>,
    /// What it may take of shared memory.
    pub(super) memory: Access,
    /// How its messages are packed.
    pub(super) packed: Option<CompressionEncoding>,
    pub(super) held: Arc<Held>,
    /// Of its first inference.
    flight: OnceLock<Flight>,
}

/// An inference that was answered.
pub(super) struct TensorResponse {
    pub(super) response: ModelInferResponse,
    /// Of its tensors.
    pub(super) room: Reservation,
    flight: Flight,
}

/// One message of a call, with what it holds.
pub(super) struct Message {
    pub(super) request: ModelInferRequest,
    pub(super) room: Reservation,
    pub(super) bytes: u64,
    pub(super) arrived: Instant,
}

impl CallState {
    /// Lets a call in, and charges it unless it is a probe. What is `free` is for everybody.
    ///
    /// # Errors
    /// 401, over quota, or a time that is none.
    pub(super) fn admit(
        gateway: &Arc<Gateway>,
        origin: &Origin,
        headers: &HeaderMap,
        free: bool,
        is_probe: bool,
        arrived: Instant,
    ) -> Result<Self, Status> {
        let shared = &gateway.shared;
        let id = headers::request_id(headers).to_str().unwrap_or_default().to_owned();
        let logged = || LoggedRequest::new(id.clone(), endpoints::GRPC, arrived);
        let caller = if free {
            None
        } else {
            let caller = shared.auth.caller(origin, headers).map_err(|rejection| {
                logged().by(&shared.auth.anybody(origin, headers)).end(shared, &(&rejection).into());
                status::of_rejection(&rejection)
            })?;
            if !is_probe {
                gateway.admit(&caller, Cost::ONE, logged).map_err(status::of_fault)?;
            }
            Some(caller)
        };
        let named = headers::timeout(headers, shared.config().deadline_max)
            .map_err(|rejection| status::of_rejection(&rejection))?;
        let timeout = shorter(named, grpc_timeout(headers).map_err(status::of_fault)?);
        Ok(Self {
            gateway: Arc::clone(gateway),
            origin: origin.clone(),
            caller,
            arrived,
            id,
            timeout,
            traceparent: headers::traceparent(headers),
            part: headers::part(headers).map_err(|rejection| status::of_rejection(&rejection))?,
            affinity: headers::affinity(headers).map_err(|rejection| status::of_rejection(&rejection))?,
            memory: shared.shared_memory(origin.address, headers),
            packed: packed(headers),
            held: Held::new(&shared.bodies),
            flight: OnceLock::new(),
        })
    }

    pub(super) fn cluster(&self) -> &dyn Cluster {
        &*self.gateway.cluster
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.gateway.shared
    }

    /// Under which name its places are counted: what is free needs none.
    pub(super) fn client(&self) -> ClientKey {
        self.caller.as_ref().map_or(ClientKey::Address(0), |caller| caller.charged)
    }

    /// When the call must be answered.
    pub(super) fn deadline(&self) -> Instant {
        self.shared().deadline(self.arrived, self.timeout)
    }

    /// When a change of what nodes serve must be.
    pub(super) fn change_deadline(&self) -> Instant {
        self.shared().change_deadline(self.arrived, self.timeout)
    }

    /// When a stream ends, where its client says so.
    pub(super) fn end(&self) -> Option<Instant> {
        self.timeout.and_then(|timeout| self.arrived.checked_add(timeout))
    }

    /// Whether the caller may do this, with this model.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub(super) fn may(&self, permission: Permission, model: Option<&str>) -> Result<(), Status> {
        let Some(caller) = &self.caller else { return Ok(()) };
        self.shared().auth.may(caller, permission, model).map_err(status::of_fault)
    }

    pub(super) fn note_tries(&self, logged: &mut LoggedRequest, flight: Flight) {
        logged.flight = Some(flight.clone());
        // Of a stream's inferences the first one counts.
        let _ = self.flight.set(flight);
    }

    /// Begins the log entry of one message, and returns its envelope. `calls` are charged for it, and `latest` is the
    /// deadline of its stream.
    pub(super) fn begin(
        &self,
        message: &Message,
        calls: u32,
        latest: Option<Instant>,
    ) -> (LoggedRequest, Envelope) {
        let Message { request, arrived, .. } = message;
        let id = match request::id(&request.id) {
            Some("") | None => self.id.clone(),
            Some(own) => format!("{}/{own}", self.id),
        };
        let mut logged =
            self.caller.iter().fold(LoggedRequest::new(id, endpoints::GRPC, *arrived), LoggedRequest::by);
        logged.is_for(&request.model_name);
        let traceparent = logged.trace(self.shared(), self.traceparent.clone());
        let envelope = Envelope {
            stream_deadline: latest,
            context: CallContext { traceparent, affinity: self.affinity.clone(), ..CallContext::default() },
            unpaid_calls: calls,
            part: self.part.clone(),
            unpaid_bytes: message.bytes,
            ..Envelope::new(*arrived, self.timeout)
        };
        (logged, envelope)
    }

    /// What is known of the one inference of a call.
    pub(super) fn flight(&self) -> Option<&Flight> {
        self.flight.get()
    }

    /// Who sends a further message of a stream: its key may have ended since the last one.
    pub(super) fn caller(&self, headers: &HeaderMap) -> Result<Caller, Status> {
        self.shared().auth.caller(&self.origin, headers).map_err(|rejection| status::of_rejection(&rejection))
    }

    /// Answers the one message of a unary call.
    pub(super) async fn infer(
        &self,
        request: ModelInferRequest,
    ) -> Result<Response<ModelInferResponse>, Status> {
        let (room, bytes) = self.held.take().map_err(status::of_fault)?;
        let message = Message { request, room, bytes, arrived: self.arrived };
        let caller = self.caller.as_ref().ok_or_else(|| Status::internal("an inference is never free"))?;
        if self.is_for_text(&message.request) {
            let StreamedText { text, head } = self.generate(message, caller, 0, None).await?;
            let flight = text.flight();
            let whole = text.whole().await.map_err(status::of_fault)?;
            let mut response = Response::new(head.message(&whole.text, true));
            status::worked(response.metadata_mut(), &flight);
            return Ok(response);
        }
        // The call has paid for its one inference at the gateway.
        let TensorResponse { response, room, flight } = self.run(message, caller, 0, None).await?;
        self.held.keep(room);
        let mut response = Response::new(response);
        status::worked(response.metadata_mut(), &flight);
        Ok(response)
    }

    /// Runs one inference, for which `calls` are charged. `latest` is the end of the stream that it is part of.
    pub(super) async fn run(
        &self,
        message: Message,
        caller: &Caller,
        calls: u32,
        latest: Option<Instant>,
    ) -> Result<TensorResponse, Status> {
        let (mut logged, envelope) = self.begin(&message, calls, latest);
        let inference = Inference::new(&self.gateway, caller, envelope).after_upload(self.held.upload());
        let inferred = self.run_logged(inference, message, &mut logged).await;
        self.end_logged(logged, &inferred);
        inferred
    }

    /// Writes an inference down, or a text that has begun.
    pub(super) fn end_logged<T>(&self, logged: LoggedRequest, outcome: &Result<T, Status>) {
        let ended = outcome.as_ref().map_or_else(status::ended, |_| RequestOutcome::well(StatusCode::OK));
        logged.end(self.shared(), &ended);
    }

    /// Logs the attempts of a failed inference, and returns its status.
    pub(super) fn failed(&self, logged: &mut LoggedRequest, error: InferenceError) -> Status {
        logged.failed(&error);
        error.flight().into_iter().for_each(|flight| self.note_tries(logged, flight));
        status::of_inference(error)
    }

    async fn run_logged(
        &self,
        inference: Inference<'_>,
        Message { request, mut room, .. }: Message,
        logged: &mut LoggedRequest,
    ) -> Result<TensorResponse, Status> {
        let mut decoded = request::read(request, &self.memory).map_err(status::of_fault)?;
        // What came packed takes more than what came.
        let unpacked = if self.packed.is_some() { decoded.sliced } else { 0 };
        room.grow(decoded.made + unpacked).map_err(status::of_fault)?;
        let id = std::mem::take(&mut decoded.id);
        let memory = std::mem::take(&mut decoded.memory);
        let outcome = inference.infer(decoded.into_request()).await;
        // The request is no longer held, so the answer may take its room.
        drop(room);
        let Inferred { reply, room, flight, .. } = outcome.map_err(|error| self.failed(logged, error))?;
        self.note_tries(logged, flight.clone());
        let response = request::write(reply, id, &memory).map_err(status::of_fault)?;
        Ok(TensorResponse { response, room, flight })
    }
}

/// How the messages of a call are packed. Answers are then packed likewise: a client that sends plain ones, as nearly
/// all do, gains nothing on a LAN from answers that cost the gateway a core.
fn packed(headers: &HeaderMap) -> Option<CompressionEncoding> {
    match headers.get("grpc-encoding")?.as_bytes() {
        b"gzip" => Some(CompressionEncoding::Gzip),
        b"deflate" => Some(CompressionEncoding::Deflate),
        _ => None,
    }
}

/// The time that a client gives its call: at most eight digits and a unit.
///
/// # Errors
/// It is there, and is none.
fn grpc_timeout(headers: &HeaderMap) -> Result<Option<Duration>, Fault> {
    const DIGITS_MAX: usize = 8;
    let Some(value) = headers.get("grpc-timeout") else { return Ok(None) };
    let wrong = || {
        lineside_gateway_core::errors::invalid(
            "grpc-timeout must be one to eight digits and a unit: H, M, S, m, u or n",
        )
    };
    let (unit, digits) = value.as_bytes().split_last().ok_or_else(wrong)?;
    let is_number = (1..=DIGITS_MAX).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    let number = digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit.wrapping_sub(b'0')));
    match (is_number, unit) {
        (true, b'H') => Ok(Some(Duration::from_secs(number * 3_600))),
        (true, b'M') => Ok(Some(Duration::from_secs(number * 60))),
        (true, b'S') => Ok(Some(Duration::from_secs(number))),
        (true, b'm') => Ok(Some(Duration::from_millis(number))),
        (true, b'u') => Ok(Some(Duration::from_micros(number))),
        (true, b'n') => Ok(Some(Duration::from_nanos(number))),
        _ => Err(wrong()),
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
        for wrong in ["", "S", "5", "5s", "-1S", "1.5S", "123456789S", "1 S"] {
            assert!(timeout(wrong).is_err(), "{wrong:?} was taken for a timeout");
        }
    }
}
