//! The version that teaching replaces, as its report describes it, and what has changed since. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    checks::{Check, Measure},
    examples::{Example, Label, Odd},
    threshold::{Calibration, THRESHOLD},
};

/// A serialised [`Report`](crate::Report), of this release or an earlier one.
#[derive(Debug, Deserialize)]
pub struct Earlier {
    /// The SHA-256 of its model's file.
    pub model_sha256: String,
    /// The threshold that it serves with, if that is known.
    #[serde(skip)]
    pub threshold: Option<f32>,
    #[serde(default = "only_surface")]
    pub(crate) checks: Vec<Check>,
    #[serde(default)]
    limits: BTreeMap<Check, f32>,
    area_limit: Option<f32>,
    #[serde(default)]
    odd: Vec<Odd>,
    good: Vec<Scored>,
    bad: Vec<Scored>,
}

/// An image with its score.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Scored {
    #[serde(flatten)]
    pub(crate) example: Example,
    pub(crate) score: f32,
}

/// How a model differs from its earlier version.
#[derive(Debug, Serialize)]
pub(crate) struct Changes {
    /// An image with another label counts in both.
    pub(crate) images_added: usize,
    pub(crate) images_removed: usize,
    pub(crate) checks_added: Vec<Check>,
    pub(crate) checks_removed: Vec<Check>,
    /// Each limit over the earlier one: below 1 is stricter. Of the surface's two limits, the one that changed more.
    pub(crate) limits: BTreeMap<Check, f32>,
    /// The images of both versions whose verdict has changed, bad ones first.
    pub(crate) now_passing: Vec<Example>,
    pub(crate) now_rejected: Vec<Example>,
}

impl Earlier {
    pub(crate) fn has_kept(&self, sha256: &str) -> bool {
        self.odd.iter().any(|image| image.kept && image.sha256 == sha256)
    }

    /// Compares it with a model that has these limits and scores.
    pub(crate) fn changes(&self, calibration: &Calibration, good: &[Scored], bad: &[Scored]) -> Changes {
        let Calibration { checks, limits, .. } = calibration;
        let threshold = self.threshold.unwrap_or(THRESHOLD);
        let before: BTreeMap<&str, (Label, bool)> = (self.good.iter().chain(&self.bad))
            .map(|image| (image.example.sha256.as_str(), (image.example.label, threshold < image.score)))
            .collect();
        let (mut kept, mut now_passing, mut now_rejected) = (0, Vec::new(), Vec::new());
        for Scored { example, score } in bad.iter().chain(good) {
            let Some(&(label, failed)) = before.get(example.sha256.as_str()) else { continue };
            kept += usize::from(label == example.label);
            match (failed, THRESHOLD < *score) {
                (true, false) => now_passing.push(example.clone()),
                (false, true) => now_rejected.push(example.clone()),
                (true, true) | (false, false) => {}
            }
        }
        let ratio = |check: &Check| {
            let ratios = check.measures().filter_map(|measure| {
                let earlier =
                    if measure == Measure::Area { self.area_limit? } else { *self.limits.get(check)? };
                Some(limits[&measure] / earlier)
            });
            Some((*check, ratios.max_by(|one, other| one.ln().abs().total_cmp(&other.ln().abs()))?))
        };
        Changes {
            images_added: good.len() + bad.len() - kept,
            images_removed: before.len() - kept,
            checks_added: checks.iter().copied().filter(|check| !self.checks.contains(check)).collect(),
            checks_removed: self.checks.iter().copied().filter(|check| !checks.contains(check)).collect(),
            limits: checks.iter().filter_map(ratio).collect(),
            now_passing,
            now_rejected,
        }
    }
}

fn only_surface() -> Vec<Check> {
    vec![Check::Surface]
}
