//! What the fuzz targets reach of this crate. No part of its interface.

#![doc(hidden)]

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::AtomicBool},
    time::SystemTime,
};

use bytes::Bytes;
use lineside_certs::PeerIdentity;
use lineside_wire::{
    ClusterId, Empty, FRAME_HEAD_BYTES, FrameHead, Greeting, Limits, NodeId, PROTOCOL_VERSION,
    PayloadBuilder, Role,
};

use crate::{
    Incoming, MeshConfig, Presence, Served, Service,
    bytes::{ByteCount, Room},
    frames::Frame,
    serve::{Calls, ServeContext},
};

const CLUSTER: ClusterId = ClusterId::from_bytes([0xc1; 16]);

/// The bytes of a stream that a gateway has opened, each frame of which is served as it comes.
pub fn serve(mut bytes: &[u8]) {
    let limits = Limits::default().without_answers();
    let mut calls = Calls::new(Arc::new(serving())).0;
    while let Some((head, rest)) = bytes.split_first_chunk::<FRAME_HEAD_BYTES>() {
        let Ok(head) = FrameHead::decode(head, &limits) else { return };
        let (document, rest) = rest.split_at(rest.len().min(head.document_length as usize));
        let (payload, rest) = rest.split_at(rest.len().min(head.payload_length as usize));
        let document = Bytes::copy_from_slice(document);
        let payload = Bytes::copy_from_slice(payload);
        // A payload that was cut off stands for one that there was no room for.
        let is_without_payload = payload.len() < head.payload_length as usize;
        drop(calls.frame(&Frame { kind: head.kind, document, payload, is_without_payload }));
        bytes = rest;
    }
}

fn serving() -> ServeContext {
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
        service: Arc::new(Answering),
        presence: Arc::new(Answering),
        greeted: AtomicBool::new(true),
        unwritten: ByteCount::default(),
        room: Room::unbounded(),
        on_greeting: Box::new(|_| {}),
    }
}

/// Answers every call.
struct Answering;

impl Service for Answering {
    fn serve(&self, call: Incoming) -> Served {
        call.reply.answer(&Empty {}, None, PayloadBuilder::new());
        Served::Done
    }
}

impl Presence for Answering {
    fn greeting(&self) -> Greeting {
        Greeting { protocol: PROTOCOL_VERSION, cluster: CLUSTER, member: None, clock_ms: 0 }
    }

    fn met(&self, _peer: &PeerIdentity, _greeting: &Greeting, _remote: SocketAddr) {}

    fn lost(&self, _node: NodeId) {}

    fn gossip(&self, _from: NodeId, _packet: Bytes) {}
}
