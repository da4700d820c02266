//! Rejects a pipeline whose verdict depends on a model with a guessed normalisation.

use std::collections::BTreeSet;

use lineside_node_repository::normalisation::{CHOICES, GUESSED, has_origin, has_verdict};
use lineside_wire::TaskInfo;

use crate::{
    Pipeline, PipelineError,
    definition::{Rule, Source},
};

impl Pipeline {
    /// Checks the steps that the verdict depends on. `tasks` has the image task of each of [`Self::models`].
    ///
    /// # Errors
    /// Nothing says how the model of such a step expects its pixels.
    pub fn check_normalisation(&self, tasks: &[Option<TaskInfo>]) -> Result<(), PipelineError> {
        let mut deciding: BTreeSet<_> = self.verdict.rules.iter().flat_map(Rule::steps).collect();
        for &at in self.order.iter().rev() {
            let step = &self.steps[at];
            let model = step.model.filter(|_| !matches!(step.source, Source::Tensors(_)));
            let task = model.and_then(|model| tasks.get(model)?.as_ref());
            if !deciding.contains(&at) && (step.ignores_verdict || !task.is_some_and(has_verdict)) {
                continue;
            }
            deciding.extend(self.needs(at));
            if let Some(model) = model.filter(|_| task.is_some_and(|task| has_origin(task, GUESSED))) {
                let model = &self.models[model];
                let message = format!(
                    "the verdict needs the normalisation that {} was trained with. Add it to that model's \
                     [predict]: {CHOICES}",
                    model.model
                );
                return Err(PipelineError::new(model.line, message).in_step(&step.name));
            }
        }
        Ok(())
    }
}
