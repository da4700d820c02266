//! Checks a pipeline against its models, and records what each step gives.

mod crops;
mod results;
mod tensors;

use std::sync::Arc;

use lineside_node_repository::Signature;
use lineside_wire::{
    Datatype, EffectiveSetting, ModelVersion, Task, TaskInfo, TaskOutput, TensorSpec,
    image_check::ImageLimits, task_kind, teaching::Framing,
};

pub(crate) use self::results::{ANOMALY_LABELS, Kind, Results};
use crate::{
    ModelFacts, PipelineError,
    definition::{Count, Pipeline, Rule, Source, TensorRef, Test},
};

/// A pipeline that fits certain versions of its models.
#[derive(Debug)]
pub struct Plan {
    pub(crate) pipeline: Pipeline,
    /// In the order of the pipeline's steps.
    pub(crate) steps: Vec<BoundStep>,
    signature: Arc<Signature>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BoundStep {
    pub(crate) version: Option<ModelVersion>,
    /// What its model or source gives, before its own filter.
    pub(crate) unfiltered: Results,
    pub(crate) results: Results,
    /// The word by which its model passes a crop, if it has a verdict.
    pub(crate) pass: Option<String>,
    /// Whether that verdict counts for the pipeline's.
    pub(crate) has_verdict: bool,
    /// What its model's image check demands of the pipeline's image.
    image_check: Option<ImageLimits>,
    /// Whether its verdict counts, and its model was taught without bad images.
    missed_defects_unknown: bool,
    /// What it assumes about the pipeline's image.
    framing: Option<Framing>,
    /// Of a step with `inputs`: the model's inputs with their sources, and the outputs that are needed.
    pub(crate) inputs: Vec<(TensorSpec, TensorRef)>,
    pub(crate) outputs: Vec<String>,
}

impl Pipeline {
    /// Checks the steps against their models. `facts` has one entry for each of [`Self::models`].
    ///
    /// # Errors
    /// A step or a rule needs something that its model does not take or give.
    pub fn bind(&self, facts: &[ModelFacts]) -> Result<Plan, PipelineError> {
        if facts.len() != self.models.len() {
            return Err(PipelineError::new(1, "not every step's model is loaded"));
        }
        let steps = vec![BoundStep::default(); self.steps.len()];
        let mut binder = Binder { pipeline: self, facts, steps, signature: Signature::default() };
        for &at in &self.order {
            binder.step(at).map_err(|error| error.in_step(&self.steps[at].name))?;
        }
        self.verdict.rules.iter().try_for_each(|rule| binder.rule(rule))?;
        self.outputs.iter().try_for_each(|output| binder.output(output))?;

        let Binder { steps, mut signature, .. } = binder;
        if self.takes_image() {
            let spec =
                |name: &str| TensorSpec { name: name.to_owned(), datatype: Datatype::Bytes, shape: vec![1] };
            signature = Signature { inputs: vec![spec(Task::IMAGE)], outputs: vec![spec(Task::PREDICTION)] };
        }
        let plan = Plan { pipeline: self.clone(), steps, signature: Arc::new(signature) };
        let conditions = self.steps.iter().filter_map(|step| Some(&step.when.as_ref()?.rule));
        let has_no_effect = |rule: &&Rule| !(0..self.steps.len()).any(|at| plan.is_allowance(rule, at));
        let mut suspects = self.verdict.rules.iter().filter(has_no_effect).chain(conditions);
        if let Some(rule) = suspects.find(|rule| rule.always_holds()) {
            let message = "this rule would always hold: min_count = 0 alone only says, in [verdict], that a step whose \
                           boxes are cropped may find none";
            return Err(PipelineError::new(rule.line, message));
        }
        match self.verdict.line {
            Some(line) if !plan.has_verdict() => Err(PipelineError::new(
                line,
                "[verdict] has no rule and no step's model has a verdict, so every image would pass: add require",
            )),
            _ => Ok(plan),
        }
    }
}

impl Plan {
    /// The pipeline's own inputs and outputs.
    #[must_use]
    pub const fn signature(&self) -> &Arc<Signature> {
        &self.signature
    }

    /// Whether it takes an image and gives a prediction, instead of tensors.
    #[must_use]
    pub fn takes_image(&self) -> bool {
        self.pipeline.takes_image()
    }

    /// Its task, if it takes an image.
    #[must_use]
    pub fn task_info(&self) -> Option<TaskInfo> {
        let Pipeline { models, verdict, .. } = &self.pipeline;
        let setting = |model: &crate::StepModel| EffectiveSetting {
            key: format!("steps.{}", model.step),
            value: format!("\"{}\"", model.model),
            origin: "model.toml".to_owned(),
        };
        let verdicts =
            if self.has_verdict() { vec![verdict.pass.clone(), verdict.fail.clone()] } else { Vec::new() };
        let image_check = self.steps.iter().filter_map(|step| step.image_check).reduce(ImageLimits::and);
        let missed_defects_unknown = self.steps.iter().any(|step| step.missed_defects_unknown);
        self.takes_image().then(|| TaskInfo {
            section: TaskInfo::PREDICT.to_owned(),
            kind: task_kind::PIPELINE.to_owned(),
            settings: models.iter().map(setting).collect(),
            output: Some(TaskOutput {
                verdicts,
                image_check,
                missed_defects_unknown,
                framing: self
                    .steps
                    .iter()
                    .filter_map(|step| step.framing)
                    .max_by_key(|framing| framing.has_region),
                ..TaskOutput::default()
            }),
            ..TaskInfo::default()
        })
    }

