//! The images that an engineer has collected for a recipe, and the model that was taught from them. Blocks on files.
//!
//! ```text
//!   DATA/commissioning/SET/good/SHA256.EXT, bad/SHA256.EXT
//!   DATA/commissioning/SET/records.json       the records that were added, with their labels
//!   DATA/commissioning/SET/taught/MODEL/1/    the last result
//!   DATA/commissioning/SET/running, work/     while teaching runs
//!   DATA/commissioning/.backbone              if it was uploaded
//! ```
//!
//! `SET` is `STATION@RECIPE`. For the recipe 0 it is `STATION`.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use lineside_disk as disk;
use lineside_disk::StateFile;
use lineside_gateway::commissioning::{Label, OfRecipe};
use lineside_node::{DecodedImage, Sha256};
use lineside_records::ImageInfo;
use lineside_teach::IMAGES_MAX;
use lineside_teach_driver::store::uploaded_backbone;
use lineside_wire::ModelName;

const DIRECTORY: &str = "commissioning";
pub(super) const WORK: &str = "work";
const TAUGHT: &str = "taught";
const RUNNING: &str = "running";

/// Beside the version of a result: what it was taught with.
const OPTIONS: &str = "options.json";
const RECORDS: &str = "records.json";

/// Most records that are remembered as added, the newest, and the most bytes of their file.
const RECORDS_MAX: usize = 4 * IMAGES_MAX;
const RECORDS_BYTES_MAX: u64 = 1 << 20;

/// Most bytes of one recipe's images: 250 uncompressed ones of 5 megapixels.
const BYTES_MAX: u64 = 4 << 30;

/// Most recipes with images at one gateway.
const SETS_MAX: usize = 256;

const IMAGE_BYTES_MAX: u64 = 64 << 20;

pub(super) const LABELS: [(Label, &str); 2] = [(Label::Good, "good"), (Label::Bad, "bad")];

/// The directory of one recipe.
#[derive(Clone)]
pub(super) struct ImageSet {
    pub(super) directory: PathBuf,
}

pub(super) struct Image {
    pub(super) id: String,
    pub(super) label: Label,
    path: PathBuf,
    bytes: u64,
}

pub(super) fn store_backbone(data_dir: &Path, file: &[u8]) -> io::Result<()> {
    disk::make_private_subdirectory(&data_dir.join(DIRECTORY))?;
    disk::write_whole(&uploaded_backbone(data_dir), file, disk::PUBLIC_MODE)
}

impl ImageSet {
    /// `None` if no station can have this name.
    pub(super) fn of(data_dir: &Path, OfRecipe { station, recipe }: &OfRecipe) -> Option<Self> {
        let is_plain = station.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        let is_name =
            is_plain && station.len() <= 48 && station.starts_with(|c: char| c.is_ascii_alphanumeric());
        let name = if *recipe == 0 { station.clone() } else { format!("{station}@{recipe}") };
        is_name.then(|| Self { directory: data_dir.join(DIRECTORY).join(name) })
    }

    /// Oldest first.
    pub(super) fn list(&self) -> io::Result<Vec<Image>> {
        let mut images = Vec::new();
        for (label, folder) in LABELS {
            for entry in entries(&self.directory.join(folder))? {
                let (path, metadata) = (entry.path(), entry.metadata()?);
                // A file that is being written has a longer name.
                if let Some(id) =
                    path.file_stem().and_then(|stem| stem.to_str()).filter(|stem| stem.len() == 64)
                {
                    images.push((
                        metadata.modified()?,
                        Image { id: id.to_owned(), label, bytes: metadata.len(), path },
                    ));
                }
            }
        }
        images.sort_by_key(|(time, _)| *time);
        Ok(images.into_iter().map(|(_, image)| image).collect())
    }

    /// Stores an image, or gives it this label if it is there. Returns its id.
    pub(super) fn add(&self, label: Label, file: &Bytes) -> io::Result<String> {
        DecodedImage::decode(file.clone()).map_err(|error| invalid(error.to_string()))?;
        let (id, images) = (Sha256::of(file), self.list()?);
        if images.iter().any(|image| image.id == id) {
            return self.label(std::slice::from_ref(&id), Some(label)).map(|()| id);
        }
        self.make_room(&images, label, file.len() as u64)?;
        let name = format!("{id}.{}", ImageInfo::of(file).extension());
        disk::write_whole(&self.folder(label)?.join(name), file, disk::SECRET_MODE)?;
        Ok(id)
    }

    /// Adds the images of another set that this one lacks, and its records.
    pub(super) fn add_all(&self, other: &Self) -> io::Result<()> {
        let mut images = self.list()?;
        for image in other.list()? {
            if images.iter().all(|own| own.id != image.id) {
                self.make_room(&images, image.label, image.bytes)?;
                let path = self.folder(image.label)?.join(image.path.file_name().unwrap_or_default());
                // No image is ever changed in place, so both sets can have the same file.
                fs::hard_link(&image.path, &path)
                    .or_else(|_| disk::write_whole(&path, &fs::read(&image.path)?, disk::SECRET_MODE))?;
                images.push(image);
            }
        }
        if images.is_empty() {
            return Ok(());
        }
        disk::sync_tree(&self.directory)?;
        self.note_records(other.records()?)
    }

