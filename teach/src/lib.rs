//! Teaches an anomaly model from images of good parts, by inference alone. Pure: the caller reads files and runs graphs.
//!
//! The method follows PatchCore and AnomalyDINO (arxiv.org/abs/2405.14529):
//!
//! ```text
//!   examples ─> layout ────> backbone ─────> bank ─────────> scores ────────> threshold ─> model
//!   good, bad   region and   a vector for    some vectors    the distance     and report   one ONNX
//!               patches      each patch      of good images  to the bank                   graph
//! ```
//!
//! A good image is scored with its own patches left out of the bank, so its score is that of a part never seen. Bad images
//! only move the threshold.
//!
//! **Invariant:** the model depends on the images' contents alone, not on their names, their order or the time.

mod backbone;
mod bank;
mod duplicates;
mod examples;
pub mod graphs;
mod hash;
mod layout;
mod rate;
mod report;
mod threshold;

pub use backbone::{Backbone, VECTOR_BYTES};
pub use bank::{Bank, Patch, image_distance};
pub use duplicates::Sketch;
pub use examples::{Conflict, Example, Examples, GOOD_MIN, IMAGES_MAX, Label, LeftOut, Origin};
pub use layout::{Layout, Region, SIZE, SIZES, typical_size};
pub use report::{Measurements, Report};
pub use threshold::{Calibration, THRESHOLD};
