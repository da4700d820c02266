//! `lineside models teach`: makes an anomaly model from images of good parts. `lineside_teach_engine` does the work.
//!
//! ```text
//!   folders, records ─> store ─> learn ─> files ─> publish: compare, push
//!                       copies   scores   a version
//! ```
//!
//! The cluster is asked before and after, by separate connections: learning blocks this thread for minutes.

mod backbone;
mod checks;
mod publish;
mod records;
mod serving;

use std::{collections::BTreeSet, path::PathBuf};

use clap::Args;
use lineside_certs::roles;
use lineside_teach::{
    Backbone, Example, Examples, GOOD_MIN, Label, Plan, Region, Report, SIZE, SIZES, THRESHOLD,
};
use lineside_teach_engine::{
    depth, files, folders,
    learn::{Framing, Teacher},
    serving::Serving,
    store::{Store, TeachingSet, uploaded_backbone},
    workers,
};
use lineside_wire::{ModelName, ModelVersion, method};
use serde::{Deserialize, Serialize};

use self::{
    checks::CheckArgs,
    publish::{Publication, Publisher},
    records::Recorded,
};
use super::{check::opening_by, versions::sharing};
use crate::{
    commands::{
        connect::members,
        records::{CommonArgs, source::Source},
        stations,
    },
    exit::{Exit, Failure, Outcome},
    output::{self, Format, Progress},
    shared_args::flags,
};

/// `lineside models teach`.
#[derive(Debug, Args)]
#[command(
    after_help = "Use about 50 good images, from the camera that the model will get. Exits with 3 if the \
                        model needs --accept."
)]
pub(super) struct TeachArgs {
    /// The model's name; it gets the next version
    name: ModelName,
    /// A folder with images of good parts; repeatable
    #[arg(long, value_name = "DIR", required_unless_present = "records")]
    good: Vec<PathBuf>,
    /// A folder with images of bad parts, which set the threshold and show what is missed; repeatable
    #[arg(long, value_name = "DIR")]
    bad: Vec<PathBuf>,
    /// Add this station's corrected records; without --good, to the images that taught the serving version
    #[arg(long, value_name = "STATION")]
    records: Option<String>,
    /// Also add its records with an unconfirmed verdict
    #[arg(long, requires = "records")]
    model_labelled: bool,
    /// Look only at this part of the image, in pixels [default: all of it]
    #[arg(long, value_name = "LEFT,TOP,RIGHT,BOTTOM")]
    region: Option<Region>,
    /// Crop the images as a station with this region does [default: with --records, that station's]
    #[arg(long, value_name = "LEFT,TOP,RIGHT,BOTTOM", conflicts_with = "region")]
    station_region: Option<Region>,
    /// Resolution, as the side of a square of equal area; doubling it finds smaller defects, about six times slower
    /// [default: 224]
    #[arg(long, value_name = "PIXELS", value_parser = clap::value_parser!(u32).range(i64::from(*SIZES.start())..=i64::from(*SIZES.end())))]
    size: Option<u32>,
    #[command(flatten)]
    checks: CheckArgs,
    /// Leave out the limits for brightness, contrast and sharpness
    #[arg(long)]
    no_image_check: bool,
    /// The camera's bits in 16-bit files [default: from the files]
    #[arg(long, value_name = "BITS", value_parser = super::limits::bit_depths())]
    bit_depth: Option<u8>,
    /// Write it to DIR/NAME instead of pushing it
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Push it even if it passes a part that the serving version fails, or that version was not taught
    #[arg(long, conflicts_with = "to")]
    accept: bool,
    /// The file model.safetensors of facebook/dinov2-small [default: downloaded once from Hugging Face]
    #[arg(long, value_name = "FILE")]
    backbone: Option<PathBuf>,
    /// The ONNX Runtime library [default: searched for]
    #[arg(long, value_name = "PATH")]
    onnxruntime: Option<String>,
    /// Run as a member's child: report progress as JSON, keep the serving version's settings, and end with stdin
    #[arg(long, hide = true, requires = "to")]
    for_member: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// What is known before the backbone runs.
#[derive(Default)]
struct Inputs {
    examples: Examples,
    /// The serving version's images, if they teach again.
    earlier: Vec<Example>,
    /// Its flags, in that case.
    framing: Option<Framing>,
    /// The station of `--records`, if a gateway lists it.
    station: Option<Station>,
    serving: Option<Serving>,
    /// The hashes of record images that got the verdict NOK.
    recorded_nok: BTreeSet<String>,
}

#[derive(Deserialize)]
struct Station {
    region: Option<Region>,
}

/// Makes this process a member's child: it yields to inspections, and ends with its standard input.
pub(super) fn become_child() {
    workers::lower_priority();
    std::thread::spawn(|| {
        let _closed = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        Exit::Failure.end_process()
    });
}

/// The command's JSON.
#[derive(Serialize)]
struct Taught<'a> {
    name: &'a ModelName,
    /// `None` if it was not pushed.
    version: Option<ModelVersion>,
    /// With `--to`.
    path: Option<PathBuf>,
    report: &'a Report,
    #[serde(flatten)]
    publication: &'a Publication,
}

