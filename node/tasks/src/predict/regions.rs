//! A model's predictions for regions of one image: the crops and tiles of a pipeline.
//!
//! ```text
//!   regions ─> a group at a time: resize, on idle cores ─> batches ─> sessions, side by side ─> JSON for each region
//! ```
//!
//! Only one group's tensors are in memory, and the deadline is checked for each group.

use std::{any::Any, sync::Arc};

use lineside_node_repository::LoadError;
use lineside_node_runtime::backend::RunError;
use lineside_wire::{Limits, Tensor, doubt::Doubts, image_check::ImageReport, prediction::Prediction};

use super::{
    DecodedImage, Options, Output, Predictor,
    geometry::Placement,
    numbers, predictions,
    resample::{bytes_read, threads_for},
};
use crate::{
    context::TaskContext,
    error::TaskError,
    kind::{Handler, TaskRequest},
};

/// Most bytes that the resizes of a group read and write, unless one region has more: 50 crops for an ImageNet
/// classifier, or four tiles for YOLO. It bounds the memory of inputs, and the time between checks of the deadline.
const GROUP_BYTES_MAX: f64 = 64e6;

/// Most batches of a group for each core. It bounds the memory of outputs; with fewer, cores wait for the last batch.
const BATCHES_PER_CORE: usize = 4;

/// Left, top, right and bottom, in pixels.
type Region = [u32; 4];

/// Regions that lie inside their image and are not empty.
pub(crate) struct Regions {
    image: Arc<DecodedImage>,
    regions: Vec<Region>,
    /// Most rows of one run; at least 1.
    batch_size: usize,
}

/// A region as the model's inputs.
struct Crop {
    inputs: Vec<Tensor>,
    placement: Placement,
    checked: Option<ImageReport>,
}

impl Regions {
    /// # Errors
    /// A region is empty, or leaves the image.
    pub(crate) fn new(
        image: Arc<DecodedImage>,
        regions: Vec<Region>,
        batch_size: u64,
    ) -> Result<Self, LoadError> {
        let [width, height] = image.size();
        let fits = |[left, top, right, bottom]: Region| {
            left < right && right <= width && top < bottom && bottom <= height
        };
        match regions.iter().find(|region| !fits(**region)) {
            Some(region) => Err(LoadError::Settings(format!(
                "the region {region:?} is empty, or leaves the image of {width} x {height} pixels"
            ))),
            None => Ok(Self { image, regions, batch_size: usize::try_from(batch_size).unwrap_or(1).max(1) }),
        }
    }

    /// Returns the work of predicting each region, or `None` if `handler` is not that of an image task.
    pub(crate) fn into_request(self, handler: Arc<dyn Handler>) -> Option<TaskRequest> {
        let handler: Arc<dyn Any + Send + Sync> = handler;
        let predictor = handler.downcast::<Predictor>().ok()?;
        Some(TaskRequest(Box::new(move |turn| predictor.run_regions(&self, turn))))
    }
}

impl Predictor {
    fn run_regions(&self, all: &Regions, turn: &mut TaskContext<'_>) -> Result<Vec<Tensor>, TaskError> {
        for [left, top, right, bottom] in &all.regions {
            self.taught.check_view([right - left, bottom - top])?;
        }
        let (image, mut warnings) = turn.prepare(|| self.frame(&all.image, true))?;
        let mut batch_size =
            if self.input.has_rows && turn.has_independent_rows { all.batch_size } else { 1 };
        let mut documents = Vec::with_capacity(all.regions.len());
        let (mut bytes, max) = (0, Limits::default().payload_bytes_max);
        while documents.len() < all.regions.len() {
            turn.still_wanted()?;
            let threads = turn.threads();
            let batches = if threads > 1 { BATCHES_PER_CORE * threads } else { 1 };
            let (group, work) =
                self.next_group(&all.regions[documents.len()..], batches.saturating_mul(batch_size));
            let threads = threads_for(work, threads);
            let crops = turn.prepare(|| self.crops(&image, group, threads))?;
            let Some(outputs) = self.run_crops(&crops, batch_size, turn)? else {
                // The measurement at load saw other inputs. Alone, each crop gets what it would get as a file.
                batch_size = 1;
                continue;
            };
            for ((region, crop), outputs) in group.iter().zip(&crops).zip(&outputs) {
                // The pipeline decides what they mean, since another step may fail the part. The warnings are about the
                // whole image, so only the first region has them.
                let doubts = Doubts { image_check: crop.checked, warnings: std::mem::take(&mut warnings) };
                let document = turn
                    .finish(|| {
                        let prediction = self.decode(outputs, &crop.placement, Options::default());
                        prediction.map(|prediction| Prediction { doubts, ..prediction }.to_json())
                    })
                    .map_err(|reason| TaskError::Outputs(format!("for the region {region:?}, {reason}")))?;
                bytes += (size_of::<u32>() + document.len()) as u64;
                if u64::from(max) < bytes {
                    return Err(RunError::TooLarge { bytes, max }.into());
                }
                documents.push(document);
            }
        }
        Ok(vec![predictions(&documents)?])
    }

