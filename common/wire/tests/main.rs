//! Integration tests of the wire format.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod fuzz_seeds;
mod hostile_documents;
mod protocol_document;
mod samples;

// The fuzz targets name it `crate::parts`.
#[path = "../../../tests/fuzz/src/parts.rs"]
mod parts;
