//! The steps as a graph: their order, cycles, and what nothing uses.

use std::iter::successors;

use crate::{
    PipelineError,
    definition::{Pipeline, Rule, Source, Test},
};

/// Checks how the steps depend on each other, and puts them in order.
pub(crate) fn connect(mut pipeline: Pipeline) -> Result<Pipeline, PipelineError> {
    let all = 0..pipeline.steps.len();
    ordered(&pipeline, all.clone())?;
    // No step that an ending condition needs waits for one, so the waiting cannot close a cycle.
    let deciding = ordered(&pipeline, pipeline.end_conditions().flat_map(|when| when.rule.steps()))?;
    for (at, step) in pipeline.steps.iter_mut().enumerate() {
        step.can_be_ended = !deciding.is_empty() && !deciding.contains(&at);
    }
    pipeline.order = ordered(&pipeline, all)?;

    let conditions = pipeline.steps.iter().filter_map(|step| step.when.as_ref()).map(|when| &when.rule);
    conditions.chain(&pipeline.verdict.rules).try_for_each(|rule| check_per(&pipeline, rule))?;
    let check = if pipeline.takes_image() { check_for_images } else { check_for_tensors };
    check(&pipeline)?;
    Ok(pipeline)
}

/// These steps and all that they need, each after what it needs.
fn ordered(pipeline: &Pipeline, steps: impl Iterator<Item = usize>) -> Result<Vec<usize>, PipelineError> {
    let mut order = Vec::new();
    for step in steps {
        visit(pipeline, step, &mut Vec::new(), &mut order)?;
    }
    Ok(order)
}

fn visit(
    pipeline: &Pipeline,
    step: usize,
    path: &mut Vec<usize>,
    order: &mut Vec<usize>,
) -> Result<(), PipelineError> {
    if order.contains(&step) {
        return Ok(());
    }
    if let Some(start) = path.iter().position(|earlier| *earlier == step) {
        let names: Vec<_> =
            path[start..].iter().chain([&step]).map(|at| pipeline.steps[*at].name.as_str()).collect();
        let message = format!("the steps form a cycle, so none of them can start: {}", names.join(" needs "));
        return Err(PipelineError::new(pipeline.steps[step].line, message));
    }
    path.push(step);
    for needed in pipeline.needs(step) {
        visit(pipeline, needed, path, order)?;
    }
    path.pop();
    order.push(step);
    Ok(())
}

fn check_per(pipeline: &Pipeline, rule: &Rule) -> Result<(), PipelineError> {
    let Test::Count { per: Some(per), .. } = rule.test else { return Ok(()) };
    let step = &pipeline.steps[rule.step];
    let is_valid = if per == rule.step {
        step.model.is_some() && matches!(step.source, Source::Crop(_) | Source::Regions(_))
    } else {
        successors(step.parent(), |at| pipeline.steps[*at].parent()).any(|ancestor| ancestor == per)
    };
    if is_valid {
        return Ok(());
    }
    let (name, per) = (&step.name, &pipeline.steps[per].name);
    let message = format!("per = {per:?} is not what step {name:?} runs on: name a step that it crops");
    Err(PipelineError::new(rule.line, message))
}

fn check_for_images(pipeline: &Pipeline) -> Result<(), PipelineError> {
    let mut steps = pipeline.steps.iter();
    if let Some(output) = pipeline.outputs.first()
        && let Some(step) = steps.find(|step| !matches!(step.source, Source::Tensors(_)))
    {
        let message = format!(
            "[outputs] is for pipelines of tensors, but step {:?} works on an image: give it inputs, or \
             remove [outputs]",
            step.name
        );
        return Err(PipelineError::new(output.line, message));
    }
    // The results of a model are in the response, so only steps without one can be useless.
    let with_model = (0..pipeline.steps.len()).filter(|at| pipeline.steps[*at].model.is_some());
    let used = with_model.chain(pipeline.verdict.rules.iter().flat_map(Rule::steps));
    check_used(pipeline, used, "no step or rule uses it: name it in crop or in a rule, or remove it")?;
    if pipeline.models.is_empty() {
        return Err(PipelineError::new(pipeline.steps[0].line, "no step has a model: add model = \"NAME\""));
    }
    Ok(())
}

fn check_for_tensors(pipeline: &Pipeline) -> Result<(), PipelineError> {
    if let Some(line) = pipeline.verdict.line {
        let message =
            "[verdict] is for pipelines of images, but every step has inputs: return a tensor in [outputs]";
        return Err(PipelineError::new(line, message));
    }
    if pipeline.outputs.is_empty() {
        let message =
            "a pipeline of tensors returns nothing without [outputs]: add it, with NAME = \"STEP.OUTPUT\"";
        return Err(PipelineError::new(pipeline.steps[0].line, message));
    }
    let mut can_be_skipped = vec![false; pipeline.steps.len()];
    for &at in &pipeline.order {
        let step = &pipeline.steps[at];
        can_be_skipped[at] =
            step.when.is_some() || step.can_be_ended || step.sources().any(|source| can_be_skipped[source]);
    }
    for output in &pipeline.outputs {
        let reason = match output.sources.iter().position(|(step, _)| !can_be_skipped[*step]) {
            None => "is missing if its step is skipped: write a list that ends with a step that always runs",
            Some(at) if at + 1 < output.sources.len() => {
                "has a fallback after a step that always runs: remove it"
            }
            Some(_) => continue,
        };
        return Err(PipelineError::new(output.line, format!("the output {:?} {reason}", output.name)));
    }
    let used = pipeline.outputs.iter().flat_map(|output| &output.sources).map(|(step, _)| *step);
    check_used(pipeline, used, "no output needs it: name it in [outputs], or remove it")
}

fn check_used(
    pipeline: &Pipeline,
    used: impl Iterator<Item = usize>,
    message: &str,
) -> Result<(), PipelineError> {
    let used = ordered(pipeline, used)?;
    match pipeline.steps.iter().enumerate().find(|(at, _)| !used.contains(at)) {
        Some((_, step)) => Err(PipelineError::new(step.line, message).in_step(&step.name)),
        None => Ok(()),
    }
}
