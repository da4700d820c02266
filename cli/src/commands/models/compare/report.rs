//! Counts the results of a comparison, and writes them. Pure.

use std::fmt;

use lineside_records::{Record, RecordId, Verdict};
use lineside_wire::ModelName;
use serde::Serialize;

use super::{repository::Side, runner::Run};
use crate::{
    exit::{Exit, Failure},
    output::{self, Table, time_us},
};

/// Most changes that the text lists. JSON has all.
const LISTED_MAX: usize = 20;

/// A comparison in progress.
pub(super) struct Comparison {
    report: Report,
    /// Of the serving version and of the candidate, for the images that both have run.
    times_us: [Vec<u64>; 2],
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    model: String,
    /// The model or pipeline whose records were replayed.
    records_of: String,
    images: usize,
    serving: Totals,
    candidate: Totals,
    ok_to_nok: usize,
    nok_to_ok: usize,
    /// Changes from or to an error, and other labels of a model without a verdict.
    other_changes: usize,
    /// Images with the same verdict and other labels, which are no changes.
    other_labels: usize,
    /// Images whose true verdict is known from a correction.
    corrected: usize,
    changes: Vec<Change>,
    /// Whether `--limit` has left images out.
    more: bool,
    /// Records whose images could not be fetched.
    skipped: Vec<RecordId>,
    unreachable: Vec<String>,
    /// Whether the candidate has just been taught. That command has no `--limit`.
    #[serde(skip)]
    is_of_teaching: bool,
}

#[derive(Debug, Default, Serialize)]
struct Totals {
    name: String,
    inherited: Vec<String>,
    ok: usize,
    nok: usize,
    errors: usize,
    /// Corrected images to which it gives the true verdict.
    right: usize,
    median_us: Option<u64>,
    p99_us: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Change {
    id: RecordId,
    part: Option<String>,
    serving: Run,
    candidate: Run,
    correction: Option<Verdict>,
}

impl Change {
    fn is_confirmed(&self) -> bool {
        self.correction == Some(self.candidate.verdict)
    }
}

impl Comparison {
    pub(super) fn new(model: &ModelName, records_of: &ModelName, serving: &Side, candidate: &Side) -> Self {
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

    pub(super) const fn images(&self) -> usize {
        self.report.images
    }

    pub(super) fn skip(&mut self, record: &Record) {
        self.report.skipped.push(record.id.clone());
    }

    pub(super) fn add(&mut self, record: &Record, serving: Run, candidate: Run) {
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

    /// # Errors
    /// No image was compared, which must not look like "no change".
    pub(super) fn report(self, more: bool, unreachable: Vec<String>) -> Result<Report, Failure> {
        let mut report = Report { more, unreachable, ..self.report };
        if report.serving.errors == report.images && report.changes.is_empty() {
            let why = match (report.images, report.skipped.len()) {
                (0, 0) => format!("no record of {} that matches has an image", report.records_of),
                (0, skipped) => format!("none of {skipped} images could be fetched"),
                (images, _) => format!("both versions fail on all {images} images"),
            };
            let remedy = "see docs/guides/records.md; for a step of a pipeline, add --pipeline NAME";
            return Err(Failure::new(Exit::Failure, "nothing was compared", why, remedy));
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
    pub(super) fn exit(&self) -> Exit {
        if !self.changes.iter().all(Change::is_confirmed) {
            Exit::Degraded
        } else if self.skipped.is_empty() && self.unreachable.is_empty() {
            Exit::Ok
        } else {
            Exit::Unreachable
        }
    }

    /// The same for a candidate that has just been taught, whose path is a temporary one.
    pub(crate) fn of_teaching(mut self) -> Self {
        "just taught".clone_into(&mut self.candidate.name);
        Self { is_of_teaching: true, ..self }
    }

    /// What speaks against the candidate: it passes parts that the serving version fails, and no correction agrees.
    pub(crate) fn objections(&self) -> Option<String> {
        let passes = |change: &&Change| {
            (change.serving.verdict, change.candidate.verdict) == (Verdict::Nok, Verdict::Ok)
                && !change.is_confirmed()
        };
        let ids = Vec::from_iter(self.changes.iter().filter(passes).map(|change| change.id.to_string()));
        (!ids.is_empty()).then(|| {
            format!("records of {} would change from NOK to OK: {}", self.records_of, output::first(&ids))
        })
    }

    fn totals(&self) -> Table {
        let mut table = Table::new([
            "",
            &self.model.to_uppercase(),
            "OK",
            "NOK",
            "ERRORS",
            "AS CORRECTED",
            "MEDIAN",
            "P99",
        ])
        .right([2, 3, 4, 5, 6, 7]);
        for (role, totals) in [("serving", &self.serving), ("candidate", &self.candidate)] {
            table.row([
                role.to_owned(),
                totals.name.clone(),
                totals.ok.to_string(),
                totals.nok.to_string(),
                totals.errors.to_string(),
                if self.corrected == 0 {
                    String::new()
                } else {
                    format!("{} of {}", totals.right, self.corrected)
                },
                totals.median_us.map(time_us).unwrap_or_default(),
                totals.p99_us.map(time_us).unwrap_or_default(),
            ]);
        }
        table
    }

    fn listed_changes(&self) -> Table {
        let result = |run: &Run| {
            let score = run.score.map(|score| format!(" {score:.3}")).unwrap_or_default();
            format!("{}: {}{score}", run.verdict, run.error.as_ref().unwrap_or(&run.label))
        };
        let mut table = Table::new(["RECORD", "PART", "CORRECTED", "SERVING", "CANDIDATE"]);
        for change in self.changes.iter().take(LISTED_MAX) {
            table.row([
                change.id.to_string(),
                change.part.clone().unwrap_or_default(),
                change.correction.map(|verdict| verdict.to_string()).unwrap_or_default(),
                result(&change.serving),
                result(&change.candidate),
            ]);
        }
        table
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { images, records_of, ok_to_nok, nok_to_ok, other_changes, other_labels, .. } = self;
        writeln!(f, "{}", self.totals())?;
        let changes = self.changes.len();
        write!(f, "{changes} of {images} results of {records_of} would change: ")?;
        writeln!(f, "{nok_to_ok} from NOK to OK, {ok_to_nok} from OK to NOK, {other_changes} otherwise.")?;
        let checked = self.changes.iter().filter(|change| change.correction.is_some()).count();
        if checked > 0 {
            let confirmed = self.changes.iter().filter(|change| change.is_confirmed()).count();
            writeln!(f, "Corrections confirm {confirmed} of these, and contradict {}.", checked - confirmed)?;
        }
        if *other_labels > 0 {
            writeln!(f, "{other_labels} more keep their verdict with other labels.")?;
        }
        if !self.candidate.inherited.is_empty() {
            writeln!(f, "The candidate inherits {}.", self.candidate.inherited.join(", "))?;
        }
        if self.more {
            let remedy = if self.is_of_teaching { "`lineside models compare`" } else { "--limit" };
            writeln!(f, "These are the newest images: {remedy} replays more.")?;
        }
        if !self.skipped.is_empty() {
            let ids: Vec<_> = self.skipped.iter().map(ToString::to_string).collect();
            writeln!(f, "These images could not be fetched: {}.", output::first(&ids))?;
        }
        if changes > 0 {
            write!(f, "\n{}", self.listed_changes())?;
        }
        if changes > LISTED_MAX {
            writeln!(f, "and {} more: --json lists all", changes - LISTED_MAX)?;
        }
        Ok(())
    }
}
