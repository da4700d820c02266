//! Peers over loopback: real certificates, real QUIC, port 0.

mod calls;
mod dialling;
mod floor;
mod hostile;
mod items;
mod silence;
mod tunnels;
