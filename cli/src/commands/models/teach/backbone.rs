//! Finds the backbone's weights: in a given file, in the web UI's upload, in the cache, or on Hugging Face. Only the
//! pinned file is accepted.

use std::{fs, path::Path};

use anyhow::anyhow;
use lineside_hub::Selection;
use lineside_install::cache_directory;
use lineside_node::Sha256;
use lineside_teach::Backbone;

use super::super::hub;
use crate::{
    exit::{Exit, Failure},
    output::Format,
};

/// Returns the contents of the weights file.
pub(super) fn read(given: Option<&Path>, uploaded: &Path, format: Format) -> Result<Vec<u8>, Failure> {
    let url = Backbone::url();
    let unusable = |path: &Path, why| {
        Failure::new(
            Exit::Failure,
            format!("{} is not the backbone", path.display()),
            why,
            format!("download {url}"),
        )
    };
    if let Some(path) = given {
        let file = if path.is_dir() { path.join(Backbone::FILE) } else { path.to_owned() };
        return read_verified(&file).map_err(|why| unusable(&file, why));
    }
    if let Ok(bytes) = read_verified(uploaded) {
        return Ok(bytes);
    }
    let offline = format!(
        "on any machine, download {url}, and give it with --backbone FILE, or drop it in the web UI."
    );
    let cache = cache_directory().ok_or_else(|| {
        Failure::new(Exit::Failure, "there is no directory for the backbone", "HOME is not set", &offline)
    })?;
    let (backbones, folder) = (cache.join("backbones"), cache.join("backbones").join(Backbone::COMMIT));
    let file = folder.join(Backbone::FILE);
    if let Ok(bytes) = read_verified(&file) {
        return Ok(bytes);
    }
    // A damaged copy would block the download. If it cannot be removed, the download's error names it.
    let _absent = fs::remove_dir_all(&folder);
    let reference = format!("hf.co/{}", Backbone::REPOSITORY).parse().expect("it is a valid reference");
    let selection =
        Selection::pinned(&reference, Backbone::COMMIT, Backbone::FILE, Backbone::BYTES, Backbone::SHA256);
    hub::download_to(&reference, selection, &backbones, &folder, format).map_err(|failure| {
        Failure::new(
            Exit::Failure,
            "the backbone cannot be downloaded",
            failure.why(),
            format!("try again; or {offline}"),
        )
    })?;
    read_verified(&file).map_err(|why| unusable(&file, why))
}

fn read_verified(file: &Path) -> anyhow::Result<Vec<u8>> {
    match lineside_disk::read(file, Backbone::BYTES) {
        Ok(Some(bytes)) if Sha256::of(&bytes) == Backbone::SHA256 => Ok(bytes),
        Ok(Some(_)) => Err(anyhow!("its SHA-256 is not {}", Backbone::SHA256)),
        Ok(None) => Err(anyhow!("there is no such file")),
        Err(error) => Err(error.into()),
    }
}
