//! Integration tests of the client library.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod cluster;
mod released;
