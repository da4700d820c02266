//! A pipeline as its file describes it. Steps are named by their position in the file.

use std::collections::BTreeSet;

use crate::{PipelineError, StepModel, geometry::Tiles, graph, parse};

/// A pipeline's file, checked as far as that is possible without its models.
#[derive(Clone, Debug)]
pub struct Pipeline {
    pub(crate) steps: Vec<Step>,
    /// Every step comes after those that it needs.
    pub(crate) order: Vec<usize>,
    pub(crate) models: Vec<StepModel>,
    pub(crate) verdict: VerdictRules,
    pub(crate) outputs: Vec<Output>,
}

impl Pipeline {
    /// Reads `steps`, `verdict` and `outputs` of a settings file. Other top-level keys are the caller's.
    ///
    /// # Errors
    /// A key is unknown or invalid, or the steps do not form a pipeline.
    pub fn parse(text: &str) -> Result<Self, PipelineError> {
        graph::connect(parse::read(text)?)
    }

    /// The model of each step that has one, in the file's order.
    #[must_use]
    pub fn models(&self) -> &[StepModel] {
        &self.models
    }

    pub(crate) fn takes_image(&self) -> bool {
        self.steps.iter().any(|step| !matches!(step.source, Source::Tensors(_)))
    }

    /// The conditions with `otherwise = "end"`.
    pub(crate) fn end_conditions(&self) -> impl Iterator<Item = &Condition> {
        self.steps.iter().filter_map(|step| step.when.as_ref()).filter(|when| when.ends)
    }

    /// The steps that must have finished or been skipped before this one starts.
    pub(crate) fn needs(&self, step: usize) -> impl Iterator<Item = usize> {
        let step = &self.steps[step];
        let ends = step.can_be_ended.then(|| self.end_conditions()).into_iter().flatten();
        step.sources().chain(step.when.iter().chain(ends).flat_map(|when| when.rule.steps()))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) name: String,
    pub(crate) line: usize,
    /// An index into [`Pipeline::models`].
    pub(crate) model: Option<usize>,
    pub(crate) source: Source,
    pub(crate) source_line: usize,
    pub(crate) margin: f64,
    pub(crate) crops_max: usize,
    pub(crate) filter: Selector,
    pub(crate) when: Option<Condition>,
    pub(crate) ignores_verdict: bool,
    /// Whether it waits for every condition that can end the pipeline.
    pub(crate) can_be_ended: bool,
}

impl Step {
    /// The step whose results it crops or filters.
    pub(crate) const fn parent(&self) -> Option<usize> {
        match self.source {
            Source::Crop(step) | Source::Filter(step) => Some(step),
            Source::Image | Source::Regions(_) | Source::Tiles(_) | Source::Tensors(_) => None,
        }
    }

    /// The steps whose results it works on.
    pub(crate) fn sources(&self) -> impl Iterator<Item = usize> {
        let inputs = if let Source::Tensors(inputs) = &self.source { &inputs[..] } else { &[] };
        self.parent().into_iter().chain(inputs.iter().filter_map(|(_, source)| source.step))
    }
}

/// What a step works on.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Image,
    Crop(usize),
    Regions(Vec<(String, [u32; 4])>),
    Tiles(Tiles),
    Filter(usize),
    /// By the name of the model's input.
    Tensors(Vec<(String, TensorRef)>),
}

/// `STEP.NAME`, or `input.NAME` without a step.
#[derive(Clone, Debug)]
pub(crate) struct TensorRef {
    pub(crate) step: Option<usize>,
    pub(crate) name: String,
    pub(crate) line: usize,
}

/// A key of `[outputs]`.
#[derive(Clone, Debug)]
pub(crate) struct Output {
    pub(crate) name: String,
    pub(crate) line: usize,
    /// Steps and their outputs, at least one. The first that ran counts.
    pub(crate) sources: Vec<(usize, String)>,
}

/// `labels` and `min_score`, of a step or a rule.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selector {
    /// Empty is any label.
    pub(crate) labels: BTreeSet<String>,
    pub(crate) labels_line: usize,
    pub(crate) score_min: Option<f64>,
    pub(crate) score_line: usize,
}

impl Selector {
    pub(crate) fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.score_min.is_none()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Condition {
    pub(crate) rule: Rule,
    pub(crate) ends: bool,
    pub(crate) is_optional: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Rule {
    pub(crate) step: usize,
    pub(crate) line: usize,
    pub(crate) test: Test,
}

impl Rule {
    pub(crate) const fn always_holds(&self) -> bool {
        matches!(self.test, Test::Count { expected: Count::Range(0, usize::MAX), .. })
    }

    /// The steps that it reads.
    pub(crate) fn steps(&self) -> impl Iterator<Item = usize> {
        let per = if let Test::Count { per, .. } = self.test { per } else { None };
        [self.step].into_iter().chain(per)
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Test {
    Count {
        selector: Selector,
        expected: Count,
        /// Whether the lower end is written, and not the default of 0.
        states_minimum: bool,
        per: Option<usize>,
    },
    Output {
        name: String,
        range: [f64; 2],
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Count {
    All,
    /// Both ends count. `usize::MAX` is no upper end.
    Range(usize, usize),
}

#[derive(Clone, Debug)]
pub(crate) struct VerdictRules {
    /// `None` where the file has no such section.
    pub(crate) line: Option<usize>,
    pub(crate) rules: Vec<Rule>,
    pub(crate) pass: String,
    pub(crate) fail: String,
}
