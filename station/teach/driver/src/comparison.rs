//! Counts the results of a comparison. Pure.

use lineside_records::{Record, RecordId, Verdict};
use lineside_wire::ModelName;
use serde::Serialize;

use crate::{
    Error,
    error::first,
    runner::{Run, Side},
};

/// A comparison in progress.
pub struct Comparison {
    report: Report,
    /// Of the serving version and of the candidate, for the images that both have run.
    times_us: [Vec<u64>; 2],
}

#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub model: String,
    /// The model or pipeline whose records were replayed.
    pub records_of: String,
    pub images: usize,
    pub serving: Totals,
    pub candidate: Totals,
    pub ok_to_nok: usize,
    pub nok_to_ok: usize,
    /// Changes from or to an error, and other labels of a model without a verdict.
    pub other_changes: usize,
    /// Images with the same verdict and other labels, which are no changes.
    pub other_labels: usize,
    /// Images whose true verdict is known from a correction.
    pub corrected: usize,
    pub changes: Vec<Change>,
    /// Whether `--limit` has left images out.
    pub more: bool,
    /// Records whose images could not be fetched.
    pub skipped: Vec<RecordId>,
    pub unreachable: Vec<String>,
    /// Whether the candidate has just been taught. That command has no `--limit`.
    #[serde(skip)]
    pub is_of_teaching: bool,
}

#[derive(Debug, Default, Serialize)]
pub struct Totals {
    pub name: String,
    pub inherited: Vec<String>,
    pub ok: usize,
    pub nok: usize,
    pub errors: usize,
    /// Corrected images to which it gives the true verdict.
    pub right: usize,
    pub median_us: Option<u64>,
    pub p99_us: Option<u64>,
}

#[derive(Debug, Serialize)]
pub struct Change {
    pub id: RecordId,
    pub part: Option<String>,
    pub serving: Run,
    pub candidate: Run,
    pub correction: Option<Verdict>,
}

impl Change {
    pub fn is_confirmed(&self) -> bool {
        self.correction == Some(self.candidate.verdict)
    }

    /// Whether the candidate passes a part that the serving version fails.
    fn is_passed(&self) -> bool {
        (self.serving.verdict, self.candidate.verdict) == (Verdict::Nok, Verdict::Ok)
    }
}

impl Comparison {
    pub fn new(model: &ModelName, records_of: &ModelName, serving: &Side, candidate: &Side) -> Self {
        let [serving, candidate] = [serving, candidate].map(|side| Totals {
            name: side.description.clone(),
            inherited: side.inherited.clone(),
            ..Totals::default()
        });
        let (model, records_of) = (model.to_string(), records_of.to_string());
        Self {
            report: Report { model, records_of, serving, candidate, ..Report::default() },
            times_us: Default::default(),
        }
    }

    pub const fn images(&self) -> usize {
        self.report.images
    }

    pub fn skip(&mut self, record: &Record) {
        self.report.skipped.push(record.id.clone());
    }

    pub fn add(&mut self, record: &Record, serving: Run, candidate: Run) {
        let report = &mut self.report;
        let correction = record.correction.as_ref().map(|correction| correction.verdict);
        report.images += 1;
        report.corrected += usize::from(correction.is_some());
        for (totals, run) in [(&mut report.serving, &serving), (&mut report.candidate, &candidate)] {
            totals.ok += usize::from(run.verdict == Verdict::Ok);
            totals.nok += usize::from(run.verdict == Verdict::Nok);
            totals.errors += usize::from(run.verdict == Verdict::Error);
            totals.right += usize::from(correction == Some(run.verdict));
        }
        if let Some((before, after)) = serving.run_us.zip(candidate.run_us) {
            self.times_us[0].push(before);
            self.times_us[1].push(after);
        }
        let has_other_label = serving.label != candidate.label;
        match (serving.verdict, candidate.verdict) {
            (Verdict::Ok, Verdict::Nok) => report.ok_to_nok += 1,
            (Verdict::Nok, Verdict::Ok) => report.nok_to_ok += 1,
            (Verdict::None, Verdict::None) if has_other_label => report.other_changes += 1,
            (before, after) if before != after => report.other_changes += 1,
            _ => {
                report.other_labels += usize::from(has_other_label);
                return;
            }
        }
        report.changes.push(Change {
            id: record.id.clone(),
            part: record.part.clone(),
            serving,
            candidate,
            correction,
        });
    }

    /// The objection to a candidate that passes most of the parts that the serving version fails, or one of them that a
    /// person confirmed as bad. Parts that were corrected to OK must have been left out.
    pub fn passed_bad_parts(&self) -> Option<String> {
        let Report { changes, serving, records_of, .. } = &self.report;
        let passed = Vec::from_iter(changes.iter().filter(|change| change.is_passed()));
        let ids =
            |changes: &[&Change]| first(&Vec::from_iter(changes.iter().map(|change| change.id.to_string())));
        let confirmed =
            Vec::from_iter(passed.iter().copied().filter(|change| change.correction == Some(Verdict::Nok)));
        if serving.nok < 2 * passed.len() {
            let (count, all, version) = (passed.len(), serving.nok, &serving.name);
            return Some(format!(
                "it passes {count} of {all} recorded parts of {records_of} that {version} fails: {}",
                ids(&passed)
            ));
        }
        (!confirmed.is_empty()).then(|| {
            format!(
                "it passes recorded parts of {records_of} that a person confirmed as bad: {}",
                ids(&confirmed)
            )
        })
    }

    /// # Errors
    /// No image was compared, which must not look like "no change".
    pub fn report(self, more: bool, unreachable: Vec<String>) -> Result<Report, Error> {
        let mut report = Report { more, unreachable, ..self.report };
        if report.serving.errors == report.images && report.changes.is_empty() {
            let why = match (report.images, report.skipped.len()) {
                (0, 0) => format!("no record of {} that matches has an image", report.records_of),
                (0, skipped) => format!("none of {skipped} images could be fetched"),
                (images, _) => format!("both versions fail on all {images} images"),
            };
            let remedy = "see docs/guides/records.md; for a step of a pipeline, add --pipeline NAME";
            return Err(Error::new("nothing was compared", why, remedy));
        }
        for (totals, mut times) in [&mut report.serving, &mut report.candidate].into_iter().zip(self.times_us)
        {
            times.sort_unstable();
            let percentile =
                |percent: usize| times.get((times.len() * percent).div_ceil(100).checked_sub(1)?).copied();
            (totals.median_us, totals.p99_us) = (percentile(50), percentile(99));
        }
        // A bad part that would pass matters most.
        report.changes.sort_by_key(|change| (change.is_confirmed(), change.candidate.verdict != Verdict::Ok));
        Ok(report)
    }
}

impl Report {
    /// Whether a correction agrees with each change.
    pub fn is_confirmed(&self) -> bool {
        self.changes.iter().all(Change::is_confirmed)
    }

    /// The same for a candidate that has just been taught, whose path is a temporary one.
    pub fn of_teaching(mut self) -> Self {
        "just taught".clone_into(&mut self.candidate.name);
        Self { is_of_teaching: true, ..self }
    }

    /// What speaks against the candidate: it passes parts that the serving version fails, and no correction agrees.
    pub fn objections(&self) -> Option<String> {
        let passes = |change: &&Change| change.is_passed() && !change.is_confirmed();
        let ids = Vec::from_iter(self.changes.iter().filter(passes).map(|change| change.id.to_string()));
        (!ids.is_empty())
            .then(|| format!("records of {} would change from NOK to OK: {}", self.records_of, first(&ids)))
    }
}