impl TeachArgs {
    pub(super) fn run(self) -> Outcome {
        if self.for_member {
            become_child();
        }
        let library = flags([("node.onnxruntime", "--onnxruntime", self.onnxruntime.clone())]);
        let config = self.common.connect.settings().clone().load(library)?.config;
        let (opening, format) = (opening_by(&config)?, self.common.format());
        // What would stop the last step is found before the first.
        self.to.iter().try_for_each(|to| files::next_version(to, &self.name).map(drop))?;
        let mut progress =
            if self.for_member { Progress::for_program() } else { Progress::start(format == Format::Json) };
        let store = Store::open(&config.data_dir(), &mut progress)?;
        let Inputs { mut examples, framing, station, mut serving, recorded_nok, .. } =
            self.gather(&store, &mut progress)?;
        let plan = self.plan(serving.as_mut(), &mut examples)?;
        let framing = self.flags_over(framing, station.as_ref())?;
        let bit_depth = depth::find(framing.bit_depth, &store, &mut examples, &mut progress)?;

        let mut teacher = Teacher {
            store: &store,
            library: &opening.library,
            station_region: framing.station_region,
            bit_depth,
            progress: &mut progress,
        };
        let survey = teacher.survey(&mut examples)?;
        self.check_counts(&examples)?;
        let (framing, layout) = survey.framing(framing, &mut examples)?;
        // With the odd images, which a later version may keep.
        let set = TeachingSet::new(framing, examples.all());
        teacher.progress.count("download", 0, 1);
        let weights =
            backbone::read(self.backbone.as_deref(), &uploaded_backbone(&config.data_dir()), format)?;
        let (model, lesson, measured) =
            teacher.learn(&Backbone::new(&weights), (&plan, &layout), &survey, &mut examples)?;
        let limits = framing.image_check.then(|| survey.limits(&mut examples));
        let report = Report::new(&plan, &lesson, &examples, measured);
        drop(weights);
        let earlier =
            serving.as_ref().and_then(|it| it.settings.get("predict")?.get("threshold")?.as_float());
        if let Some(earlier) = earlier.filter(|earlier| *earlier != f64::from(THRESHOLD)) {
            output::note(format_args!(
                "warning: the serving version's threshold {earlier} is not kept, because the scores have a new scale"
            ));
        }
        let settings = files::settings(limits.as_ref(), bit_depth, serving.as_ref());
        let version = files::Version { model, settings, report: &report };
        drop(progress);
        output::note_if_unoptimised();
        if format == Format::Table {
            output::data(&report)?;
        }

        let mut publication = Publication::default();
        let (number, path) = if let Some(to) = &self.to {
            store.save(report.model_sha256(), &set)?;
            let (number, path) = version.write(to, &self.name)?;
            (Some(number), Some(path))
        } else {
            let (_, folder) = version.write(store.work(), &self.name)?;
            let newly_missed = report.missed().filter(|image| recorded_nok.contains(&image.sha256));
            let publisher = Publisher {
                args: &self,
                config: &config,
                opening: &opening,
                store: &store,
                examples: &examples,
                folder,
                newly_missed: newly_missed.map(|image| image.name.clone()).collect(),
            };
            publication = publisher.publish(|| Ok(store.save(report.model_sha256(), &set)?))?;
            (publication.version(), None)
        };
        Taught { name: &self.name, version: number, path, report: &report, publication: &publication }
            .print(format)
    }

