//! `lineside models pull hf.co/…`: downloads a model from Hugging Face, and pushes it or writes it to a directory.

use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use lineside_hub::{Download, Event, Hub, HubError, HubSettings, Reference, Selection};
use lineside_install::cache_directory;
use lineside_teach_driver::files::free_path;
use lineside_wire::{ModelName, method};
use serde::Serialize;
use tokio::{runtime::Runtime, time::Instant};

use super::{
    super::connect::{members, runtime},
    pull::PullOptions,
    push::PushArgs,
    versions::distributing_members,
};
use crate::{
    exit::{Exit, Failure, OrFail as _, Outcome, indented},
    output::{self, Format, Progress, size},
};

/// The minimum interval between redraws of the progress bar.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// Width of the progress bar, so that its line fits 80 columns.
const BAR_COLUMNS: usize = 24;

/// Where a model was downloaded from.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Source {
    repository: String,
    commit: String,
    /// The graph or the GGUF file.
    file: String,
}

/// The JSON output with `--to`.
#[derive(Serialize)]
struct DownloadReport {
    name: ModelName,
    path: PathBuf,
    bytes: u64,
    source: Source,
}

/// Downloads a model, and pushes it unless `--to` is given.
pub(super) fn pull(reference: &Reference, options: PullOptions) -> Outcome {
    match options.to.clone() {
        Some(directory) => write(reference, &directory, options),
        None => push(reference, options),
    }
}

fn write(reference: &Reference, directory: &Path, options: PullOptions) -> Outcome {
    let puller = Puller::start(reference, None, options.format.output)?;
    let (name, source) = (puller.name(options.name)?, puller.source());
    let path = free_path(&directory.join(name.as_str()), options.version)?;
    let download = puller.download(directory)?;
    let bytes = download.bytes;
    download.move_to(&path).map_err(|error| failure(reference, &error))?;
    match options.format.output {
        Format::Json => output::json(&DownloadReport { name, path, bytes, source })?,
        Format::Table => output::note(format_args!(
            "{name} is in {0}; copy it into a model repository, or run `lineside models push {0}`",
            path.display()
        )),
    }
    Ok(Exit::Ok)
}

fn push(reference: &Reference, options: PullOptions) -> Outcome {
    let PullOptions { name, version, no_inherit, force, accept, passphrase, connect, format, .. } = options;
    // A download can take an hour, so first check for anything that would stop the push.
    let checked = connect.clone().run_for(Some(method::MODELS_OFFER), async |client| {
        distributing_members(&members(client).await?.members).map(|_| Exit::Ok)
    });
    checked.map_err(|failure| failure.with_first_remedy("to download without a cluster, add --to DIR."))?;
    let cache = downloads()?;
    let puller = Puller::start(reference, None, format.output)?;
    let (name, source) = (Some(puller.name(name)?), Some(puller.source()));
    let download = puller.download(&cache)?;
    let path = download.folder();
    let pushed = PushArgs {
        path,
        name,
        version,
        no_inherit,
        force,
        accept,
        canary: None,
        passphrase,
        connect,
        format,
        source,
    }
    .run();
    if pushed.is_err() {
        output::note(format_args!(
            "the download stays in {} for the next attempt",
            download.folder().display()
        ));
    } else if let Err(error) = download.remove() {
        output::note(format_args!("warning: the download was not deleted: {error}"));
    }
    pushed
}

/// Downloads a model into the cache.
pub(in crate::commands) fn download(reference: &Reference, format: Format) -> Result<Download, Failure> {
    Puller::start(reference, None, format)?.download(&downloads()?)
}

fn downloads() -> Result<PathBuf, Failure> {
    cache_directory().map(|cache| cache.join("downloads")).ok_or_else(|| {
        let remedy = "set LINESIDE_CACHE to a directory";
        Failure::new(Exit::Failure, "there is no directory for the download", "HOME is not set", remedy)
    })
}

/// Downloads the files of a selection into `parent`, and then moves their folder to `target`.
pub(super) fn download_to(
    reference: &Reference,
    selection: Selection,
    parent: &Path,
    target: &Path,
    format: Format,
) -> Result<(), Failure> {
    let download = Puller::start(reference, Some(selection), format)?.download(parent)?;
    download.move_to(target).map_err(|error| failure(reference, &error))
}

