//! The steps from the images' features to a model. Pure: a [`Runner`] reads files and runs graphs.

use std::ops::RangeInclusive;

use bytes::Bytes;
use lineside_wire::Tensor;

use crate::{
    Backbone, Earlier, Example, Examples, Label, Layout, Region, Switches,
    backbone::VECTOR_BYTES,
    bank::{Bank, Patch},
    checks::Check,
    duplicates::Sketch,
    examples::{Odd, Origin},
    graphs::{self, Match, Reference},
    limits::{GoodImages, are_in_place},
    proposal::{self, Contrast},
    threshold::Calibration,
    tones::{Envelope, floats},
};

/// By this factor, an image's proportions may lie beyond those of the good images. 4:3 is 1.07 times 5:4.
const PROPORTIONS_MARGIN: f32 = 1.04;

/// Makes the matcher's inputs for one of a list of images, from its position in that list and its features.
pub type MatcherInputs<'a> = dyn Fn(usize, &Bytes) -> Vec<Tensor> + Sync + 'a;

/// Has the features of all images, which are numbered in the order of [`Examples::all`].
pub trait Runner {
    /// Why a file cannot be read, or a graph does not run.
    type Error;

    /// What [`graphs::extractor`] has given for an image.
    ///
    /// # Errors
    /// They cannot be read.
    fn features(&self, image: usize) -> Result<Bytes, Self::Error>;

    /// The output of [`Plan::matcher`] for each of these images.
    ///
    /// # Errors
    /// The graph does not run.
    fn match_each(&mut self, images: &[usize], inputs: &MatcherInputs<'_>)
    -> Result<Vec<Bytes>, Self::Error>;
}

/// What is asked for, besides the images and their layout.
#[derive(Debug)]
pub struct Plan {
    switches: Switches,
    keep_odd: bool,
    pub(crate) earlier: Option<Earlier>,
}

/// What the images have taught.
#[derive(Debug)]
pub struct Lesson {
    pub(crate) layout: Layout,
    pub(crate) calibration: Calibration,
    pub(crate) is_fixed: bool,
    /// The widths over heights that the model takes; `None` for any.
    pub(crate) proportions: Option<RangeInclusive<f32>>,
    pub(crate) odd: Vec<Odd>,
    pub(crate) proposed_region: Option<Region>,
    /// Of the good images.
    pub(crate) sketches: Vec<Sketch>,
    reference: Reference,
}

/// What some good images teach.
struct Study {
    reference: Reference,
    sketches: Vec<Sketch>,
    /// Of those good images, and then of the bad ones.
    matches: Vec<Match>,
    is_fixed: bool,
}

impl Plan {
    /// A model keeps the checks of its `earlier` version, and the odd images that were kept for it. `None` if no check is on.
    #[must_use]
    pub fn new(switches: Switches, keep_odd: bool, earlier: Option<Earlier>) -> Option<Self> {
        let switches = earlier.as_ref().map_or(switches, |earlier| switches.or(&earlier.checks));
        (!switches.checks(false).is_empty()).then_some(Self { switches, keep_odd, earlier })
    }

    /// The graph for [`Runner::match_each`].
    #[must_use]
    pub fn matcher(&self, layout: &Layout) -> Vec<u8> {
        graphs::matcher(layout, self.switches.checks(false).contains(&Check::Colour))
    }

