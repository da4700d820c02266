//! Finds the files beside a model that its tasks read: labels, a tokenizer, the configuration of its maker's library.

use std::{
    fs, io,
    path::{Component, Path, PathBuf},
};

use lineside_disk::text;

use super::{
    Settings,
    file::{ReadError, bytes_inside, directory_of},
    files_of,
};
use crate::{LoadError, folder_of_graph, layout::is_unowned};

/// The search path for a model's auxiliary files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Folder {
    root: PathBuf,
    /// The directories of the graph, the version, the model and the settings file, in that order.
    places: Vec<PathBuf>,
    /// The only files that may be read from a directory shared with other models. `None` allows all.
    listed: Option<Vec<String>>,
}

impl Folder {
    /// Builds the search path of a version with these settings. The repository's root is shared with other models, so
    /// only the files that the settings list are read there. Those are also the ones that are watched, signed and
    /// copied to other nodes.
    ///
    /// # Errors
    /// The repository is gone.
    pub(crate) fn of(repository: &Path, model: &Path, file: &Path, settings: &Settings) -> io::Result<Self> {
        let mut listed = files_of(settings);
        listed.retain(|name| !is_unowned(Path::new(name)));
        Ok(Self { listed: Some(listed), ..Self::new(repository, model, file)? })
    }

    /// Builds the search path of the model at `model`, whose settings file is at `settings` within the repository.
    ///
    /// # Errors
    /// The repository is gone.
    pub fn new(repository: &Path, model: &Path, settings: &Path) -> io::Result<Self> {
        let root = fs::canonicalize(repository)?;
        let parent = |path: &Path| path.parent().unwrap_or(&root).to_owned();
        // A settings file beside a model's directory applies to the versions in it.
        let directory = directory_of(settings).is_none().then(|| root.join(settings.with_extension("")));
        // A version's own settings are in its directory, and the model's files are in the parent.
        let above = directory_of(settings).and_then(directory_of).map(|above| root.join(above));
        let own = [parent(model), folder_of_graph(&root, model).to_owned()];
        let places = own.into_iter().chain(directory).chain([parent(&root.join(settings))]).chain(above);
        Ok(Self { places: places.collect(), root, listed: None })
    }

    /// Reads a file that the settings name.
    ///
    /// # Errors
    /// The file is outside the model's directory, missing, too large, or not text.
    pub fn read(&self, name: &str, bytes_max: u64) -> Result<String, LoadError> {
        let found = self.find(name, bytes_max)?;
        found.ok_or_else(|| LoadError::Settings(format!("there is no file {name} in the model's directory")))
    }

    /// Like [`Self::read`], but returns `None` for a missing file.
    ///
    /// # Errors
    /// The file exists but cannot be read.
    pub fn find(&self, name: &str, bytes_max: u64) -> Result<Option<String>, LoadError> {
        let text = self.find_bytes(name, bytes_max)?.map(text::read).transpose();
        text.map_err(|error| LoadError::Settings(format!("{name} {error}")))
    }

    /// Like [`Self::find`], for a binary file.
    ///
    /// # Errors
    /// The file exists but cannot be read.
    pub fn find_bytes(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, LoadError> {
        let path = Path::new(name);
        let plain = path.components().all(|part| matches!(part, Component::Normal(_)));
        if name.is_empty() || !plain {
            return Err(LoadError::Settings(format!(
                "{name:?} leads out of the model's directory: name a file in it"
            )));
        }
        let is_listed = self.listed.as_ref().is_none_or(|listed| listed.iter().any(|file| file == name));
        let is_single_file = self.places.first() == Some(&self.root);
        for place in self.places.iter().filter(|place| is_listed || !(is_single_file || **place == self.root))
        {
            match bytes_inside(&self.root, &place.join(path), bytes_max) {
                Ok(bytes) => return Ok(Some(bytes)),
                Err(ReadError::Missing) => {}
                Err(error) => return Err(LoadError::Settings(format!("{name} {error}"))),
            }
        }
        Ok(None)
    }
}
