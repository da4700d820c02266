//! `lineside models teach`: makes an anomaly model from images of good parts. `lineside_teach_driver` does the work.
//!
//! ```text
//!   records, serving version ─> the engine ─> publish: compare, push
//! ```
//!
//! The cluster is contacted before and after teaching, on separate connections, because teaching blocks this thread for
//! minutes.

mod backbone;
mod checks;
mod publish;
mod records;
mod serving;

use std::path::PathBuf;

use clap::Args;
use lineside_certs::roles;
use lineside_teach::{Region, Report, SIZES};
use lineside_teach_driver::{
    store::{Store, uploaded_backbone},
    teaching::{Inputs, Request, Station},
};
use lineside_wire::{ModelName, ModelVersion, method};
use serde::{Deserialize as _, Serialize};

use self::{
    checks::CheckArgs,
    publish::{Publication, Publisher},
    records::RecordImporter,
};
use super::{check::opening_for, child::Child, versions::distributing_members};
use crate::{
    commands::{
        connect::members,
        records::{CommonArgs, source::Source},
        station_list,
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
    #[command(flatten)]
    common: CommonArgs,
}

/// The command's JSON output.
#[derive(Serialize)]
struct TeachReport<'a> {
    name: &'a ModelName,
    /// `None` if the model was not pushed.
    version: Option<ModelVersion>,
    /// The model's folder, with `--to`.
    path: Option<PathBuf>,
    report: &'a Report,
    #[serde(flatten)]
    publication: &'a Publication,
}

impl TeachArgs {
    pub(super) fn run(self) -> Outcome {
        let library = flags([("node.onnxruntime", "--onnxruntime", self.onnxruntime.clone())]);
        let config = self.common.connect.settings().clone().load(library)?.config;
        let (opening, format) = (opening_for(&config)?, self.common.format());
        let mut progress = Progress::start(format == Format::Json);
        let store = Store::open(&config.data_dir(), &mut progress)?;
        let inputs = self.gather(&store, &mut progress)?;
        let weights =
            || backbone::read(self.backbone.as_deref(), &uploaded_backbone(&config.data_dir()), format);
        let taught = self.request().teach(inputs, (&store, &opening.library), weights, &mut progress)?;
        drop(progress);
        if let Some(earlier) = taught.dropped_threshold {
            output::note(format_args!(
                "warning: the serving version's threshold {earlier} is not kept, because the scores have a new scale"
            ));
        }
        output::note_if_unoptimised();
        if format == Format::Table {
            output::data(&taught.report)?;
        }

        let mut publication = Publication::default();
        let (version, path) = if self.to.is_some() {
            (Some(taught.version), Some(taught.folder))
        } else {
            let publisher =
                Publisher { args: &self, config: &config, opening: &opening, store: &store, taught: &taught };
            publication = publisher.publish()?;
            (publication.version(), None)
        };
        TeachReport { name: &self.name, version, path, report: &taught.report, publication: &publication }
            .print(format)
    }

    fn request(&self) -> Request {
        let mut request = Request::new(self.name.clone());
        (request.good, request.bad, request.to) = (self.good.clone(), self.bad.clone(), self.to.clone());
        (request.region, request.station_region, request.size) =
            (self.region, self.station_region, self.size);
        (request.switches, request.keep_odd) = (self.checks.switches(), self.checks.keep_odd);
        (request.no_image_check, request.bit_depth) = (self.no_image_check, self.bit_depth);
        request
    }

    /// Copies the records' images into the store, and fetches the serving version from the cluster.
    fn gather(&self, store: &Store, progress: &mut Progress) -> Result<Inputs, Failure> {
        let mut inputs = Inputs::default();
        let is_pushed = self.to.is_none();
        if is_pushed || self.records.is_some() {
            let method = if is_pushed { method::MODELS_OFFER } else { roles::RECORDS_QUERY };
            let result = self.common.connect.clone().run_for(Some(method), async |client| {
                if is_pushed {
                    distributing_members(&members(client).await?.members)?;
                }
                inputs.serving = Box::pin(serving::find(client, &self.name, store.work())).await?;
                if let Some(station) = &self.records {
                    let mut listed = station_list::known(client).await.stations.into_iter();
                    let row = listed.find(|row| row.get("name").is_some_and(|name| name == station));
                    let station_row = row.map(serde_json::Value::Object).unwrap_or_default();
                    // Use the region of the model's recipe, if the station has one.
                    let mut recipes =
                        station_row["recipe_details"].as_object().into_iter().flat_map(|all| all.values());
                    let recipe = recipes.find(|recipe| recipe["model"] == self.name.as_str());
                    inputs.station = Station::deserialize(recipe.unwrap_or(&station_row)).ok();
                    let source = Source::find(client).await?;
                    let importer = RecordImporter { source: &source, store, name: &self.name, station };
                    Box::pin(importer.gather(self, &mut inputs, progress)).await?;
                }
                Ok(Exit::Ok)
            });
            result.map_err(|failure| match self.records {
                None => failure.with_first_remedy("to teach without a cluster, add --to DIR."),
                Some(_) => failure,
            })?;
        }
        Ok(inputs)
    }
}

/// Teaches for the member that started this process. That member reads the version's files, and pushes them itself.
pub(super) fn for_member(Child { request, config, opening, common }: Child<Request>) -> Outcome {
    let (mut inputs, mut progress) = (Inputs::default(), Progress::for_program());
    let store = Store::open(&config.data_dir(), &mut progress)?;
    common.connect.run_for(Some(method::MODELS_OFFER), async |client| {
        distributing_members(&members(client).await?.members)?;
        inputs.serving = Box::pin(serving::find(client, &request.name, store.work())).await?;
        Ok(Exit::Ok)
    })?;
    let weights = || backbone::read(None, &uploaded_backbone(&config.data_dir()), Format::Json);
    request.teach(inputs, (&store, &opening.library), weights, &mut progress).map(|_| Exit::Ok)
}

impl TeachReport<'_> {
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
