//! Reports models whose requests are mostly rejected, and decides whether a model update is the cause. Pure.
//!
//! Each route of a model is judged separately: a model that has lost its task rejects every image, however many tensors
//! it still accepts. A route remembers the last fingerprint of the model with which its requests succeeded. Rejections
//! under a later fingerprint are a problem; all others are blamed on clients, and are a warning.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use lineside_diagnosis::subject;
use lineside_gateway::RequestCounts;
use lineside_wire::{Diagnostic, ModelName, Severity};
use tokio::time::Instant;

use super::survey::{Fingerprint, ServedModel, Survey};

/// Age up to which samples are always kept. Older ones stay only while there are too few requests to judge by.
const WINDOW: Duration = Duration::from_secs(10);

/// Minimum number of rejections to report. One or two are probably a typing mistake.
const REJECTIONS_MIN: u64 = 3;

/// How long most requests must be rejected before a report. Covers the gossip delay of the update that caused it.
const REPORT_AFTER: Duration = Duration::from_secs(5);

/// Time after an update during which responses may still come from the previous version.
const SETTLE: Duration = Duration::from_secs(2);

/// Time without a rejection after which a warning ends.
const WARNING_TIMEOUT: Duration = Duration::from_secs(60);

/// Time without a rejection after which a problem ends. Long, because a line stops sending when its inspection fails.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(3600);

/// The recent requests of every model. Bounded, because the gateway counts a limited number of models.
#[derive(Debug, Default)]
pub(super) struct Rejections(BTreeMap<ModelName, ModelHistory>);

#[derive(Debug, Default)]
struct ModelHistory {
    fingerprint: Fingerprint,
    is_uniform: bool,
    /// The last time that the fingerprint changed, or that the nodes came to agree on it.
    changed_at: Option<Instant>,
    /// The last success on any route.
    succeeded_at: Option<Instant>,
    routes: BTreeMap<&'static str, RouteHistory>,
}

#[derive(Debug, Default)]
struct RouteHistory {
    /// The counters at the last check.
    totals: Sample,
    /// The non-empty samples, oldest first.
    window: VecDeque<(Instant, Sample)>,
    /// The last fingerprint with which requests succeeded.
    known_good: Option<Fingerprint>,
    before_update: Condition,
    episode: Option<Episode>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    succeeded: u64,
    rejected: u64,
}

/// The condition of a route just before a model update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Condition {
    #[default]
    Healthy,
    /// Most requests were already rejected, but some succeeded. The update is at fault only if none succeeds after it.
    MostlyRejected,
    /// No request succeeded: the update has broken nothing.
    AllRejected,
}

/// A period in which most requests are rejected.
#[derive(Clone, Copy, Debug)]
struct Episode {
    since: Instant,
    rejected_at: Instant,
    /// The HTTP status when the episode began. Updating it would change the message, and every change is gossiped.
    status: u16,
}

impl Rejections {
    /// Takes the gateway's counters, and returns one diagnostic for each route of a model whose requests are mostly
    /// rejected.
    pub(super) fn check(
        &mut self,
        counts: Vec<(ModelName, Vec<RequestCounts>)>,
        survey: &Survey,
        now: Instant,
    ) -> Vec<Diagnostic> {
        let mut diagnostics = Vec::new();
        for (name, routes) in counts {
            let served = survey.0.get(&name);
            let model = self.0.entry(name.clone()).or_default();
            let has_changed = served.is_some_and(|served| model.observe(served, now));
            for counts in &routes {
                model.record(counts, has_changed, now);
            }
            diagnostics.extend(model.diagnostics(&name, served.and_then(ServedModel::latest_version), now));
        }
        diagnostics
    }
}

impl ModelHistory {
    /// Updates the fingerprint from `served`. If the model has changed, resets every route and returns true.
    fn observe(&mut self, served: &ServedModel, now: Instant) -> bool {
        let before = self.fingerprint.clone();
        self.fingerprint.update(served);
        let was_uniform = std::mem::replace(&mut self.is_uniform, served.is_uniform());
        let has_changed = self.fingerprint.is_update_of(&before) || (self.is_uniform && !was_uniform);
        if !has_changed || self.routes.is_empty() {
            return false;
        }
        self.changed_at = Some(now);
        for route in self.routes.values_mut() {
            // An update reaches the nodes in several steps: what counts is the condition before the first.
            if !route.is_updated(&before) {
                route.before_update = route.condition(now);
            }
            route.window.clear();
            route.episode = None;
        }
        true
    }