    /// The records that were added, by id, also those whose image was deleted since.
    pub(super) fn records(&self) -> io::Result<BTreeMap<String, Label>> {
        // Without a damaged file, records are only offered again.
        StateFile::new(self.directory.join(RECORDS), RECORDS_BYTES_MAX).read_or_reset()
    }

    pub(super) fn note_records(&self, more: impl IntoIterator<Item = (String, Label)>) -> io::Result<()> {
        let mut all = self.records()?;
        all.extend(more);
        // An id begins with its time.
        while all.len() > RECORDS_MAX {
            all.pop_first();
        }
        StateFile::new(self.directory.join(RECORDS), RECORDS_BYTES_MAX).write(&all)
    }

    fn make_room(&self, images: &[Image], label: Label, new_bytes: u64) -> io::Result<()> {
        let bytes = images.iter().map(|image| image.bytes).sum::<u64>() + new_bytes;
        if images.iter().filter(|image| image.label == label).count() >= IMAGES_MAX || BYTES_MAX < bytes {
            return Err(invalid(format!(
                "a recipe has at most {IMAGES_MAX} images of each kind, and {} GiB of them: delete some",
                BYTES_MAX >> 30
            )));
        }
        let all = self.directory.parent().expect("it is below the data directory");
        if images.is_empty() && entries(all)?.len() > SETS_MAX {
            return Err(invalid(format!(
                "{SETS_MAX} recipes have images here: delete those of one, in {}",
                all.display()
            )));
        }
        disk::make_private_subdirectory(&self.directory)
    }

    pub(super) fn read(&self, id: &str) -> io::Result<Option<Bytes>> {
        let Some(image) = self.list()?.into_iter().find(|image| image.id == id) else { return Ok(None) };
        Ok(disk::read(&image.path, IMAGE_BYTES_MAX)?.map(Bytes::from))
    }

    /// Moves images to another label, or deletes them. The taught model goes with the last image.
    pub(super) fn label(&self, ids: &[String], label: Option<Label>) -> io::Result<()> {
        let (meant, others): (Vec<_>, Vec<_>) =
            self.list()?.into_iter().partition(|image| ids.contains(&image.id));
        for Image { path, .. } in &meant {
            match label {
                Some(label) => {
                    disk::rename(path, &self.folder(label)?.join(path.file_name().unwrap_or_default()))?;
                }
                None => disk::remove(path)?,
            }
        }
        if label.is_none() && others.is_empty() { remove(&self.directory) } else { Ok(()) }
    }

    /// Deletes what an interrupted run has left, and notes that one runs.
    pub(super) fn begin_run(&self) -> io::Result<()> {
        remove(&self.directory.join(WORK))?;
        disk::write_whole(&self.directory.join(RUNNING), b"", disk::SECRET_MODE)
    }

    pub(super) fn end_run(&self) -> io::Result<()> {
        disk::remove(&self.directory.join(RUNNING))
    }

    /// Whether a run has begun and not ended.
    pub(super) fn has_open_run(&self) -> io::Result<bool> {
        disk::is_there(&self.directory.join(RUNNING))
    }

    /// Makes the result of a run the last one.
    pub(super) fn keep_work(&self, model: &ModelName, options: &serde_json::Value) -> io::Result<()> {
        let file = self.directory.join(WORK).join(model.as_str()).join(OPTIONS);
        disk::write_whole(&file, options.to_string().as_bytes(), disk::SECRET_MODE)?;
        remove(&self.directory.join(TAUGHT))?;
        disk::rename(&self.directory.join(WORK), &self.directory.join(TAUGHT))
    }

    /// The options of the last result. They may be missing.
    pub(super) fn options(&self) -> Option<serde_json::Value> {
        let (_, folder) = self.taught().ok()??;
        serde_json::from_slice(&fs::read(folder.with_file_name(OPTIONS)).ok()?).ok()
    }

    /// The name and the directory of the last taught model.
    pub(super) fn taught(&self) -> io::Result<Option<(ModelName, PathBuf)>> {
        let model = entries(&self.directory.join(TAUGHT))?.into_iter().next();
        Ok(model.and_then(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path().join("1")))))
    }

    fn folder(&self, label: Label) -> io::Result<PathBuf> {
        let folder = self.directory.join(LABELS[usize::from(label == Label::Bad)].1);
        disk::make_private_subdirectory(&folder).map(|()| folder)
    }
}

/// An error that is the caller's to correct.
pub(super) fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, why.into())
}

fn entries(directory: &Path) -> io::Result<Vec<fs::DirEntry>> {
    if disk::is_there(directory)? { fs::read_dir(directory)?.collect() } else { Ok(Vec::new()) }
}

fn remove(directory: &Path) -> io::Result<()> {
    if !disk::is_there(directory)? {
        return Ok(());
    }
    fs::remove_dir_all(directory)?;
    directory.parent().map_or(Ok(()), disk::sync_directory)
}
