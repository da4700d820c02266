//! What a replay means for a draft: the parts that change sides, and whether the deadline holds. Pure.

use std::time::Duration;

use lineside_records::Verdict;
use lineside_teach_driver::{
    replay::{Replay, Replayed},
    runner::Run,
};
use serde::Serialize;
use serde_json::{Value, json};

/// Most parts of a recipe that a review lists.
const LISTED_MAX: usize = 100;

/// One recipe's comparison.
#[derive(Debug, Serialize)]
pub(super) struct Compared {
    recipe: u16,
    compared: usize,
    left_out: usize,
    skipped: usize,
    ok_to_nok: usize,
    nok_to_ok: usize,
    /// Those that change sides, the ones that would pass first.
    parts: Vec<Value>,
    #[serde(skip)]
    has_new_ok: bool,
}

impl Compared {
    /// `thresholds` are those of line and draft.
    pub(super) fn new(recipe: u16, replay: &Replay, thresholds: [Option<f64>; 2]) -> Self {
        let verdicts = |part: &Replayed| [0, 1].map(|side| verdict(&part.runs[side], thresholds[side]));
        let mut changed = Vec::from_iter(replay.parts.iter().map(|part| (verdicts(part), part)));
        changed.retain(|([before, after], _)| before != after);
        changed.sort_by_key(|([_, after], _)| *after != Verdict::Ok);
        let count = |wanted: [Verdict; 2]| changed.iter().filter(|(verdicts, _)| *verdicts == wanted).count();
        let describe = |(verdicts, part): &([Verdict; 2], &Replayed)| {
            let [line, draft] = [0, 1].map(|side| {
                let Run { score, error, .. } = &part.runs[side];
                json!({"verdict": verdicts[side], "score": score, "error": error})
            });
            json!({"id": part.id, "part": part.part, "correction": part.correction, "line": line, "draft": draft})
        };
        Self {
            recipe,
            compared: replay.parts.len(),
            left_out: replay.left_out,
            skipped: replay.skipped,
            ok_to_nok: count([Verdict::Ok, Verdict::Nok]),
            nok_to_ok: count([Verdict::Nok, Verdict::Ok]),
            parts: changed.iter().take(LISTED_MAX).map(describe).collect(),
            has_new_ok: changed.iter().any(|([_, after], _)| *after == Verdict::Ok),
        }
    }

    /// Whether a part passes that the line rejects, or may do so unseen.
    pub(super) const fn needs_accept(&self) -> bool {
        self.has_new_ok || self.skipped > 0
    }
}

/// As a station judges with this threshold.
fn verdict(run: &Run, threshold: Option<f64>) -> Verdict {
    match (run.score, threshold) {
        (Some(score), Some(threshold)) if threshold < score => Verdict::Nok,
        (Some(_), Some(_)) => Verdict::Ok,
        (None, _) | (_, None) => run.verdict,
    }
}

/// Checks a deadline against the times that parts took, in milliseconds.
pub(super) fn deadline(deadline: Duration, mut times_ms: Vec<f64>) -> Value {
    times_ms.sort_by(f64::total_cmp);
    // Not the slowest: a first run allocates memory, and a replay yields to inspections.
    let measured_ms = times_ms.get(times_ms.len().saturating_sub(1) * 9 / 10).map(|time| time.ceil());
    let deadline_ms = deadline.as_millis() as u64;
    let fits = measured_ms.map(|time| time < deadline_ms as f64);
    json!({"deadline_ms": deadline_ms, "measured_ms": measured_ms, "fits": fits})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replay(scores: &[[f64; 2]]) -> Replay {
        let run = |score: f64| {
            let verdict = if score > 0.5 { Verdict::Nok } else { Verdict::Ok };
            Run { verdict, label: String::new(), score: Some(score), error: None, run_us: None }
        };
        let part = |scores: &[f64; 2]| Replayed {
            id: "019b5f2c3a10000000002a-ab12".parse().unwrap(),
            part: None,
            correction: None,
            runs: scores.map(run),
            total_ms: None,
        };
        Replay { parts: scores.iter().map(part).collect(), ..Replay::default() }
    }

    #[test]
    fn only_a_part_that_would_pass_needs_a_confirmation_and_is_listed_first() {
        let parts = replay(&[[0.3, 0.6], [0.45, 0.45], [0.2, 0.2]]);
        let stricter = Compared::new(1, &parts, [None, Some(0.44)]);
        assert_eq!((stricter.ok_to_nok, stricter.nok_to_ok, stricter.needs_accept()), (2, 0, false));
        // Teaching again, and forgetting the line's threshold.
        let forgotten = Compared::new(1, &parts, [Some(0.437), None]);
        assert_eq!((forgotten.ok_to_nok, forgotten.nok_to_ok, forgotten.needs_accept()), (1, 1, true));
        assert_eq!(forgotten.parts[0]["draft"]["verdict"], "ok");
    }

    #[test]
    fn an_image_that_was_not_compared_needs_one_too_but_no_image_at_all_does_not() {
        assert!(!Compared::new(1, &replay(&[]), [None; 2]).needs_accept());
        assert!(Compared::new(1, &Replay { skipped: 1, ..replay(&[]) }, [None; 2]).needs_accept());
    }

    #[test]
    fn a_deadline_fits_only_if_it_was_measured() {
        let fits = |times: &[f64]| deadline(Duration::from_millis(100), times.to_vec())["fits"].as_bool();
        assert_eq!([fits(&[]), fits(&[99.0]), fits(&[100.0])], [None, Some(true), Some(false)]);
        assert_eq!([fits(&[900.0, 20.0, 20.0]), fits(&[900.0, 200.0, 20.0])], [Some(true), Some(false)]);
    }
}