    /// The first of these regions, at least one, and the bytes that their resizes read and write.
    fn next_group<'a>(&self, regions: &'a [Region], count_max: usize) -> (&'a [Region], f64) {
        let elements = &self.input.elements;
        let channels = elements.channels.count();
        let pixel_bytes = (channels * elements.datatype.width().unwrap_or(1)) as f64;
        let mut sum = 0.0;
        for (count, [left, top, right, bottom]) in regions.iter().enumerate() {
            let placement = self.input.geometry.place([right - left, bottom - top]);
            let [width, height] = placement.input().map(f64::from);
            let bytes = bytes_read(&placement, self.input.filter, channels) + width * height * pixel_bytes;
            if count > 0 && (count == count_max || GROUP_BYTES_MAX < sum + bytes) {
                return (&regions[..count], sum);
            }
            sum += bytes;
        }
        (regions, sum)
    }

    /// Resizes regions side by side. With fewer regions than threads, each is split over the rest.
    fn crops(
        &self,
        image: &DecodedImage,
        regions: &[Region],
        threads: usize,
    ) -> Result<Vec<Crop>, TaskError> {
        let each = (threads / regions.len()).max(1);
        let crops = crate::parallel::map(regions, threads, |region| {
            let raster = image.crop(*region, self.input.is_gray());
            let checked = self.image_check.as_ref().map(|check| check.check(&raster));
            self.input.tensors(&raster, each).map(|(inputs, placement)| Crop { inputs, placement, checked })
        });
        crops.into_iter().collect()
    }

    /// The outputs for each crop. `None` where a batch of several failed, or its outputs have no row for each.
    fn run_crops(
        &self,
        crops: &[Crop],
        batch_size: usize,
        turn: &mut TaskContext<'_>,
    ) -> Result<Option<Vec<Vec<Output>>>, TaskError> {
        // Padding to a common size would change the results.
        let same_size = crops.chunk_by(|one, next| one.placement.input() == next.placement.input());
        let batches: Vec<&[Crop]> = same_size.flat_map(|crops| crops.chunks(batch_size)).collect();
        let inputs = turn.prepare(|| batches.iter().copied().map(stacked).collect::<Result<Vec<_>, _>>())?;
        let rows: Vec<u64> = batches.iter().map(|batch| batch.len() as u64).collect();
        let is_batched = batches.len() < crops.len();
        let outputs = match turn.run_each(&inputs, &self.outputs, &rows) {
            Err(TaskError::Run(
                RunError::Failed(_)
                | RunError::TooLarge { .. }
                | RunError::OverBudget { .. }
                | RunError::Contended,
            )) if is_batched => {
                return Ok(None);
            }
            outputs => outputs?,
        };
        turn.finish(|| {
            let mut each = Vec::with_capacity(crops.len());
            for (outputs, batch) in outputs.into_iter().zip(&batches) {
                let Some(rows) = unstacked(numbers(&outputs)?, batch.len()) else { return Ok(None) };
                each.extend(rows);
            }
            Ok(Some(each))
        })
    }
}

/// The inputs of one or more crops of one size, as the rows of one run.
fn stacked(crops: &[Crop]) -> Result<Vec<Tensor>, RunError> {
    if let [crop] = crops {
        return Ok(crop.inputs.clone());
    }
    let stack = |(at, first): (usize, &Tensor)| {
        let mut dims = first.shape.dims().to_vec();
        dims[0] = crops.len() as u64;
        let rows: Vec<&[u8]> = crops.iter().map(|crop| &crop.inputs[at].bytes[..]).collect();
        Tensor::new(first.name.clone(), first.datatype, dims, rows.concat().into()).map_err(RunError::from)
    };
    crops[0].inputs.iter().enumerate().map(stack).collect()
}

/// The outputs of each row, as a run of that row alone gives them. `None` where an output has no such rows.
fn unstacked(outputs: Vec<Output>, rows: usize) -> Option<Vec<Vec<Output>>> {
    if rows == 1 {
        return Some(vec![outputs]);
    }
    let of_row = |row: usize, Output { values, dims }: &Output| {
        let (_, inner) = dims.split_first().filter(|(first, _)| **first == rows as u64)?;
        let length = values.len() / rows;
        Some(Output { values: values[row * length..][..length].to_vec(), dims: [&[1][..], inner].concat() })
    };
    (0..rows).map(|row| outputs.iter().map(|output| of_row(row, output)).collect()).collect()
}

#[cfg(test)]
mod tests;
