//! The runtime: finds ONNX Runtime, loads it, and runs models with it.
//!
//! ```text
//!   library ──────> validation ─────────> backend ───────────────> measure, thread_choice
//!   find, install   the first load, in    sessions for tensors,    does batching pay?
//!                   a subprocess          decoders with KV cache   how many threads?
//! ```
//!
//! Dependent crates see the traits [`Backend`](backend::Backend), [`Session`](backend::Session) and
//! [`Decoder`](backend::Decoder), and no ONNX Runtime type.
//!
//! **Invariants:** only `backend` uses `ort`. It has all the `unsafe` code of this crate, in `allocator`, `strings` and
//! `decoder/kv_cache`. The library is loaded at run time, once per process. This crate knows no request, queue or task.
//!
//! # Files
//!
//! - The memory budget of runs, and the priority of their threads: `run_budget.rs`, `priority.rs`.

#![expect(missing_docs, reason = "internal to the node: a comment that repeats a name is left out")]

pub mod backend;
pub mod library;
pub mod line;
pub mod measure;
pub mod memory;
pub mod priority;
pub mod run_budget;
pub mod snapshot;
pub mod subprocess;
pub mod thread_choice;
pub mod threads;
pub mod validation;
