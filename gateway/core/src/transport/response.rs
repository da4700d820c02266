//! An HTTP response before it is written.

use std::cell::RefCell;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use lineside_wire::{Dropped, NodeId};
use serde::Serialize;

use super::{
    body::{BodyError, OutBody, Pieces, Reservation},
    headers,
};
use crate::{errors::Rejection, flight::Flight};

const NODE: HeaderName = HeaderName::from_static("x-lineside-node");
const ATTEMPTS: HeaderName = HeaderName::from_static("x-lineside-attempts");
const DROPPED: HeaderName = HeaderName::from_static("x-lineside-dropped");

const JSON: &str = "application/json";

/// Largest header map of a request that its response reuses, in entries. An idle connection keeps that map: 2.5 KB.
const REUSED_HEADERS_MAX: usize = 24;

/// The number of node headers that a thread caches: more than the nodes of one line.
const PREPARED_NODES: usize = 32;

/// Disables buffering in proxies, so that events are forwarded immediately.
const UNBUFFERED: (HeaderName, HeaderValue) =
    (HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));

/// A server-sent event with this JSON.
pub fn event(json: &[u8]) -> Vec<u8> {
    [b"data: ", json, b"\n\n"].concat()
}

/// A handler's response.
pub struct HttpResponse {
    pub status: StatusCode,
    /// The media type; empty for a response without a body.
    pub content_type: &'static str,
    pub body: OutBody,
    /// Further headers.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    pub node: Option<NodeId>,
    pub attempts: Option<u8>,
    /// The flight record, which is sent if the client requests it.
    pub flight: Option<Flight>,
    /// Bytes of JSON before binary tensors.
    pub json_length: Option<usize>,
    /// Whether the body may be compressed for a client that accepts it.
    ///
    /// Set for inference responses, and for endpoints that Triton's clients do not use: those clients accept
    /// compression in every request, but decompress nothing else.
    pub compress: bool,
}

