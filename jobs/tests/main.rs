//! Integration tests of the job store and its runner.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod runner;
mod store;
