//! The disk cache of optimised models, which saves optimising a model again.
//!
//! A file beside the graph holds all weights, prepacked for the kernels. Every session maps that file, so a version's
//! sessions share one copy of the weights, and all but the first open immediately: four sessions of resnet50 take 142
//! MB instead of 627. ONNX Runtime's own sharing of prepacked weights covers only weights that the program passes to
//! it. So a version with several sessions uses such a file even without a cache. The file is then in a temporary
//! directory, which is deleted as soon as all sessions have mapped it.
//!
//! ONNX Runtime specialises a model for the processor that optimises it, so an entry's name covers the model's hash,
//! the library, the settings and the processor. It also has the hash of the entry's own contents, so that a corrupt
//! entry is detected, deleted and rebuilt. An entry is written to a temporary directory, and renamed atomically.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    time::SystemTime,
};

use lineside_node_repository::{LoadError, digest::Sha256};
use ort::session::Session;
use tempfile::TempDir;
use tracing::{debug, warn};

use super::{
    Handover, Options,
    open::{OpenMode, Opener},
    providers::CPU,
    signature::signature,
    trim::remove_extra_inputs,
};
use crate::snapshot::Snapshot;

/// The maximum number of cached models, which is as many model versions as a node has. The oldest are evicted.
const ENTRIES_MAX: usize = 64;

/// The hexadecimal digits of the content hash in an entry's name: 128 bits. The hash detects corruption but not
/// tampering, since an attacker could change the name too.
const HASH_DIGITS: usize = 32;

/// The graph's file name.
pub(super) const GRAPH: &str = "model.onnx";

/// The file name of the weights, which are beside the graph.
pub(super) const WEIGHTS: &str = "weights.bin";

/// The name prefix of unfinished directories.
const UNFINISHED_PREFIX: &str = ".optimising-";

/// Returns the cache key of a model as optimised on this machine, or `None` if the model's hash is unknown.
pub(super) fn key(options: &Options, library: &str) -> Option<String> {
    let known = options.sha256.len() >= 16 && options.sha256.bytes().all(|digit| digit.is_ascii_hexdigit());
    if !known {
        return None;
    }
    let settings = format!("{library}\n{:?}\n{}", options.execution.optimization, processor());
    let settings = Sha256::of(settings.as_bytes());
    let readable = |c: char| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' };
    let library: String = library.chars().take(32).map(readable).collect();
    Some(format!("{}-{CPU}-{library}-{}", options.sha256, &settings[..16]))
}

/// Describes the processor's model and features, as far as the system reports them.
fn processor() -> String {
    let keys = ["vendor_id", "cpu family", "model", "model name", "stepping", "flags", "Features"];
    let arm_keys = ["CPU implementer", "CPU architecture", "CPU variant", "CPU part"];
    let all = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let first = all.split("\n\n").next().unwrap_or_default();
    let is_relevant = |line: &&str| {
        let key = line.split(':').next().unwrap_or_default().trim();
        keys.contains(&key) || arm_keys.contains(&key)
    };
    let lines: Vec<&str> = first.lines().filter(is_relevant).collect();
    format!("{}\n{}", std::env::consts::ARCH, lines.join("\n"))
}

/// Where an optimised model is stored.
pub(super) enum Location<'a> {
    /// In the cache directory `home` under `key`, where it survives a restart.
    Cached { home: &'a Path, key: &'a str },
    /// In a temporary directory, for the sessions of one version.
    Temporary,
    /// In a directory that several processes open.
    Shared(&'a Handover),
}

/// A version's optimised model, and its first session.
pub(super) struct OptimizedModel {
    pub(super) graph: PathBuf,
    pub(super) first: Session,
    /// The temporary directory, if any. It is deleted on drop, which leaves the sessions' mappings valid.
    pub(super) temp_dir: Option<Snapshot>,
}

impl Location<'_> {
    /// Opens the optimised model, after building it if it is missing or corrupt. Even the first start opens the written
    /// file, so that its results are bit-identical to those of later starts.
    ///
    /// # Errors
    /// The optimised model is unavailable. Only opening the original shows whether the model itself is at fault.
    pub(super) fn open(&self, model: &Path, opener: &Opener<'_>) -> Result<OptimizedModel, LoadError> {
        let open = |directory: &Path| {
            let graph = directory.join(GRAPH);
            let first = opener
                .open(&graph, OpenMode::Optimised)
                .map_err(|error| LoadError::Runtime(error.message().to_owned()))?;
            Ok(OptimizedModel { graph, first, temp_dir: None })
        };
        match self {
            Self::Temporary => {
                let temp_dir = Snapshot::empty().map_err(LoadError::runtime)?;
                write_optimised(model, opener, temp_dir.root())?;
                let optimised = open(temp_dir.root())?;
                Ok(OptimizedModel { temp_dir: Some(temp_dir), ..optimised })
            }
            Self::Shared(handover) => {
                if let Handover::Write(directory) = handover {
                    let written =
                        TempDir::with_prefix_in(UNFINISHED_PREFIX, directory).map_err(LoadError::runtime)?;
                    write_optimised(model, opener, written.path())?;
                    fs::rename(written.path(), handover.model()).map_err(LoadError::runtime)?;
                }
                open(&handover.model())
            }
            Self::Cached { home, key } => {
                for directory in find_entries(home, key).map_err(LoadError::runtime)? {
                    let is_intact = hash(&directory)
                        .is_ok_and(|digits| entry_name(key, &digits) == file_name(&directory));
                    match is_intact.then(|| open(&directory)) {
                        Some(Ok(optimised)) => return Ok(optimised),
                        Some(Err(reason)) => {
                            debug!(%reason, ?directory, "cannot open a cached optimised model");
                        }
                        None => warn!(?directory, "a cached optimised model is damaged; rebuilding it"),
                    }
                    drop(fs::remove_dir_all(&directory));
                }
                let directory = insert(model, opener, home, key)?;
                open(&directory).inspect_err(|_| drop(fs::remove_dir_all(&directory)))
            }
        }
    }
}

