//! A directory for unfinished work.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::error::{At as _, Result, if_found};

/// A private directory that is deleted when this is dropped.
#[derive(Debug)]
pub struct Scratch(PathBuf);

impl Scratch {
    /// Creates it, in the place of what a killed process has left. The caller holds the lock for that place.
    ///
    /// # Errors
    /// The disk refuses.
    pub fn new(path: PathBuf) -> Result<Self> {
        if_found(fs::remove_dir_all(&path)).at(&path)?;
        lineside_disk::make_private_subdirectory(&path).at(&path)?;
        Ok(Self(path))
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}
