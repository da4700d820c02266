//! Reports nodes that serve different versions or contents of a model for longer than an update takes. Pure.

use std::{collections::BTreeMap, time::Duration};

use lineside_diagnosis::subject;
use lineside_wire::{Diagnostic, ModelName, Severity};
use tokio::time::Instant;

use super::survey::Survey;

/// Time for an update to reach every node. With the delays of reloading and gossip, a difference shows after about 10
/// s.
const GRACE: Duration = Duration::from_secs(8);

/// Longest time for which a difference is only a warning while a node still fetches or loads: a large model takes
/// minutes.
const TRANSIT_MAX: Duration = Duration::from_secs(600);

/// The models in which nodes differ now.
#[derive(Debug, Default)]
pub(super) struct Differences(BTreeMap<ModelName, Difference>);

#[derive(Clone, Copy, Debug)]
struct Difference {
    since: Instant,
    /// The last time that a node was fetching or loading the model.
    progress_at: Instant,
}

impl Differences {
    /// Returns one diagnostic for each model that has differed for too long.
    pub(super) fn check(&mut self, survey: &Survey, now: Instant) -> Vec<Diagnostic> {
        let before = std::mem::take(&mut self.0);
        let mut diagnostics = Vec::new();
        // A canary serves two versions on purpose, and nodes promote it one after the other.
        for (name, model) in survey.0.iter().filter(|(_, model)| !model.is_in_rollout) {
            let Some(text) = model.difference(name) else { continue };
            let mut difference =
                before.get(name).copied().unwrap_or(Difference { since: now, progress_at: now });
            if model.is_in_transit {
                difference.progress_at = now;
            }
            self.0.insert(name.clone(), difference);
            let age = now - difference.since;
            if age < GRACE {
                continue;
            }
            let (severity, message) = if now - difference.progress_at < GRACE && age < TRANSIT_MAX {
                (Severity::Warning, format!("{text}: an update is still being copied or loaded"))
            } else {
                let remedy = format!(
                    "`lineside models {name}` lists the nodes; `lineside models push` gives all the same"
                );
                (Severity::Problem, format!("{text}, so responses depend on the node: {remedy}"))
            };
            let about = subject::VERSIONS.to_owned();
            diagnostics.push(Diagnostic { severity, about, model: Some(name.clone()), message });
        }
        diagnostics
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{
        ContentHash, MemberRow, ModelCopy, ModelInfo, ModelState, ModelVersion, RolloutInfo, RolloutState,
        SharedModels, Task, testing::row,
    };

    use super::{super::survey::testing::part, *};

    /// Returns the diagnostics after `rows` have been unchanged for `time`.
    fn after(time: Duration, rows: &[MemberRow]) -> Vec<Diagnostic> {
        let (survey, start) = (Survey::of(rows), Instant::now());
        let mut differences = Differences::default();
        assert_eq!(differences.check(&survey, start), []);
        differences.check(&survey, start + time)
    }

    fn nodes(press: Vec<ModelInfo>, weld: Vec<ModelInfo>) -> [MemberRow; 2] {
        [row("press", press), row("weld", weld)]
    }

    fn problem(rows: &[MemberRow]) -> String {
        let [diagnostic] = after(GRACE, rows).try_into().unwrap();
        assert_eq!(diagnostic.severity, Severity::Problem);
        diagnostic.message
    }

    #[test]
    fn different_versions_are_a_problem_after_the_grace() {
        let rows = nodes(vec![part(1, "a")], vec![part(2, "b")]);
        assert_eq!(after(GRACE / 2, &rows), []);
        assert!(problem(&rows).contains("of part (version 1 on press; version 2 on weld)"));
    }

    #[test]
    fn different_weights_tasks_or_manifests_of_one_version_are_a_problem() {
        let weights = problem(&nodes(vec![part(1, "a")], vec![part(1, "b")]));
        assert!(weights.contains("contents of part version 1 (press against weld)"), "{weights}");
        let with_task = ModelInfo { tasks: vec![Task::Predict], ..part(1, "a") };
        assert!(problem(&nodes(vec![part(1, "a")], vec![with_task])).contains("different settings"));
        let mut rows = nodes(vec![part(1, "a")], vec![part(1, "a")]);
        let share = |row: &mut MemberRow, byte: u8| {
            let copy = serde_json::json!({
                "name": "part", "version": ModelVersion(1), "manifest": ContentHash::from_bytes([byte; 32]), "bytes": 1,
                "origin": row.node, "since_ms": 0, "changed_ms": 0, "serves": true,
            });
            let copies: Vec<ModelCopy> = vec![serde_json::from_str(&copy.to_string()).unwrap()];
            row.member.as_mut().unwrap().shared =
                Some(Box::new(SharedModels { copies, ..Default::default() }));
        };
        share(&mut rows[0], 1);
        assert_eq!(after(GRACE, &rows), [], "a node that does not share states no manifest");
        share(&mut rows[1], 2);
        assert!(problem(&rows).contains("different files or settings"));
    }

    #[test]
    fn nodes_that_give_the_same_responses_or_none_do_not_differ() {
        assert_eq!(after(GRACE, &nodes(vec![part(1, "a"), part(2, "b")], vec![part(2, "b")])), []);
        assert_eq!(after(GRACE, &nodes(vec![part(1, "a")], Vec::new())), []);
        let mut rows = nodes(vec![part(1, "a")], vec![part(2, "b")]);
        rows[0].state = "down".to_owned();
        assert_eq!(after(GRACE, &rows), []);
    }

    #[test]
    fn a_running_rollout_is_no_difference() {
        let mut canary = part(2, "b");
        let (state, from) = (RolloutState::Running, ModelVersion(1));
        canary.engine.as_mut().unwrap().rollout =
            Some(RolloutInfo { state, from, content: String::new(), at_ms: 0, reason: None });
        assert_eq!(after(TRANSIT_MAX, &nodes(vec![part(1, "a")], vec![part(1, "a"), canary])), []);
    }

    #[test]
    fn a_slow_update_is_a_warning_until_it_takes_too_long() {
        let loading = ModelInfo { state: ModelState::Loading, ..part(2, "") };
        let rows = nodes(vec![part(1, "a"), loading], vec![part(2, "b")]);
        assert_eq!(after(GRACE, &rows)[0].severity, Severity::Warning);
        assert_eq!(after(TRANSIT_MAX, &rows)[0].severity, Severity::Problem);
    }
}
