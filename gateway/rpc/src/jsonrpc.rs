//! The JSON-RPC 2.0 envelope: parses requests and serialises responses, independently of the methods. Pure.

use std::{borrow::Cow, time::Duration};

use futures_util::future::join_all;
use lineside_gateway_core::admission::egress::mark;
use lineside_gateway_core::json::{
    bounded::{List, Text},
    encoding,
};
use lineside_wire::{BATCH_ENTRIES_MAX, Executed, FAULT_MESSAGE_BYTES_MAX, Fault, FaultCode};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

pub(crate) use body::Body;

/// The maximum length of an id's JSON text. Ids are stored and echoed, and no real one is this long.
const ID_BYTES_MAX: usize = 4096;

/// A call whose envelope is valid.
#[derive(Debug)]
pub struct Call<'a> {
    pub method: Cow<'a, str>,
    /// An object or an array, if present.
    pub params: Option<&'a RawValue>,
    /// The id verbatim: a string, a number or null. `None` for a notification.
    pub id: Option<Id<'a>>,
    /// Whether the call forbids upstreams, in its params or its envelope.
    pub is_local_only: bool,
}

/// A request id as raw JSON, so that any number is echoed exactly.
pub type Id<'a> = &'a RawValue;

/// A method's result as JSON, or its fault.
pub type Outcome = Result<Box<RawValue>, Fault>;

/// A parsed HTTP body or WebSocket message: one request, or a batch.
#[derive(Debug)]
pub enum Document<'a> {
    /// One request.
    One(Entry<'a>),
    /// Between one and [`BATCH_ENTRIES_MAX`] requests.
    Batch(Vec<Entry<'a>>),
    /// Invalid JSON, or a batch that is empty or too long.
    Refused(Fault),
}

/// A valid call, or the fault of an invalid request with its id, if that could be parsed.
pub(crate) type Entry<'a> = Result<Call<'a>, (Fault, Option<Id<'a>>)>;

impl<'a> Document<'a> {
    pub fn read(body: &'a [u8]) -> Self {
        // A byte order mark is also accepted over WebSocket, where all text is UTF-8.
        let body = body.strip_prefix(encoding::MARK).unwrap_or(body);
        let Ok(document) = serde_json::from_slice::<&RawValue>(body) else {
            let fault = Fault::new(FaultCode::ParseError, "the text is not valid JSON");
            return Self::Refused(encoding::or_encoding(body, fault));
        };
        if !document.get().starts_with('[') {
            return Self::One(read(document));
        }
        let List(entries): List<&RawValue, BATCH_ENTRIES_MAX> =
            serde_json::from_str(document.get()).unwrap_or_default();
        if entries.is_empty() || entries.len() > BATCH_ENTRIES_MAX {
            let text = format!("a batch holds 1 to {BATCH_ENTRIES_MAX} calls");
            return Self::Refused(Fault::new(FaultCode::InvalidRequest, text));
        }
        Self::Batch(entries.into_iter().map(read).collect())
    }

    /// Returns the entries in order, or none if the whole document was rejected.
    pub fn entries(&self) -> &[Entry<'a>] {
        match self {
            Self::One(entry) => std::slice::from_ref(entry),
            Self::Batch(entries) => entries,
            Self::Refused(_) => &[],
        }
    }

    /// Runs the calls concurrently, and returns the serialised response, or `None` if all are notifications.
    ///
    /// `handle` runs one call. It also runs notifications, whose outcomes are discarded.
    pub async fn answer<F, R>(self, handle: F) -> Option<Vec<u8>>
    where
        F: Fn(Call<'a>) -> R,
        R: Future<Output = Outcome>,
    {
        self.answer_limited(handle, || Duration::ZERO).await
    }

    /// Like [`Self::answer`], but raises the retry delay of a batch's rate-limited calls to at least `retry_after`.
    ///
    /// `retry_after` is evaluated at the end, because calls that are admitted later extend the delay.
    pub(crate) async fn answer_limited<F, R>(
        self,
        handle: F,
        retry_after: impl Fn() -> Duration,
    ) -> Option<Vec<u8>>
    where
        F: Fn(Call<'a>) -> R,
        R: Future<Output = Outcome>,
    {
        let mut out = Vec::new();
        match self {
            Self::Refused(fault) => error_response(fault, None).write(&mut out),
            Self::One(entry) => run_entry(entry, &handle).await?.write(&mut out),
            Self::Batch(entries) => {
                let responses = join_all(entries.into_iter().map(|entry| run_entry(entry, &handle))).await;
                let mut wait: Option<Duration> = None;
                for mut response in responses.into_iter().flatten() {
                    if let Some(error) = &mut response.error
                        && error.code == FaultCode::RateLimited.number()
                        && let Some(own_ms) = &mut error.data.retry_after_ms
                    {
                        let wait_ms = wait.get_or_insert_with(&retry_after).as_nanos().div_ceil(1_000_000);
                        *own_ms = u64::try_from(wait_ms).unwrap_or(u64::MAX).max(*own_ms);
                    }
                    out.push(if out.is_empty() { b'[' } else { b',' });
                    response.write(&mut out);
                }
                if out.is_empty() {
                    return None;
                }
                out.push(b']');
            }
        }
        Some(out)
    }
}

async fn run_entry<'a, F, R>(entry: Entry<'a>, handle: &F) -> Option<Response<'a>>
where
    F: Fn(Call<'a>) -> R,
    R: Future<Output = Outcome>,
{
    match entry {
        Err((fault, id)) => Some(error_response(fault, id)),
        Ok(call) => {
            let id = call.id;
            let outcome = handle(call).await;
            let id = id?;
            Some(match outcome {
                Ok(result) => Response { jsonrpc: "2.0", result: Some(result), error: None, id: Some(id) },
                Err(fault) => error_response(fault, Some(id)),
            })
        }
    }
}

/// Serialises an error response for a whole document, with a null id.
pub fn refused(fault: Fault) -> Vec<u8> {
    to_json(&error_response(fault, None))
}

/// Serialises a notification from the gateway to a client.
pub(crate) fn notification<P: Serialize>(method: &str, params: &P) -> Vec<u8> {
    #[derive(Serialize)]
    struct Notification<'a, P> {
        jsonrpc: &'static str,
        method: &'a str,
        params: &'a P,
    }
    to_json(&Notification { jsonrpc: "2.0", method, params })
}

/// The members of a request as raw JSON, so that an invalid one does not hide the id.
#[derive(Deserialize)]
struct Members<'a> {
    #[serde(default, borrow, deserialize_with = "present")]
    jsonrpc: Option<&'a RawValue>,
    #[serde(default, borrow, deserialize_with = "present")]
    method: Option<&'a RawValue>,
    #[serde(default, borrow, deserialize_with = "present")]
    params: Option<&'a RawValue>,
    #[serde(default, borrow, deserialize_with = "present")]
    id: Option<&'a RawValue>,
}

/// Distinguishes a null member from a missing one: a null id requires a response, and a missing id does not.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

/// Parses and validates one request.
fn read<'a>(entry: &'a RawValue) -> Entry<'a> {
    let invalid = |text: &str| Fault::new(FaultCode::InvalidRequest, text);
    let is_object = entry.get().starts_with('{');
    let members: Members<'_> = match serde_json::from_str(entry.get()) {
        Ok(members) if is_object => members,
        _ => return Err((invalid("a request is an object, with each field at most once"), None)),
    };
    let id = match members.id {
        Some(id)
            if !id.get().starts_with(['"', '-', 'n'])
                && !id.get().starts_with(|c: char| c.is_ascii_digit()) =>
        {
            return Err((invalid("the id must be a string, a number or null"), None));
        }
        Some(id) if id.get().len() > ID_BYTES_MAX => {
            let text = format!("the id has {} bytes: use at most {ID_BYTES_MAX}", id.get().len());
            return Err((invalid(&text), None));
        }
        id => id,
    };
    let text = |member: Option<&'a RawValue>| {
        member.and_then(|raw| serde_json::from_str::<Text<'a>>(raw.get()).ok()).map(|text| text.0)
    };
    if text(members.jsonrpc).as_deref() != Some("2.0") {
        return Err((invalid("the field jsonrpc must be \"2.0\""), id));
    }
    let Some(method) = text(members.method) else {
        return Err((invalid("the field method must be a string"), id));
    };
    if members.params.is_some_and(|params| !params.get().starts_with(['{', '['])) {
        return Err((invalid("the field params must be an object or an array"), id));
    }
    Ok(Call { method, params: members.params, id, is_local_only: mark::in_body(entry.get().as_bytes()) })
}

