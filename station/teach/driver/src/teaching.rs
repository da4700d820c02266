//! One teaching from its request to a version, the same for the command and for a member's child.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use lineside_teach::{
    Backbone, Example, Examples, GOOD_MIN, Label, Plan, Region, Report, SIZE, Switches, THRESHOLD,
};
use lineside_wire::{ModelName, ModelVersion, display::printable};
use serde::{Deserialize, Serialize};

use crate::{
    Error, Progress, depth,
    error::first,
    files, folders,
    learn::{Framing, Teacher},
    serving::Serving,
    store::{Store, TeachingSet},
};

/// What to teach. The fields are the options of `lineside models teach`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Request {
    pub name: ModelName,
    pub good: Vec<PathBuf>,
    pub bad: Vec<PathBuf>,
    pub region: Option<Region>,
    pub station_region: Option<Region>,
    pub size: Option<u32>,
    pub switches: Switches,
    pub keep_odd: bool,
    pub no_image_check: bool,
    pub bit_depth: Option<u8>,
    /// The repository that gets the version; `None` for the store's temporary one.
    pub to: Option<PathBuf>,
}

/// What the caller has found in the cluster.
#[derive(Default)]
#[non_exhaustive]
pub struct Inputs {
    pub examples: Examples,
    /// The serving version's images, if they teach again.
    pub earlier: Vec<Example>,
    /// Its flags, in that case.
    pub framing: Option<Framing>,
    /// The station of `--records`, if a gateway lists it.
    pub station: Option<Station>,
    pub serving: Option<Serving>,
    /// The hashes of record images that got the verdict NOK.
    pub recorded_nok: BTreeSet<String>,
}

#[derive(Deserialize)]
#[non_exhaustive]
pub struct Station {
    pub region: Option<Region>,
}

/// A version on the disk.
pub struct Taught {
    pub version: ModelVersion,
    pub folder: PathBuf,
    pub report: Report,
    pub examples: Examples,
    /// Records with the verdict NOK that taught as bad images, and pass.
    pub newly_missed: Vec<String>,
    /// The serving version's own threshold, which does not fit the new scores.
    pub dropped_threshold: Option<f64>,
    set: TeachingSet,
}

impl Taught {
    /// Keeps its images for a later version. For a request with `to`, that is already done.
    pub fn keep_images(&self, store: &Store) -> Result<(), Error> {
        store.save(self.report.model_sha256(), &self.set)
    }
}

impl Request {
    /// Without images, and with the defaults.
    pub fn new(name: ModelName) -> Self {
        Self {
            name,
            good: Vec::new(),
            bad: Vec::new(),
            region: None,
            station_region: None,
            size: None,
            switches: Switches::default(),
            keep_odd: false,
            no_image_check: false,
            bit_depth: None,
            to: None,
        }
    }

    /// Teaches with the ONNX Runtime in `library`. `weights` may download, so it is called once the images are usable.
    pub fn teach<E: From<Error>>(
        &self,
        inputs: Inputs,
        (store, library): (&Store, &Path),
        weights: impl FnOnce() -> Result<Vec<u8>, E>,
        progress: &mut Progress,
    ) -> Result<Taught, E> {
        let Inputs { mut examples, earlier, framing, station, mut serving, recorded_nok } = inputs;
        // What would stop the last step is found before the first.
        self.to.iter().try_for_each(|to| files::next_version(to, &self.name).map(drop))?;
        for (label, folders) in [(Label::Good, &self.good), (Label::Bad, &self.bad)] {
            folders::add(folders, label, store, &mut examples, progress)?;
        }
        // Last, so that an image which has been moved to the other folder has its new label.
        for image in earlier {
            examples.add(image);
        }
        examples.limit();
        let plan = self.plan(serving.as_mut(), &mut examples)?;
        let framing = self.framing(framing, station.as_ref())?;
        let bit_depth = depth::find(framing.bit_depth, store, &mut examples, progress)?;

        let mut teacher =
            Teacher { store, library, station_region: framing.station_region, bit_depth, progress };
        let survey = teacher.survey(&mut examples)?;
        self.check_counts(&examples)?;
        let (framing, layout) = survey.framing(framing, &mut examples)?;
        // With the odd images, which a later version may keep.
        let set = TeachingSet::new(framing, examples.all());
        teacher.progress.count("download", 0, 1);
        let (model, lesson, measured) =
            teacher.learn(&Backbone::new(&weights()?), (&plan, &layout), &survey, &mut examples)?;
        let limits = framing.image_check.then(|| survey.limits(&mut examples));
        let report = Report::new(&plan, &lesson, &examples, measured);

        if self.to.is_some() {
            store.save(report.model_sha256(), &set)?;
        }
        let settings = files::settings(limits.as_ref(), bit_depth, serving.as_ref());
        let repository = self.to.as_deref().unwrap_or_else(|| store.work());
        let (version, folder) =
            files::Version { model, settings, report: &report }.write(repository, &self.name)?;
        let newly_missed = report.missed().filter(|image| recorded_nok.contains(&image.sha256));
        let newly_missed = newly_missed.map(|image| image.name.clone()).collect();
        let threshold = serving.and_then(|it| it.settings.get("predict")?.get("threshold")?.as_float());
        let dropped_threshold = threshold.filter(|it| *it != f64::from(THRESHOLD));
        Ok(Taught { version, folder, report, examples, newly_missed, dropped_threshold, set })
    }

