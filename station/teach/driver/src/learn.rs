//! Runs the method's graphs over the images, with the code that serves them later.
//!
//! Features wait in a file between the steps, so memory does not grow with the number of images.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Write as _,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use lineside_node::{DecodedImage, OfflineSession, Sha256, TaskError};
use lineside_teach::{
    Backbone, Contrast, Example, Examples, Label, Layout, Lesson, MatcherInputs, Measurements, Plan, Region,
    Runner, graphs, typical_size,
};
use lineside_wire::{Datatype, Tensor, display::printable, image_check::Measures};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    Error, Progress,
    error::first,
    image_limits::Section,
    store::{Store, StoreError, unwritable},
    workers,
};

/// The image check's room below the darkest good image. The model bears 15 % less light, also on a part that is darker still.
const DARK_MARGIN: f32 = 0.2;

/// The flags that shape a model, which a later version keeps.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Framing {
    pub region: Option<Region>,
    /// The images are cropped to it first, as their station does.
    #[serde(default)]
    pub station_region: Option<Region>,
    /// `--bit-depth`. A derived one is not kept: further images may show more bits.
    #[serde(default)]
    pub bit_depth: Option<u8>,
    /// The size of the images that the region refers to; `None` for the typical one.
    pub image_size: Option<[u32; 2]>,
    pub size: u32,
    pub image_check: bool,
}

/// The size and the measures of each usable image, by its hash.
pub struct Survey(BTreeMap<String, ([u32; 2], Measures)>);

pub(crate) struct Teacher<'a> {
    pub store: &'a Store,
    /// ONNX Runtime.
    pub library: &'a Path,
    pub station_region: Option<Region>,
    pub bit_depth: Option<u8>,
    pub progress: &'a mut Progress,
}

/// The features of all images, good ones first, in a file without a name.
struct Features {
    file: File,
    /// Of one image.
    bytes: usize,
}

struct Matcher<'a> {
    features: &'a Features,
    library: &'a Path,
    graph: PathBuf,
    progress: &'a mut Progress,
    /// Of one image, with the latest bank.
    time: Duration,
}

impl Survey {
    /// Completes the framing, and notes the images of another size.
    pub fn framing(&self, framing: Framing, examples: &mut Examples) -> Result<(Framing, Layout), Error> {
        let good = examples.with_label(Label::Good).into_iter().map(|image| self.0[&image.sha256].0);
        let image_size =
            framing.image_size.or_else(|| typical_size(good.collect())).expect("there are good images");
        let mut layout = Layout::new(image_size, framing.region, framing.size).map_err(|why| {
            Error::usage("--region does not fit", why, "give LEFT,TOP,RIGHT,BOTTOM in the upright image")
        })?;
        layout.station_region = framing.station_region;
        let others = self.0.values().filter(|(size, _)| *size != image_size).count();
        if others > 0 {
            examples
                .notes
                .push(format!("Images of another size, which are stretched to that one: {others}."));
        }
        Ok((Framing { image_size: Some(image_size), ..framing }, layout))
    }

    /// Finds the image check's limits, and notes the good images outside them.
    pub fn limits(&self, examples: &mut Examples) -> Section {
        let good = examples.with_label(Label::Good).into_iter();
        let measured = Vec::from_iter(good.map(|image| (image.name, self.0[&image.sha256].1)));
        let (section, outside) = Section::with_outliers(&measured, DARK_MARGIN);
        if !outside.is_empty() {
            examples.notes.push(format!("These good images fail the image check: {}.", first(&outside)));
        }
        section
    }
}

