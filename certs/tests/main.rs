//! Integration tests of certificates and their authority.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod authority;
mod directories;
mod enrolment;
mod fuzz_seeds;
mod handshakes;
mod protocol_document;
mod renewal;
mod trust;
mod web;

// The fuzz targets name it `crate::parts`.
#[path = "../../tests/fuzz/src/parts.rs"]
mod parts;
