//! The request and response types of an outgoing call.

use std::net::SocketAddr;

use bytes::Bytes;
use lineside_wire::{
    CallContext, EncodedFrame, Fault, FaultCode, MemberRow, Message, NodeId, PayloadBuilder, RequestId,
    RunReport, shared_part,
};

use crate::{error::ProtocolError, frames::Frame};

/// A peer to call, and its last known address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Destination {
    /// The peer's id, which its certificate must match.
    pub node: NodeId,
    /// The address that the peer listens on.
    pub address: SocketAddr,
}

impl From<&MemberRow> for Destination {
    fn from(row: &MemberRow) -> Self {
        Self { node: row.node, address: row.address }
    }
}

/// An outgoing request. Clone it to retry.
#[derive(Clone, Debug)]
pub struct Outbound<P> {
    /// The method name.
    pub method: &'static str,
    /// The remaining timeout, attempt number and trace context.
    pub context: CallContext,
    /// The method's parameters.
    pub params: P,
    /// The tensors.
    pub payload: PayloadBuilder,
}

impl<P: serde::Serialize> Outbound<P> {
    /// Creates a request with the default context and no payload.
    pub fn new(method: &'static str, params: P) -> Self {
        Self { method, context: CallContext::default(), params, payload: PayloadBuilder::new() }
    }

    pub(crate) fn frame(self, id: RequestId) -> EncodedFrame {
        EncodedFrame::request(id, self.method, &self.context, &self.params, self.payload)
    }
}

/// A successful response.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The result as strict MessagePack. Decode it with [`lineside_wire::decode_part`].
    pub result: Bytes,
    /// The tensor bytes, aligned.
    pub payload: Bytes,
    /// Which node ran the call, and how long it took.
    pub report: Option<RunReport>,
}

/// A decoded response frame.
#[derive(Debug)]
pub(crate) enum Response {
    Reply(Reply),
    Fault(Fault, Option<RunReport>),
}

/// Decodes a response frame. Returns `Ok(None)` for any other kind of frame.
///
/// # Errors
/// Describes the protocol violation.
pub(crate) fn read_response(frame: &Frame) -> Result<Option<(RequestId, Response)>, ProtocolError> {
    let message = Message::decode(frame.kind, &frame.document)
        .map_err(|error| ProtocolError::Malformed(error.to_string()))?;
    Ok(match message {
        Message::Response { id, result, report } => {
            let result = shared_part(&frame.document, result);
            Some((id, Response::Reply(Reply { result, payload: frame.payload.clone(), report })))
        }
        Message::Error { id: Some(id), fault, report } => Some((id, Response::Fault(fault, report))),
        // Without an id the fault cannot be routed to one call, so the whole stream fails.
        Message::Error { id: None, fault, .. } => {
            return Err(ProtocolError::Malformed(format!("the peer could not read a request: {fault}")));
        }
        Message::Item { .. } | Message::Request { .. } | Message::Notification { .. } | Message::Batch(_) => {
            None
        }
    })
}

/// Builds the fault for a method that the caller's role may not call.
pub(crate) fn permission_denied(role: lineside_wire::Role, method: &str) -> Fault {
    Fault::new(
        FaultCode::PermissionDenied,
        format!("the role {role} may not call {method}; `lineside certs roles` lists what each role may do"),
    )
}
