//! `lineside models compare`: replays recorded images through the serving version and a candidate.
//!
//! Both versions run in this process, in turn. The candidate thus never enters the cluster, nothing is recorded or
//! counted, and both run times are measured on the same machine.

pub(super) mod known_bad;
pub(super) mod replay;
mod repository;
pub(super) mod text;

use std::{collections::BTreeMap, path::PathBuf};

use bytes::Bytes;
use clap::Args;
use lineside_client::Client;
use lineside_node::{ExecutionOverride, Opening, Precision};
use lineside_records::{Filter, Record};
use lineside_teach_driver::{
    comparison::{Comparison, Report},
    replay::as_inspected,
    runner::{self, Runner},
};
use lineside_wire::{ModelName, ModelVersion};
use tempfile::TempDir;

use self::{repository::Repositories, text::Text};
use super::push::temporary_directory;
use crate::{
    commands::records::{CommonArgs, filter::FilterArgs},
    config::Config,
    exit::{Exit, Failure, Outcome},
    output::{self, Format, Progress},
    shared_args::flags,
};

/// The maximum number of images in one comparison, whose run times and changes are held in memory.
const IMAGES_MAX: i64 = 1_000_000;

/// `lineside models compare`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exits with 3 if a verdict would change and no correction confirms that, or the candidate \
                        fails; else with 4 if some images could not be fetched."
)]
pub(super) struct CompareArgs {
    /// The model or pipeline that serves
    name: ModelName,
    /// The candidate: a file or folder as `models push` takes it, or a version that the cluster has
    /// [default with --provider or --precision: the version that serves]
    #[arg(value_name = "FILE|VERSION", value_parser = Candidate::parse, required_unless_present_any = ["provider", "precision"])]
    candidate: Option<Candidate>,
    /// Run the candidate with this execution provider, such as `openvino`
    #[arg(long, value_name = "NAME")]
    provider: Option<String>,
    /// Run the candidate in this precision: fp32, bf16 or fp16
    #[arg(long, value_name = "NAME")]
    precision: Option<Precision>,
    /// Replay this pipeline's records, with the candidate as the model of its step
    #[arg(long, value_name = "NAME")]
    pipeline: Option<ModelName>,
    /// Run the file without the settings and labels of the version that serves
    #[arg(long)]
    no_inherit: bool,
    #[command(flatten)]
    filter: FilterArgs,
    /// Replay at most this many images, newest first
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=IMAGES_MAX))]
    limit: u32,
    /// The ONNX Runtime library [default: searched for]
    #[arg(long, value_name = "PATH")]
    onnxruntime: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Debug)]
pub(super) enum Candidate {
    Path(PathBuf),
    Version(ModelVersion),
    /// The serving version, with another provider or precision.
    Serving,
}

impl Candidate {
    /// Parses digits as a version, and anything else as a path. A folder whose name is a number must be written `./2`.
    fn parse(text: &str) -> anyhow::Result<Self> {
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            text.parse::<ModelVersion>().map(Self::Version).map_err(anyhow::Error::from)
        } else {
            Ok(Self::Path(text.into()))
        }
    }
}

impl CompareArgs {
    pub(super) fn run(self) -> Outcome {
        let Self {
            name,
            candidate,
            provider,
            precision,
            pipeline,
            no_inherit,
            filter,
            limit,
            onnxruntime,
            common,
        } = self;
        let candidate = candidate.unwrap_or(Candidate::Serving);
        // Without --pipeline, `name` is the only model, or a pipeline whose steps all change.
        let model = pipeline.is_some().then(|| name.to_string());
        let execution = (provider.is_some() || precision.is_some()).then_some(ExecutionOverride {
            model,
            provider,
            precision,
        });
        if no_inherit && !matches!(candidate, Candidate::Path(_)) {
            return Err(Failure::new(Exit::Usage, "--no-inherit applies only to a file", "", "leave it out"));
        }
        let settings = common.connect.settings().clone();
        let config = settings.load(flags([("node.onnxruntime", "--onnxruntime", onnxruntime)]))?.config;
        let opening = super::check::opening_for(&config)?;
        let replayed = pipeline.unwrap_or_else(|| name.clone());
        let filter = Filter { has_image: Some(true), ..filter.filter(Some(replayed.to_string()))? };
        common.run(async move |source, format| {
            let mut progress = Progress::start(format == Format::Json);
            let subject = Subject {
                name: &name,
                replayed: &replayed,
                candidate: &candidate,
                inherits: !no_inherit,
                execution: execution.as_ref(),
            };
            let mut comparer =
                Box::pin(Comparer::start(source.client(), &subject, &config, &opening, &mut progress))
                    .await?;
            let mut pages = source.search(filter, limit as usize);
            while let Some(records) = pages.next().await? {
                for record in &records {
                    // One image at a time, so that no download competes with a run.
                    match source.image(record).await {
                        Ok(image) => comparer.add(record, &image, &mut progress).await,
                        Err(_) => comparer.comparison.skip(record),
                    }
                }
            }
            drop(progress);
            pages.warn_of_unreachable();
            let report = comparer.report(pages.has_more(), pages.unreachable())?;
            output::note_if_unoptimised();
            format.write(Text(&report), &report)?;
            Ok(text::exit(&report))
        })
    }
}

