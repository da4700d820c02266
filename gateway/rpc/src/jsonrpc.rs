//! The JSON-RPC 2.0 envelope: parses requests and serialises responses, independently of the methods. Pure.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use lineside_gateway_core::{
    admission::egress::mark,
    json::{bounded::Text, encoding},
    worker_pool,
};
use lineside_json::Cursor;
use lineside_wire::{BATCH_ENTRIES_MAX, Executed, FAULT_MESSAGE_BYTES_MAX, Fault, FaultCode};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The maximum length of an id's JSON text. Ids are stored and echoed, and no real one is this long.
const ID_BYTES_MAX: usize = 4096;

/// A call whose envelope is valid.
#[derive(Debug)]
pub struct Call {
    pub method: String,
    /// The valid JSON of an object or an array, if present. It is a slice of the request.
    pub params: Option<Bytes>,
    /// The id verbatim: a string, a number or null. `None` for a notification.
    pub id: Option<Box<RawValue>>,
    /// Whether the call forbids upstreams, in its params or its envelope.
    pub is_local_only: bool,
}

/// A request id as raw JSON, so that any number is echoed exactly.
pub type Id<'a> = &'a RawValue;

/// A method's result as valid JSON, or its fault.
pub type Outcome = Result<Vec<u8>, Fault>;

/// A parsed HTTP body or WebSocket message: one request, or a batch.
#[derive(Debug)]
pub enum Document {
    /// One request.
    One(Entry),
    /// Between one and [`BATCH_ENTRIES_MAX`] requests.
    Batch(Vec<Entry>),
    /// Invalid JSON, or a batch that is empty or too long.
    Refused(Fault),
}

/// A valid call, or the fault of an invalid request with its id, if that could be parsed.
pub(crate) type Entry = Result<Call, (Fault, Option<Box<RawValue>>)>;

impl Document {
    /// Validates the body in one pass.
    pub fn read(body: &Bytes) -> Self {
        // A byte order mark is also accepted over WebSocket, where all text is UTF-8.
        let json = body.strip_prefix(encoding::MARK).unwrap_or(body);
        let mut cursor = Cursor::new(json, "");
        let document = if cursor.peek() == Some(b'[') {
            batch(&mut cursor, body)
        } else {
            entry(&mut cursor, body).map(Self::One)
        };
        document.and_then(|document| cursor.end().map(|()| document)).unwrap_or_else(|_| {
            let fault = Fault::new(FaultCode::ParseError, "the text is not valid JSON");
            Self::Refused(encoding::or_encoding(json, fault))
        })
    }

    /// Like [`Self::read`], in the worker pool if the body is large, so that it delays no other client.
    pub(crate) async fn read_in_pool(body: Bytes) -> Self {
        worker_pool::run(body.len(), move || Self::read(&body)).await
    }

