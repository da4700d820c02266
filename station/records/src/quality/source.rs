//! All that is known of the parts of one model or station. Pure.

use std::time::Duration;

use tokio::time::Instant;

use crate::quality::{
    Baseline, Finding, Part, Verdict, drift::Drift, fall::Fall, metrics::Versions, minutes::Minutes,
    rise::Rise, silence::Silence,
};

/// Time without a verdict after which a NOK alarm ends. Long, because a line is stopped for its bad parts.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// How long a finding keeps its numbers: each change of a warning is gossiped.
const REFRESH_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Source {
    pub(crate) minutes: Minutes,
    pub(crate) versions: Versions,
    /// The NOK share that the settings accept.
    pub(crate) accepted: f64,
    rise: Rise,
    fall: Fall,
    drift: Drift,
    /// The time of the last image that `drift` got.
    drift_at: Option<Instant>,
    /// Only stations feed it: other callers come and go as they like.
    pub(crate) silence: Silence,
    /// The time of the last OK or NOK.
    pub(crate) judged_at: Option<Instant>,
    /// The results of the last check, each with the time of its numbers: about the NOK share, silence and drift.
    findings: [Option<(Finding, Instant)>; 3],
}

impl Source {
    /// Continues from a baseline that was saved `ago`.
    pub(crate) fn restored(baseline: Baseline, ago: Duration, now: Instant) -> Self {
        let Baseline { rise, fall, idle_s, .. } = baseline;
        let idle = Duration::from_secs(idle_s).saturating_add(ago).min(IDLE_TIMEOUT);
        Self { rise, fall: Fall::new(fall), judged_at: now.checked_sub(idle), ..Self::default() }
    }

    pub(crate) fn baseline(&self, model: String, station: Option<String>, now: Instant) -> Baseline {
        let idle_s = self.judged_at.map_or(IDLE_TIMEOUT, |at| now - at).as_secs();
        Baseline { model, station, rise: self.rise.clone(), fall: self.fall.baseline(), idle_s }
    }

    pub(crate) fn add(&mut self, part: Part, minute: u64, now: Instant) {
        if part.verdict == Verdict::None {
            return;
        }
        self.minutes.add(part.verdict, minute);
        self.versions.add(part);
        // Any other error says nothing about the image.
        if part.verdict != Verdict::Error || part.near_limit.is_some() {
            self.drift.add(part.near_limit);
            self.drift_at = Some(now);
        }
        let is_nok = match part.verdict {
            Verdict::Ok => false,
            Verdict::Nok => true,
            Verdict::Unsure | Verdict::Error | Verdict::None => return,
        };
        self.judged_at = Some(now);
        // Each detector learns nothing from parts that the other one finds unusual.
        self.rise.add(is_nok, self.accepted, self.fall.alarm(now).is_none());
        if self.accepted >= 1.0 || self.rise.alarm().is_some() {
            self.fall.reset();
        } else {
            self.fall.add(is_nok, now);
        }
    }

    /// Brings [`Self::findings`] up to date.
    pub(crate) fn check(&mut self, silent_after: Duration, now: Instant) {
        if self.accepted >= 1.0 || self.is_idle(now) {
            self.rise.end_alarm();
        }
        let rise = self.rise.alarm().map(|(usual, present)| Finding::NokRise { usual, present });
        let share = rise.or_else(|| self.fall.alarm(now).map(|usual| Finding::NokFall { usual }));
        let silence = self.silence.alarm(silent_after, now).filter(|_| !silent_after.is_zero());
        let silence = silence.map(|(usual_gap, silent)| Finding::Silent { usual_gap, silent });
        let drift = self.drift.alarm().filter(|_| self.drift_at.is_some_and(|at| now - at < IDLE_TIMEOUT));
        let drift = drift.map(|cause| Finding::ImageDrift { cause });
        for (shown, found) in self.findings.iter_mut().zip([share, silence, drift]) {
            *shown = found.map(|found| {
                let is_fresh =
                    |(old, at): &(Finding, Instant)| old.kind() == found.kind() && now - *at < REFRESH_AFTER;
                shown.filter(is_fresh).unwrap_or((found, now))
            });
        }
    }

    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        self.judged_at.is_none_or(|at| IDLE_TIMEOUT <= now - at)
    }

    pub(crate) fn findings(&self) -> impl Iterator<Item = Finding> {
        self.findings.iter().flatten().map(|(finding, _)| *finding)
    }
}