    /// Copies the images into the store, and asks the cluster what serves.
    fn gather(&self, store: &Store, progress: &mut Progress) -> Result<Inputs, Failure> {
        let mut inputs = Inputs::default();
        let is_pushed = self.to.is_none() || self.for_member;
        if is_pushed || self.records.is_some() {
            let method = if is_pushed { method::MODELS_OFFER } else { roles::RECORDS_QUERY };
            let asked = self.common.connect.clone().run_for(Some(method), async |client| {
                if is_pushed {
                    sharing(&members(client).await?.members)?;
                }
                inputs.serving = Box::pin(serving::find(client, &self.name, store.work())).await?;
                if let Some(station) = &self.records {
                    let mut listed = stations::known(client).await.stations.into_iter();
                    let row = listed.find(|row| row.get("name").is_some_and(|name| name == station));
                    let station_row = row.map(serde_json::Value::Object).unwrap_or_default();
                    // The region is that of the model's recipe, if one has it.
                    let mut recipes =
                        station_row["recipe_details"].as_object().into_iter().flat_map(|all| all.values());
                    let recipe = recipes.find(|recipe| recipe["model"] == self.name.as_str());
                    inputs.station = Station::deserialize(recipe.unwrap_or(&station_row)).ok();
                    let source = Source::find(client).await?;
                    let recorded = Recorded { source: &source, store, name: &self.name, station };
                    Box::pin(recorded.gather(self, &mut inputs, progress)).await?;
                }
                Ok(Exit::Ok)
            });
            asked.map_err(|failure| match self.records {
                None => failure.or_else_try("to teach without a cluster, add --to DIR."),
                Some(_) => failure,
            })?;
        }
        for (label, folders) in [(Label::Good, &self.good), (Label::Bad, &self.bad)] {
            folders::add(folders, label, store, &mut inputs.examples, progress)?;
        }
        // Last, so that an image which has been moved to the other folder has its new label.
        inputs.earlier.drain(..).for_each(|image| inputs.examples.add(image));
        inputs.examples.limit();
        Ok(inputs)
    }

    /// The version before is the serving one, or else the last one in the folder of `--to`.
    fn plan(&self, serving: Option<&mut Serving>, examples: &mut Examples) -> Result<Plan, Failure> {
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
        self.checks.plan(earlier)
    }

    fn check_counts(&self, examples: &Examples) -> Result<(), Failure> {
        let [good, bad] = [Label::Good, Label::Bad].map(|label| examples.with_label(label).len());
        let left_out = examples.left_out.iter().map(|image| format!("{} ({})", image.name, image.reason));
        let left_out = output::first(&Vec::from_iter(left_out)).replace(char::is_control, "?");
        let why = if left_out.is_empty() { left_out } else { format!("left out: {left_out}") };
        if good < GOOD_MIN {
            let what = format!("there are {good} good images, and teaching needs at least {GOOD_MIN}");
            return Err(Failure::new(Exit::Failure, what, why, "use about 50, each of a different part"));
        }
        if bad == 0 && !self.bad.is_empty() {
            let remedy = "name a folder with JPEG, PNG, BMP or TIFF files, or leave out --bad";
            return Err(Failure::new(Exit::Failure, "--bad has no usable image", why, remedy));
        }
        Ok(())
    }

    /// The flags, and where one is not given the value of the version whose images teach again.
    fn flags_over(&self, earlier: Option<Framing>, station: Option<&Station>) -> Result<Framing, Failure> {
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
            return Err(Failure::new(
                Exit::Usage,
                "the model cannot have a region, too",
                why,
                "leave out --region",
            ));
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

impl Taught<'_> {
    fn print(&self, format: Format) -> Outcome {
        match (format, &self.path) {
            (Format::Json, _) => output::json(self)?,
            (Format::Table, Some(path)) => output::note(format_args!(
                "\n{} is in {1}; copy it into a model repository, or run `lineside models push {1}`",
                self.name,
                path.display()
            )),
            (Format::Table, None) => {}
        }
        self.publication.outcome(self.name, format)
    }
}
