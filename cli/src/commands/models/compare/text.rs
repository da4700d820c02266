//! A comparison's report as text, and its exit code.

use std::fmt;

use lineside_teach_driver::{comparison::Report, runner::Run};

use crate::{
    exit::Exit,
    output::{self, Table, time_us},
};

/// The maximum number of changes that the text lists. JSON has all.
const LISTED_MAX: usize = 20;

pub(in crate::commands::models) struct Text<'a>(pub(in crate::commands::models) &'a Report);

pub(super) fn exit(report: &Report) -> Exit {
    if !report.is_confirmed() {
        Exit::Degraded
    } else if report.skipped.is_empty() && report.unreachable.is_empty() {
        Exit::Ok
    } else {
        Exit::Unreachable
    }
}

impl Text<'_> {
    fn totals(&self) -> Table {
        let mut table = Table::new([
            "",
            &self.0.model.to_uppercase(),
            "OK",
            "NOK",
            "ERRORS",
            "AS CORRECTED",
            "MEDIAN",
            "P99",
        ])
        .right([2, 3, 4, 5, 6, 7]);
        for (role, totals) in [("serving", &self.0.serving), ("candidate", &self.0.candidate)] {
            table.row([
                role.to_owned(),
                totals.name.clone(),
                totals.ok.to_string(),
                totals.nok.to_string(),
                totals.errors.to_string(),
                if self.0.corrected == 0 {
                    String::new()
                } else {
                    format!("{} of {}", totals.right, self.0.corrected)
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
        for change in self.0.changes.iter().take(LISTED_MAX) {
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

impl fmt::Display for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { images, records_of, ok_to_nok, nok_to_ok, other_changes, other_labels, .. } = self.0;
        writeln!(f, "{}", self.totals())?;
        let changes = self.0.changes.len();
        write!(f, "{changes} of {images} results of {records_of} would change: ")?;
        writeln!(f, "{nok_to_ok} from NOK to OK, {ok_to_nok} from OK to NOK, {other_changes} otherwise.")?;
        let checked = self.0.changes.iter().filter(|change| change.correction.is_some()).count();
        if checked > 0 {
            let confirmed = self.0.changes.iter().filter(|change| change.is_confirmed()).count();
            writeln!(f, "Corrections confirm {confirmed} of these, and contradict {}.", checked - confirmed)?;
        }
        if *other_labels > 0 {
            writeln!(f, "{other_labels} more keep their verdict with other labels.")?;
        }
        if !self.0.candidate.inherited.is_empty() {
            writeln!(f, "The candidate inherits {}.", self.0.candidate.inherited.join(", "))?;
        }
        if self.0.more {
            let remedy = if self.0.is_of_teaching { "`lineside models compare`" } else { "--limit" };
            writeln!(f, "These are the newest images: {remedy} replays more.")?;
        }
        if !self.0.skipped.is_empty() {
            let ids: Vec<_> = self.0.skipped.iter().map(ToString::to_string).collect();
            writeln!(f, "These images could not be fetched: {}.", output::abbreviated_list(&ids))?;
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
