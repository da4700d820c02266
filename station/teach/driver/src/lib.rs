//! Teaches and compares models with the files and the runtime of this machine. `lineside-teach` has the method.
//!
//! ```text
//! teaching: folders ─► store ─► depth ─► learn ─► files: a version
//! a record's image ─► runner, twice ─► comparison: the command's report
//!                                  └─► replay: the web UI's review
//! ```
//!
//! It blocks for minutes and loads models, so a member runs it in a child process. It knows no cluster and no terminal.

#![expect(missing_docs, reason = "items are public for the commands and for commissioning only")]

pub mod comparison;
pub mod depth;
mod error;
pub mod files;
pub mod folders;
pub mod image_limits;
pub mod learn;
mod progress;
pub mod replay;
pub mod runner;
pub mod serving;
pub mod store;
pub mod teaching;
pub mod workers;

pub use error::Error;
pub use progress::{Progress, ProgressSink};
