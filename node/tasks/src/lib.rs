//! Tasks: what a request asks of a model, and the pre- and post-processing that a worker does for it.
//!
//! ```text
//!   tensors ──> check ─────────────> session ──> (classes) ──> tensors
//!   an image ─> pixels ────────────> session ──> labels, boxes, an anomaly score, a vector    `predict`
//!   regions ──> crops ─> batches ──> session ──> the same for each crop, for a pipeline       `predict`
//!   texts ────> tokens ─> batches ─> session ──> vectors, labels, entities, an order          `embed`, `classify`, `rerank`
//!   a table ──> rows ───> chunks ──> session ──> classes, values                              `table`
//! ```
//!
//! On the network's thread a request is checked as far as its shapes go ([`Tasks::fit`]); everything that takes time
//! is done by the worker ([`Tasks::run`]). What a model can do beyond its own tensors is settled when it is loaded, from
//! its settings, files and signature ([`Tasks::open`]), so that a mistake there is found before the first request.
//!
//! # A new task kind
//!
//! A kind is a module here, a row of `KINDS` in `registry.rs`, and a [`TaskSpec`](lineside_wire::TaskSpec), which gateways and
//! the web UI read. The module implements `TaskKind` for the type of its section in `model.toml`, and `Handler` for the loaded
//! task. Parsing, reloading, `lineside models check`, the sample file and dispatch follow from the row. Its section in
//! `docs/reference/model-toml.md` needs a block for the generated keys.
//!
//! Limits: an image has at most 50 megapixels, a request to embed at most 2048 texts; each module names its other limits.
//!
//! **Invariants:** only `predict/image.rs` names `image`, only `container`, `strips` and `tiff_reader` there name
//! `tiff`, only `predict/jpeg.rs` names `zune_jpeg`, only `predict/simd.rs` names `fearless_simd`, only
//! `text/tokenizer.rs` names `tokenizers`. No other crate of the node names a task kind. A task reaches its model through
//! a [`Session`] alone, and knows no queue or network.
//!
//! # Files
//!
//! - The image check: `predict/measure.rs`, `common/wire/src/image_check.rs`; for a route's targets,
//!   `gateway/core/src/routing/image_check.rs`.
//! - The task that these files ask for, or its rejection: `implied.rs`.

#![expect(missing_docs, reason = "internal to the node: a comment that repeats a name is left out")]

pub mod check;
mod class_labels;
mod classes;
mod classify;
mod context;
mod embed;
mod error;
mod fitting;
pub mod golden;
mod identity;
mod implied;
mod kind;
mod model_config;
mod numbers;
mod origins;
mod parallel;
mod parameters;
mod predict;
mod registry;
mod report;
mod rerank;
mod scores;
mod table;
mod tasks;
mod text;
mod verdict;

pub use implied::TaskModel;
pub use kind::TaskRequest;
#[doc(hidden)]
pub use predict::is_read_in_place as is_bmp_read_in_place;
pub use predict::{BIT_DEPTHS, DecodedImage, measure_image};
pub use report::{report_tensor, split_report};
#[doc(hidden)]
pub use table::rejection as table_rejection;

pub use context::{Run, TaskContext};
pub use error::TaskError;
use fitting::ModelContext;
pub(crate) use registry::imply_task;
pub use registry::{check_sections, effective_settings, sample_settings, schema};
pub use tasks::{Request, Tasks};
