//! Tests of whole clusters: simulated, and of real processes.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod simulation;
mod stories;
