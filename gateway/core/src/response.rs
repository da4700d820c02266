//! An answer on its way into HTTP.

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use lineside_wire::NodeId;
use serde::Serialize;

use crate::{
    body::{BodyError, OutBody, Pieces, Reservation},
    errors::Rejection,
    explain::Flight,
    headers,
};

const NODE: HeaderName = HeaderName::from_static("x-lineside-node");
const ATTEMPTS: HeaderName = HeaderName::from_static("x-lineside-attempts");

/// Headers of most answers: type, length, id, node, attempts and both limits.
const HEADERS: usize = 8;

/// Tells proxies to pass events on as they come.
const UNBUFFERED: (HeaderName, HeaderValue) =
    (HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));

/// A server-sent event with this JSON.
pub fn event(json: &[u8]) -> Vec<u8> {
    [b"data: ", json, b"\n\n"].concat()
}

/// What comes back for a request.
pub struct HttpResponse {
    pub status: StatusCode,
    /// Empty for an answer without a body.
    pub content_type: &'static str,
    pub body: OutBody,
    /// Further headers.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    pub node: Option<NodeId>,
    pub attempts: Option<u8>,
    /// Told to whoever asks for it.
    pub flight: Option<Flight>,
    /// Bytes of JSON before binary tensors.
    pub json_length: Option<usize>,
    /// Whether it may be packed for a client that asks for it. Infer answers, and what other
    /// clients than Triton's ask for: those ask for it with every request, and unpack nothing else.
    pub compress: bool,
}

impl HttpResponse {
    pub fn json<T: Serialize>(status: StatusCode, value: &T) -> Self {
        let json = serde_json::to_vec(value).expect("our own types are JSON");
        Self::text(status, "application/json", json)
    }

    pub fn text(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Self {
        Self::new(status, content_type, Pieces::new(body, Vec::new()))
    }

    pub fn new(status: StatusCode, content_type: &'static str, body: impl Into<OutBody>) -> Self {
        let body = body.into();
        let headers = Vec::new();
        Self {
            status,
            content_type,
            body,
            headers,
            node: None,
            attempts: None,
            flight: None,
            json_length: None,
            compress: false,
        }
    }

    /// One that comes event by event.
    pub fn events(events: impl Stream<Item = Vec<u8>> + Send + 'static) -> Self {
        let frames = events.map(|event| Ok::<_, BodyError>(Frame::data(event.into())));
        Self::event_stream(OutBody::Stream(StreamBody::new(frames).boxed_unsync()))
    }

    /// One that comes line by line, each a document of JSON.
    pub fn lines(lines: impl Stream<Item = Vec<u8>> + Send + 'static) -> Self {
        let frames = lines.map(|mut line| {
            line.push(b'\n');
            Ok::<_, BodyError>(Frame::data(line.into()))
        });
        let body = OutBody::Stream(StreamBody::new(frames).boxed_unsync());
        Self { headers: vec![UNBUFFERED], ..Self::new(StatusCode::OK, "application/x-ndjson", body) }
    }

    /// The same with events that are there already.
    pub fn event_stream(body: impl Into<OutBody>) -> Self {
        let fresh = (header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        let answer = Self::new(StatusCode::OK, "text/event-stream; charset=utf-8", body);
        Self { headers: vec![fresh, UNBUFFERED], ..answer }
    }

    /// The same, keeping this room until the last piece of its body is written. A body that comes bit by bit has rooms of
    /// its own.
    pub fn holding(self, room: Reservation) -> Self {
        let body = match self.body {
            OutBody::Pieces(pieces) => pieces.holding(room).into(),
            stream @ OutBody::Stream(_) => stream,
        };
        Self { body, ..self }
    }

    /// The same, with headers that name who did the work.
    pub fn by(self, flight: Flight) -> Self {
        Self { node: flight.node, attempts: Some(flight.attempts), flight: Some(flight), ..self }
    }

    pub fn into_response(self) -> Response<OutBody> {
        let mut headers = HeaderMap::with_capacity(HEADERS);
        if !self.content_type.is_empty() && self.status != StatusCode::NO_CONTENT {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        }
        if let Some(length) = self.json_length {
            headers.insert(headers::JSON_LENGTH, length.into());
        }
        if let Some(node) = self.node {
            headers.insert(NODE, headers::digits(node.as_bytes()));
        }
        match self.attempts {
            // Nearly always.
            Some(1) => drop(headers.insert(ATTEMPTS, HeaderValue::from_static("1"))),
            Some(attempts) => drop(headers.insert(ATTEMPTS, u64::from(attempts).into())),
            None => {}
        }
        if let Some(source) = self.flight.and_then(|flight| flight.source) {
            source.headers(|name, value| drop(headers.insert(name, value)));
        }
        headers.extend(self.headers);
        let mut response = Response::new(self.body);
        (*response.status_mut(), *response.headers_mut()) = (self.status, headers);
        response
    }
}

impl Rejection {
    /// The answer that says why there is none.
    pub fn into_response(self, request_id: &str) -> Response<OutBody> {
        let body = self.body(request_id);
        self.with_body(body)
    }

    /// The same under this id, as the last one of its connection: the request's body was not read, so nobody knows where
    /// the next request begins.
    pub fn into_last_response(self, id: HeaderValue) -> Response<OutBody> {
        let mut response = self.into_response(id.to_str().unwrap_or_default());
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        headers.insert(headers::REQUEST_ID, id);
        response
    }

    /// The same with this JSON as its body.
    pub fn with_body(self, body: Vec<u8>) -> Response<OutBody> {
        let mut answer = HttpResponse::text(self.status, "application/json", body);
        (answer.node, answer.attempts) = (self.node, self.attempts);
        let mut response = answer.into_response();
        let headers = response.headers_mut();
        if let Some(seconds) = self.retry_after_seconds() {
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        if let Some(allow) = self.allow.and_then(|allow| HeaderValue::try_from(allow).ok()) {
            headers.insert(header::ALLOW, allow);
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if self.status == StatusCode::TOO_MANY_REQUESTS {
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        response
    }
}