    /// Returns the entries in order, or none if the whole document was rejected.
    pub fn entries(&self) -> &[Entry] {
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
        F: Fn(Call) -> R,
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
        F: Fn(Call) -> R,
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
                    if let Err(error) = &mut response.outcome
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

async fn run_entry<F, R>(entry: Entry, handle: &F) -> Option<Response>
where
    F: Fn(Call) -> R,
    R: Future<Output = Outcome>,
{
    match entry {
        Err((fault, id)) => Some(error_response(fault, id)),
        Ok(call) => {
            let id = call.id.clone();
            let outcome = handle(call).await.map_err(ErrorObject::from);
            id.is_some().then_some(Response { outcome, id })
        }
    }
}

/// Serialises an error response for a whole document, with a null id.
pub fn refused(fault: Fault) -> Vec<u8> {
    let mut out = Vec::new();
    error_response(fault, None).write(&mut out);
    out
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

fn batch(cursor: &mut Cursor<'_>, body: &Bytes) -> Result<Document, Fault> {
    let mut entries = Vec::new();
    cursor.array(|cursor| {
        if entries.len() > BATCH_ENTRIES_MAX {
            return cursor.raw().map(drop);
        }
        entry(cursor, body).map(|entry| entries.push(entry))
    })?;
    if entries.is_empty() || entries.len() > BATCH_ENTRIES_MAX {
        let text = format!("a batch holds 1 to {BATCH_ENTRIES_MAX} calls");
        return Ok(Document::Refused(Fault::new(FaultCode::InvalidRequest, text)));
    }
    Ok(Document::Batch(entries))
}

/// The members of a request as raw JSON, so that an invalid one does not hide the id.
#[derive(Default)]
struct Members<'a> {
    jsonrpc: Option<&'a str>,
    method: Option<&'a str>,
    params: Option<&'a str>,
    /// A null id requires a response, and a missing id does not.
    id: Option<&'a str>,
}

/// Reads one request. It fails only for invalid JSON.
fn entry(cursor: &mut Cursor<'_>, body: &Bytes) -> Result<Entry, Fault> {
    let (mut members, mut is_valid) = (Members::default(), cursor.peek() == Some(b'{'));
    let start = cursor.rest();
    if is_valid {
        cursor.object(|cursor, name| {
            let value = cursor.raw()?;
            let member = match name {
                b"jsonrpc" => &mut members.jsonrpc,
                b"method" => &mut members.method,
                b"params" => &mut members.params,
                b"id" => &mut members.id,
                _ => return Ok(()),
            };
            is_valid &= member.replace(value).is_none();
            Ok(())
        })?;
    } else {
        cursor.raw()?;
    }
    if !is_valid {
        return Ok(Err((invalid("a request is an object, with each field at most once"), None)));
    }
    Ok(call(&members, &start[..start.len() - cursor.rest().len()], body))
}

fn invalid(text: &str) -> Fault {
    Fault::new(FaultCode::InvalidRequest, text)
}

/// Validates the members of the request `json`, which is a slice of `body`.
fn call<'a>(members: &Members<'a>, json: &[u8], body: &Bytes) -> Entry {
    let id = match members.id {
        Some(id) if id.starts_with(['{', '[', 't', 'f']) => {
            return Err((invalid("the id must be a string, a number or null"), None));
        }
        Some(id) if id.len() > ID_BYTES_MAX => {
            let text = format!("the id has {} bytes: use at most {ID_BYTES_MAX}", id.len());
            return Err((invalid(&text), None));
        }
        id => id.map(|id| RawValue::from_string(id.to_owned()).expect("the cursor has validated it")),
    };
    let text = |member: Option<&'a str>| {
        member.and_then(|raw| serde_json::from_str::<Text<'a>>(raw).ok()).map(|text| text.0)
    };
    if text(members.jsonrpc).as_deref() != Some("2.0") {
        return Err((invalid("the field jsonrpc must be \"2.0\""), id));
    }
    let Some(method) = text(members.method) else {
        return Err((invalid("the field method must be a string"), id));
    };
    if members.params.is_some_and(|params| !params.starts_with(['{', '['])) {
        return Err((invalid("the field params must be an object or an array"), id));
    }
    let params = members.params.map(|params| body.slice_ref(params.as_bytes()));
    Ok(Call { method: method.into_owned(), params, id, is_local_only: mark::in_body(json) })
}

struct Response {
    outcome: Result<Vec<u8>, ErrorObject>,
    /// `None` if the request's id could not be parsed.
    id: Option<Box<RawValue>>,
}

impl Response {
    /// Serialises the response and frees its result at once, so that a batch's results are never held twice.
    fn write(self, out: &mut Vec<u8>) {
        let (name, value) = match self.outcome {
            Ok(result) => ("result", result),
            Err(error) => ("error", to_json(&error)),
        };
        let id = self.id.as_deref().map_or("null", RawValue::get);
        let parts: [&[u8]; _] =
            [br#"{"jsonrpc":"2.0",""#, name.as_bytes(), b"\":", &value, br#","id":"#, id.as_bytes(), b"}"];
        out.reserve(parts.iter().map(|part| part.len()).sum());
        parts.into_iter().for_each(|part| out.extend_from_slice(part));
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

fn error_response(fault: Fault, id: Option<Box<RawValue>>) -> Response {
    Response { outcome: Err(fault.into()), id }
}

fn to_json<T: Serialize>(value: &T) -> Vec<u8> {
    serde_json::to_vec(value).expect("our own types are JSON")
}

#[cfg(test)]
mod spec;

/// Parses params that are given by name.
///
/// # Errors
/// The params are invalid.
pub fn params<'a, T: Deserialize<'a>>(params: Option<&'a [u8]>) -> Result<T, Fault> {
    let invalid = |error| Fault::new(FaultCode::InvalidParams, format!("params: {error}"));
    serde_json::from_slice(by_name(params)?).map_err(invalid)
}

/// Returns the JSON text of by-name params, and rejects positional ones.
pub(crate) fn by_name(params: Option<&[u8]>) -> Result<&[u8], Fault> {
    let params = params.unwrap_or(b"{}");
    if params.starts_with(b"{") {
        Ok(params)
    } else {
        let text = "params: give them by name, as an object";
        Err(Fault::new(FaultCode::InvalidParams, text))
    }
}

#[cfg(test)]
mod tests;
