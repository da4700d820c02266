//! Records as text, and `lineside records show`.

use std::{collections::BTreeMap, fmt::Write as _, fs::File, io::Write as _, path::PathBuf};

use clap::Args;
use lineside_records::{NoImage, Record, RecordId};
use lineside_wire::{display::printable, time};
use serde_json::Value;

use super::{CommonArgs, unwritable};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Table, prediction, size},
};

/// `lineside records show`.
#[derive(Debug, Args)]
pub(super) struct ShowArgs {
    /// The record's id
    id: RecordId,
    /// Also save its image as this new file
    #[arg(long, value_name = "FILE")]
    image: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArgs,
}

impl ShowArgs {
    pub(super) fn run(self) -> Outcome {
        let Self { id, image, common } = self;
        common.run(async move |source, format| {
            let record = source.get(&id).await?;
            if let Some(path) = image {
                if record.image.is_none() {
                    return Err(Failure::new(
                        Exit::Failure,
                        "the record has no image",
                        no_image(&record),
                        "",
                    ));
                }
                let bytes = source.image(&record).await?;
                let written = File::create_new(&path).and_then(|mut file| file.write_all(&bytes));
                written.map_err(|error| unwritable(&path, error))?;
            }
            output::note_if_unoptimised();
            format.write(details(&record), &record)?;
            Ok(Exit::Ok)
        })
    }
}

pub(super) fn table(records: &[Record]) -> Table {
    let head = [
        "TIME",
        "STATION",
        "PART",
        "MODEL",
        "VERDICT",
        "LABEL",
        "SCORE",
        "CORRECTED",
        "IMAGE",
        "ID",
        "MEMBER",
    ];
    let mut table = Table::new(head).right([6]);
    // Show the member only if a station has records from two members, which happens after a switchover.
    let mut members = BTreeMap::new();
    let has_switched = records.iter().any(|Record { station, member, .. }| {
        station.is_some() && *members.entry(station).or_insert(member) != member
    });
    if !has_switched {
        table = table.hide(head.len() - 1);
    }
    for record in records {
        let label = record.labels.first().map(|found| &found.label);
        table.row([
            time::text(record.time_ms),
            record.station.clone().unwrap_or_default(),
            record.part.clone().unwrap_or_default(),
            record.model.clone(),
            record.verdict.to_string(),
            label.or(record.error.as_ref().map(|error| &error.code)).cloned().unwrap_or_default(),
            record.score.map(|score| format!("{score:.3}")).unwrap_or_default(),
            correction(record).unwrap_or_default(),
            if record.image.is_some() { "yes" } else { "no" }.to_owned(),
            record.id.to_string(),
            record.member.clone(),
        ]);
    }
    table
}

fn correction(record: &Record) -> Option<String> {
    let correction = record.correction.as_ref()?;
    let label = correction.label.as_ref().map(|label| format!(":{label}")).unwrap_or_default();
    Some(format!("{}{label}", correction.verdict))
}

/// Returns why a record has no image.
pub(super) const fn no_image(record: &Record) -> &'static str {
    match record.no_image {
        Some(NoImage::NotSampled) if record.image_buffered => "only in memory: a correction stores it",
        Some(NoImage::NotSampled) => "not kept: only a share of OK images is (records.ok_image_share)",
        Some(NoImage::NotSent) => "there was no image",
        Some(NoImage::DiskSlow) => "dropped: the disk was too slow",
        Some(NoImage::DiskFull) => "dropped or replaced: the disk or `records.bytes_max` was full",
        Some(NoImage::TooLarge) => "dropped: it was too large",
        Some(NoImage::DiskError) | None => "dropped: it could not be written",
    }
}

fn details(record: &Record) -> String {
    let version = record.version.as_ref().map(|version| format!(" version {version}")).unwrap_or_default();
    let corrected = correction(record).zip(record.correction.as_ref());
    let image = record.image.as_ref().map(|image| format!("{}, {}", image.media_type, size(image.bytes)));
    let fields = [
        ("id", Some(record.id.to_string())),
        ("time", Some(time::text(record.time_ms))),
        ("member", Some(record.member.clone())),
        ("station", record.station.clone()),
        ("part", record.part.clone()),
        ("client", record.client.as_ref().map(ToString::to_string)),
        ("recipe", record.recipe.map(|recipe| recipe.to_string())),
        ("revision", record.recipe_revision.clone()),
        ("model", Some(format!("{}{version}", record.model))),
        ("provider", record.provider.clone()),
        ("precision", record.precision.clone()),
        ("verdict", Some(record.verdict.to_string())),
        (
            "corrected",
            corrected.map(|(to, made)| format!("{to} by {} at {}", made.by, time::text(made.time_ms))),
        ),
        ("error", record.error.as_ref().map(|error| format!("{}: {}", error.code, error.message))),
        ("duration", Some(format!("{:.1} ms", record.durations.total_ms))),
        ("image", Some(image.unwrap_or_else(|| no_image(record).to_owned()))),
        ("prediction", record.prediction_omitted.then(|| "too large to keep".to_owned())),
    ];
    let mut lines: Vec<_> =
        fields.into_iter().filter_map(|(name, value)| Some(format!("{name:11}{}", value?))).collect();
    if let Some(Value::Object(fields)) = &record.prediction {
        lines.push(String::new());
        lines.extend(prediction::lines(fields));
    }
    lines.iter().fold(String::new(), |mut text, line| {
        // A part number comes from any caller, and must not control the terminal. Writing to a String cannot fail.
        let _ = writeln!(text, "{}", printable(line));
        text
    })
}