    /// The version before is the serving one, or else the last one in the folder of `--to`.
    fn plan(&self, serving: Option<&mut Serving>, examples: &mut Examples) -> Result<Plan, Error> {
        let earlier = match (serving.filter(|serving| serving.is_taught), &self.to) {
            (Some(Serving { report: None, description, .. }), _) => {
                examples
                    .notes
                    .push(format!("The report of {description} is missing, so its checks are not kept."));
                None
            }
            (Some(serving), _) => serving.report.take(),
            (None, Some(to)) => files::last_report(to, &self.name)?,
            (None, None) => None,
        };
        Plan::new(self.switches, self.keep_odd, earlier).ok_or_else(|| {
            let remedy = "switch one on: --surface, --colour or --presence";
            Error::usage("no check is on", "every part would pass", remedy)
        })
    }

    fn check_counts(&self, examples: &Examples) -> Result<(), Error> {
        let [good, bad] = [Label::Good, Label::Bad].map(|label| examples.with_label(label).len());
        let left_out = examples.left_out.iter().map(|image| format!("{} ({})", image.name, image.reason));
        let left_out = printable(&first(&Vec::from_iter(left_out)));
        let why = if left_out.is_empty() { left_out } else { format!("left out: {left_out}") };
        if good < GOOD_MIN {
            let what = format!("there are {good} good images, and teaching needs at least {GOOD_MIN}");
            return Err(Error::new(what, why, "use about 50, each of a different part"));
        }
        if bad == 0 && !self.bad.is_empty() {
            let remedy = "name a folder with JPEG, PNG, BMP or TIFF files, or leave out --bad";
            return Err(Error::new("--bad has no usable image", why, remedy));
        }
        Ok(())
    }

    /// The options, and where one is not given the value of the version whose images teach again.
    fn framing(&self, earlier: Option<Framing>, station: Option<&Station>) -> Result<Framing, Error> {
        let unframed = Framing {
            region: None,
            station_region: None,
            bit_depth: None,
            image_size: None,
            size: SIZE,
            image_check: true,
        };
        let earlier = earlier.unwrap_or(unframed);
        let station_region =
            self.station_region.or(station.map_or(earlier.station_region, |station| station.region));
        if let Some(region) = station_region.filter(|_| self.region.is_some()) {
            let why = format!("the station has the region {region}");
            return Err(Error::usage("the model cannot have a region, too", why, "leave out --region"));
        }
        // The station's region replaces the model's own.
        let earlier_region = earlier.region.filter(|_| station_region.is_none());
        Ok(Framing {
            region: self.region.or(earlier_region),
            station_region,
            bit_depth: self.bit_depth.or(earlier.bit_depth),
            // An earlier region is in the pixels of the earlier images, also if the camera has been set to others since.
            image_size: earlier.image_size.filter(|_| self.region.is_none() && earlier_region.is_some()),
            size: self.size.unwrap_or(earlier.size),
            image_check: earlier.image_check && !self.no_image_check,
        })
    }
}
