//! Measures how busy this node's sessions are, and names the models that it could run little more of. Pure.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use lineside_diagnosis::subject;
use lineside_gateway::management::Usage;
use lineside_node::ModelUsage;
use lineside_wire::{Diagnostic, EngineInfo, ModelInfo, ModelName, Severity};
use tokio::time::Instant;

/// The time over which the busy share is averaged.
const WINDOW: Duration = Duration::from_secs(10);

/// The busy share from which requests that arrive at random wait several times as long as they run.
const SATURATED_FROM: f64 = 0.8;

/// The busy share below which the warning ends, so that it does not flap.
const SATURATED_UNTIL: f64 = 0.7;

/// The counters of the last [`WINDOW`], oldest first.
#[derive(Default)]
pub(super) struct Saturation {
    samples: VecDeque<(Instant, Vec<ModelUsage>)>,
    is_saturated: bool,
}

impl Saturation {
    /// Adds the counters of a node with these `models` and `slots`. Returns its sessions' time, and its warnings.
    pub(super) fn check(
        &mut self,
        usage: Vec<ModelUsage>,
        (models, slots): (&[ModelInfo], u32),
        now: Instant,
    ) -> (Usage, Vec<Diagnostic>) {
        while self.samples.get(1).is_some_and(|(at, _)| WINDOW <= now - *at) {
            self.samples.pop_front();
        }
        let (since, before) = self.samples.front().map_or((now, &usage), |(at, before)| (*at, before));
        let elapsed = (now - since).max(WINDOW);
        let limit = if self.is_saturated { SATURATED_UNTIL } else { SATURATED_FROM };
        let is_full = |busy: Duration, slots: u32| elapsed.mul_f64(limit * f64::from(slots.max(1))) <= busy;
        let (mut shared, mut full) = (BTreeMap::<&ModelName, Duration>::new(), Vec::new());
        for ModelUsage { name, version, busy, .. } in &usage {
            let before = before.iter().find(|it| it.name == *name && it.version == *version);
            let busy = busy.saturating_sub(before.map_or(Duration::ZERO, |it| it.busy));
            let Some(model) = models.iter().find(|it| it.name == *name && it.version == *version) else {
                continue;
            };
            // A pipeline only waits for its steps, and the generations of a language model share their runs.
            let is_pipeline = model.engine.as_ref().is_some_and(|it| it.provider == EngineInfo::PIPELINE);
            if !is_pipeline && model.engine.as_ref().is_none_or(|it| it.text.is_none()) {
                *shared.entry(name).or_default() += busy;
            }
            full.extend((!is_pipeline && is_full(busy, model.slots)).then_some(name));
        }
        let (all, total) = (shared.values().sum(), elapsed * slots);
        full.extend(
            shared
                .iter()
                .max_by_key(|(_, busy)| **busy)
                .filter(|_| is_full(all, slots))
                .map(|(name, _)| *name),
        );
        full.sort_unstable();
        full.dedup();
        let warnings = Vec::from_iter(full.into_iter().map(|name| Diagnostic {
            severity: Severity::Warning,
            about: subject::CAPACITY.to_owned(),
            model: Some(name.clone()),
            message: format!("its sessions are nearly always busy with {name}"),
        }));
        self.is_saturated = !warnings.is_empty();
        self.samples.push_back((now, usage));
        let [used, total] = [all.min(total), total].map(|time| lineside_wire::duration::micros(time) / 1000);
        (Usage { used, total }, warnings)
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{ModelState, testing};

    use super::*;

    /// Runs two models on four sessions, each with its busy sessions for 20 s. The second has only one.
    fn warnings(phases: &[[f64; 2]]) -> Vec<Vec<String>> {
        let model = |name, slots| ModelInfo { slots, ..testing::model(name, ModelState::Ready) };
        let models = [model("wide", 4), model("narrow", 1)];
        let (mut saturation, mut now, mut busy) =
            (Saturation::default(), Instant::now(), [Duration::ZERO; 2]);
        let phase = |sessions: &[f64; 2]| {
            let mut last = Default::default();
            for _ in 0..10 {
                now += Duration::from_secs(2);
                busy = [0, 1].map(|at| busy[at] + Duration::from_secs_f64(2.0 * sessions[at]));
                let usage =
                    models.iter().zip(busy).map(|(ModelInfo { name, version, .. }, busy)| ModelUsage {
                        name: name.clone(),
                        version: *version,
                        busy,
                        calls: 0,
                        waited: Duration::ZERO,
                        refused: 0,
                    });
                last = Some(saturation.check(usage.collect(), (&models, 4), now));
            }
            let (Usage { used, total }, warnings) = last.unwrap();
            assert!((4.0 * used as f64 / total as f64 - sessions[0] - sessions[1]).abs() < 0.01);
            warnings.into_iter().map(|warning| warning.model.unwrap().to_string()).collect()
        };
        phases.iter().map(phase).collect()
    }

    #[test]
    fn a_model_is_named_from_four_fifths_of_its_own_or_all_sessions_on_and_does_not_flap() {
        let found = warnings(&[[3.0, 0.0], [3.0, 0.3], [3.0, 0.0], [2.0, 0.0], [0.0, 0.9], [0.0, 0.0]]);
        assert_eq!(found, [&[][..], &["wide"], &["wide"], &[], &["narrow"], &[]]);
    }
}
