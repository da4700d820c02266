//! What the rules of a verdict say about an image in which a step has nothing to crop.
//!
//! "None is bent" holds for an empty tray. So no crop fails the part, unless a rule says that there may be none.

use std::iter::successors;

use lineside_wire::doubt::NO_OK;

use super::{Kind, Plan};
use crate::definition::{Count, Rule, Selector, Source, Test};

impl Plan {
    /// A warning for each step whose number of crops no rule states.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let is_unstated =
            |at: &usize| self.has_verdict() && !self.allows_none(*at) && !self.demands_some(*at);
        let reasons =
            (0..self.steps.len()).filter(is_unstated).filter_map(|at| Some((at, self.no_crops(at)?)));
        reasons
            .map(|(at, reason)| format!("{NO_OK} if step {:?} {reason}", self.pipeline.steps[at].name))
            .collect()
    }

    /// Why a part fails if this step has no crop. `None` if it does not crop.
    pub(crate) fn no_crops(&self, at: usize) -> Option<String> {
        let source = &self.pipeline.steps[self.cropped(at)?].name;
        Some(format!(
            "finds nothing to crop: add {{ step = {source:?}, min_count = 1 }} to require in [verdict], with the \
             number that a good part has, which may be 0"
        ))
    }

    /// Whether a rule says that this step may have no crop.
    pub(crate) fn allows_none(&self, at: usize) -> bool {
        self.pipeline.verdict.rules.iter().any(|rule| self.is_allowance(rule, at))
    }

    pub(super) fn is_allowance(&self, rule: &Rule, at: usize) -> bool {
        let (
            Test::Count { selector, expected: Count::Range(0, max), states_minimum: true, .. },
            Some(source),
        ) = (&rule.test, self.cropped(at))
        else {
            return false;
        };
        // A limit on what a detector finds in its crops is not about their number.
        let counts_crops =
            rule.step == at && (*max == usize::MAX || self.steps[at].results.kind != Kind::Boxes);
        let counts_boxes = self.filtered_from(source).any(|step| step == rule.step);
        let labels = &self.steps[source].results.labels;
        let names_all = selector.score_min.is_none() && labels.is_subset(&selector.labels);
        (counts_crops && selector.is_empty()) || (counts_boxes && (selector.is_empty() || names_all))
    }

    /// Whether this step has a crop in every image that passes the rules.
    fn demands_some(&self, at: usize) -> bool {
        let Some(source) = self.cropped(at) else { return false };
        let (steps, labels) = (&self.pipeline.steps, &self.steps[source].results.labels);
        let is_cropped = |step: usize, selector: &Selector| {
            let names_only_those = !selector.labels.is_empty() && selector.labels.is_subset(labels);
            successors(Some(step), |step| steps[*step].parent()).any(|step| step == source)
                || (names_only_those && self.filtered_from(source).any(|filtered| filtered == step))
        };
        let is_fixed = self.steps[source].results.kind == Kind::Regions;
        // It has a result for each crop of its own, whose number is that step's matter.
        let is_classifier = steps[source].model.is_some() && self.steps[source].results.kind != Kind::Boxes;
        is_fixed
            || (is_classifier && steps[source].filter.is_empty())
            || self.pipeline.verdict.rules.iter().any(|rule| match &rule.test {
                Test::Count { selector, expected: Count::All | Count::Range(1.., _), per, .. } => {
                    // Within each of its own crops, a rule holds if there are none.
                    let is_vacuous = per.is_some_and(|per| per == source || per == at);
                    !is_vacuous && is_cropped(rule.step, selector)
                }
                Test::Count { .. } | Test::Output { .. } => false,
            })
    }

    /// The step whose boxes this one crops.
    fn cropped(&self, at: usize) -> Option<usize> {
        if let Source::Crop(source) = self.pipeline.steps[at].source { Some(source) } else { None }
    }

    /// A step, and those whose results it filters.
    fn filtered_from(&self, step: usize) -> impl Iterator<Item = usize> {
        successors(Some(step), |step| match self.pipeline.steps[*step].source {
            Source::Filter(source) => Some(source),
            _ => None,
        })
    }
}
