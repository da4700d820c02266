//! Connects tensors: the inputs of steps, and the pipeline's own inputs and outputs.

use lineside_wire::{Datatype, TensorSpec};

use super::{Binder, Kind};
use crate::{
    PipelineError,
    definition::{Output, TensorRef},
    tensors::{BOXES, EMBEDDING, LABELS, SCORES, SIZE, shapes_fit},
    unknown,
};

impl Binder<'_> {
    /// Binds a step with `inputs`.
    pub(super) fn inputs(
        &mut self,
        at: usize,
        model: usize,
        inputs: &[(String, TensorRef)],
    ) -> Result<(), PipelineError> {
        let (pipeline, facts) = (self.pipeline, self.facts);
        let (signature, model) = (&facts[model].signature, &pipeline.models[model].model);
        let known = || signature.inputs.iter().map(|spec| spec.name.as_str());
        if let Some((name, source)) = inputs.iter().find(|(name, _)| known().all(|known| known != name)) {
            return Err(PipelineError::new(
                source.line,
                format!("in {model}, {}", unknown("input", name, known())),
            ));
        }
        for spec in &signature.inputs {
            let Some((_, source)) = inputs.iter().find(|(name, _)| *name == spec.name) else {
                let message = format!(
                    "the input {:?} of {model} ({}) is not mapped: add it to inputs",
                    spec.name,
                    describe(spec)
                );
                return Err(PipelineError::new(pipeline.steps[at].source_line, message));
            };
            let given = self.source(source, spec)?;
            if !fits(&given, spec) {
                let step = source.step.map_or("input", |step| &pipeline.steps[step].name);
                let message = format!(
                    "the input {:?} of {model} is {}, but {step}.{} is {}",
                    spec.name,
                    describe(spec),
                    source.name,
                    describe(&given)
                );
                return Err(PipelineError::new(source.line, message));
            }
            self.steps[at].inputs.push((spec.clone(), source.clone()));
        }
        if pipeline.takes_image() {
            // The response lists them all.
            self.steps[at].outputs = signature.outputs.iter().map(|spec| spec.name.clone()).collect();
        }
        Ok(())
    }

    /// Adds a key of `[outputs]` to the signature.
    pub(super) fn output(&mut self, output: &Output) -> Result<(), PipelineError> {
        let mut common: Option<TensorSpec> = None;
        for (step, name) in &output.sources {
            let spec = self.tensor(*step, name, output.line)?;
            let common =
                common.get_or_insert_with(|| TensorSpec { name: output.name.clone(), ..spec.clone() });
            if common.datatype != spec.datatype || common.shape.len() != spec.shape.len() {
                let (first, second) = (describe(common), describe(&spec));
                let message =
                    format!("the output {:?} would be {first} or {second}: they must agree", output.name);
                return Err(PipelineError::new(output.line, message));
            }
            for (dim, other) in common.shape.iter_mut().zip(spec.shape) {
                *dim = if *dim == other { other } else { -1 };
            }
        }
        self.signature.outputs.extend(common);
        Ok(())
    }

    /// An output of a step with `inputs`, which is thereby needed.
    pub(super) fn tensor(
        &mut self,
        step: usize,
        name: &str,
        line: usize,
    ) -> Result<TensorSpec, PipelineError> {
        let step_name = &self.pipeline.steps[step].name;
        let Some(facts) = self.facts(step).filter(|_| self.steps[step].results.kind == Kind::Tensors) else {
            let message =
                format!("output needs a step with inputs, but {step_name:?} works on an image: use count");
            return Err(PipelineError::new(line, message));
        };
        let specs = &facts.signature.outputs;
        let Some(spec) = specs.iter().find(|spec| spec.name == name) else {
            let message = unknown("output", name, specs.iter().map(|spec| spec.name.as_str()));
            return Err(PipelineError::new(line, format!("in step {step_name:?}, {message}")));
        };
        if !self.steps[step].outputs.contains(&spec.name) {
            self.steps[step].outputs.push(spec.name.clone());
        }
        Ok(spec.clone())
    }

    /// What a source gives to an input that wants this.
    fn source(&mut self, source: &TensorRef, wanted: &TensorSpec) -> Result<TensorSpec, PipelineError> {
        let integer = if wanted.datatype == Datatype::Int64 { Datatype::Int64 } else { Datatype::Int32 };
        let spec = |name: &str, datatype, shape: &[i64]| TensorSpec {
            name: name.to_owned(),
            datatype,
            shape: shape.to_vec(),
        };
        let (owner, offered) = match source.step {
            None if !self.pipeline.takes_image() => return Ok(self.pipeline_input(&source.name, wanted)),
            None => ("the input of a pipeline for images".to_owned(), vec![spec(SIZE, integer, &[2])]),
            Some(step) if self.steps[step].results.kind == Kind::Tensors => {
                return self.tensor(step, &source.name, source.line);
            }
            Some(step) => {
                let results = &self.steps[step].results;
                let mut offered = match results.kind {
                    Kind::Embedding => vec![spec(EMBEDDING, Datatype::Fp32, &[-1, -1])],
                    _ => vec![spec(SCORES, Datatype::Fp32, &[-1]), spec(LABELS, integer, &[-1])],
                };
                offered.extend(results.has_boxes.then(|| spec(BOXES, Datatype::Fp32, &[-1, 4])));
                (format!("step {:?}", self.pipeline.steps[step].name), offered)
            }
        };
        offered.iter().find(|spec| spec.name == source.name).cloned().ok_or_else(|| {
            let message = unknown("tensor", &source.name, offered.iter().map(|spec| spec.name.as_str()));
            PipelineError::new(source.line, format!("in {owner}, {message}"))
        })
    }

    /// An input of the pipeline has the type of its first reader, and the dimensions that any reader fixes.
    fn pipeline_input(&mut self, name: &str, wanted: &TensorSpec) -> TensorSpec {
        let Some(known) = self.signature.inputs.iter_mut().find(|spec| spec.name == name) else {
            self.signature.inputs.push(TensorSpec { name: name.to_owned(), ..wanted.clone() });
            return wanted.clone();
        };
        if fits(known, wanted) {
            known.shape.resize(known.shape.len().max(wanted.shape.len()), -1);
            known.shape.iter_mut().zip(&wanted.shape).for_each(|(dim, other)| *dim = (*dim).max(*other));
        }
        known.clone()
    }
}

fn fits(given: &TensorSpec, wanted: &TensorSpec) -> bool {
    given.datatype == wanted.datatype && (given.shape.is_empty() || shapes_fit(&given.shape, &wanted.shape))
}

fn describe(spec: &TensorSpec) -> String {
    format!("{} {:?}", spec.datatype, spec.shape)
}
