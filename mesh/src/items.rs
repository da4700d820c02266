//! The client side of a streaming response: numbered items on a dedicated stream, then a final response or a fault.
//!
//! There is no read-ahead, so QUIC flow control applies backpressure to the peer's service. Dropping the reader stops
//! the stream, which cancels the call.

use std::pin::pin;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _, stream};
use lineside_wire::{Fault, Message, NodeId, RequestId, RunReport, shared_part};

use crate::{
    CallFailure,
    error::ProtocolError,
    frames::{Frame, FrameError, FrameReader},
};

/// One item of a streaming response.
#[derive(Clone, Debug)]
pub struct Item {
    /// The sequence number, from 0 without gaps.
    pub number: u64,
    /// The value as strict MessagePack. Decode it with [`lineside_wire::decode_part`].
    pub item: Bytes,
    /// The tensor bytes, aligned.
    pub payload: Bytes,
}

/// Concatenates the payloads of all items.
///
/// # Errors
/// The stream fails, or exceeds `bytes_max`, at which point reading stops.
pub async fn joined_payloads(
    items: impl Stream<Item = Result<Item, CallFailure>>,
    bytes_max: usize,
) -> Result<Bytes, ProtocolError> {
    let mut items = pin!(items);
    let mut joined = BytesMut::new();
    while let Some(item) = items.next().await {
        joined.extend_from_slice(&item.map_err(|error| ProtocolError::Closed(error.to_string()))?.payload);
        if bytes_max < joined.len() {
            return Err(ProtocolError::Closed(format!("the result has more than {bytes_max} bytes")));
        }
    }
    Ok(joined.freeze())
}

/// A decoded frame of a streaming response.
#[derive(Debug)]
enum Event {
    Item(Item),
    End,
    Fault(Fault, Option<RunReport>),
}

/// Decodes one frame of a streaming response.
///
/// # Errors
/// Describes the protocol violation: a wrong request id, sequence number or frame kind.
fn read_event(frame: &Frame, call: RequestId, expected: u64) -> Result<Event, ProtocolError> {
    let message = Message::decode(frame.kind, &frame.document)
        .map_err(|error| ProtocolError::Malformed(error.to_string()))?;
    let (id, event) = match message {
        Message::Item { id, number, .. } if id == call && number != expected => {
            return Err(ProtocolError::Malformed(format!("item {number} came instead of item {expected}")));
        }
        Message::Item { id, number, item } => {
            let item = shared_part(&frame.document, item);
            (id, Event::Item(Item { number, item, payload: frame.payload.clone() }))
        }
        Message::Response { id, .. } => (id, Event::End),
        Message::Error { id: Some(id), fault, report } => (id, Event::Fault(fault, report)),
        Message::Error { id: None, fault, .. } => {
            return Err(ProtocolError::Malformed(format!("the peer could not read the request: {fault}")));
        }
        Message::Request { .. } | Message::Notification { .. } | Message::Batch(_) => {
            return Err(ProtocolError::Malformed(
                "expected an item, got a frame that belongs to no call".to_owned(),
            ));
        }
    };
    if id == call {
        Ok(event)
    } else {
        Err(ProtocolError::Malformed(format!(
            "a response to the call {} came on the stream of the call {}",
            id.0, call.0
        )))
    }
}

/// Reads the items of one call.
pub(crate) struct ItemReader {
    node: NodeId,
    call: RequestId,
    frames: FrameReader,
    expected: u64,
}

impl ItemReader {
    /// Creates a reader for the response to `call`, which has already been sent.
    pub(crate) const fn new(node: NodeId, call: RequestId, frames: FrameReader) -> Self {
        Self { node, call, frames, expected: 0 }
    }

    /// Converts the reader into a stream that ends with the response.
    pub(crate) fn into_stream(self) -> impl Stream<Item = Result<Item, CallFailure>> + Send {
        stream::try_unfold(self, |mut items| async move { Ok(items.next().await?.map(|item| (item, items))) })
    }

    async fn next(&mut self) -> Result<Option<Item>, CallFailure> {
        let node = self.node;
        let lost = |reason: String| CallFailure::Lost { node, sent: true, died: false, reason };
        let invalid = |reason: String| CallFailure::Invalid { node, reason };
        let frame = match self.frames.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Err(lost("the peer finished the stream before the result's end".to_owned())),
            Err(FrameError::Invalid(error)) => return Err(invalid(error.to_string())),
            Err(error @ (FrameError::Read(_) | FrameError::Truncated | FrameError::Stalled(_))) => {
                return Err(lost(error.to_string()));
            }
        };
        match read_event(&frame, self.call, self.expected).map_err(|error| invalid(error.to_string()))? {
            Event::Item(item) => {
                self.expected += 1;
                Ok(Some(item))
            }
            Event::End => Ok(None),
            Event::Fault(fault, report) => Err(CallFailure::Fault { node, fault, report }),
        }
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{CancelParams, EncodedFrame, FRAME_HEAD_BYTES, FaultCode, FrameKind, PayloadBuilder};

    use super::*;

    const CALL: RequestId = RequestId(7);

    fn frame(kind: FrameKind, encoded: &EncodedFrame) -> Frame {
        let document = encoded.start.slice(FRAME_HEAD_BYTES..);
        Frame { kind, document, payload: encoded.payload.concat().into(), is_payload_discarded: false }
    }

    fn item(id: RequestId, number: u64) -> Frame {
        let mut payload = PayloadBuilder::new();
        payload.push(Bytes::from_static(b"tensor"));
        frame(FrameKind::Item, &EncodedFrame::item(id, number, &"part", payload))
    }

    #[test]
    fn items_are_read_in_their_order_with_their_tensors() {
        let Ok(Event::Item(read)) = read_event(&item(CALL, 3), CALL, 3) else { panic!("no item") };
        assert_eq!((read.number, &read.item[..], &read.payload[..]), (3, &b"\xa4part"[..], &b"tensor"[..]));
    }

    #[test]
    fn a_gap_or_a_repetition_in_the_numbers_breaks_the_protocol() {
        for number in [0, 2, 4, u64::MAX] {
            let error = read_event(&item(CALL, number), CALL, 3).unwrap_err();
            assert!(error.to_string().contains("instead of item 3"), "{error}");
        }
    }

    #[test]
    fn answers_to_other_calls_and_frames_that_answer_nothing_break_the_protocol() {
        let other = RequestId(8);
        let end = EncodedFrame::response(other, &(), None, PayloadBuilder::new());
        let notification = EncodedFrame::notification("$/cancelRequest", &CancelParams { id: CALL });
        let unread = EncodedFrame::error(None, &Fault::new(FaultCode::ParseError, "what?"), None);
        for frame in [
            item(other, 0),
            frame(FrameKind::Response, &end),
            frame(FrameKind::Notification, &notification),
            frame(FrameKind::Error, &unread),
        ] {
            assert!(read_event(&frame, CALL, 0).is_err(), "{:?}", frame.kind);
        }
    }

    #[test]
    fn a_response_ends_the_result_and_a_fault_breaks_it_off() {
        let end = EncodedFrame::response(CALL, &(), None, PayloadBuilder::new());
        assert!(matches!(read_event(&frame(FrameKind::Response, &end), CALL, 5), Ok(Event::End)));
        let fault = EncodedFrame::error(Some(CALL), &Fault::new(FaultCode::Draining, "bye"), None);
        let read = read_event(&frame(FrameKind::Error, &fault), CALL, 5);
        assert!(matches!(read, Ok(Event::Fault(fault, None)) if fault.code == FaultCode::Draining));
    }
}
