//! Peers over loopback: real certificates, real QUIC, port 0.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod calls;
mod dialling;
mod floor;
mod hostile;
mod items;
mod silence;
mod tunnels;
