//! Counts the verdicts of one gateway, and warns when a NOK share jumps, images drift or a busy station falls silent.
//!
//! ```text
//! prediction, inspection ─► monitor ─► source ─┬─► rise, fall, drift, silence ─► warning ─► status, web UI, alerts
//!                                              ├─► minutes ─► web UI
//!                                              └─► metrics ─► Prometheus
//! ```
//!
//! It needs no records, and touches neither a disk nor a clock. Only `monitor` has locks.

mod baseline;
mod drift;
mod fall;
mod metrics;
mod minutes;
mod monitor;
mod rise;
mod settings;
mod share;
mod silence;
mod source;
mod warning;

pub use lineside_wire::Verdict;
use lineside_wire::{ModelVersion, image_check::Cause};

pub use baseline::Baseline;
pub use monitor::{Quality, StationQuality};
pub use settings::{AcceptedNok, InvalidAcceptedNok, Settings};
pub use warning::{Finding, Warning};

/// One inspected part.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    /// The version of the model that ran, if one did.
    pub version: Option<ModelVersion>,
    /// What became of it.
    pub verdict: Verdict,
    /// The score of the best label or box, or the anomaly score.
    pub score: Option<f64>,
    /// The limit of the model's image check that its image is near or beyond.
    pub near_limit: Option<Cause>,
}

/// The verdicts that are counted, in the order of their discriminants, by which counters are indexed.
const COUNTED: [Verdict; 4] = [Verdict::Ok, Verdict::Nok, Verdict::Unsure, Verdict::Error];
