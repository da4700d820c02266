//! Peers over loopback: real certificates, real QUIC, port 0.

mod calls;
mod closed_port;
mod dialling;
mod hostile;
mod items;
mod links;
mod silence;
mod test_cluster;
mod tunnels;