    /// Learns from the images, which have these `sizes`. Takes those out of `examples` that do not teach.
    ///
    /// # Errors
    /// Those of the runner.
    ///
    /// # Panics
    /// There are fewer than [`GOOD_MIN`](crate::GOOD_MIN) good images.
    pub fn learn<R: Runner>(
        &self,
        runner: &mut R,
        layout: &Layout,
        examples: &mut Examples,
        sizes: &[[u32; 2]],
    ) -> Result<Lesson, R::Error> {
        let all = examples.all();
        let (mut good, bad): (Vec<usize>, Vec<usize>) =
            (0..all.len()).partition(|image| all[*image].label == Label::Good);
        let mut study = Study::new(runner, layout, &good, &bad)?;
        let (is_fixed, checks) = (study.is_fixed, self.switches.checks(study.is_fixed));
        let distances = |study: &Study| Vec::from_iter(study.matches.iter().map(|found| found.by(&checks)));

        let odd = GoodImages { distances: &distances(&study)[..good.len()], checks: &checks, is_fixed }.odd();
        let odd = Vec::from_iter(odd.into_iter().map(|(image, check)| self.judge(&all[image], check)));
        for Odd { sha256, check, .. } in odd.iter().filter(|image| !image.kept) {
            examples.reject(sha256, format!("its {check} is odd; --keep-odd keeps it"));
        }
        if odd.iter().any(|image| !image.kept) {
            good.retain(|image| examples.contains(&all[*image].sha256));
            study = Study::new(runner, layout, &good, &bad)?;
        }

        let has_presence = checks.contains(&Check::Presence);
        if has_presence && !is_fixed {
            let note = "The parts are not in a fixed position, so the presence check will find little.";
            examples.notes.push(note.to_owned());
        }
        if checks.contains(&Check::Colour) && study.reference.envelope.is_gray() {
            let note = "The good images are gray. With a gray camera, this model cannot see a wrong colour.";
            examples.notes.push(note.to_owned());
        }
        // Where every place is checked, another view fails by its content, and a stream with other pixels can pass.
        let proportion = |image: &usize| sizes[*image][0] as f32 / sizes[*image][1] as f32;
        let proportions = (!(has_presence && is_fixed)).then(|| widened(good.iter().map(proportion)));
        let mut of_good = distances(&study);
        let mut of_bad = Vec::new();
        for (image, found) in bad.iter().zip(of_good.split_off(good.len())) {
            if proportions.as_ref().is_none_or(|range| range.contains(&proportion(image))) {
                of_bad.push(found);
            } else {
                examples.reject(&all[*image].sha256, "the good images have other proportions".to_owned());
            }
        }
        let calibration =
            Calibration::new(&GoodImages { distances: &of_good, checks: &checks, is_fixed }, &of_bad);
        let Study { reference, sketches, .. } = study;
        Ok(Lesson {
            layout: *layout,
            calibration,
            is_fixed,
            proportions,
            odd,
            proposed_region: None,
            sketches,
            reference,
        })
    }

    fn judge(&self, image: &Example, check: Check) -> Odd {
        let was_kept = self.earlier.as_ref().is_some_and(|earlier| earlier.has_kept(&image.sha256));
        // Whoever corrects a false reject has looked at an image that is odd by its nature.
        let kept = self.keep_odd || was_kept || image.origin == Origin::Correction;
        Odd { name: image.name.clone(), sha256: image.sha256.clone(), check, kept }
    }
}

impl Lesson {
    /// Lets the report propose a region if the parts in the `good` images are small. The model stays as it is.
    pub fn propose_region(&mut self, good: &[Contrast]) {
        self.proposed_region = proposal::region(&self.layout, good);
    }

    /// The file of the model that serves.
    #[must_use]
    pub fn model(&self, backbone: &Backbone<'_>) -> Vec<u8> {
        graphs::model(backbone, &self.layout, &self.reference, &self.calibration, self.proportions.as_ref())
    }
}

impl Study {
    fn new<R: Runner>(
        runner: &mut R,
        layout: &Layout,
        good: &[usize],
        bad: &[usize],
    ) -> Result<Self, R::Error> {
        let mut reference = Reference { bank: Bank::default(), envelope: Envelope::new(layout) };
        let mut sketches = Vec::new();
        for image in good {
            let features = runner.features(*image)?;
            let (vectors, tones) = features.split_at(layout.patches() * VECTOR_BYTES);
            sketches.push(Sketch::new(vectors));
            reference.envelope.add(&floats(tones));
        }
        let mut add_and_match = |reference: &mut Reference, mut patches: Vec<Patch>, images: &[usize]| {
            patches.sort_unstable();
            for of_image in patches.chunk_by(|one, other| one.image == other.image) {
                let features = runner.features(good[of_image[0].image])?;
                for patch in of_image {
                    reference.bank.push(*patch, &features.as_chunks::<VECTOR_BYTES>().0[patch.index]);
                }
            }
            let outputs = runner.match_each(images, &reference.matcher_inputs(layout, good.len()))?;
            Ok::<_, R::Error>(Vec::from_iter(outputs.iter().map(|output| Match::read(output))))
        };
        let to_sample = add_and_match(&mut reference, Bank::sample(good.len(), layout.patches()), good)?;
        let farthest =
            reference.bank.farthest(&Vec::from_iter(to_sample.into_iter().map(|found| found.patches)));
        let matches = add_and_match(&mut reference, farthest, &[good, bad].concat())?;
        let presence = matches[..good.len()].iter().map(|found| found.presence);
        let is_fixed = reference.envelope.has_common_edges() && are_in_place(presence);
        Ok(Self { reference, sketches, matches, is_fixed })
    }
}

/// The range of these proportions, with a margin that grows with it: a detector's crops all differ.
fn widened(proportions: impl Iterator<Item = f32>) -> RangeInclusive<f32> {
    let (low, high) = proportions.fold((f32::MAX, 0.0_f32), |(low, high), one| (low.min(one), high.max(one)));
    let margin = PROPORTIONS_MARGIN * (high / low).sqrt();
    low / margin..=high * margin
}
