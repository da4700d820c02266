//! The messages: JSON-RPC 2.0's objects in MessagePack, encoded into frames and decoded strictly.
//!
//! The member `jsonrpc` is left out, because the frame's head carries the version; everything else has the names
//! and the meaning that JSON-RPC gives it.

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    CallContext, Executed, FRAME_HEAD_BYTES, Fault, FaultCode, FrameHead, FrameKind, PayloadBuilder,
    RunReport,
    fault::shortened,
    ids::RequestId,
    strict::{self, DEPTH_MAX, InvalidDocument},
};

/// The maximum number of calls in a batch frame.
pub const BATCH_ENTRIES_MAX: usize = 64;

/// A document that is not a valid message. The frame boundaries are intact, so the stream remains usable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMessage {
    /// The document breaks a rule of strict MessagePack.
    #[error("invalid document: {0}")]
    Document(#[from] InvalidDocument),
    /// A member that the frame kind requires is missing.
    #[error("the member {0:?} is missing")]
    MissingMember(&'static str),
    /// A member that the frame kind does not allow.
    #[error("unknown member {0:?}")]
    UnknownMember(String),
    /// A member of the wrong type.
    #[error("the member {member:?} is not valid: {reason}")]
    InvalidMember {
        /// The member's name.
        member: &'static str,
        /// The decoder's error message.
        reason: String,
    },
    /// A fault number that this version does not know.
    #[error("unknown fault number {0}")]
    UnknownFault(i32),
    /// Too many calls in one batch, or none.
    #[error("a batch of {0} calls: 1 to {BATCH_ENTRIES_MAX} are allowed")]
    BatchLength(usize),
}

impl InvalidMessage {
    /// Returns the code to respond with, which distinguishes a malformed document from an invalid message.
    #[must_use]
    pub const fn fault_code(&self) -> FaultCode {
        match self {
            Self::Document(InvalidDocument::Unexpected { .. })
            | Self::MissingMember(_)
            | Self::UnknownMember(_)
            | Self::InvalidMember { .. }
            | Self::UnknownFault(_)
            | Self::BatchLength(_) => FaultCode::InvalidRequest,
            Self::Document(_) => FaultCode::ParseError,
        }
    }
}

/// A decoded message. Params, results and items stay bytes until the method is known.
#[derive(Clone, Debug, PartialEq)]
pub enum Message<'a> {
    /// A call that expects a response.
    Request {
        /// The id that matches the response to this request.
        id: RequestId,
        /// The method's name.
        method: &'a str,
        /// The call's timeout, attempt number and trace context.
        context: CallContext,
        /// The params, checked but not decoded.
        params: &'a [u8],
    },
    /// A call that expects no response.
    Notification {
        /// The method's name.
        method: &'a str,
        /// The params, checked but not decoded.
        params: &'a [u8],
    },
    /// A successful response.
    Response {
        /// The id of the request.
        id: RequestId,
        /// The result, checked but not decoded.
        result: &'a [u8],
        /// The node that served the call, and its timings.
        report: Option<RunReport>,
    },
    /// A typed error.
    Error {
        /// The id of the request; absent if it could not be decoded.
        id: Option<RequestId>,
        /// The failure.
        fault: Fault,
        /// The node that served the call, and its timings.
        report: Option<RunReport>,
    },
    /// An item of a streamed result.
    Item {
        /// The id of the request.
        id: RequestId,
        /// The item's sequence number, from 0 without gaps.
        number: u64,
        /// The item, checked but not decoded.
        item: &'a [u8],
    },
    /// Several requests and notifications, in order. They carry no tensors.
    Batch(Vec<Message<'a>>),
}

/// JSON-RPC's error object.
#[derive(Serialize, Deserialize)]
struct ErrorObject {
    code: i32,
    message: String,
    data: ErrorData,
}

#[derive(Serialize, Deserialize)]
struct ErrorData {
    executed: Executed,
    retryable: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
}

/// An empty map: the params of methods that have none.
const NO_PARAMS: &[u8] = &[0x80];

impl<'a> Message<'a> {
    /// Decodes the document of a frame.
    ///
    /// # Errors
    /// The document is not strict MessagePack, or does not match the frame kind. The stream remains usable.
    pub fn decode(kind: FrameKind, document: &'a [u8]) -> Result<Self, InvalidMessage> {
        if kind == FrameKind::Batch {
            let entries = strict::elements(document, BATCH_ENTRIES_MAX)?;
            if entries.is_empty() {
                return Err(InvalidMessage::BatchLength(0));
            }
            let call = |entry: &&'a [u8]| {
                let mut has_id = false;
                strict::members(entry, |name, _| has_id |= name == b"id")?;
                let kind = if has_id { FrameKind::Request } else { FrameKind::Notification };
                Members::read(kind, entry)?.message(kind)
            };
            return entries.iter().map(call).collect::<Result<_, _>>().map(Self::Batch);
        }
        Members::read(kind, document)?.message(kind)
    }
}