impl HttpResponse {
    pub fn json<T: Serialize>(status: StatusCode, value: &T) -> Self {
        let json = serde_json::to_vec(value).expect("our own types are JSON");
        Self::text(status, JSON, json)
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

    /// Creates a stream of server-sent events.
    pub fn events(events: impl Stream<Item = Vec<u8>> + Send + 'static) -> Self {
        let frames = events.map(|event| Ok::<_, BodyError>(Frame::data(event.into())));
        Self::event_stream(OutBody::Stream(StreamBody::new(frames).boxed_unsync()))
    }

    /// Creates a stream of newline-delimited JSON documents.
    pub fn lines(lines: impl Stream<Item = Vec<u8>> + Send + 'static) -> Self {
        let frames = lines.map(|mut line| {
            line.push(b'\n');
            Ok::<_, BodyError>(Frame::data(line.into()))
        });
        let body = OutBody::Stream(StreamBody::new(frames).boxed_unsync());
        Self { headers: vec![UNBUFFERED], ..Self::new(StatusCode::OK, "application/x-ndjson", body) }
    }

    /// Creates a response from a body of already encoded server-sent events.
    pub fn event_stream(body: impl Into<OutBody>) -> Self {
        let no_store = (header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        let http_response = Self::new(StatusCode::OK, "text/event-stream; charset=utf-8", body);
        Self { headers: vec![no_store, UNBUFFERED], ..http_response }
    }

    /// Holds the reservation until the last piece of the body is written. A streamed body has its own reservations.
    pub fn holding(self, reservation: Reservation) -> Self {
        let body = match self.body {
            OutBody::Pieces(pieces) => pieces.holding(reservation).into(),
            stream @ OutBody::Stream(_) => stream,
        };
        Self { body, ..self }
    }

    /// Attaches the flight record, whose node and attempts become headers.
    pub fn by(self, flight: Flight) -> Self {
        Self { node: flight.node, attempts: Some(flight.attempts), flight: Some(flight), ..self }
    }

    /// Adds a header that names what a node dropped from the prompt, if anything.
    pub fn dropped(mut self, Dropped { tools, messages }: Dropped) -> Self {
        let value = match (tools, messages) {
            (false, 0) => return self,
            (true, 0) => "tools".to_owned(),
            (false, _) => format!("messages={messages}"),
            (true, _) => format!("tools, messages={messages}"),
        };
        self.headers.extend(HeaderValue::try_from(value).ok().map(|value| (DROPPED, value)));
        self
    }

    /// Builds the response, reusing the allocation of the request's `headers`. hyper reuses it again for the next
    /// request.
    pub fn into_response(self, mut headers: HeaderMap) -> Response<OutBody> {
        if headers.capacity() > REUSED_HEADERS_MAX {
            headers = HeaderMap::new();
        }
        headers.clear();
        if !self.content_type.is_empty() && self.status != StatusCode::NO_CONTENT {
            let content_type = match self.content_type {
                JSON => const { HeaderValue::from_static(JSON) },
                other => HeaderValue::from_static(other),
            };
            headers.insert(header::CONTENT_TYPE, content_type);
        }
        if let Some(length) = self.json_length {
            headers.insert(headers::JSON_LENGTH, length.into());
        }
        if let Some(node) = self.node {
            headers.insert(NODE, node_header(node));
        }
        match self.attempts {
            // The common case.
            Some(1) => drop(headers.insert(ATTEMPTS, const { HeaderValue::from_static("1") })),
            Some(attempts) => drop(headers.insert(ATTEMPTS, u64::from(attempts).into())),
            None => {}
        }
        if let Some(source) = self.flight.and_then(|flight| flight.source) {
            source.headers(|name, value| drop(headers.insert(name, value)));
        }
        if !self.headers.is_empty() {
            headers.extend(self.headers);
        }
        let mut response = Response::new(self.body);
        (*response.status_mut(), *response.headers_mut()) = (self.status, headers);
        response
    }
}

/// Returns a node's id as a header value, which is written and validated only once for most nodes.
fn node_header(node: NodeId) -> HeaderValue {
    thread_local! {
        static PREPARED: RefCell<[Option<(NodeId, HeaderValue)>; PREPARED_NODES]> = RefCell::default();
    }
    PREPARED.with_borrow_mut(|prepared| {
        let slot = &mut prepared[usize::from(node.as_bytes()[0]) % PREPARED_NODES];
        slot.take_if(|(known, _)| *known != node);
        slot.get_or_insert_with(|| (node, headers::digits(node.as_bytes()))).1.clone()
    })
}

impl Rejection {
    /// Builds the error response.
    pub fn into_response(self, request_id: &str) -> Response<OutBody> {
        let body = self.body(request_id);
        self.with_body(body)
    }

    /// Builds an error response that closes its connection: the request's body was not read, so the start of the next
    /// request is unknown.
    pub fn into_last_response(self, id: HeaderValue) -> Response<OutBody> {
        let mut response = self.into_response(id.to_str().unwrap_or_default());
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        headers.insert(headers::REQUEST_ID, id);
        response
    }

    /// Builds the error response with this JSON as its body.
    pub fn with_body(self, body: Vec<u8>) -> Response<OutBody> {
        let mut http_response = HttpResponse::text(self.status, JSON, body);
        (http_response.node, http_response.attempts) = (self.node, self.attempts);
        let mut response = http_response.into_response(HeaderMap::new());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_share_a_slot_keep_their_own_headers() {
        for last in [1, 1, 2, 1] {
            let mut id = [0; 16];
            id[15] = last;
            assert_eq!(node_header(NodeId::from_bytes(id)), format!("{last:032x}"));
        }
    }

    #[test]
    fn no_header_of_the_request_reaches_the_response() {
        let request = HeaderMap::from_iter([(header::AUTHORIZATION, HeaderValue::from_static("secret"))]);
        let response = HttpResponse::json(StatusCode::OK, &1).into_response(request);
        assert_eq!(response.headers().keys().collect::<Vec<_>>(), [header::CONTENT_TYPE]);
    }
}
