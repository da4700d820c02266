//! Reports jobs that wait for a model that no node serves. Pure.

use std::{collections::BTreeMap, time::Duration};

use lineside_diagnosis::subject;
use lineside_wire::{Diagnostic, ModelInfo, ModelName, ModelState, Severity};
use tokio::time::Instant;

use super::survey::serves;

/// Time for a gateway that has just started to find the nodes, and for a node to restart.
const GRACE: Duration = Duration::from_secs(8);

/// The missing models that jobs are waiting for, and when each was first found missing.
#[derive(Debug, Default)]
pub(super) struct WaitingJobs(BTreeMap<ModelName, Instant>);

impl WaitingJobs {
    /// Returns one warning for each of the `wanted` models that has been missing from `models` for too long.
    pub(super) fn check(&mut self, wanted: &[String], models: &[ModelInfo], now: Instant) -> Vec<Diagnostic> {
        let is_missing = |name: &ModelName| {
            !models
                .iter()
                .any(|model| model.name == *name && (serves(model) || model.state == ModelState::Loading))
        };
        let missing = wanted.iter().filter_map(|name| name.parse().ok()).filter(is_missing);
        self.0 = missing.map(|name| (name.clone(), self.0.get(&name).copied().unwrap_or(now))).collect();
        let overdue = self.0.iter().filter(|(_, since)| GRACE <= now - **since);
        let warnings = overdue.map(|(name, _)| Diagnostic {
            severity: Severity::Warning,
            about: subject::WAITING_JOBS.to_owned(),
            model: Some(name.clone()),
            message: format!(
                "jobs wait for {name}, which no node serves: bring the model back, or cancel them (`lineside jobs` lists them)"
            ),
        });
        warnings.collect()
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::testing::model;

    use super::*;

    #[test]
    fn jobs_of_a_missing_model_are_reported_after_the_grace_until_it_is_back() {
        let (mut waiting, start) = (WaitingJobs::default(), Instant::now());
        let wanted = ["add".to_owned(), "part".to_owned()];
        let mut models = vec![model("add", ModelState::Ready)];
        assert_eq!(waiting.check(&wanted, &models, start), []);
        let [warning] = waiting.check(&wanted, &models, start + GRACE).try_into().unwrap();
        assert!(warning.message.starts_with("jobs wait for part,"), "{warning:?}");
        models.push(model("part", ModelState::Loading));
        assert_eq!(waiting.check(&wanted, &models, start + 2 * GRACE), []);
    }
}