    pub(crate) fn has_verdict(&self) -> bool {
        !self.pipeline.verdict.rules.iter().all(Rule::always_holds)
            || self.steps.iter().any(|step| step.has_verdict)
    }
}

/// A plan in the making. A step is bound after those that it needs.
struct Binder<'a> {
    pipeline: &'a Pipeline,
    facts: &'a [ModelFacts],
    steps: Vec<BoundStep>,
    signature: Signature,
}

impl<'a> Binder<'a> {
    fn facts(&self, step: usize) -> Option<&'a ModelFacts> {
        self.facts.get(self.pipeline.steps[step].model?)
    }

    fn step(&mut self, at: usize) -> Result<(), PipelineError> {
        let step = &self.pipeline.steps[at];
        if let Some(when) = &step.when {
            self.rule(&when.rule)?;
        }
        self.steps[at].version = self.facts(at).map(|facts| facts.version);
        if let Source::Regions(_) = step.source {
            self.steps[at].framing = Some(Framing { has_region: true, station_region: None });
        }
        let unfiltered = match (&step.source, step.model) {
            (Source::Tensors(inputs), Some(model)) => return self.inputs(at, model, inputs),
            (Source::Filter(source), _) => self.results(*source, step.source_line)?.clone(),
            (Source::Regions(regions), None) => Results::of_regions(regions),
            (_, Some(model)) => self.image_model(at, model)?,
            (_, None) => return Err(PipelineError::new(step.line, "model is missing")),
        };
        // A filter on the step that crops is easily taken for one of the boxes that it crops.
        let hint = |mut error: PipelineError| {
            if let Source::Crop(source) = step.source
                && step.filter.labels.iter().any(|label| self.steps[source].results.labels.contains(label))
            {
                let source = &self.pipeline.steps[source].name;
                error.message +=
                    &format!(" (to crop only some boxes, set labels on step {source:?} or on a filter)");
            }
            error
        };
        let results = unfiltered.filtered(&step.filter).map_err(hint)?;
        (self.steps[at].unfiltered, self.steps[at].results) = (unfiltered, results);
        Ok(())
    }

    fn image_model(&mut self, at: usize, model: usize) -> Result<Results, PipelineError> {
        let (step, facts) = (&self.pipeline.steps[at], &self.facts[model]);
        let model = &self.pipeline.models[model];
        let Some(mut results) = Results::of_model(facts) else {
            let inputs: Vec<_> = facts.signature.inputs.iter().map(|spec| spec.name.as_str()).collect();
            let message = format!(
                "{} takes no images: add [predict] to its settings, or map its inputs ({}) with inputs = {{ … }}",
                model.model,
                inputs.join(", ")
            );
            return Err(PipelineError::new(model.line, message));
        };
        results.has_boxes |= !matches!(step.source, Source::Image);
        match step.source {
            Source::Crop(source) => self.check_boxes(source, step.source_line)?,
            Source::Tiles(tiles) if results.kind != Kind::Boxes && tiles.whole_image == Some(true) => {
                let message = format!("whole_image needs a detector, which {} is not", model.model);
                return Err(PipelineError::new(step.source_line, message));
            }
            _ => {}
        }
        let pass = facts.task.as_ref().and_then(|task| task.output.as_ref()?.verdicts.first());
        self.steps[at].has_verdict = pass.is_some() && !step.ignores_verdict;
        self.steps[at].pass = pass.cloned();
        let output = facts.task.as_ref().and_then(|task| task.output.as_ref());
        self.steps[at].missed_defects_unknown =
            !step.ignores_verdict && output.is_some_and(|output| output.missed_defects_unknown);
        if let Source::Image = step.source {
            self.steps[at].framing = output.and_then(|output| output.framing);
        }
        let limits = output.and_then(|output| output.image_check);
        let of_crops = ImageLimits { checks_crops: true, ..ImageLimits::default() };
        self.steps[at].image_check =
            limits.map(|limits| if matches!(step.source, Source::Image) { limits } else { of_crops });
        Ok(results)
    }

    /// What an image step gives.
    fn results(&self, step: usize, line: usize) -> Result<&Results, PipelineError> {
        let results = &self.steps[step].results;
        if results.kind == Kind::Tensors {
            let name = &self.pipeline.steps[step].name;
            let message =
                format!("step {name:?} gives tensors, not boxes or labels: only inputs and output read them");
            return Err(PipelineError::new(line, message));
        }
        Ok(results)
    }

    fn check_boxes(&self, step: usize, line: usize) -> Result<(), PipelineError> {
        if self.results(step, line)?.has_boxes {
            return Ok(());
        }
        let name = &self.pipeline.steps[step].name;
        let message =
            format!("step {name:?} has no boxes: name a step with a detector, regions, tiles or crop");
        Err(PipelineError::new(line, message))
    }

    fn rule(&mut self, rule: &Rule) -> Result<(), PipelineError> {
        let name = &self.pipeline.steps[rule.step].name;
        let message = match &rule.test {
            Test::Count { selector, expected, .. } => {
                let results = self.results(rule.step, rule.line)?;
                let about = |error: PipelineError| PipelineError {
                    message: format!("the rule about step {name:?}: {}", error.message),
                    ..error
                };
                results.filtered(selector).map_err(about)?;
                if !matches!(expected, Count::All) || !results.all_match(selector) {
                    return Ok(());
                }
                format!(
                    "count = \"all\" tests nothing, since all that step {name:?} keeps matches: use min_count"
                )
            }
            Test::Output { name: output, .. } => match self.tensor(rule.step, output, rule.line)?.datatype {
                Datatype::Bytes => {
                    format!("the output {output:?} of step {name:?} is BYTES: a rule needs numbers")
                }
                _ => return Ok(()),
            },
        };
        Err(PipelineError::new(rule.line, message))
    }
}