impl Teacher<'_> {
    /// Decodes every image, takes the broken ones out, and notes those that are read only in part.
    pub(crate) fn survey(&mut self, examples: &mut Examples) -> Result<Survey, Error> {
        let (store, region, all) = (self.store, self.station_region, examples.all());
        let bit_depth = self.bit_depth;
        self.progress.stage(&format!("checking {} images", all.len()));
        let look = |(): &mut (), at: usize| {
            Ok(store
                .image(&all[at])
                .and_then(|file| {
                    decode(file, region, bit_depth).map_err(|error| StoreError::Unreadable(error.to_string()))
                })
                .map(|(image, warning)| ((image.size(), image.measures()), warning)))
        };
        let looks = workers::for_each((&mut *self.progress, "checking"), all.len(), || Ok(()), look)?;
        let mut survey = BTreeMap::new();
        let mut warned = BTreeMap::<&str, Vec<String>>::new();
        for (example, look) in all.into_iter().zip(looks) {
            match look {
                Ok((look, warning)) => {
                    if let Some(warning) = warning {
                        warned.entry(warning).or_default().push(example.name);
                    }
                    survey.insert(example.sha256, look);
                }
                Err(reason) => {
                    // The report names only the first few.
                    let line = format!("left out {}: {reason}", example.name);
                    self.progress.stage(&printable(&line));
                    examples.reject(&example.sha256, reason.to_string());
                }
            }
        }
        let notes =
            warned.iter().map(|(warning, names)| format!("Warning: {warning}. Files: {}.", first(names)));
        examples.notes.extend(notes);
        Ok(Survey(survey))
    }

    /// Returns the model's file, and what its report needs. Takes out the images that do not teach.
    pub(crate) fn learn(
        &mut self,
        backbone: &Backbone<'_>,
        (plan, layout): (&Plan, &Layout),
        survey: &Survey,
        examples: &mut Examples,
    ) -> Result<(Vec<u8>, Lesson, Measurements), Error> {
        let all = examples.all();
        let file = tempfile::tempfile_in(self.store.work())
            .map_err(|error| unwritable(self.store.work(), &error))?;
        let features = Features { file, bytes: graphs::feature_bytes(layout) };
        self.progress.stage(&format!("running the backbone on {} images", all.len()));
        let extracted = self.extract(&graphs::extractor(backbone, layout), layout, &all, &features)?;
        let (extraction_times, contrasts): (Vec<_>, Vec<_>) = extracted.into_iter().unzip();

        self.progress.stage("choosing the reference patches, and scoring");
        let graph = self.write_graph("matcher.onnx", &plan.matcher(layout))?;
        let (library, progress) = (self.library, &mut *self.progress);
        let mut matcher = Matcher { features: &features, library, graph, progress, time: Duration::ZERO };
        let sizes = Vec::from_iter(all.iter().map(|image| survey.0[&image.sha256].0));
        let mut lesson = plan.learn(&mut matcher, layout, examples, &sizes)?;
        lesson.propose_region(&Vec::from_iter(contrasts.into_iter().flatten()));
        let (model, part_time) = (lesson.model(backbone), median(extraction_times) + matcher.time);
        let measured = Measurements { model_sha256: Sha256::of(&model), part_time };
        Ok((model, lesson, measured))
    }

    /// Writes each image's features, and returns the time from its file to them, and a good one's contrast.
    fn extract(
        &mut self,
        graph: &[u8],
        layout: &Layout,
        images: &[Example],
        features: &Features,
    ) -> Result<Vec<(Duration, Option<Contrast>)>, Error> {
        let (store, library, graph) = (self.store, self.library, self.write_graph("extractor.onnx", graph)?);
        let bit_depth = self.bit_depth;
        let size @ [width, height] = layout.input_size();
        let extract = |session: &mut OfflineSession, at: usize| {
            let file = store.image(&images[at]).map_err(failed)?;
            let begun = Instant::now();
            let pixels = decode(file, layout.station_region, bit_depth).map_err(failed)?.0.stretched(size);
            let pixels = Bytes::from(pixels);
            let dims = vec![1, 3, height.into(), width.into()];
            let image = Tensor::new(graphs::IMAGE, Datatype::Uint8, dims, pixels.clone()).map_err(failed)?;
            let bytes = session.run(&[image]).map_err(failed)?;
            let time = begun.elapsed();
            let written = features.file.write_all_at(&bytes, features.offset(at));
            written.map_err(|error| unwritable(store.work(), &error))?;
            Ok((time, Contrast::of(layout, &pixels).filter(|_| images[at].label == Label::Good)))
        };
        let open = || OfflineSession::open(library, &graph).map_err(failed);
        workers::for_each((&mut *self.progress, "backbone"), images.len(), open, extract)
    }

    fn write_graph(&self, name: &str, graph: &[u8]) -> Result<PathBuf, Error> {
        let path = self.store.work().join(name);
        // Root must not write through a link that the directory's owner has put there.
        let written = File::create_new(&path).and_then(|mut file| file.write_all(graph));
        written.map_err(|error| unwritable(&path, &error))?;
        Ok(path)
    }
}

impl Features {
    const fn offset(&self, image: usize) -> u64 {
        image as u64 * self.bytes as u64
    }

    fn of_image(&self, image: usize) -> Result<Bytes, Error> {
        let mut bytes = vec![0; self.bytes];
        self.file.read_exact_at(&mut bytes, self.offset(image)).map_err(failed)?;
        Ok(bytes.into())
    }
}

impl Runner for Matcher<'_> {
    type Error = crate::Error;

    fn features(&self, image: usize) -> Result<Bytes, Error> {
        self.features.of_image(image)
    }

    fn match_each(&mut self, images: &[usize], inputs: &MatcherInputs<'_>) -> Result<Vec<Bytes>, Error> {
        let (features, library, graph) = (self.features, self.library, &self.graph);
        let run = |session: &mut OfflineSession, at: usize| {
            let (inputs, begun) = (inputs(at, &features.of_image(images[at])?), Instant::now());
            Ok((session.run(&inputs).map_err(failed)?, begun.elapsed()))
        };
        let open = || OfflineSession::open(library, graph).map_err(failed);
        let matched = workers::for_each((&mut *self.progress, "scoring"), images.len(), open, run)?;
        let (outputs, times): (Vec<_>, Vec<_>) = matched.into_iter().unzip();
        self.time = median(times);
        Ok(outputs)
    }
}

/// What the model gets of a file, and the warning about a page or channel that it does not get.
fn decode(
    file: Bytes,
    station_region: Option<Region>,
    bit_depth: Option<u8>,
) -> Result<(DecodedImage, Option<&'static str>), TaskError> {
    let mut image = DecodedImage::decode(file)?;
    let warning = image.region_warning();
    if let Some(region) = station_region {
        image = DecodedImage::decode(image.region_file(region.into())?)?;
    }
    Ok((image.at_depth(bit_depth)?, warning))
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

fn failed(why: impl std::fmt::Display) -> Error {
    Error::new("teaching has failed", why, "if memory is short, give a smaller --size")
}