/// Writes the optimised model, and ensures that it has the original's inputs and outputs.
fn write_optimised(model: &Path, opener: &Opener<'_>, directory: &Path) -> Result<(), LoadError> {
    let open = |file: &Path, mode| opener.open(file, mode).map_err(|error| error.message().to_owned());
    let session = |file: &Path, mode| signature(&open(file, mode)?).map_err(|error| error.to_string());
    let graph = directory.join(GRAPH);
    let wanted = session(model, OpenMode::Writing(directory)).map_err(LoadError::Runtime)?;
    if wanted == session(&graph, OpenMode::Optimised).map_err(LoadError::Runtime)? {
        return Ok(());
    }
    let names: Vec<&str> = wanted.inputs.iter().map(|spec| spec.name.as_str()).collect();
    let written = fs::read(&graph).map_err(LoadError::runtime)?;
    let trimmed = remove_extra_inputs(&written, &names)
        .ok_or_else(|| LoadError::Runtime("what was written is not a model".to_owned()))?;
    fs::write(&graph, trimmed).map_err(LoadError::runtime)?;
    if wanted == session(&graph, OpenMode::Optimised).map_err(LoadError::Runtime)? {
        Ok(())
    } else {
        Err(LoadError::Runtime("the optimised model has different inputs or outputs".to_owned()))
    }
}

fn insert(model: &Path, opener: &Opener<'_>, home: &Path, key: &str) -> Result<PathBuf, LoadError> {
    let describe = |error: io::Error| LoadError::Runtime(format!("{}: {error}", home.display()));
    fs::create_dir_all(home).map_err(describe)?;
    let written = TempDir::with_prefix_in(UNFINISHED_PREFIX, home).map_err(describe)?;
    write_optimised(model, opener, written.path())?;
    let digits = hash(written.path()).map_err(describe)?;
    lineside_disk::sync_tree(written.path()).map_err(describe)?;
    let directory = home.join(entry_name(key, &digits));
    // Another process may have stored the same contents first, in which case its directory is used.
    if let Err(error) = fs::rename(written.path(), &directory)
        && !directory.is_dir()
    {
        return Err(describe(error));
    }
    if let Err(error) = evict_oldest(home) {
        debug!(%error, "cannot remove old optimised models");
    }
    Ok(directory)
}

fn entry_name(key: &str, digits: &str) -> String {
    format!("{key}.{digits}")
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Returns the cache entries for a key. There is usually one.
fn find_entries(home: &Path, key: &str) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(home) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let paths: Vec<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    let is_of_key =
        |path: &PathBuf| file_name(path).strip_prefix(key).is_some_and(|rest| rest.starts_with('.'));
    Ok(paths.into_iter().filter(is_of_key).collect())
}

/// Deletes the cached data of the model with this hash: optimised models and validation results.
pub fn forget(home: &Path, sha256: &str) {
    for directory in [home.to_owned(), home.join(crate::validation::DIRECTORY)] {
        let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
        for path in paths.filter(|path| file_name(path).starts_with(sha256)) {
            let removal = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            if let Err(error) = removal {
                warn!(?path, %error, "the cached optimised copy of a replaced model cannot be removed: \
                                      delete it");
            }
        }
    }
}

fn evict_oldest(home: &Path) -> io::Result<()> {
    let mut directories: Vec<(SystemTime, PathBuf)> = Vec::new();
    for entry in fs::read_dir(home)? {
        let entry = entry?;
        let path = entry.path();
        let is_ours = path.join(GRAPH).is_file() || file_name(&path).starts_with(UNFINISHED_PREFIX);
        if is_ours {
            directories.push((entry.metadata()?.modified()?, path));
        }
    }
    directories.sort();
    let surplus = directories.len().saturating_sub(ENTRIES_MAX);
    directories.into_iter().take(surplus).try_for_each(|(_, path)| fs::remove_dir_all(path))
}

fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files: Vec<PathBuf> =
        fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    files.sort();
    Ok(files)
}

/// Hashes the names and contents of all files in a directory.
fn hash(directory: &Path) -> io::Result<String> {
    let mut context = Sha256::default();
    let mut block = vec![0; 1 << 16];
    for path in files(directory)? {
        context.update(file_name(&path).as_bytes());
        context.update(&path.metadata()?.len().to_le_bytes());
        let mut file = File::open(path)?;
        loop {
            match file.read(&mut block)? {
                0 => break,
                read => context.update(&block[..read]),
            }
        }
    }
    Ok(context.finish()[..HASH_DIGITS].to_owned())
}
