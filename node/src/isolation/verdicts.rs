//! Decides which models run in a separate process, why, and until when. Pure.
//!
//! | Evidence against a model | Verdict |
//! |---|---|
//! | it ran when this node's process died | isolated for an hour |
//! | it ran when another node's process died | isolated as long as that node reports it, an hour at most |
//! | an input crashed its isolated process, here or on another node | isolated permanently |
//!
//! A model is identified by the hash of its files: another file under its name is another model, under no suspicion.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lineside_wire::Isolation;
use tokio::time::Instant;

/// How long a model stays isolated after it was running during a crash.
///
/// A fatal input recurs within minutes if a client retries it, and after a shift change if a part causes it. Any
/// longer, and one machine that is killed occasionally would slow down all models.
pub(super) const SUSPECT_FOR: Duration = Duration::from_secs(60 * 60);

/// The verdict on each model, by its hash.
#[derive(Debug, Default)]
pub(super) struct Verdicts(BTreeMap<String, ModelVerdict>);

#[derive(Debug, Default)]
struct ModelVerdict {
    /// The exit reason of an isolated process that an input crashed.
    killed_by: Option<String>,
    /// When this node's own suspicion expires.
    own: Option<Instant>,
    /// When another node first reported the model as suspect. Kept while any node does.
    reported_at: Option<Instant>,
}

impl Verdicts {
    /// Isolates a model until `until`, because it was running when this node's process died.
    pub(super) fn suspect(&mut self, sha256: &str, until: Instant) {
        self.known(sha256).own = Some(until);
    }

    /// Records that an input crashed a model's isolated process, and returns whether that is the first time.
    pub(super) fn convict(&mut self, sha256: &str, end: &str) -> bool {
        self.known(sha256).killed_by.replace(end.to_owned()).is_none()
    }

    /// Applies the other nodes' current reports, keyed by model hash. Returns the hashes of the models that are newly
    /// known to crash, which this node then remembers independently.
    pub(super) fn apply_reports(&mut self, reports: &[(String, Isolation)], now: Instant) -> Vec<String> {
        let suspects: BTreeSet<&str> = reports
            .iter()
            // Second-hand reports are ignored, or two nodes would sustain each other's suspicion for ever.
            .filter(|(_, report)| report.killed_by.is_none() && !report.is_hearsay)
            .map(|(sha256, _)| sha256.as_str())
            .collect();
        for (_, known) in self.0.iter_mut().filter(|(sha256, _)| !suspects.contains(sha256.as_str())) {
            known.reported_at = None;
        }
        for sha256 in suspects {
            self.known(sha256).reported_at.get_or_insert(now);
        }
        let killers =
            reports.iter().filter_map(|(sha256, report)| Some((sha256, report.killed_by.as_ref()?)));
        killers.filter(|(sha256, end)| self.convict(sha256, end)).map(|(sha256, _)| sha256.clone()).collect()
    }

    /// Returns why a model is isolated, or `None` if it runs in the node's process.
    pub(super) fn of(&self, sha256: &str, now: Instant) -> Option<Isolation> {
        let known = self.0.get(sha256)?;
        let is_suspect = known.own.is_some_and(|until| now < until);
        let is_reported = known.reported_at.is_some_and(|since| now < since + SUSPECT_FOR);
        (known.killed_by.is_some() || is_suspect || is_reported).then(|| Isolation {
            killed_by: known.killed_by.clone(),
            is_hearsay: !is_suspect && known.killed_by.is_none(),
        })
    }

    /// Returns when the next suspicion expires.
    pub(super) fn next_end(&self, now: Instant) -> Option<Instant> {
        let ends =
            self.0.values().flat_map(|known| [known.own, known.reported_at.map(|since| since + SUSPECT_FOR)]);
        ends.flatten().filter(|end| now < *end).min()
    }

    fn known(&mut self, sha256: &str) -> &mut ModelVerdict {
        self.0.entry(sha256.to_owned()).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn report(sha256: &str, killed_by: Option<&str>, is_hearsay: bool) -> (String, Isolation) {
        (sha256.to_owned(), Isolation { killed_by: killed_by.map(str::to_owned), is_hearsay })
    }

    #[test]
    fn what_ran_at_a_death_is_isolated_for_an_hour() {
        let mut verdicts = Verdicts::default();
        let now = Instant::now();
        verdicts.suspect("weld", now + SUSPECT_FOR);
        assert_eq!(verdicts.of("weld", now), Some(report("", None, false).1));
        assert_eq!((verdicts.of("press", now), verdicts.next_end(now)), (None, Some(now + SUSPECT_FOR)));
        assert_eq!(verdicts.of("weld", now + SUSPECT_FOR), None);
        assert_eq!(verdicts.next_end(now + SUSPECT_FOR), None);
    }

    #[test]
    fn another_nodes_suspicion_is_followed_while_it_lasts_and_an_hour_at_most() {
        let mut verdicts = Verdicts::default();
        let now = Instant::now();
        let reports = [report("weld", None, false), report("paint", None, true)];
        assert_eq!(verdicts.apply_reports(&reports, now), Vec::<String>::new());
        assert_eq!(verdicts.of("weld", now), Some(report("", None, true).1));
        assert_eq!(verdicts.of("paint", now), None, "two that follow each other would never end");
        // An offline node's last report is repeated indefinitely.
        assert_eq!(verdicts.apply_reports(&reports, now + 30 * MINUTE), Vec::<String>::new());
        assert!(verdicts.of("weld", now + 59 * MINUTE).is_some());
        assert_eq!(verdicts.of("weld", now + 60 * MINUTE), None);

        verdicts.apply_reports(&[], now + 61 * MINUTE);
        verdicts.apply_reports(&reports, now + 62 * MINUTE);
        assert!(verdicts.of("weld", now + 63 * MINUTE).is_some(), "another death is another suspicion");
        verdicts.apply_reports(&[], now + 64 * MINUTE);
        assert_eq!(verdicts.of("weld", now + 64 * MINUTE), None);
    }

    #[test]
    fn a_killer_stays_isolated_everywhere() {
        let mut verdicts = Verdicts::default();
        let now = Instant::now();
        let reports = [report("weld", Some("signal 8, SIGFPE"), false)];
        assert_eq!(verdicts.apply_reports(&reports, now), ["weld"]);
        assert_eq!(verdicts.apply_reports(&reports, now), Vec::<String>::new());
        verdicts.apply_reports(&[], now);
        assert_eq!(verdicts.of("weld", now + 1000 * SUSPECT_FOR), Some(reports[0].1.clone()));
        assert!(verdicts.convict("paint", "signal 9, SIGKILL") && !verdicts.convict("paint", "code 1"));
    }
}
