//! Teaches an anomaly model from images of good parts, by inference alone. Pure: the caller reads files and runs graphs.
//!
//! The surface check follows PatchCore and AnomalyDINO (arxiv.org/abs/2405.14529). Colour and presence compare tones:
//!
//! ```text
//!   examples ─> layout ─┬─> backbone ─> bank ──┬─> limits ─> threshold ─> model
//!   good, bad           └─> tones ─> envelope ─┘   by check  and report   one ONNX graph
//! ```
//!
//! [`Plan::learn`] takes these steps. A good image is scored with itself left out of bank and envelope, so its score is that
//! of a part never seen. Bad images only lower limits.
//!
//! **Invariant:** the model depends on the images' contents alone, not on their names, their order or the time.

mod backbone;
mod bank;
mod checks;
mod duplicates;
mod earlier;
mod examples;
pub mod graphs;
mod hash;
mod layout;
mod lesson;
mod limits;
mod proposal;
mod rate;
mod report;
mod threshold;
mod tones;

pub use backbone::Backbone;
pub use checks::{Check, Switches};
pub use earlier::Earlier;
pub use examples::{Conflict, Example, Examples, GOOD_MIN, IMAGES_MAX, Label, LeftOut, Origin};
pub use layout::{Layout, LayoutError, Region, SIZE, SIZES, typical_size};
pub use lesson::{Lesson, MatcherInputs, Plan, Runner};
pub use proposal::Contrast;
pub use report::{Measurements, Report};
pub use threshold::THRESHOLD;

#[cfg(test)]
mod tests;
