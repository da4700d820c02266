//! Evaluates filters and rules in three-valued logic: what is unsure or missing can prove nothing.

use std::{collections::HashMap, iter::successors};

use lineside_wire::prediction::Label;

use crate::{
    NAMES_LISTED_MAX,
    bind::{Kind, Results},
    definition::{Count, Rule, Selector, Test},
    run::{Item, Run},
    tensors::elements,
};

/// In this order, "and" is the minimum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Truth {
    False,
    Unknown,
    True,
}

impl From<bool> for Truth {
    fn from(is_true: bool) -> Self {
        if is_true { Self::True } else { Self::False }
    }
}

/// Whether a result with these labels, best first, is one that a selector means.
pub(crate) fn matches(results: &Results, selector: &Selector, labels: &[Label]) -> Truth {
    let score_min = results.score_min_for(selector);
    let is_named = |label: &Label| {
        selector.labels.is_empty() || label.label.as_ref().is_some_and(|name| selector.labels.contains(name))
    };
    let reaches = |label: &Label| score_min.is_none_or(|min| min <= label.score);
    match results.kind {
        _ if selector.labels.is_empty() && score_min.is_none() => Truth::True,
        Kind::Boxes | Kind::Regions => labels.iter().any(|label| is_named(label) && reaches(label)).into(),
        // Without labels, `min_score` only says from where they apply. Dropping a crop would hide it from "all".
        Kind::IndependentLabels { .. } if selector.labels.is_empty() => Truth::True,
        Kind::IndependentLabels { cut_at, .. } => {
            let is_cut = labels.len() >= cut_at && labels.last().is_some_and(reaches);
            match labels.iter().any(|label| is_named(label) && reaches(label)) {
                false if is_cut => Truth::Unknown,
                is_listed => is_listed.into(),
            }
        }
        // A weak "good" does not show that the part is not bent.
        Kind::BestLabel | Kind::Anomaly | Kind::Embedding | Kind::Tensors => {
            labels.first().filter(|best| reaches(best)).map_or(Truth::Unknown, |best| is_named(best).into())
        }
    }
}

/// How many results match a selector.
#[derive(Clone, Copy, Default)]
struct Tally {
    total: usize,
    matching: usize,
    unsure: usize,
    /// Results that surely exist and surely do not match.
    other: usize,
}

impl Tally {
    fn add(&mut self, item: &Item, matches: Truth) {
        self.total += 1;
        match (item.is_sure, matches) {
            (true, Truth::True) => self.matching += 1,
            (true, Truth::False) => self.other += 1,
            (false, Truth::False) => {}
            (false, Truth::True) | (_, Truth::Unknown) => self.unsure += 1,
        }
    }

    fn truth(self, expected: Count, is_complete: bool) -> Truth {
        let possible = if is_complete { self.matching + self.unsure } else { usize::MAX };
        let (holds, fails) = match expected {
            Count::All => (
                is_complete && 0 < self.total && self.matching == self.total,
                0 < self.other || possible == 0,
            ),
            Count::Range(min, max) => {
                (min <= self.matching && possible <= max, possible < min || max < self.matching)
            }
        };
        if holds || fails { holds.into() } else { Truth::Unknown }
    }

    fn describe(self, selector: &Selector, expected: Count, is_complete: bool) -> String {
        let labels: Vec<_> = selector.labels.iter().take(NAMES_LISTED_MAX).map(String::as_str).collect();
        let parts = [
            Some(format!("found {}", self.matching)),
            (!labels.is_empty()).then(|| labels.join(" or ")),
            selector.score_min.map(|score| format!("with a score from {score}")),
            (self.unsure > 0).then(|| format!("and {} unsure", self.unsure)),
            (!is_complete).then(|| "in an incomplete list".to_owned()),
        ];
        let expected = match expected {
            Count::All if self.total == 0 => "at least 1".to_owned(),
            Count::All => format!("all {}", self.total),
            Count::Range(min, max) if min == max => min.to_string(),
            Count::Range(min, usize::MAX) => format!("at least {min}"),
            Count::Range(0, max) => format!("at most {max}"),
            Count::Range(min, max) => format!("{min} to {max}"),
        };
        format!("{}, expected {expected}", parts.into_iter().flatten().collect::<Vec<_>>().join(" "))
    }
}

impl Run {
    /// Evaluates a rule about a step that is done. Unless it is true, the text says what was found.
    pub(crate) fn evaluate(&self, rule: &Rule) -> (Truth, String) {
        let outcome = &self.outcomes[rule.step];
        match &rule.test {
            Test::Count { selector, expected, per: Some(per), .. } => {
                self.count_per(rule.step, *per, selector, *expected)
            }
            Test::Count { selector, expected, per: None, .. } => {
                let results = &self.plan.steps[rule.step].results;
                let mut tally = Tally::default();
                outcome
                    .items
                    .iter()
                    .for_each(|item| tally.add(item, matches(results, selector, &item.labels)));
                match tally.truth(*expected, outcome.is_complete) {
                    Truth::True => (Truth::True, String::new()),
                    truth => (truth, tally.describe(selector, *expected, outcome.is_complete)),
                }
            }
            Test::Output { name, range } => {
                let Some(tensor) = outcome.tensor(name).filter(|tensor| tensor.shape.elements() > 0) else {
                    return (Truth::False, format!("{name} is empty"));
                };
                let Some(element) = elements(tensor).find(|element| !element.is_within(*range)) else {
                    return (Truth::True, String::new());
                };
                let expected = match *range {
                    [min, max] if min == max => min.to_string(),
                    [min, max] if max == f64::MAX => format!("at least {min}"),
                    [min, max] if min == f64::MIN => format!("at most {max}"),
                    [min, max] => format!("{min} to {max}"),
                };
                let truth = if element.is_nan() { Truth::Unknown } else { Truth::False };
                (truth, format!("{name} is {element}, expected {expected}"))
            }
        }
    }

    /// Counts within each box of `per`, and describes the first that fails.
    fn count_per(&self, step: usize, per: usize, selector: &Selector, expected: Count) -> (Truth, String) {
        let (outcome, results) = (&self.outcomes[step], &self.plan.steps[step].results);
        let groups: Vec<_> = if per == step {
            outcome.targets.iter().map(|target| (target.node, target.is_sure)).collect()
        } else {
            self.outcomes[per].items.iter().map(|item| (item.node, item.is_sure)).collect()
        };
        let mut tallies: HashMap<_, _> = groups.iter().map(|(node, _)| (*node, Tally::default())).collect();
        for item in &outcome.items {
            let mut ancestors = successors(item.node, |node| self.nodes[*node].parent);
            let group = ancestors.find(|node| tallies.contains_key(&Some(*node)));
            tallies.entry(group).or_default().add(item, matches(results, selector, &item.labels));
        }
        // A box that was left out might fail.
        let mut worst = (if outcome.is_complete { Truth::True } else { Truth::Unknown }, None);
        for (node, is_sure) in groups {
            let truth = tallies[&node].truth(expected, outcome.is_complete);
            let truth = if is_sure { truth } else { truth.max(Truth::Unknown) };
            if truth < worst.0 {
                worst = (truth, Some(node));
            }
        }
        let (truth, Some(node)) = worst else { return (worst.0, "the list is incomplete".to_owned()) };
        let found = tallies[&node].describe(selector, expected, outcome.is_complete);
        let place = node.map(|node| format!("in the box {:?}, ", self.nodes[node].detection.corners));
        (truth, format!("{}{found}", place.unwrap_or_default()))
    }
}
