//! Entry points for the fuzz targets. Not part of the public API.

#![doc(hidden)]

use std::{
    net::SocketAddr,
    sync::{Arc, Weak, atomic::AtomicBool},
    time::SystemTime,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use lineside_certs::PeerIdentity;
use lineside_wire::{
    ClusterId, Empty, FRAME_HEAD_BYTES, FrameHead, Greeting, Limits, NodeId, PROTOCOL_VERSION,
    PayloadBuilder, Role,
};
use tokio::sync::mpsc;

use crate::{
    Incoming, MeshConfig, Presence, Served, Service,
    budget::{ByteCount, PayloadBudget},
    frames::Frame,
    path::{self, circuit},
    serve::{Dispatcher, ServeContext},
};

const CLUSTER: ClusterId = ClusterId::from_bytes([0xc1; 16]);

/// Dispatches `bytes` as the frames of a stream opened by a gateway, and reads them as the packets of a circuit.
pub fn serve(mut bytes: &[u8]) {
    let (packets, _unread) = mpsc::channel(bytes.len() + 1);
    drop(circuit::read_packets(bytes, packets).now_or_never());
    let limits = Limits::default().without_answers();
    let mut dispatcher = Dispatcher::new(Arc::new(serve_context())).0;
    while let Some((head, rest)) = bytes.split_first_chunk::<FRAME_HEAD_BYTES>() {
        let Ok(head) = FrameHead::decode(head, &limits) else { return };
        let (document, rest) = rest.split_at(rest.len().min(head.document_length as usize));
        let (payload, rest) = rest.split_at(rest.len().min(head.payload_length as usize));
        let document = Bytes::copy_from_slice(document);
        let payload = Bytes::copy_from_slice(payload);
        // A truncated payload simulates one that exceeded the budget.
        let is_payload_discarded = payload.len() < head.payload_length as usize;
        drop(dispatcher.dispatch_frame(&Frame { kind: head.kind, document, payload, is_payload_discarded }));
        bytes = rest;
    }
}

fn serve_context() -> ServeContext {
    let peer = PeerIdentity {
        cluster: CLUSTER,
        node: NodeId::from_bytes([1; 16]),
        role: Role::Gateway,
        name: "gateway".to_owned(),
        not_after: SystemTime::UNIX_EPOCH,
        serial: String::new(),
        generation: 1,
    };
    ServeContext {
        config: Arc::new(MeshConfig::dialling()),
        peer: Arc::new(peer),
        remote: ([127, 0, 0, 1], 1).into(),
        caller: Weak::new(),
        is_relayed: false,
        service: Arc::new(Stub),
        serve_path: path::serve,
        presence: Arc::new(Stub),
        greeted: AtomicBool::new(true),
        unwritten: ByteCount::default(),
        link: Arc::default(),
        inflow: None,
        budget: PayloadBudget::unbounded(),
        on_greeting: Box::new(|_| {}),
    }
}

/// Responds to every call with an empty result.
struct Stub;

impl Service for Stub {
    fn serve(&self, call: Incoming) -> Served {
        call.reply.answer(&Empty {}, None, PayloadBuilder::new());
        Served::Done
    }
}

impl Presence for Stub {
    fn greeting(&self) -> Greeting {
        Greeting { protocol: PROTOCOL_VERSION, cluster: CLUSTER, member: None, clock_ms: 0 }
    }

    fn met(&self, _peer: &PeerIdentity, _greeting: &Greeting, _remote: SocketAddr) {}

    fn lost(&self, _node: NodeId) {}

    fn gossip(&self, _from: NodeId, _packet: Bytes) {}
}
