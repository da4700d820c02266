//! Maps faults to gRPC statuses. No other module knows both sets of codes.

use http::HeaderMap;
use lineside_gateway_core::{
    dispatch::InferenceError,
    errors::{self, Rejection, whole_seconds},
    flight::Flight,
    telemetry::{metrics::CLIENT_GONE, recent::RequestOutcome},
    transport::headers,
};
use lineside_wire::{Executed, FAULT_MESSAGE_BYTES_MAX, Fault, FaultCode, NodeId};
use tonic::{
    Code, Status,
    metadata::{Ascii, MetadataMap, MetadataValue},
};

/// The fault's stable name.
const CODE: &str = "x-lineside-code";
/// Whether a failed call was executed.
const EXECUTED: &str = "x-lineside-executed";
/// The node of the call's last attempt.
const NODE: &str = "x-lineside-node";
/// The number of attempts.
const ATTEMPTS: &str = "x-lineside-attempts";
/// The delay before a retry, in whole seconds.
const RETRY_AFTER: &str = "retry-after";

/// Maps a fault code to a gRPC code. There is no wildcard arm, so that an unmapped fault fails to compile.
const fn code(code: FaultCode) -> Code {
    match code {
        FaultCode::ParseError
        | FaultCode::InvalidRequest
        | FaultCode::InvalidParams
        | FaultCode::ModelRejected
        | FaultCode::SequenceLost => Code::InvalidArgument,
        FaultCode::PermissionDenied => Code::PermissionDenied,
        FaultCode::MethodNotFound => Code::Unimplemented,
        FaultCode::ModelNotFound => Code::NotFound,
        // gRPC's own choice for messages that are too large.
        FaultCode::LimitExceeded | FaultCode::RateLimited => Code::ResourceExhausted,
        FaultCode::Internal | FaultCode::InferenceFailed => Code::Internal,
        // The call may have run, so avoid `Unavailable`, which clients retry automatically.
        FaultCode::Lost => Code::Unknown,
        FaultCode::ModelUnavailable | FaultCode::Busy | FaultCode::Draining | FaultCode::Unreachable => {
            Code::Unavailable
        }
        FaultCode::DeadlineExceeded | FaultCode::DeadlineExceededRunning => Code::DeadlineExceeded,
        FaultCode::Cancelled => Code::Cancelled,
    }
}

/// Converts a fault to a status.
pub(super) fn of_fault(mut fault: Fault) -> Status {
    // The message is sent in a header, whose length clients limit.
    fault.message.truncate(fault.message.floor_char_boundary(FAULT_MESSAGE_BYTES_MAX));
    let code = match (code(fault.code), fault.executed) {
        (Code::Unavailable, Executed::Yes | Executed::Maybe) => Code::Unknown,
        (code, _) => code,
    };
    let mut status = Status::new(code, fault.message);
    let metadata = status.metadata_mut();
    metadata.insert(CODE, MetadataValue::from_static(fault.code.name()));
    metadata.insert(EXECUTED, executed(fault.executed));
    // `Unavailable` always carries a delay, since clients otherwise tend to retry at once.
    let unhinted = (code == Code::Unavailable).then_some(1);
    let hinted = fault.retry_after_ms.map(|ms| whole_seconds(std::time::Duration::from_millis(ms)));
    if let Some(seconds) = hinted.or(unhinted) {
        metadata.insert(RETRY_AFTER, MetadataValue::from(seconds));
    }
    status
}

/// The status for an inference that failed.
pub(super) fn of_inference(error: InferenceError) -> Status {
    let flight = error.flight();
    let mut status = of_fault(error.fault);
    if let Some(node) = flight.as_ref().and_then(|flight| flight.node) {
        status.metadata_mut().insert(NODE, digits(node));
    }
    if let Some(flight) = flight.filter(|flight| flight.attempts > 0) {
        status.metadata_mut().insert(ATTEMPTS, MetadataValue::from(u64::from(flight.attempts)));
    }
    status
}

/// The status for a call that the gateway rejects before running anything.
pub(super) fn of_rejection(rejection: &Rejection) -> Status {
    let code = match rejection.status.as_u16() {
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::NotFound,
        413 | 429 => Code::ResourceExhausted,
        503 => Code::Unavailable,
        408 | 504 => Code::DeadlineExceeded,
        400..=499 => Code::InvalidArgument,
        _ => Code::Internal,
    };
    let mut status = Status::new(code, rejection.message());
    let metadata = status.metadata_mut();
    metadata.insert(CODE, MetadataValue::from_static(rejection.name()));
    metadata.insert(EXECUTED, executed(Executed::No));
    if let Some(seconds) = rejection.retry_after_seconds() {
        metadata.insert(RETRY_AFTER, MetadataValue::from(seconds));
    }
    status
}

/// The status for a change that some nodes did not make.
pub(super) fn of_change(error: &str, was_executed: Executed) -> Status {
    let mut status = Status::failed_precondition(error);
    status.metadata_mut().insert(CODE, MetadataValue::from_static("CHANGE_FAILED"));
    status.metadata_mut().insert(EXECUTED, executed(was_executed));
    status
}

