//! Integration tests of the mesh, over real QUIC on loopback.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod fuzz_seeds;
mod peers;
mod trust;
