//! Reads a folder, and rejects whatever in it would otherwise be skipped.

use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
};

use lineside_member::config::layers::{self, Layers};
use lineside_wire::spelling;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::{applied::Lock, clients::FolderClients, models::FolderModels, settings};
use crate::{
    config::{Settings, merge::merge},
    exit::{Exit, Failure, indented},
};

/// The settings for all members.
pub(super) const SETTINGS: &str = "settings.toml";

/// Has a file of settings for each label, such as `line=4.toml`.
pub(super) const LABELS: &str = "settings";

pub(super) const CLIENTS: &str = "clients.toml";

/// A model repository.
pub(super) const MODELS: &str = "models";

/// Names revisions on Hugging Face.
pub(super) const HUB: &str = "huggingface.toml";

pub(super) const LOCK: &str = "lineside.lock";

pub(super) const ENTRIES: [&str; 6] = [SETTINGS, LABELS, CLIENTS, MODELS, HUB, LOCK];

/// The largest of the text files: several times the most keys.
const TEXT_BYTES_MAX: u64 = 4 << 20;

/// What a label's file name cannot have.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'=').remove(b'-').remove(b'_').remove(b'.');

/// What a folder states.
pub(super) struct Folder {
    pub settings: Layers,
    pub clients: FolderClients,
    pub models: FolderModels,
    pub lock: Option<Lock>,
}

impl Folder {
    pub(super) fn read(directory: &Path) -> Result<Self, Failure> {
        for (name, path) in entries(directory)? {
            let meant = spelling::closest(&name.to_lowercase(), ENTRIES, |_| 2).is_some()
                || ENTRIES.iter().any(|known| known.contains('.') && name.starts_with(known))
                || path.extension().is_some_and(|it| it == "toml")
                || is_model_file(&path);
            if meant && !ENTRIES.contains(&name.as_str()) {
                return Err(invalid(
                    &path,
                    format_args!("only these are applied: {}", ENTRIES[..5].join(", ")),
                ));
            }
        }
        let settings = read_settings(directory)?;
        let lock = directory.join(LOCK);
        let lock = text(&lock)?.map(|json| {
            serde_json::from_str(&json).map_err(|error| invalid(&lock, error).with_first_remedy("delete it."))
        });
        Ok(Self {
            clients: FolderClients::read(&directory.join(CLIENTS))?,
            models: FolderModels::read(directory, &settings::uses(&settings))?,
            lock: lock.transpose()?,
            settings,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.settings.0.is_empty() && self.clients.is_empty() && self.models.list.is_empty()
    }
}

pub(super) fn is_model_file(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "onnx" || it == "gguf" || it == "wasm")
}

fn read_settings(directory: &Path) -> Result<Layers, Failure> {
    let (mut all, file, labels) = (Layers::default(), directory.join(SETTINGS), directory.join(LABELS));
    let load = |file: &Path, text: &str| {
        let loaded = Settings::load_file(file, layers::with_stand_ins(text).as_bytes())?;
        loaded.check_pushable()
    };
    let general = text(&file)?.unwrap_or_default();
    load(&file, &general)?;
    all.push(None, &general);
    for (name, file) in if labels.exists() { entries(&labels)? } else { Vec::new() } {
        let label = name.strip_suffix(".toml").map(|label| percent_decode_str(label).decode_utf8_lossy());
        let label =
            label.ok_or_else(|| invalid(&file, "a file here is named after a label, as in line=4.toml"))?;
        let own = text(&file)?.unwrap_or_default();
        // A label's key may need one that all members get.
        load(&file, &own).or_else(|error| load(&file, &merge(&general, &own)).map_err(|_| error))?;
        all.push(Some(&label), &own);
    }
    Ok(all)
}

/// Returns the file with the settings for a label, or for all members, relative to the folder.
pub(super) fn settings_file(to: Option<&str>) -> PathBuf {
    to.map_or(SETTINGS.into(), |to| {
        Path::new(LABELS).join(format!("{}.toml", utf8_percent_encode(to, ESCAPED)))
    })
}

/// Lists a directory without its hidden entries and its README, by name.
fn entries(directory: &Path) -> Result<Vec<(String, PathBuf)>, Failure> {
    let all = fs::read_dir(directory).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let all = all.map_err(|error| invalid(directory, error))?.into_iter();
    let mut all =
        Vec::from_iter(all.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path())));
    all.retain(|(name, _)| !name.starts_with('.') && !name.starts_with("README"));
    all.sort();
    Ok(all)
}

/// Reads a text file. `None` if there is none.
pub(super) fn text(file: &Path) -> Result<Option<String>, Failure> {
    let bytes = lineside_disk::read(file, TEXT_BYTES_MAX).map_err(|error| invalid(file, error))?;
    if bytes.is_none() && file.is_symlink() {
        return Err(invalid(file, "it is a link that leads nowhere"));
    }
    bytes
        .map(lineside_disk::text::read)
        .transpose()
        .map_err(|error| invalid(file, format_args!("it {error}")))
}

pub(super) fn invalid(file: &Path, why: impl Display) -> Failure {
    let remedy = "correct it; docs/operations/git.md describes the folder";
    Failure::new(
        Exit::Config,
        format!("{} cannot be used", file.display()),
        indented(&why.to_string()),
        remedy,
    )
}
