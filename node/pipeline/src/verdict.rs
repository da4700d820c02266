//! The verdict over all steps. It passes only where there is no reason against it.

use crate::{
    bind::BoundStep,
    definition::Selector,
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
                    let evaluated = rules().map(|rule| self.evaluate(rule));
                    evaluated.filter(|(truth, _)| *truth != Truth::True).for_each(|(_, found)| add(&found));
                }
                State::Skipped { is_optional: true } => {}
                State::Skipped { is_optional: false } | State::Waiting | State::Running => {
                    if self.plan.steps[at].has_verdict || rules().next().is_some() {
                        add("it was skipped, but the verdict needs it");
                    }
                }
            }
        }
        reasons
    }
}