/// A model that has been selected but not yet downloaded.
struct Puller<'a> {
    reference: &'a Reference,
    selection: Selection,
    hub: Hub,
    runtime: Runtime,
    reporter: Reporter,
}

impl<'a> Puller<'a> {
    /// Resolves the reference at the hub, unless a `pinned` selection is given.
    fn start(reference: &'a Reference, pinned: Option<Selection>, format: Format) -> Result<Self, Failure> {
        let failed = |error| failure(reference, &error);
        let hub =
            HubSettings::from_variables(|name| env::var(name).ok()).and_then(Hub::new).map_err(failed)?;
        let runtime = runtime()?;
        let mut reporter = Reporter { progress: Progress::start(format == Format::Json), drawn: None };
        let select = || runtime.block_on(hub.select(reference, &mut |event| reporter.report(&event)));
        let selection = pinned.map_or_else(select, Ok).map_err(failed)?;
        reporter.progress.stage(format_args!(
            "{reference} at commit {:.7}: {}",
            selection.commit(),
            selection.file
        ));
        Ok(Self { reference, selection, hub, runtime, reporter })
    }

    fn name(&self, given: Option<ModelName>) -> Result<ModelName, Failure> {
        let name = given.map_or_else(|| self.selection.name.parse(), Ok);
        name.or_fail(Exit::Usage, "the model needs a name", "give it one with --name NAME")
    }

    fn source(&self) -> Source {
        let (commit, file) = (self.selection.commit().to_owned(), self.selection.file.clone());
        Source { repository: self.reference.to_string(), commit, file }
    }

    fn download(self, parent: &Path) -> Result<Download, Failure> {
        let Self { reference, selection, hub, runtime, mut reporter } = self;
        let download =
            runtime.block_on(hub.download(&selection, parent, &mut |event| reporter.report(&event)));
        download.map_err(|error| failure(reference, &error))
    }
}

fn failure(reference: &Reference, error: &HubError) -> Failure {
    let what = format!("hf.co/{reference} cannot be downloaded");
    Failure::new(Exit::Failure, what, error, indented(&error.remedy(reference)))
}

/// Writes a line for each file and retry, and on a terminal a progress bar below them.
struct Reporter {
    progress: Progress,
    /// When the bar was last drawn.
    drawn: Option<Instant>,
}

impl Reporter {
    fn report(&mut self, event: &Event<'_>) {
        match *event {
            Event::File { path, bytes } => self.progress.stage(format_args!("{path} ({})", size(bytes))),
            Event::Retry { error, pause } => {
                self.progress.stage(format_args!("{error}; retrying in {} s", pause.as_secs()));
            }
            Event::Progress { done, total } => {
                if self.drawn.is_none_or(|drawn| REDRAW_INTERVAL <= drawn.elapsed()) {
                    self.drawn = Some(Instant::now());
                    self.progress.step(bar(done, total));
                }
            }
        }
    }
}

fn bar(done: u64, total: u64) -> String {
    let percent =
        done.saturating_mul(100).checked_div(total).map_or(100, |percent| percent.min(100) as usize);
    let filled = "=".repeat(percent * BAR_COLUMNS / 100);
    format!("[{filled:BAR_COLUMNS$}] {percent:3} %  {} of {}", size(done), size(total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_model_is_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let (model, version) = (directory.path().join("notes"), "2".parse().ok());
        assert_eq!(free_path(&model, None).unwrap(), model);

        std::fs::create_dir_all(model.join("1")).unwrap();
        assert!(free_path(&model, None).is_err());
        assert_eq!(free_path(&model, version).unwrap(), model.join("2"));

        std::fs::rename(model.join("1"), model.join("onnx")).unwrap();
        assert!(free_path(&model, version).unwrap_err().remedy.contains("notes/1 first"));
    }

    #[test]
    fn bar_shows_the_share_that_has_arrived() {
        assert_eq!(bar(1 << 20, 4 << 20), "[======                  ]  25 %  1.0 MiB of 4.0 MiB");
        assert_eq!(bar(0, 0), "[========================] 100 %  0 B of 0 B");
    }
}
