//! Stations and records.
//!
//! | case | beside what | wanted |
//! |---|---|---|
//! | from a PLC's trigger to its result | the same part's frame wait and inference | under 5 ms more at p99 |
//! | the image check of 5 megapixels | none | under 2 ms |
//! | predictions with recording | a member without | under 5 % less throughput |
//! | searches in a million records | none | under 200 ms for the slowest filter |
//! | a first backup | `cp -a` and `sync` | at most twice the time, and ten times the data in the same memory |
//! | from trigger to result during backups | the same without | under 5 ms more at p99 |

mod backup;
mod image_check;
mod recording;
mod search;
mod trigger;
mod up;

use std::path::PathBuf;

use tokio::runtime::Runtime;

use crate::{compare::print_machine, member};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Runs only this part
    #[arg(long, value_enum)]
    only: Option<Case>,
    /// Parts that the PLC has inspected
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u16).range(1..))]
    triggers: u16,
    /// Pairs of rounds per case; the medians are printed
    #[arg(long, default_value_t = 5)]
    pairs: usize,
    /// Seconds of one round
    #[arg(long, default_value_t = 3)]
    round_s: u64,
    /// Records that are searched
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    records: u64,
    /// The `lineside` binary [default: beside this one]
    #[arg(long)]
    lineside: Option<PathBuf>,
    /// The ONNX Runtime library [default: searched for, see `lineside runtime show`]
    #[arg(long)]
    onnxruntime: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Case {
    Trigger,
    ImageCheck,
    Recording,
    Search,
    Backup,
}

/// What every case needs.
struct Bench<'a> {
    args: &'a Args,
    binary: PathBuf,
    library: PathBuf,
    runtime: Runtime,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    print_machine();
    let library = match &args.onnxruntime {
        Some(library) => library.clone(),
        None => lineside_node::runtime::find(None)?.path,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let bench = Bench { args, binary: member::binary(args.lineside.clone())?, library, runtime };
    for case in [Case::Trigger, Case::ImageCheck, Case::Recording, Case::Search, Case::Backup] {
        match case {
            _ if args.only.is_some_and(|only| only != case) => {}
            Case::Trigger => trigger::run(&bench)?,
            Case::ImageCheck => image_check::run()?,
            Case::Recording => recording::run(&bench)?,
            Case::Search => search::run(&bench)?,
            Case::Backup => backup::run(&bench)?,
        }
    }
    Ok(())
}

/// The value that `share` of the values do not exceed.
fn percentile(values: &[f64], share: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (sorted.len() as f64 * share).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(f64::NAN)
}
