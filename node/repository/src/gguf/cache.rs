//! Caches the graph of each GGUF file in a folder `gguf/HASH-VERSION` of the node's model cache.
//!
//! A folder is written under a temporary name and renamed atomically. It records its source file and the hash of its
//! graph, so that a damaged folder is detected, and one whose source was deleted or changed is evicted.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use lineside_wire::wall_clock;
use rustix::fs::statvfs;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tempfile::TempDir;
use tracing::{debug, info, warn};

use super::{GgufError, WEIGHTS, architecture::Architecture, graph, header::Header, tokenizer, weights};
use crate::{language_model::END_TOKENS, scan::analyze, settings::ModelLimits};

/// The subdirectory of the node's cache that holds the folders.
const DIRECTORY: &str = "gguf";

/// The name prefix of a folder that is still being written.
const UNFINISHED_PREFIX: &str = ".converting-";

/// The age at which an unfinished folder counts as abandoned. Another node may share the cache and still be writing it.
const STALE_AFTER: Duration = Duration::from_secs(3600);

/// The name suffix of this release's folders. Another release may generate a different graph or different files.
const VERSION_SUFFIX: &str = concat!("-", env!("CARGO_PKG_VERSION"), "-4");

const GRAPH: &str = "model.onnx";
const ORIGIN: &str = "origin.json";

/// The graph of a GGUF file, in a folder that can be loaded.
pub struct ConvertedModel {
    pub graph: PathBuf,
    /// Removed on drop. A loaded model keeps its files open.
    _temporary: Option<TempDir>,
}

/// The source file of a cached folder.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Origin {
    file: PathBuf,
    bytes: u64,
    modified_ns: u128,
    /// The hash of the graph and its weights.
    graph: String,
}

impl Origin {
    fn of(file: &Path, graph: String) -> io::Result<Self> {
        let metadata = fs::metadata(file)?;
        let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(Self { file: file.to_owned(), bytes: metadata.len(), modified_ns: modified.as_nanos(), graph })
    }

    fn read(folder: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(folder.join(ORIGIN)).ok()?).ok()
    }

    fn write(&self, folder: &Path) -> io::Result<()> {
        fs::write(folder.join(ORIGIN), serde_json::to_vec(self)?)
    }

    /// Whether `graph` still has the recorded hash.
    fn matches_graph(&self, graph: &Path) -> bool {
        graph_hash(graph).is_ok_and(|hash| hash == self.graph)
    }

    /// Whether the source file still exists, with the same size and modification time.
    fn is_source_unchanged(&self) -> bool {
        Self::of(&self.file, self.graph.clone()).is_ok_and(|now| now == *self)
    }
}

/// Returns the graph of the GGUF file with this hash, from `cache` if possible. Otherwise converts the file, which
/// takes as long as reading and writing all of it. Without a cache, the graph exists until the result is dropped.
///
/// # Errors
/// The file cannot be served, or the disk is full.
pub fn convert(file: &Path, sha256: &str, cache: Option<&Path>) -> Result<ConvertedModel, GgufError> {
    let Some(cache) = cache else {
        let temporary = TempDir::with_prefix("lineside-")?;
        write(file, temporary.path())?;
        return Ok(ConvertedModel { graph: temporary.path().join(GRAPH), _temporary: Some(temporary) });
    };
    let directory = cache.join(DIRECTORY);
    let folder = directory.join(format!("{sha256}{VERSION_SUFFIX}"));
    let graph = folder.join(GRAPH);
    if let Some(origin) = Origin::read(&folder) {
        if origin.matches_graph(&graph) {
            // The source file may have moved.
            Origin::of(file, origin.graph)?.write(&folder)?;
            return Ok(ConvertedModel { graph, _temporary: None });
        }
        warn!(?folder, "the cached graph of a GGUF file is damaged; rebuilding it");
        drop(fs::remove_dir_all(&folder));
    }
    info!(file = %file.display(), "converting a GGUF file to an ONNX graph");
    fs::create_dir_all(&directory)?;
    let unfinished = TempDir::with_prefix_in(UNFINISHED_PREFIX, &directory)?;
    write(file, unfinished.path())?;
    Origin::of(file, graph_hash(&unfinished.path().join(GRAPH))?)?.write(unfinished.path())?;
    // The graph's hash would not reveal a tokenizer that a power cut has emptied.
    lineside_disk::sync_tree(unfinished.path())?;
    // If another node that shares the cache finished first, use its graph.
    let is_cached = || Origin::read(&folder).is_some_and(|origin| origin.matches_graph(&graph));
    if fs::rename(unfinished.path(), &folder).is_err() && !is_cached() {
        drop(fs::remove_dir_all(&folder));
        fs::rename(unfinished.path(), &folder)?;
    }
    Ok(ConvertedModel { graph, _temporary: None })
}

