//! Starts a step: works out its crops or tensors, or does it at once if it has no model.

use lineside_wire::{Fault, FaultCode, Tensor, TensorSpec, prediction::Detection};

use super::{Item, Run, Target, label};
use crate::{
    Work,
    bind::{Kind, Plan},
    definition::{Source, Step, TensorRef},
    geometry::{self, Tiles},
    rules::{Truth, matches},
    tensors::{BOXES, EMBEDDING, SCORES, encode},
};

impl Run {
    /// The work for the step's model. `None` if the step is done.
    pub(super) fn start(&mut self, plan: &Plan, at: usize) -> Result<Option<Work>, Fault> {
        let (step, bound) = (&plan.pipeline.steps[at], &plan.steps[at]);
        self.outcomes[at].is_complete = step.parent().is_none_or(|parent| self.outcomes[parent].is_complete);
        match &step.source {
            Source::Image => {
                let whole = self.whole_image();
                self.outcomes[at].targets.push(whole);
            }
            Source::Crop(source) => self.crops(at, step, *source),
            Source::Regions(regions) => self.regions(plan, at, regions)?,
            Source::Tiles(tiles) => self.tiles(at, step, *tiles, bound.unfiltered.kind == Kind::Boxes),
            Source::Filter(source) => {
                for item in self.outcomes[*source].items.clone() {
                    let truth = matches(&bound.unfiltered, &step.filter, &item.labels);
                    self.outcomes[at].keep(item, truth);
                }
            }
            Source::Tensors(_) => {
                let inputs = bound.inputs.iter().map(|(spec, source)| self.input(at, spec, source));
                let inputs = inputs.collect::<Result<_, _>>()?;
                return Ok(Some(Work::Tensors { inputs, outputs: bound.outputs.clone() }));
            }
        }
        let regions: Vec<_> = self.outcomes[at].targets.iter().map(|target| target.region).collect();
        Ok((!regions.is_empty()).then_some(Work::Regions(regions)))
    }

    const fn whole_image(&self) -> Target {
        Target { region: [0, 0, self.image_size[0], self.image_size[1]], node: None, is_sure: true }
    }

    fn crops(&mut self, at: usize, step: &Step, source: usize) {
        let items = &self.outcomes[source].items;
        let target = |item: &Item| {
            let region =
                geometry::crop(self.nodes[item.node?].detection.corners, step.margin, self.image_size)?;
            Some(Target { region, node: item.node, is_sure: item.is_sure })
        };
        let mut targets: Vec<_> = items.iter().filter_map(target).collect();
        let (total, valid) = (items.len(), targets.len());
        targets.truncate(step.crops_max);
        let outcome = &mut self.outcomes[at];
        if valid < total {
            let count = total - valid;
            outcome.omit(format!("left out {count} of {total} boxes that have no area inside the image"));
        }
        if targets.len() < valid {
            outcome.omit(format!(
                "left out {} of {total} boxes: max_crops is {}",
                valid - targets.len(),
                step.crops_max
            ));
        }
        (outcome.left_out, outcome.targets) = (total - targets.len(), targets);
    }

    fn regions(&mut self, plan: &Plan, at: usize, regions: &[(String, [u32; 4])]) -> Result<(), Fault> {
        let (step, [width, height]) = (&plan.pipeline.steps[at], self.image_size);
        for (index, (name, region)) in regions.iter().enumerate() {
            // Not clipped: with another resolution, the region no longer shows what it was drawn for.
            if width < region[2] || height < region[3] {
                let message = format!(
                    "the region {name:?} {region:?} is not inside the image of {width} x {height} pixels: send \
                     images of the size that the regions were made for"
                );
                return Err(self.fault(at, FaultCode::InvalidParams, &message));
            }
            let detection = fixed_box(Some(name.clone()), index, *region);
            let labels = vec![label(&detection)];
            if step.model.is_some() {
                let node = Some(self.add_node(at, None, detection));
                self.outcomes[at].targets.push(Target { region: *region, node, is_sure: true });
            } else if matches(&plan.steps[at].unfiltered, &step.filter, &labels) == Truth::True {
                let node = Some(self.add_node(at, None, detection));
                self.outcomes[at].items.push(Item { node, labels, embedding: Vec::new(), is_sure: true });
            }
        }
        Ok(())
    }

    fn tiles(&mut self, at: usize, step: &Step, tiles: Tiles, is_detector: bool) {
        let (count, layout) = tiles.layout(self.image_size);
        let whole =
            (is_detector && count > 1 && tiles.whole_image != Some(false)).then(|| self.whole_image().region);
        let total = count.saturating_add(usize::from(whole.is_some()));
        for (index, region) in layout.chain(whole).take(step.crops_max).enumerate() {
            let node = (!is_detector).then(|| self.add_node(at, None, fixed_box(None, index, region)));
            self.outcomes[at].targets.push(Target { region, node, is_sure: true });
        }
        let outcome = &mut self.outcomes[at];
        outcome.left_out = total - outcome.targets.len();
        if outcome.left_out > 0 {
            outcome.omit(format!(
                "left out {} of {total} tiles: max_crops is {}",
                outcome.left_out, step.crops_max
            ));
        }
    }

    /// The tensor for an input of a step's model.
    fn input(&self, at: usize, spec: &TensorSpec, source: &TensorRef) -> Result<Tensor, Fault> {
        let passed = match source.step {
            Some(step) => self.outcomes[step].tensor(&source.name),
            None => self.inputs.iter().find(|tensor| tensor.name == source.name),
        };
        if let Some(tensor) = passed {
            return Ok(Tensor { name: spec.name.clone(), ..tensor.clone() });
        }
        let (dims, values) = match source.step {
            Some(step) => self.column(&self.outcomes[step].items, &source.name, spec),
            None => (vec![2], self.image_size.map(f64::from).to_vec()),
        };
        encode(spec, &dims, &values)
            .map_err(|error| self.fault(at, FaultCode::InferenceFailed, &error.to_string()))
    }

    /// One property of all results of a step, with its dimensions.
    fn column(&self, items: &[Item], name: &str, spec: &TensorSpec) -> (Vec<usize>, Vec<f64>) {
        let rows = items.len();
        let items = items.iter();
        match name {
            BOXES => {
                let corners =
                    items.filter_map(|item| item.node).flat_map(|node| self.nodes[node].detection.corners);
                (vec![rows, 4], corners.collect())
            }
            EMBEDDING => {
                let values: Vec<f64> =
                    items.flat_map(|item| &item.embedding).copied().map(f64::from).collect();
                // No rows must fit the model, too.
                let declared = spec.shape.get(1).and_then(|width| usize::try_from(*width).ok()).unwrap_or(0);
                (vec![rows, values.len().checked_div(rows).unwrap_or(declared)], values)
            }
            SCORES => {
                (vec![rows], items.map(|item| item.labels.first().map_or(0.0, |best| best.score)).collect())
            }
            _ => {
                let best =
                    |item: &Item| item.labels.first().filter(|_| item.is_sure).map(|best| best.index as f64);
                (vec![rows], items.map(|item| best(item).unwrap_or(-1.0)).collect())
            }
        }
    }
}

/// A region or a tile.
fn fixed_box(label: Option<String>, index: usize, corners: [u32; 4]) -> Detection {
    Detection { label, index, corners: corners.map(f64::from), ..Detection::default() }
}