/// Adds the node, the number of attempts and the source of an inference to the response metadata.
pub(super) fn add_flight(metadata: &mut MetadataMap, flight: &Flight) {
    if let Some(node) = flight.node {
        metadata.insert(NODE, digits(node));
    }
    metadata.insert(ATTEMPTS, MetadataValue::from(u64::from(flight.attempts)));
    if let Some(source) = &flight.source {
        source.headers(|name, value| drop(metadata.as_mut().insert(name, value)));
    }
}

fn digits(node: NodeId) -> MetadataValue<Ascii> {
    let digits = headers::digits(node.as_bytes());
    MetadataValue::try_from(digits.as_bytes()).expect("hexadecimal digits are legal")
}

/// Returns a status's fault name, execution state and retry delay as response parameters.
pub(super) fn details(status: &Status) -> impl Iterator<Item = (&'static str, String)> {
    let value = |name| status.metadata().get(name)?.to_str().ok().map(str::to_owned);
    [
        ("lineside_code", value(CODE)),
        ("lineside_executed", value(EXECUTED)),
        ("lineside_retry_after", value(RETRY_AFTER)),
    ]
    .into_iter()
    .filter_map(|(name, value)| Some((name, value?)))
}

const fn name(executed: Executed) -> &'static str {
    match executed {
        Executed::No => "no",
        Executed::Maybe => "maybe",
        Executed::Yes => "yes",
    }
}

fn executed(executed: Executed) -> MetadataValue<Ascii> {
    MetadataValue::from_static(name(executed))
}

/// Converts an error status to an outcome for the request log, which uses HTTP status codes.
pub(super) fn outcome(status: &Status) -> RequestOutcome<'_> {
    let response: http::Response<()> = status.clone().into_http();
    RequestOutcome { message: Some(status.message()), ..outcome_of(response.headers()) }
}

/// Returns the outcome of a call with these headers or trailers, without its message.
pub(super) fn outcome_of(trailers: &HeaderMap) -> RequestOutcome<'static> {
    let name = trailers.get(CODE).and_then(|name| name.to_str().ok());
    let code = name.and_then(|name| FaultCode::ALL.iter().map(|code| code.name()).find(|code| *code == name));
    RequestOutcome { status: http_status(trailers), code, message: None }
}

/// Returns the HTTP status under which metrics count a call with these headers or trailers.
pub(super) fn http_status(trailers: &HeaderMap) -> u16 {
    let text = |name: &str| trailers.get(name).and_then(|value| value.to_str().ok());
    let named = text(CODE).and_then(|name| FaultCode::ALL.iter().find(|code| code.name() == name));
    let status = text("grpc-status").and_then(|code| code.parse().ok()).map_or(Code::Unknown, Code::from_i32);
    match (status, named) {
        (Code::Ok, _) => 200,
        (_, Some(fault)) => errors::status(*fault).as_u16(),
        (Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition | Code::AlreadyExists, _) => 400,
        (Code::Unauthenticated, _) => 401,
        (Code::PermissionDenied, _) => 403,
        (Code::NotFound, _) => 404,
        // Without a fault name, this means that a message exceeded the size limit during decompression.
        (Code::ResourceExhausted, _) => 413,
        (Code::Cancelled, _) => CLIENT_GONE,
        (Code::Unimplemented, _) => 501,
        (Code::Unavailable, _) => 503,
        (Code::DeadlineExceeded, _) => 504,
        (Code::Unknown | Code::Internal | Code::Aborted | Code::DataLoss, _) => 500,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_may_have_run_has_the_code_that_clients_repeat() {
        for code in FaultCode::ALL {
            for executed in [Executed::No, Executed::Maybe, Executed::Yes] {
                let fault = Fault { executed, ..Fault::new(*code, "so it is") };
                let status = of_fault(fault);
                assert_ne!(status.code(), Code::Ok);
                assert_eq!(status.metadata().get(CODE).expect("a name"), code.name());
                if status.code() == Code::Unavailable {
                    assert_eq!(executed, Executed::No, "{code}");
                    assert!(status.metadata().contains_key(RETRY_AFTER), "{code}");
                }
            }
        }
    }

    #[test]
    fn a_call_is_counted_as_its_fault_is_over_http() {
        for code in FaultCode::ALL {
            let response: http::Response<()> = of_fault(Fault::new(*code, "so it is")).into_http();
            assert_eq!(http_status(response.headers()), errors::status(*code).as_u16(), "{code}");
        }
        let response: http::Response<()> = Status::unauthenticated("a key is needed").into_http();
        assert_eq!(http_status(response.headers()), 401);
    }

    #[test]
    fn a_wait_is_rounded_up() {
        let status = of_fault(Fault::new(FaultCode::RateLimited, "slower").retry_after_ms(1_001));
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(status.metadata().get(RETRY_AFTER).expect("a wait"), "2");
    }
}