    fn record(&mut self, counts: &RequestCounts, has_changed: bool, now: Instant) {
        let route = self.routes.entry(counts.route).or_default();
        let totals = Sample { succeeded: counts.succeeded, rejected: counts.unsuccessful };
        let sample = totals.minus(std::mem::replace(&mut route.totals, totals));
        route.known_good.iter_mut().for_each(|good| good.complete_from(&self.fingerprint));
        // A sample that spans a change cannot be attributed to either side.
        if has_changed {
            return;
        }
        if sample.succeeded > 0 {
            self.succeeded_at = Some(now);
        }
        let recent = route.add(sample, counts.last_status, now);
        let is_settled = self.is_uniform && self.changed_at.is_none_or(|at| SETTLE <= now - at);
        let works = match route.before_update {
            Condition::Healthy => recent.rejected < recent.succeeded,
            Condition::MostlyRejected | Condition::AllRejected => sample.succeeded > 0,
        };
        let is_first_success = route.known_good.is_none() && sample.succeeded > 0;
        if is_first_success || (is_settled && works) {
            route.known_good = Some(self.fingerprint.clone());
        }
    }

    /// Returns a diagnostic for each failing route. `version` is the highest version being served.
    fn diagnostics(&self, name: &ModelName, version: Option<u64>, now: Instant) -> Vec<Diagnostic> {
        let diagnostic = |(label, route): (&&str, &RouteHistory)| {
            let episode = route.episode.filter(|episode| REPORT_AFTER <= now - episode.since)?;
            let is_regression =
                route.is_updated(&self.fingerprint) && route.before_update != Condition::AllRejected;
            let updated_to = version.filter(|_| is_regression);
            // Clients that went silent here while others succeed have moved to another route.
            let has_moved = self.succeeded_at.is_some_and(|at| episode.rejected_at < at);
            let timeout = if updated_to.is_some() && !has_moved { PROBLEM_TIMEOUT } else { WARNING_TIMEOUT };
            if timeout <= now - episode.rejected_at {
                return None;
            }
            // An error text can echo client input, so only the status is published.
            let what = format!("most {label} requests for {name} are rejected (status {})", episode.status);
            let (severity, message) = match (updated_to, version) {
                (Some(version), _) => {
                    let remedy =
                        format!("correct the model, or roll back with `lineside models rollback {name}`");
                    (
                        Severity::Problem,
                        format!("{what} since the model was updated (now version {version}): {remedy}"),
                    )
                }
                (None, Some(_)) => {
                    (Severity::Warning, format!("{what}: the web UI lists the errors under Requests"))
                }
                (None, None) => (Severity::Warning, format!("{what}: no node serves it")),
            };
            Some(Diagnostic {
                severity,
                about: subject::REQUESTS.to_owned(),
                model: Some(name.clone()),
                message,
            })
        };
        self.routes.iter().filter_map(diagnostic).collect()
    }
}

impl RouteHistory {
    /// Adds the requests since the last check. Returns the sum of the window.
    fn add(&mut self, sample: Sample, status: u16, now: Instant) -> Sample {
        if sample.total() > 0 {
            self.window.push_back((now, sample));
        }
        let mut recent = self.recent();
        while let Some((at, oldest)) = self.window.front().copied() {
            let rest = recent.minus(oldest);
            // A slow line needs older samples to reach the minimum count; a success after a long pause needs none.
            let is_enough = REJECTIONS_MIN <= rest.total() || (rest.rejected == 0 && rest.succeeded > 0);
            if now - at < WINDOW || !is_enough {
                break;
            }
            self.window.pop_front();
            recent = rest;
        }
        if recent.rejected < REJECTIONS_MIN || recent.rejected <= recent.succeeded {
            self.episode = None;
        } else if sample.rejected > 0 || self.episode.is_none() {
            self.episode.get_or_insert(Episode { since: now, rejected_at: now, status }).rejected_at = now;
        }
        recent
    }

    fn recent(&self) -> Sample {
        let sum = |part: fn(&Sample) -> u64| self.window.iter().map(|(_, sample)| part(sample)).sum();
        Sample { succeeded: sum(|sample| sample.succeeded), rejected: sum(|sample| sample.rejected) }
    }

    fn condition(&self, now: Instant) -> Condition {
        let is_ongoing = |episode: Episode| {
            REPORT_AFTER <= now - episode.since && now - episode.rejected_at < WARNING_TIMEOUT
        };
        match (self.episode.is_some_and(is_ongoing), self.recent().succeeded) {
            (false, _) => Condition::Healthy,
            (true, 0) => Condition::AllRejected,
            (true, _) => Condition::MostlyRejected,
        }
    }

    /// Returns whether the model was updated since requests last succeeded.
    fn is_updated(&self, fingerprint: &Fingerprint) -> bool {
        self.known_good.as_ref().is_some_and(|good| fingerprint.is_update_of(good))
    }
}

impl Sample {
    const fn total(self) -> u64 {
        self.succeeded + self.rejected
    }

    const fn minus(self, other: Self) -> Self {
        Self {
            succeeded: self.succeeded.saturating_sub(other.succeeded),
            rejected: self.rejected.saturating_sub(other.rejected),
        }
    }
}