/// Evicts the cached graph of the file with this hash.
pub fn forget(cache: &Path, sha256: &str) {
    drop(fs::remove_dir_all(cache.join(DIRECTORY).join(format!("{sha256}{VERSION_SUFFIX}"))));
}

/// Evicts the graphs in `cache` whose GGUF files were deleted or changed. Models loaded from them keep serving.
pub fn discard_unused(cache: &Path) {
    let Ok(folders) = fs::read_dir(cache.join(DIRECTORY)) else { return };
    for folder in folders.flatten().map(|entry| entry.path()) {
        let name = folder.file_name().unwrap_or_default().to_string_lossy();
        let is_used = if name.starts_with(UNFINISHED_PREFIX) {
            let age = |folder: &Path| {
                wall_clock().duration_since(folder.metadata()?.modified()?).map_err(io::Error::other)
            };
            age(&folder).is_ok_and(|age| age < STALE_AFTER)
        } else {
            name.ends_with(VERSION_SUFFIX)
                && Origin::read(&folder).is_some_and(|origin| origin.is_source_unchanged())
        };
        if is_used {
            continue;
        }
        match fs::remove_dir_all(&folder) {
            Ok(()) => debug!(?folder, "removed the cached graph of a deleted GGUF file"),
            Err(error) => debug!(?folder, %error, "cannot remove the cached graph of a deleted GGUF file"),
        }
    }
}

fn graph_hash(graph: &Path) -> Result<String, GgufError> {
    let limits = ModelLimits::default();
    let (scanned, _) = analyze(graph, &limits).map_err(io::Error::other)?;
    Ok(scanned.sha256)
}

/// Writes the folder's files, the graph last.
fn write(file: &Path, folder: &Path) -> Result<(), GgufError> {
    let header = Header::read(file)?;
    let architecture = Architecture::of(&header)?;
    let plan = graph::plan(&header, &architecture)?;
    let texts = tokenizer::files(&header.metadata, plan.vocabulary)?;
    // Most files omit these entries. The defaults are those of llama.cpp.
    let sampling = |name: &str, default: f64| {
        header.metadata.float(&format!("general.sampling.{name}")).map(|value| value.unwrap_or(default))
    };
    let temperature = sampling("temp", 0.8)?;
    let penalty = sampling("penalty_repeat", 1.0)?;
    let mut config = json!({
        "model": {
            "type": architecture.family.name(),
            "context_length": architecture.context,
            "eos_token_id": texts.end_tokens,
            "decoder": {"filename": GRAPH},
        },
        "search": {
            "do_sample": temperature > 0.0,
            "temperature": temperature,
            "top_k": header.metadata.number("general.sampling.top_k")?.unwrap_or(40),
            "top_p": sampling("top_p", 0.95)?,
            "min_p": sampling("min_p", 0.05)?,
            "repetition_penalty": penalty,
        },
    });
    // Written only if it has an effect: these files are hashed, and a generation fails over only to a node with the
    // same hash.
    if penalty != 1.0 {
        // -1 means all tokens. It fails to parse as an unsigned number and becomes null, which means the same.
        let window = header.metadata.number("general.sampling.penalty_last_n").ok();
        config["search"]["repeat_last_n"] = json!(window.map(|window| window.unwrap_or(64)));
    }
    if architecture.is_corrected() {
        config["model"]["graph_revision"] = 2.into();
    }
    let written = write_weights(file, folder, &plan).and_then(|()| {
        fs::write(folder.join("genai_config.json"), config.to_string())?;
        fs::write(folder.join("tokenizer.json"), texts.tokenizer.to_string())?;
        fs::write(folder.join("tokenizer_config.json"), texts.config.to_string())?;
        fs::write(folder.join(END_TOKENS), json!(texts.other_end_tokens).to_string())?;
        fs::write(folder.join(GRAPH), &plan.model)
    });
    written.map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => disk_full(folder, plan.bytes),
        _ => error.into(),
    })
}

fn write_weights(file: &Path, folder: &Path, plan: &graph::Plan) -> io::Result<()> {
    if free_bytes(folder) < plan.bytes {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let from = File::open(file)?;
    let to = File::create_new(folder.join(WEIGHTS))?;
    to.set_len(plan.bytes)?;
    plan.regions.iter().try_for_each(|region| weights::write(region, &from, &to))
}

fn disk_full(folder: &Path, needed: u64) -> GgufError {
    let place = folder.parent().unwrap_or(folder).display().to_string();
    GgufError::NoRoom { place, free: free_bytes(folder), needed }
}

/// Returns the free space. If the system does not report it, it counts as unlimited until a write fails.
fn free_bytes(folder: &Path) -> u64 {
    statvfs(folder).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}
