//! Chooses the model whose job starts next. Pure.
//!
//! The highest priority goes first, then the model with the fewest running jobs, then the one that has waited longest.

use lineside_wire::CallPriority;

use std::collections::BTreeMap;

use crate::{UnixMs, Work, job::rank};

/// The maximum number of tracked models. Beyond it, those without waiting jobs are evicted.
const MODELS_MAX: usize = 4096;

/// How often a model may find no capacity while no job runs on its nodes, before live requests are assumed to be the
/// cause.
const MISSES_MAX: u32 = 3;

/// How long a model reserves no nodes after [`MISSES_MAX`] misses, since waiting for it would only leave sessions idle.
const OVERTAKEN_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Scheduler {
    starts: u64,
    models: BTreeMap<String, ModelState>,
}

#[derive(Clone, Copy, Debug, Default)]
struct ModelState {
    /// The sequence number of the model's latest start.
    last_start: u64,
    misses: u32,
    overtaken_until: UnixMs,
}

impl Scheduler {
    /// Returns the model that may start a job now. `waiting` has each model with its highest priority, and `running` the
    /// number of running jobs of each model that has any.
    pub(super) fn next<'a>(
        &mut self,
        waiting: &'a [(String, CallPriority)],
        running: &BTreeMap<&str, usize>,
        work: &dyn Work,
        now: UnixMs,
    ) -> Option<&'a str> {
        if self.models.len() > MODELS_MAX {
            self.models.retain(|known, _| waiting.iter().any(|(model, _)| model == known));
        }
        let mut order: Vec<_> = waiting.iter().collect();
        order.sort_by_key(|(model, priority)| {
            let last_start = self.models.get(model).map_or(0, |state| state.last_start);
            (
                priority.client.at_turn(self.starts as u32),
                rank(*priority),
                running.get(model.as_str()).copied(),
                last_start,
            )
        });
        let mut reserved = 0;
        for (model, _) in order {
            if work.room(model) > 0 {
                if reserved == 0 || reserved & work.nodes(model) == 0 {
                    return Some(model.as_str());
                }
            } else if waiting.len() > 1 && !running.contains_key(model.as_str()) {
                let in_use = running.keys().fold(0, |nodes, model| nodes | work.nodes(model));
                reserved |= self.reserve(model, work.nodes(model), in_use, now);
            }
        }
        None
    }

    /// Records that a job of a model has started.
    pub(super) fn started(&mut self, model: &str) {
        self.starts += 1;
        self.models.insert(model.to_owned(), ModelState { last_start: self.starts, ..ModelState::default() });
    }

    /// Returns the nodes to reserve for a model without capacity. A model that needs fewer free sessions, or has more
    /// nodes, would otherwise take each session before there are enough for this one.
    fn reserve(&mut self, model: &str, nodes: u64, in_use: u64, now: UnixMs) -> u64 {
        let state = self.models.entry(model.to_owned()).or_default();
        if (now..=now + OVERTAKEN_MS).contains(&state.overtaken_until) {
            return 0;
        }
        if nodes & in_use != 0 {
            return nodes;
        }
        state.misses += 1;
        if state.misses == MISSES_MAX {
            (state.misses, state.overtaken_until) = (0, now + OVERTAKEN_MS);
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;

    use super::*;
    use crate::{Job, Outcome, Request};

    const NOW: UnixMs = 1;

    /// Each model with its capacity and its nodes.
    struct Fixture(&'static [(&'static str, usize, u64)]);

    impl Work for Fixture {
        fn room(&self, model: &str) -> usize {
            self.0.iter().find(|row| row.0 == model).map_or(0, |row| row.1)
        }

        fn nodes(&self, model: &str) -> u64 {
            self.0.iter().find(|row| row.0 == model).map_or(0, |row| row.2)
        }

        fn run(&self, _: &Job, _: Request) -> BoxFuture<'static, Outcome> {
            Box::pin(std::future::pending())
        }
    }

    fn next(
        scheduler: &mut Scheduler,
        fixture: &Fixture,
        priorities: &[u8],
        running: &[&str],
    ) -> Option<String> {
        let waiting: Vec<_> = fixture
            .0
            .iter()
            .zip(priorities)
            .map(|(row, priority)| (row.0.to_owned(), (*priority).into()))
            .collect();
        let running = running.iter().map(|model| (*model, 1)).collect();
        let model = scheduler.next(&waiting, &running, fixture, NOW)?;
        scheduler.started(model);
        Some(model.to_owned())
    }

    #[test]
    fn models_take_turns_within_the_highest_priority() {
        let (mut scheduler, fixture) =
            (Scheduler::default(), Fixture(&[("a", 1, 1), ("b", 1, 1), ("c", 1, 1)]));
        let mut starts = |priorities: &[u8]| -> String {
            (0..4).filter_map(|_| next(&mut scheduler, &fixture, priorities, &[])).collect()
        };
        assert_eq!(starts(&[0, 0, 0]), "abca");
        assert_eq!(starts(&[0, 2, 2]), "bcbc");
        assert_eq!(starts(&[2, 0, 1]), "cccc");
    }

    #[test]
    fn a_model_without_room_holds_back_only_those_on_its_nodes() {
        let mut scheduler = Scheduler::default();
        let shared = Fixture(&[("a", 1, 0b11), ("b", 0, 0b01)]);
        assert_eq!(next(&mut scheduler, &shared, &[0, 0], &["a"]), None);
        let apart = Fixture(&[("a", 1, 0b10), ("b", 0, 0b01)]);
        assert_eq!(next(&mut scheduler, &apart, &[0, 0], &["a"]).as_deref(), Some("a"));
    }

    #[test]
    fn a_model_that_live_requests_keep_busy_holds_back_nobody() {
        let (mut scheduler, fixture) = (Scheduler::default(), Fixture(&[("a", 1, 0b11), ("b", 0, 0b01)]));
        for _ in 0..MISSES_MAX {
            assert_eq!(next(&mut scheduler, &fixture, &[0, 1], &[]).as_deref(), Some("a"));
        }
        assert_eq!(next(&mut scheduler, &fixture, &[0, 1], &["a"]).as_deref(), Some("a"));
    }
}
