//! The verdict over all steps. It passes only where there is no reason against it.

use std::iter::successors;

use crate::{
    bind::BoundStep,
    definition::{Selector, Source},
    rules::{Truth, matches},
    run::{Item, Run, State},
};

impl Run {
    /// Everything that keeps a finished run from passing, each with the name of its step.
    pub(crate) fn reasons(&self) -> Vec<String> {
        let pipeline = &self.plan.pipeline;
        let mut reasons = Vec::new();
        for &at in &pipeline.order {
            let outcome = &self.outcomes[at];
            let rules = || pipeline.verdict.rules.iter().filter(|rule| rule.step == at);
            let mut add =
                |reason: &str| reasons.push(format!("step {:?}: {reason}", pipeline.steps[at].name));
            outcome.omissions.iter().for_each(|omission| add(omission));
            match outcome.state {
                State::Done => {
                    if outcome.failed > 0 {
                        let (failed, total) = (outcome.failed, outcome.targets.len());
                        let part =
                            if total > 1 { format!(" on {failed} of {total} crops") } else { String::new() };
                        add(&format!("the model's own verdict failed{part}"));
                    }
                    // A rule finds its own unsure results, but the model's verdict knows nothing of `min_score`.
                    let BoundStep { results, has_verdict, .. } = &self.plan.steps[at];
                    let is_unsure =
                        |item: &&Item| matches(results, &Selector::default(), &item.labels) == Truth::Unknown;
                    let unsure = outcome.items.iter().filter(is_unsure).count();
                    if *has_verdict && unsure > 0 {
                        add(&format!("{unsure} of {} results are below min_score", outcome.targets.len()));
                    }
                    let evaluated =
                        rules().filter(|rule| !rule.always_holds()).map(|rule| self.evaluate(rule));
                    evaluated.filter(|(truth, _)| *truth != Truth::True).for_each(|(_, found)| add(&found));
                }
                State::Skipped { is_optional: true } => {}
                State::Skipped { is_optional: false } | State::Waiting | State::Running => {
                    if self.plan.steps[at].has_verdict || rules().any(|rule| !rule.always_holds()) {
                        add("it was skipped, but the verdict needs it");
                    }
                }
            }
        }
        // A count that has failed says it better.
        if reasons.is_empty() && self.plan.has_verdict() {
            reasons.extend(pipeline.order.iter().filter_map(|at| self.missing_crops(*at)));
        }
        reasons
    }

    /// The reason, if a step had nothing to crop and no rule allows that.
    fn missing_crops(&self, at: usize) -> Option<String> {
        let steps = &self.plan.pipeline.steps;
        let has_none = |at: usize| {
            let outcome = &self.outcomes[at];
            matches!(steps[at].source, Source::Crop(_))
                && outcome.state == State::Done
                && outcome.targets.is_empty()
        };
        // The first step without crops answers for those behind it.
        let is_first =
            has_none(at) && !successors(steps[at].parent(), |step| steps[*step].parent()).any(has_none);
        let reason = self.plan.no_crops(at).filter(|_| is_first && !self.plan.allows_none(at))?;
        Some(format!("step {:?}: it {reason}", steps[at].name))
    }
}
