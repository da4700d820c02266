//! The store through its public interface, on real files.

#![expect(clippy::unwrap_used, reason = "a test's helpers fail as the test does")]

mod disk;
mod harness;
mod records;
mod retention;
mod search;