/// Returns a message's params, result or item as `Bytes` that share the buffer of `document`. Omitted params are not in
/// the document, and yield a static empty map.
#[must_use]
pub fn shared_part(document: &Bytes, part: &[u8]) -> Bytes {
    if part == NO_PARAMS { Bytes::from_static(NO_PARAMS) } else { document.slice_ref(part) }
}

/// Decodes params, a result or an item into the method's type.
///
/// # Errors
/// The bytes do not encode a `T`. The fault's message names the field.
#[inline(never)] // So that other crates link to the instances of `decoders.rs`.
pub fn decode_part<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Fault> {
    decode(bytes)
        .map_err(|reason| Fault::new(FaultCode::InvalidParams, format!("params: {}", shortened(&reason))))
}

/// Decodes one value. Validation of its message has already ruled out trailing bytes and duplicate keys. The depth is
/// bounded here too, so that unvalidated bytes cannot overflow the stack.
fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);
    decoder.set_max_depth(DEPTH_MAX);
    T::deserialize(&mut decoder).map_err(|error| error.to_string())
}

/// The undecoded members of a message. Each occurs at most once, and only if the frame kind allows it.
#[derive(Default)]
struct Members<'a> {
    id: Option<&'a [u8]>,
    method: Option<&'a [u8]>,
    context: Option<&'a [u8]>,
    params: Option<&'a [u8]>,
    result: Option<&'a [u8]>,
    report: Option<&'a [u8]>,
    error: Option<&'a [u8]>,
    number: Option<&'a [u8]>,
    item: Option<&'a [u8]>,
}

impl<'a> Members<'a> {
    fn read(kind: FrameKind, document: &'a [u8]) -> Result<Self, InvalidMessage> {
        let mut members = Self::default();
        let mut unknown = None;
        strict::members(document, |name, value| match members.slot(kind, name) {
            Some(slot) => *slot = Some(value),
            None => unknown = unknown.or(Some(name)),
        })?;
        match unknown {
            None => Ok(members),
            Some(name) => {
                Err(InvalidMessage::UnknownMember(String::from_utf8_lossy(name).chars().take(64).collect()))
            }
        }
    }

