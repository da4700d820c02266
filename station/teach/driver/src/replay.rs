//! What a member asks of its child process for a review or a heat map, and what it gets back.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use lineside_node::{DecodedImage, TaskError};
use lineside_records::{Record, RecordId, Verdict};
use lineside_wire::{Parameter, Parameters};
use serde::{Deserialize, Serialize};

use crate::{
    Error,
    runner::{Run, Runner},
    serving::{REPORT_JSON, read_report},
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Order {
    /// Gives a [`Replay`] for each pair.
    Compare { station: String, pairs: Vec<Pair> },
    /// Gives the prediction for a record's image, with its heat map.
    Heatmap { record: RecordId, setup: Setup },
}

/// One recipe on the line and in the draft. Thresholds are applied afterwards, so another one needs no second run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pair {
    /// Its number on the line and in the draft.
    pub numbers: [u16; 2],
    pub setups: [Setup; 2],
}

/// What scores an image.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Setup {
    pub model: String,
    pub version: Option<u64>,
    /// The folder and the id of a taught version that the cluster does not have.
    pub taught: Option<(PathBuf, String)>,
    pub region: Option<[u32; 4]>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Replay {
    pub parts: Vec<Replayed>,
    /// Records whose image taught either side.
    pub left_out: usize,
    /// Records whose image could not be fetched.
    pub skipped: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Replayed {
    pub id: RecordId,
    pub part: Option<String>,
    pub correction: Option<Verdict>,
    /// The line's and the draft's.
    pub runs: [Run; 2],
    /// From the trigger to the draft's result: the record's wait for its image, and the run.
    pub total_ms: Option<f64>,
}

impl Pair {
    /// Whether a record of the station shows this product.
    pub fn is_of(&self, record: &Record) -> bool {
        // A station without `recipes` may have got them since.
        record.recipe.unwrap_or(0) == self.numbers[0]
            || record.recipe.is_none() && record.model == self.setups[0].model
    }

    /// Runs a record's image through the runners of both sides.
    pub async fn replay(&self, [line, draft]: [&Runner; 2], record: &Record, image: &Bytes) -> Replayed {
        let before = self.setups[0].run(line, image).await;
        let is_same = self.setups[0] == self.setups[1];
        let after = if is_same { before.clone() } else { self.setups[1].run(draft, image).await };
        let wait_ms = record.durations.image_wait_ms.unwrap_or_default();
        Replayed {
            id: record.id.clone(),
            part: record.part.clone(),
            correction: record.correction.as_ref().map(|correction| correction.verdict),
            total_ms: after.run_us.map(|run_us| wait_ms + run_us as f64 / 1000.0),
            runs: [before, after],
        }
    }
}

impl Setup {
    async fn run(&self, runner: &Runner, image: &Bytes) -> Run {
        match as_inspected(image.clone(), self.region) {
            Ok(image) => runner.run(&image).await,
            Err(why) => Run::failed(why.to_string()),
        }
    }
}

/// What the model gets of an image: all of it, or its station's region.
pub fn as_inspected(image: Bytes, region: Option<[u32; 4]>) -> Result<Bytes, TaskError> {
    match region {
        Some(region) => DecodedImage::decode(image)?.region_file(region),
        None => Ok(image),
    }
}

/// The parameters of a prediction with a heat map.
pub fn with_heatmap() -> Parameters {
    [("heatmap".to_owned(), Parameter::Bool(true))].into()
}

/// The hashes of the images that taught the version in this folder.
pub fn taught_images(folder: &Path) -> Result<BTreeSet<String>, Error> {
    #[derive(Default, Deserialize)]
    struct Report {
        good: Vec<Image>,
        bad: Vec<Image>,
    }
    #[derive(Deserialize)]
    struct Image {
        sha256: String,
    }

    // The web UI pushes the report as a file of the model, not of its version.
    let file = Some(folder.join(REPORT_JSON)).filter(|file| file.exists());
    let file = file.unwrap_or_else(|| folder.with_file_name(REPORT_JSON));
    let Report { good, bad } = read_report::<Report>(&file)?.unwrap_or_default();
    Ok(good.into_iter().chain(bad).map(|image| image.sha256).collect())
}
