//! `lineside records export`: the arguments, the CSV file, and the summary.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    io,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use lineside_records::export::csv::{self, Separator};
use serde::Serialize;

use super::{CommonArgs, dataset, filter::FilterArgs, source::Pages, unwritable};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format},
};

/// `lineside records export`.
#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    /// The kind of export
    #[arg(value_enum)]
    kind: Kind,
    /// The new file, or the new or empty directory [default for csv: stdout]
    #[arg(long, value_name = "PATH", required_if_eq_any = [("kind", "folders"), ("kind", "yolo")])]
    to: Option<PathBuf>,
    /// Only records of this model; required for folders and yolo
    #[arg(long, value_name = "NAME", required_if_eq_any = [("kind", "folders"), ("kind", "yolo")])]
    model: Option<String>,
    /// For csv: separate the cells by semicolons and write decimal commas, as Excel expects in most of Europe
    #[arg(long)]
    semicolons: bool,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    /// A table for spreadsheets, without images.
    Csv,
    /// Images in one folder per class.
    Folders,
    /// Images with their boxes and a data.yaml, for Ultralytics.
    Yolo,
}

/// Counts of what an export contains and lacks.
#[derive(Debug, Default, Serialize)]
pub(super) struct Summary {
    pub(super) records: u64,
    pub(super) model_labelled: u64,
    pub(super) person_labelled: u64,
    /// Images without a label, by reason.
    pub(super) unlabelled: BTreeMap<String, u64>,
    /// Records without an image, by reason.
    pub(super) without_image: BTreeMap<String, u64>,
    /// The number of records without an image that should have one.
    pub(super) images_lost: u64,
    unreachable: Vec<String>,
    complete: bool,
}

impl ExportArgs {
    pub(super) fn run(self) -> Outcome {
        let Self { kind, to, model, semicolons, filter, common } = self;
        if semicolons && kind != Kind::Csv {
            return Err(Failure::new(Exit::Usage, "--semicolons is only for csv", "", "leave it out"));
        }
        let separator = if semicolons { Separator::Semicolon } else { Separator::Comma };
        if to.is_none() && common.format() == Format::Json {
            let why = "stdout cannot hold both the CSV and the summary";
            return Err(Failure::new(Exit::Usage, "JSON output needs --to", why, "add --to FILE"));
        }
        let filter = filter.filter(model.clone())?;
        common.run(async move |source, format| {
            let mut pages = source.search(filter, usize::MAX);
            let mut summary = match (kind, &to, &model) {
                (Kind::Folders | Kind::Yolo, Some(directory), Some(model)) => {
                    Box::pin(dataset::write(&source, &mut pages, kind, model, directory)).await?
                }
                (_, Some(file), _) => csv_file(&mut pages, file, separator).await?,
                (_, None, _) => rows(&mut pages, &mut io::stdout(), separator).await?,
            };
            summary.unreachable = pages.unreachable();
            summary.complete = summary.unreachable.is_empty() && summary.images_lost == 0;
            if let Some(to) = &to {
                format.write(summary.text(kind, to), &summary)?;
            }
            pages.warn_of_unreachable();
            if !summary.complete {
                output::note("warning: the export is incomplete");
            }
            Ok(if summary.complete { Exit::Ok } else { Exit::Degraded })
        })
    }
}

/// Writes the file completely or not at all.
async fn csv_file(pages: &mut Pages<'_>, path: &Path, separator: Separator) -> Result<Summary, Failure> {
    if path.symlink_metadata().is_ok() {
        return Err(unwritable(path, "it already exists"));
    }
    let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    // Use the permissions of an ordinary new file, subject to the umask, instead of a temporary file's owner-only ones.
    let permissions = std::os::unix::fs::PermissionsExt::from_mode(0o666);
    let file = tempfile::Builder::new().permissions(permissions).tempfile_in(directory);
    let mut file = file.map_err(|error| unwritable(path, error))?;
    let summary = rows(pages, &mut file, separator).await?;
    file.persist_noclobber(path).map_err(|error| unwritable(path, error.error))?;
    Ok(summary)
}

async fn rows(
    pages: &mut Pages<'_>,
    to: &mut impl io::Write,
    separator: Separator,
) -> Result<Summary, Failure> {
    let mut summary = Summary::default();
    let mut text = csv::header(separator);
    while let Some(page) = pages.next().await? {
        summary.records += page.len() as u64;
        text.extend(page.iter().map(|record| csv::row(record, separator)));
        to.write_all(std::mem::take(&mut text).as_bytes()).context("cannot write the CSV")?;
    }
    to.flush().context("cannot write the CSV")?;
    Ok(summary)
}

impl Summary {
    fn text(&self, kind: Kind, to: &Path) -> String {
        let mut text = format!("exported {} records to {}\n", self.records, to.display());
        if kind == Kind::Csv {
            return text;
        }
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{:>7} model-labelled: check them before you train", self.model_labelled);
        let _ = writeln!(text, "{:>7} labelled by a correction", self.person_labelled);
        for (reason, count) in &self.unlabelled {
            let _ = writeln!(text, "{count:>7} in {}/: {reason}", dataset::UNLABELLED);
        }
        for (reason, count) in &self.without_image {
            let _ = writeln!(text, "{count:>7} without an image: {reason}");
        }
        let _ = writeln!(text, "{} names each record, with its file or the reason", dataset::INDEX);
        text
    }
}
