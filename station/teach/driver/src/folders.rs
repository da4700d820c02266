//! Reads the images of folders and their subfolders.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use lineside_teach::{Example, Examples, IMAGES_MAX, Label, Origin};

use crate::{
    Error, Progress,
    store::{IMAGE_BYTES_MAX, Store},
};

/// Most entries below the folders of one label. Their paths are held in memory.
const ENTRIES_MAX: usize = 1_000_000;

/// What Windows and Synology's file servers put into folders of images, besides hidden files.
const SYSTEM_FILES: [&str; 3] = ["Thumbs.db", "desktop.ini", "@eaDir"];

/// The extensions of the files in a folder that are read.
const EXTENSIONS: [&str; 6] = ["jpg", "jpeg", "png", "bmp", "tif", "tiff"];

/// Copies the images into the store, and adds them with this label.
pub fn add(
    folders: &[PathBuf],
    label: Label,
    store: &Store,
    examples: &mut Examples,
    progress: &mut Progress,
) -> Result<(), Error> {
    let mut files = list(folders, examples)?;
    let count = files.len();
    if count > IMAGES_MAX {
        // Names usually follow the time, so this sample spans all shifts.
        files = (0..IMAGES_MAX).map(|at| files[at * count / IMAGES_MAX].clone()).collect();
        let label = label.as_str();
        examples.notes.push(format!("Of {count} {label} images, an even sample of {IMAGES_MAX} is used."));
    }
    for (at, path) in files.iter().enumerate() {
        progress.step(&format!("copying {} of {} {} images", at + 1, files.len(), label.as_str()));
        let name = path.display().to_string();
        match lineside_disk::read(path, IMAGE_BYTES_MAX)
            .and_then(|file| file.ok_or(io::ErrorKind::NotFound.into()))
        {
            Ok(file) => {
                let example = Example { name, sha256: store.put(&file)?, label, origin: Origin::Folder };
                examples.add_file(example).map_err(|conflict| {
                    let remedy = "delete it from one folder; neither folder may lie inside the other";
                    Error::new("an image is both good and bad", conflict, remedy)
                })?;
            }
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                examples.leave_out(name, format!("it has more than {} MiB", IMAGE_BYTES_MAX >> 20));
            }
            Err(error) => examples.leave_out(name, error.to_string()),
        }
    }
    Ok(())
}

/// The image files, sorted. Other files that a person has put there are named as left out.
fn list(folders: &[PathBuf], examples: &mut Examples) -> Result<Vec<PathBuf>, Error> {
    let (mut pending, mut seen) = (folders.to_vec(), BTreeSet::new());
    let (mut images, mut others) = (Vec::new(), Vec::new());
    while let Some(folder) = pending.pop() {
        let unreadable = |error| {
            let what = format!("cannot read the folder {}", folder.display());
            Error::new(what, error, "name a folder with images that this user may read")
        };
        // A link may lead back to a folder above.
        if !seen.insert(fs::canonicalize(&folder).map_err(unreadable)?) {
            continue;
        }
        for entry in fs::read_dir(&folder).map_err(unreadable)? {
            match entry.map_err(unreadable)?.path() {
                path if is_of_a_system(&path) => {}
                path if path.is_dir() => pending.push(path),
                path if is_image(&path) => images.push(path),
                path => others.push(path),
            }
            if images.len() + others.len() + pending.len() + seen.len() > ENTRIES_MAX {
                let what = format!("the folders have more than {ENTRIES_MAX} entries");
                return Err(Error::new(what, "", "name a subfolder"));
            }
        }
    }
    images.sort();
    others.sort();
    for path in others {
        examples.leave_out(path.display().to_string(), "it is not a JPEG, PNG, BMP or TIFF file".to_owned());
    }
    Ok(images)
}

pub fn is_image(path: &Path) -> bool {
    // macOS writes a hidden `._NAME` beside each file on a USB drive.
    let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    let is_known =
        |extension: &std::ffi::OsStr| EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known));
    !is_hidden && path.extension().is_some_and(is_known) && path.is_file()
}

fn is_of_a_system(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(b".")
        || SYSTEM_FILES.iter().any(|known| name.eq_ignore_ascii_case(known))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_found_among_what_systems_and_people_leave() {
        let home = tempfile::tempdir().unwrap();
        let names = [
            "B.JPG",
            "Thumbs.db",
            "._a.png",
            "a.png",
            "late/c.tif",
            "@eaDir/a.png",
            ".trash/d.png",
            "e.heic",
        ];
        for path in names.map(|name| home.path().join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        std::os::unix::fs::symlink(home.path(), home.path().join("late/up")).unwrap();
        let mut examples = Examples::default();
        let found = list(&[home.path().to_owned()], &mut examples).unwrap();
        assert_eq!(found, ["B.JPG", "a.png", "late/c.tif"].map(|name| home.path().join(name)));
        assert!(matches!(&examples.left_out[..], [only] if only.name.ends_with("e.heic")));
    }
}
