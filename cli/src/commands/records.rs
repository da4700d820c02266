//! `lineside records`: lists, shows, corrects and exports inspection records.

mod accept_loss;
mod dataset;
mod export;
pub(super) mod filter;
mod show;
pub(super) mod source;

use clap::{Args, Subcommand, ValueEnum};
use lineside_certs::roles;
use lineside_records::{Record, RecordId, Verdict};
use serde::Serialize;

use self::{
    export::ExportArgs,
    filter::FilterArgs,
    source::{Pages, Source},
};
use super::connect::ConnectArgs;
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs},
};

/// The maximum number of records in one list, which is held in memory. An export has no limit.
const LIST_MAX: i64 = 10_000;

/// `lineside records`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Exits with 3 if a member could not be queried."
)]
pub(crate) struct RecordsArgs {
    #[command(subcommand)]
    command: Option<RecordsCommand>,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Args)]
struct ListArgs {
    /// Only records of this model
    #[arg(long, value_name = "NAME")]
    model: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    /// List at most this many, newest first
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=LIST_MAX))]
    limit: u32,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Subcommand)]
enum RecordsCommand {
    /// List the records (the default)
    List(Box<ListArgs>),
    /// Show one record with its prediction
    Show(show::ShowArgs),
    /// Mark a verdict as wrong, or undo that
    Correct(CorrectArgs),
    /// Export records as CSV, or their images for training
    #[command(after_help = "Exits with 3 if the export is incomplete.")]
    Export(Box<ExportArgs>),
    /// Give up the records of a lost machine, so that searches are complete again
    AcceptLoss(accept_loss::AcceptLossArgs),
}

/// The flags of every command that reads records.
#[derive(Debug, Args)]
pub(super) struct CommonArgs {
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl CommonArgs {
    pub(super) const fn format(&self) -> Format {
        self.format.output
    }

    /// Connects to a gateway, and runs the command.
    pub(super) fn run(self, command: impl AsyncFnOnce(Source<'_>, Format) -> Outcome) -> Outcome {
        let format = self.format();
        self.connect.run_for(Some(roles::RECORDS_QUERY), async move |client| {
            Box::pin(command(Source::find(client).await?, format)).await
        })
    }
}

#[derive(Debug, Args)]
struct CorrectArgs {
    /// The record's id
    id: RecordId,
    /// The part's true verdict
    #[arg(value_enum, ignore_case = true, required_unless_present = "undo")]
    verdict: Option<TrueVerdict>,
    /// The part's true class
    #[arg(long, conflicts_with = "undo")]
    label: Option<String>,
    /// Remove the correction
    #[arg(long, conflicts_with = "verdict")]
    undo: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum TrueVerdict {
    Ok,
    Nok,
}

#[derive(Debug, Serialize)]
struct Listing {
    records: Vec<Record>,
    /// Whether `--limit` has left records out.
    more: bool,
    unreachable: Vec<String>,
}

impl RecordsArgs {
    pub(crate) fn run(self) -> Outcome {
        match self.command {
            Some(RecordsCommand::Show(args)) => args.run(),
            Some(RecordsCommand::Correct(args)) => args.run(),
            Some(RecordsCommand::Export(args)) => args.run(),
            Some(RecordsCommand::AcceptLoss(args)) => args.run(),
            Some(RecordsCommand::List(args)) => args.run(),
            None => self.list.run(),
        }
    }
}

impl ListArgs {
    fn run(self) -> Outcome {
        let filter = self.filter.filter(self.model)?;
        self.common
            .run(async move |source, format| list(source.search(filter, self.limit as usize), format).await)
    }
}

async fn list(mut pages: Pages<'_>, format: Format) -> Outcome {
    let records = pages.all().await?;
    let listing = Listing { records, more: pages.has_more(), unreachable: pages.unreachable() };
    if format == Format::Table && listing.records.is_empty() {
        output::note(pages.why_empty());
    } else {
        format.write(show::table(&listing.records), &listing)?;
    }
    // JSON output has fields for both of these notes.
    if format == Format::Table {
        if listing.more {
            output::note(format_args!("these are the newest {}: --limit shows more", listing.records.len()));
        }
        pages.warn_of_unreachable();
    }
    Ok(if listing.unreachable.is_empty() { Exit::Ok } else { Exit::Degraded })
}

impl CorrectArgs {
    fn run(self) -> Outcome {
        let Self { id, verdict, label, common, .. } = self;
        let verdict = verdict.map(|verdict| match verdict {
            TrueVerdict::Ok => Verdict::Ok,
            TrueVerdict::Nok => Verdict::Nok,
        });
        common.run(async move |source, format| {
            let record = source.correct(&id, verdict, label).await?;
            format.write(show::table(std::slice::from_ref(&record)), &record)?;
            Ok(Exit::Ok)
        })
    }
}

/// Returns the failure for a path that cannot be written. Commands never replace an existing file.
fn unwritable(path: &std::path::Path, why: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Failure, format!("cannot write {}", path.display()), why, "name another path")
}