    /// Returns the field for the member `name`; `None` if this kind of message has no such member.
    #[inline]
    fn slot(&mut self, kind: FrameKind, name: &[u8]) -> Option<&mut Option<&'a [u8]>> {
        use FrameKind::{Error, Item, Notification, Request, Response};
        Some(match (name, kind) {
            (b"id", Request | Response | Error | Item) => &mut self.id,
            (b"method", Request | Notification) => &mut self.method,
            (b"context", Request) => &mut self.context,
            (b"params", Request | Notification) => &mut self.params,
            (b"result", Response) => &mut self.result,
            (b"report", Response | Error) => &mut self.report,
            (b"error", Error) => &mut self.error,
            (b"number", Item) => &mut self.number,
            (b"item", Item) => &mut self.item,
            _ => return None,
        })
    }

    fn message(&self, kind: FrameKind) -> Result<Message<'a>, InvalidMessage> {
        Ok(match kind {
            FrameKind::Request => Message::Request {
                id: required("id", self.id)?,
                method: required("method", self.method)?,
                context: optional("context", self.context)?.unwrap_or_default(),
                params: self.params.unwrap_or(NO_PARAMS),
            },
            FrameKind::Notification => Message::Notification {
                method: required("method", self.method)?,
                params: self.params.unwrap_or(NO_PARAMS),
            },
            FrameKind::Response => Message::Response {
                id: required("id", self.id)?,
                result: self.result.ok_or(InvalidMessage::MissingMember("result"))?,
                report: optional("report", self.report)?,
            },
            FrameKind::Error => {
                let error: ErrorObject = required("error", self.error)?;
                let code =
                    FaultCode::from_number(error.code).ok_or(InvalidMessage::UnknownFault(error.code))?;
                let ErrorData { executed, retryable, retry_after_ms } = error.data;
                let cause = crate::FaultCause::of_message(code, &error.message);
                let fault =
                    Fault { code, message: error.message, executed, retryable, retry_after_ms, cause };
                Message::Error {
                    id: required::<Option<_>>("id", self.id)?,
                    fault,
                    report: optional("report", self.report)?,
                }
            }
            FrameKind::Item => Message::Item {
                id: required("id", self.id)?,
                number: required("number", self.number)?,
                item: self.item.ok_or(InvalidMessage::MissingMember("item"))?,
            },
            FrameKind::Batch => return Err(InvalidMessage::MissingMember("method")),
        })
    }
}

fn required<'a, T: Deserialize<'a>>(
    member: &'static str,
    bytes: Option<&'a [u8]>,
) -> Result<T, InvalidMessage> {
    optional(member, bytes)?.ok_or(InvalidMessage::MissingMember(member))
}

fn optional<'a, T: Deserialize<'a>>(
    member: &'static str,
    bytes: Option<&'a [u8]>,
) -> Result<Option<T>, InvalidMessage> {
    let invalid =
        |reason: String| InvalidMessage::InvalidMember { member, reason: shortened(&reason).to_owned() };
    bytes.map(|bytes| decode(bytes).map_err(invalid)).transpose()
}

/// A frame that is ready to be written: head and document in one piece, then the payload's pieces, uncopied.
#[derive(Clone, Debug)]
pub struct EncodedFrame {
    /// The head and the document.
    pub start: Bytes,
    /// The payload.
    pub payload: Vec<Bytes>,
}

impl EncodedFrame {
    /// Encodes a request.
    pub fn request<P: Serialize>(
        id: RequestId,
        method: &str,
        context: &CallContext,
        params: &P,
        payload: PayloadBuilder,
    ) -> Self {
        let has_context = !context.is_default();
        let members = 3 + u8::from(has_context);
        Self::build(FrameKind::Request, payload, members, |document| {
            document.member("id", &id);
            document.member("method", method);
            if has_context {
                document.member("context", context);
            }
            document.member("params", params);
        })
    }

    /// Encodes a notification.
    pub fn notification<P: Serialize>(method: &str, params: &P) -> Self {
        Self::build(FrameKind::Notification, PayloadBuilder::new(), 2, |document| {
            document.member("method", method);
            document.member("params", params);
        })
    }

    /// Encodes a response.
    pub fn response<R: Serialize>(
        id: RequestId,
        result: &R,
        report: Option<&RunReport>,
        payload: PayloadBuilder,
    ) -> Self {
        let members = 2 + u8::from(report.is_some());
        Self::build(FrameKind::Response, payload, members, |document| {
            document.member("id", &id);
            document.member("result", result);
            if let Some(report) = report {
                document.member("report", report);
            }
        })
    }

