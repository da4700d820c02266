//! `lineside models limits`: finds the limits of an image check from images of good parts.

use std::{
    collections::BTreeSet,
    fmt, fs,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use clap::Args;
use futures_util::StreamExt as _;
use lineside_node::{BIT_DEPTHS, DecodedImage};
use lineside_records::{Filter, Verdict};
use lineside_teach_driver::{
    folders::is_image,
    image_limits::{BRIGHTNESS_MARGIN, Section},
    replay::as_inspected,
};
use lineside_wire::{ModelName, image_check::Measures};

use crate::{
    commands::records::{CommonArgs, filter::FilterArgs, source::Source},
    exit::{Exit, Failure, Outcome},
    output::{self, Format},
};

/// The minimum number of images that show how parts vary.
const IMAGES_MIN: usize = 10;

/// The maximum number of records that are read.
const RECORDS_MAX: i64 = 100_000;

/// `lineside models limits`.
#[derive(Debug, Args)]
#[command(
    after_help = "Prints a section for model.toml. Use about 50 images, from the camera that the model will get."
)]
pub(super) struct LimitsArgs {
    /// Images of good parts, or folders with them
    #[arg(value_name = "PATH", required_unless_present = "records", conflicts_with_all = ["records", "limit", "FilterArgs", "identity", "cert", "key", "connect"])]
    paths: Vec<PathBuf>,
    /// Take the images of this model's newest OK records instead
    #[arg(long, value_name = "MODEL")]
    records: Option<ModelName>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Read at most this many records
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=RECORDS_MAX))]
    limit: u32,
    /// The model's bit_depth, for 16-bit files
    #[arg(long, value_name = "BITS", value_parser = bit_depths())]
    bit_depth: Option<u8>,
    #[command(flatten)]
    common: CommonArgs,
}

/// The measures of each image, with its file name or record id.
type Measurements = Vec<(String, Measures)>;

/// Measures images as a model with this `bit_depth` does.
struct Meter {
    bit_depth: Option<u8>,
    /// The warnings that were already printed.
    warned: BTreeSet<&'static str>,
}

impl Meter {
    fn measure(&mut self, file: Bytes) -> anyhow::Result<Measures> {
        let image = DecodedImage::decode(file)?.at_depth(self.bit_depth)?;
        for warning in image.warnings().into_iter().filter(|warning| self.warned.insert(*warning)) {
            let remedy = if warning.contains("bit_depth") { ", and give it as --bit-depth" } else { "" };
            output::note(format_args!("warning: {warning}{remedy}"));
        }
        Ok(image.measures())
    }
}

/// The parser of `--bit-depth`.
pub(super) fn bit_depths() -> clap::builder::RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(i64::from(*BIT_DEPTHS.start())..=i64::from(*BIT_DEPTHS.end()))
}

impl LimitsArgs {
    pub(super) fn run(self) -> Outcome {
        let Self { paths, records, filter, limit, bit_depth, common } = self;
        let meter = Meter { bit_depth, warned: BTreeSet::new() };
        let Some(model) = records else { return report(&measure_files(&paths, meter)?, common.format()) };
        let filter = filter.filter(Some(model.to_string()))?;
        if filter.verdicts.iter().any(|verdict| *verdict != Verdict::Ok) {
            return Err(Failure::new(
                Exit::Usage,
                "limits come from OK records only",
                "",
                "leave out --verdict",
            ));
        }
        let filter = Filter { has_image: Some(true), verdicts: vec![Verdict::Ok], ..filter };
        common.run(async move |source, format| {
            report(&measure_records(&source, filter, limit as usize, meter).await?, format)
        })
    }
}

fn measure_files(paths: &[PathBuf], mut meter: Meter) -> Result<Measurements, Failure> {
    let unreadable = |path: &Path, why: &dyn fmt::Display| {
        Failure::new(
            Exit::Failure,
            format!("cannot read {}", path.display()),
            why,
            "name JPEG, PNG, BMP or TIFF files",
        )
    };
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let entries = fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut entries: Vec<PathBuf> = entries.map_err(|error| unreadable(path, &error))?;
        entries.sort();
        let (images, others): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| is_image(entry));
        if !others.is_empty() {
            let others = Vec::from_iter(others.iter().map(|other| other.display().to_string()));
            output::note(format_args!(
                "skipped files that are not images: {}",
                output::abbreviated_list(&others)
            ));
        }
        files.extend(images);
    }
    let measure = |path: &PathBuf| {
        let file = fs::read(path).map_err(|error| unreadable(path, &error))?;
        let measures = meter.measure(file.into()).map_err(|why| unreadable(path, &why))?;
        Ok((path.display().to_string(), measures))
    };
    files.iter().map(measure).collect()
}

async fn measure_records(
    source: &Source<'_>,
    filter: Filter,
    limit: usize,
    mut meter: Meter,
) -> Result<Measurements, Failure> {
    let (mut pages, mut measured, mut unreadable) = (source.search(filter, limit), Vec::new(), Vec::new());
    while let Some(mut records) = pages.next().await? {
        records.retain(|record| {
            record.correction.as_ref().is_none_or(|correction| correction.verdict == Verdict::Ok)
        });
        let mut images = source.images(&records);
        while let Some((record, image)) = images.next().await {
            let image = image.and_then(|file| as_inspected(file.ok()?, record.region()).ok());
            match image.and_then(|file| meter.measure(file).ok()) {
                Some(measures) => measured.push((record.id.to_string(), measures)),
                None => unreadable.push(record.id.to_string()),
            }
        }
    }
    pages.warn_of_unreachable();
    if !unreadable.is_empty() {
        output::note(format_args!(
            "skipped, because their images cannot be read: {}",
            output::abbreviated_list(&unreadable)
        ));
    }
    Ok(measured)
}

fn report(measured: &Measurements, format: Format) -> Outcome {
    if measured.len() < IMAGES_MIN {
        let what = format!("there are {} images, and limits need at least {IMAGES_MIN}", measured.len());
        let remedy =
            "use about 50; of OK parts, records keep only a sample of the images, see docs/guides/records.md";
        return Err(Failure::new(Exit::Failure, what, "", remedy));
    }
    let (section, outliers) = Section::with_outliers(measured, BRIGHTNESS_MARGIN);
    if !outliers.is_empty() {
        output::note(format_args!(
            "unlike the others, and outside these limits: {}",
            output::abbreviated_list(&outliers)
        ));
    }
    format.write(&section, &section)?;
    Ok(Exit::Ok)
}
