//! What is known about a taught model's errors. `Serialize` gives all of it, `Display` a summary for people. Pure.

mod chart;
mod text;

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;

use crate::{
    Example, Examples, Label, LeftOut, Region, THRESHOLD,
    checks::{Check, Measure},
    duplicates::near_duplicates,
    earlier::{Changes, Scored},
    examples::Odd,
    lesson::{Lesson, Plan},
    threshold::Threshold,
};

/// What the caller has measured besides distances.
#[derive(Debug)]
pub struct Measurements {
    /// The SHA-256 of the model's file.
    pub model_sha256: String,
    /// From a file to its score, on one core.
    pub part_time: Duration,
}

/// The report of one model.
#[derive(Debug, Serialize)]
pub struct Report {
    model_sha256: String,
    image_size: [u32; 2],
    region: Option<Region>,
    station_region: Option<Region>,
    /// Around parts that fill little of the image. It is not applied.
    proposed_region: Option<Region>,
    patch_pixels: [f32; 2],
    part_ms: f64,
    checks: Vec<Check>,
    /// For each of them, the distance at the chosen threshold.
    limits: BTreeMap<Check, f32>,
    /// The surface's second limit, for the means of 3 by 3 patches; `None` without that check.
    area_limit: Option<f32>,
    fixed_position: bool,
    /// The least and the most width over height that the model takes; `None` for any.
    proportions: Option<[f32; 2]>,
    missed_defects_unknown: bool,
    overlap: bool,
    thresholds: Vec<Threshold>,
    /// With left-out scores, the most unusual first.
    good: Vec<Scored>,
    /// The least unusual first.
    bad: Vec<Scored>,
    near_duplicates: Vec<[String; 2]>,
    odd: Vec<Odd>,
    left_out: Vec<LeftOut>,
    /// `None` at a first teaching.
    changes: Option<Changes>,
    notes: Vec<String>,
}

impl Report {
    /// `examples` are as [`Plan::learn`] has left them.
    #[must_use]
    pub fn new(plan: &Plan, lesson: &Lesson, examples: &Examples, measured: Measurements) -> Self {
        let Lesson { layout, calibration, .. } = lesson;
        let scored = |label, scores: &[f32]| {
            let both = examples.with_label(label).into_iter().zip(scores);
            Vec::from_iter(both.map(|(example, score)| Scored { example, score: *score }))
        };
        let (mut good, mut bad) =
            (scored(Label::Good, &calibration.good), scored(Label::Bad, &calibration.bad));
        let pairs = near_duplicates(&lesson.sketches).into_iter();
        let near_duplicates = pairs.map(|pair| pair.map(|image| good[image].example.name.clone())).collect();
        good.sort_by(|one, other| other.score.total_cmp(&one.score));
        bad.sort_by(|one, other| one.score.total_cmp(&other.score));
        Self {
            model_sha256: measured.model_sha256,
            image_size: layout.image,
            region: layout.region,
            station_region: layout.station_region,
            proposed_region: lesson.proposed_region,
            patch_pixels: layout.patch_pixels(),
            part_ms: measured.part_time.as_micros() as f64 / 1000.0,
            checks: calibration.checks.clone(),
            limits: calibration
                .checks
                .iter()
                .map(|check| (*check, calibration.limits[&check.main_measure()]))
                .collect(),
            area_limit: calibration.limits.get(&Measure::Area).copied(),
            fixed_position: lesson.is_fixed,
            proportions: lesson.proportions.as_ref().map(|range| [*range.start(), *range.end()]),
            changes: plan.earlier.as_ref().map(|earlier| earlier.changes(calibration, &good, &bad)),
            odd: lesson.odd.clone(),
            missed_defects_unknown: bad.is_empty(),
            overlap: calibration.has_overlap(),
            thresholds: calibration.thresholds(),
            good,
            bad,
            near_duplicates,
            left_out: examples.left_out.clone(),
            notes: examples.notes.clone(),
        }
    }

    /// The SHA-256 of the model's file.
    #[must_use]
    pub fn model_sha256(&self) -> &str {
        &self.model_sha256
    }

    /// The bad images that pass.
    pub fn missed(&self) -> impl Iterator<Item = &Example> {
        self.bad.iter().filter(|image| image.score <= THRESHOLD).map(|image| &image.example)
    }
}