    /// Encodes an error response. `id` is `None` if the request's id could not be decoded.
    pub fn error(id: Option<RequestId>, fault: &Fault, report: Option<&RunReport>) -> Self {
        let members = 2 + u8::from(report.is_some());
        let error = ErrorObject {
            code: fault.code.number(),
            message: shortened(&fault.message).to_owned(),
            data: ErrorData {
                executed: fault.executed,
                retryable: fault.retryable,
                retry_after_ms: fault.retry_after_ms,
            },
        };
        Self::build(FrameKind::Error, PayloadBuilder::new(), members, |document| {
            document.member("id", &id);
            document.member("error", &error);
            if let Some(report) = report {
                document.member("report", report);
            }
        })
    }

    /// Encodes an item of a streamed result.
    pub fn item<I: Serialize>(id: RequestId, number: u64, item: &I, payload: PayloadBuilder) -> Self {
        Self::build(FrameKind::Item, payload, 3, |document| {
            document.member("id", &id);
            document.member("number", &number);
            document.member("item", item);
        })
    }

    /// Encodes a batch of requests and notifications, which must have no payload.
    #[must_use]
    pub fn batch(calls: &[Self]) -> Self {
        let count = u32::try_from(calls.len()).unwrap_or(u32::MAX);
        let mut document = Document::new();
        rmp::encode::write_array_len(&mut document.0, count).expect("writing to memory does not fail");
        for call in calls {
            document.0.extend_from_slice(&call.start[FRAME_HEAD_BYTES..]);
        }
        document.finish(FrameKind::Batch, PayloadBuilder::new())
    }

    /// Returns the total size of the head, document and payload, in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.start.len() + self.payload.iter().map(Bytes::len).sum::<usize>()
    }

    /// Always false: a frame has at least its head.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        false
    }

    fn build(
        kind: FrameKind,
        payload: PayloadBuilder,
        members: u8,
        fill: impl FnOnce(&mut Document),
    ) -> Self {
        let mut document = Document::new();
        document.0.push(FIXMAP | members);
        fill(&mut document);
        document.finish(kind, payload)
    }
}

/// A document under construction, with space reserved for the frame head.
///
/// A `Vec`, whose writes are inlined: most are of a single byte.
struct Document(Vec<u8>);

/// The initial capacity of a document, which fits a small call without reallocating.
const DOCUMENT_BYTES_USUAL: usize = 512;

/// MessagePack's markers of a map of up to 15 entries and of a text of up to 31 bytes, without the length.
const FIXMAP: u8 = 0x80;
const FIXSTR: u8 = 0xa0;

impl Document {
    #[inline]
    fn new() -> Self {
        let mut bytes = Vec::with_capacity(DOCUMENT_BYTES_USUAL);
        bytes.extend_from_slice(&[0; FRAME_HEAD_BYTES]);
        Self(bytes)
    }

    #[inline]
    fn member<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) {
        debug_assert!(name.len() < 32);
        self.0.push(FIXSTR | name.len() as u8);
        self.0.extend_from_slice(name.as_bytes());
        let mut serializer = rmp_serde::Serializer::new(&mut self.0).with_struct_map();
        value.serialize(&mut serializer).expect("our own types are serializable");
    }

    fn finish(mut self, kind: FrameKind, payload: PayloadBuilder) -> EncodedFrame {
        // Our own documents and payloads are far below 4 GiB; a longer one is rejected by every receiver's limit.
        let length = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);
        let head = FrameHead {
            kind,
            document_length: length(self.0.len() - FRAME_HEAD_BYTES),
            payload_length: length(payload.length()),
        };
        self.0[..FRAME_HEAD_BYTES].copy_from_slice(&head.encode());
        EncodedFrame { start: self.0.into(), payload: payload.into_chunks() }
    }
}

/// Validates a document without decoding it, for fuzzers and proxies.
///
/// # Errors
/// The document breaks strict MessagePack.
pub fn check_document(document: &[u8]) -> Result<(), InvalidDocument> {
    strict::check(document)
}

#[cfg(test)]
mod tests;