#[derive(Serialize)]
struct Response<'a> {
    jsonrpc: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ErrorObject>,
    /// Null if the request's id could not be parsed.
    id: Option<Id<'a>>,
}

impl Response<'_> {
    /// Serialises the response and frees its result at once, so that a batch's results are never held twice.
    fn write(self, out: &mut Vec<u8>) {
        serde_json::to_writer(out, &self).expect("our own types are JSON");
    }
}

/// A JSON-RPC error object.
#[derive(Debug, Serialize)]
pub(crate) struct ErrorObject {
    code: i32,
    message: String,
    data: ErrorData,
}

#[derive(Debug, Serialize)]
struct ErrorData {
    name: &'static str,
    executed: Executed,
    retryable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
}

impl From<Fault> for ErrorObject {
    fn from(fault: Fault) -> Self {
        let data = ErrorData {
            name: fault.code.name(),
            executed: fault.executed,
            retryable: fault.retryable,
            retry_after_ms: fault.retry_after_ms,
        };
        let mut message = fault.message;
        // The message may quote invalid input of any length.
        message.truncate(message.floor_char_boundary(FAULT_MESSAGE_BYTES_MAX));
        Self { code: fault.code.number(), message, data }
    }
}

fn error_response(fault: Fault, id: Option<Id<'_>>) -> Response<'_> {
    Response { jsonrpc: "2.0", result: None, error: Some(fault.into()), id }
}

fn to_json<T: Serialize>(value: &T) -> Vec<u8> {
    serde_json::to_vec(value).expect("our own types are JSON")
}

mod body;
#[cfg(test)]
mod spec;

/// Parses params that are given by name.
///
/// # Errors
/// The params are invalid.
pub fn params<'a, T: Deserialize<'a>>(params: Option<&'a RawValue>) -> Result<T, Fault> {
    let invalid = |error| Fault::new(FaultCode::InvalidParams, format!("params: {error}"));
    serde_json::from_str(by_name(params)?).map_err(invalid)
}

/// Returns the JSON text of by-name params, and rejects positional ones.
pub(crate) fn by_name(params: Option<&RawValue>) -> Result<&str, Fault> {
    let params = params.map_or("{}", RawValue::get);
    if params.starts_with('{') {
        Ok(params)
    } else {
        let text = "params: give them by name, as an object";
        Err(Fault::new(FaultCode::InvalidParams, text))
    }
}

#[cfg(test)]
mod tests;