/// The model and the candidate to compare.
pub(super) struct Subject<'a> {
    pub(super) name: &'a ModelName,
    /// The model whose records are replayed: `name`, or a pipeline with it as a step.
    pub(super) replayed: &'a ModelName,
    pub(super) candidate: &'a Candidate,
    /// Whether a file gets the serving version's settings and labels.
    pub(super) inherits: bool,
    /// Overrides the provider or precision in the candidate's settings.
    pub(super) execution: Option<&'a ExecutionOverride>,
}

/// The two loaded versions, and their results so far.
pub(super) struct Comparer {
    runners: [Runner; 2],
    comparison: Comparison,
    /// The last region of each station. A record without a prediction has no region, and uses that of the previously
    /// replayed one.
    regions: BTreeMap<Option<String>, Option<[u32; 4]>>,
    _repositories: TempDir,
}

impl Comparer {
    pub(super) async fn start(
        client: &Client,
        subject: &Subject<'_>,
        config: &Config,
        opening: &Opening,
        progress: &mut Progress,
    ) -> Result<Self, Failure> {
        let Subject { name, replayed, candidate, inherits, execution } = *subject;
        let directory = temporary_directory()?;
        progress.step("fetching the models");
        let repositories = Repositories::new(client, config, directory.path());
        let mut sides = Box::pin(repositories.fill(replayed, name, candidate, inherits)).await?;
        progress.step("loading the models");
        let runners = [
            Runner::start(&sides[0], replayed, opening, None).await?,
            Runner::start(&sides[1], replayed, opening, execution).await?,
        ];
        runner::check_comparable(&runners)?;
        if execution.is_some() {
            for (side, runner) in sides.iter_mut().zip(&runners) {
                side.description = format!("{} on {}", side.description, runner.execution());
            }
        }
        let comparison = Comparison::new(name, replayed, &sides[0], &sides[1]);
        Ok(Self { runners, comparison, regions: BTreeMap::new(), _repositories: directory })
    }

    /// Runs a record's image through both versions.
    pub(super) async fn add(&mut self, record: &Record, image: &Bytes, progress: &mut Progress) {
        let region = self.regions.entry(record.station.clone()).or_default();
        if record.prediction.is_some() {
            *region = record.region();
        }
        let Ok(image) = &as_inspected(image.clone(), *region) else { return self.comparison.skip(record) };
        let ([serving, candidate], count) = (&self.runners, self.comparison.images());
        if count == 0 {
            // Warm up: a first run allocates memory, so it is not timed.
            serving.run(image).await;
            candidate.run(image).await;
        }
        // Alternate the order, because the second run finds the image in the CPU cache.
        let (before, after) = if count.is_multiple_of(2) {
            (serving.run(image).await, candidate.run(image).await)
        } else {
            let after = candidate.run(image).await;
            (serving.run(image).await, after)
        };
        self.comparison.add(record, before, after);
        progress.step(format_args!("{} images", count + 1));
    }

    /// Returns the report. `more` says whether older records were left out, and `unreachable` lists the members whose
    /// records are missing.
    pub(super) fn report(self, more: bool, unreachable: Vec<String>) -> Result<Report, Failure> {
        Ok(self.comparison.report(more, unreachable)?)
    }
}
