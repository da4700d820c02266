//! Copies a running member's files so that they fit together.
//!
//! The member's writes are atomic and survive a power cut, so its files are consistent at every moment. They are
//! copied again until a pass finds no change, which takes no lock that the member could wait for.

use std::{
    collections::BTreeMap,
    fs::{self, File, Metadata},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use rusqlite::ErrorCode;

use crate::{
    BackupError, Progress, Sources,
    destination::Chunk,
    error::{At as _, Result, if_found},
    index::{Entry, Index, Stamp},
    layout::{self, IMAGES, JOBS, MODELS, OWN_SETTINGS, PAYLOADS, RECORDS, Rule, UNUSED_MODELS},
    packs::{Content, PackWriter},
    snapshot::Snapshot,
};

/// Most passes over the files. From the second on, a pass copies only what has just changed.
const PASSES_MAX: i32 = 8;

/// Most notes of one backup.
const NOTES_MAX: usize = 20;

/// What a capture has to tell.
#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) notes: Vec<String>,
    /// Why each damaged path was not copied, and whether the backup has its last good copy.
    pub(crate) damaged: BTreeMap<PathBuf, (String, bool)>,
}

pub(crate) struct Capture<'a, 'b> {
    data_dir: &'a Path,
    sources: &'a Sources,
    index: &'a Index,
    packs: &'a mut PackWriter<'b>,
    progress: &'a Progress,
    /// Below 1 for the databases and their files, which are not looked at again.
    pass: i32,
    /// The files that must fit together and have changed in this pass.
    changed: Option<PathBuf>,
    /// Device and inode of the destination, and of the directories being walked. Entering one would never end.
    barred: Vec<(u64, u64)>,
    found: Findings,
}

impl<'a, 'b> Capture<'a, 'b> {
    pub(crate) fn new(
        (data_dir, sources): (&'a Path, &'a Sources),
        destination: &Metadata,
        index: &'a Index,
        packs: &'a mut PackWriter<'b>,
        progress: &'a Progress,
    ) -> Self {
        let barred = vec![inode(destination)];
        Self {
            data_dir,
            sources,
            index,
            packs,
            progress,
            pass: 0,
            changed: None,
            barred,
            found: Findings::default(),
        }
    }

    /// Brings the index up to date, but for the paths that are known to be `damaged`.
    pub(crate) fn run(mut self, damaged: &[(PathBuf, String)]) -> Result<Findings> {
        damaged.iter().try_for_each(|(name, why)| self.keep_last_good(name, why))?;
        self.records()?;
        self.jobs()?;
        for pass in 1..=PASSES_MAX {
            (self.pass, self.changed) = (pass, None);
            self.files()?;
            let has_removed = self.index.remove_unseen(pass)?;
            if !has_removed && self.changed.is_none() {
                break;
            }
        }
        match self.changed.take() {
            // Somebody is copying a model, or logs there. That must not keep the rest from being backed up.
            Some(path) if path.starts_with(MODELS) => {
                self.note(&path, "keeps changing, and may be incomplete");
            }
            Some(path) => return Err(BackupError::Changing(path)),
            None => {}
        }
        Ok(self.found)
    }

    /// An image is written before its row and deleted after it. So the images from before the snapshot, and those that
    /// are new right after it, include all of its own. The snapshot links the new ones, which may soon be replaced.
    fn records(&mut self) -> Result<()> {
        let (images, began) = (self.data_dir.join(IMAGES), lineside_wire::wall_clock());
        self.pass = -1;
        self.visit(&images, Path::new(IMAGES))?;
        self.pass = 0;
        let take = |database: &Path, progress: &Progress| Snapshot::of_records(database, began, progress);
        let Some(snapshot) = self.snapshot([RECORDS, IMAGES], take)? else {
            return Ok(());
        };
        self.visit(&snapshot.images(), Path::new(IMAGES))?;
        self.visit(&images, Path::new(IMAGES))?;
        self.visit(&snapshot.file, Path::new(RECORDS))?;
        let missing = snapshot.missing_images(|stem| {
            self.progress.advance(0);
            self.index.has_seen_stem(stem)
        })?;
        if missing > 0 {
            self.note(Path::new(IMAGES), &format!("lacks the images of {missing} records"));
        }
        Ok(())
    }

    fn jobs(&mut self) -> Result<()> {
        let Some((snapshot, gone)) = self.snapshot([JOBS, PAYLOADS], Snapshot::of_jobs)? else {
            return Ok(());
        };
        if gone > 0 {
            self.note(Path::new(PAYLOADS), &format!("lacks {gone} requests or results"));
        }
        self.visit(&snapshot.file, Path::new(JOBS))?;
        self.visit(&snapshot.payloads(), Path::new(PAYLOADS))
    }

    /// Returns `None` for a database that does not exist or is damaged. `files` are those that its rows name.
    fn snapshot<T>(
        &mut self,
        names: [&str; 2],
        take: impl FnOnce(&Path, &Progress) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let [database, files] = names.map(Path::new);
        let source = self.data_dir.join(database);
        let why = match take(&source, self.progress) {
            Ok(None) if source.exists() && self.index.get(database)?.is_some() => "it is empty".to_owned(),
            Ok(None) if has_files(&self.data_dir.join(files)) => "it is missing or empty".to_owned(),
            Err(BackupError::Database(error)) if error.sqlite_error_code() == Some(ErrorCode::DiskFull) => {
                "its disk has no room for a snapshot".to_owned()
            }
            Err(BackupError::Database(error)) => format!("it is damaged: {error}"),
            Err(BackupError::Io { error, .. }) => error.to_string(),
            taken => return taken,
        };
        self.index.carry_over(files)?;
        self.keep_last_good(database, &why).map(|()| None)
    }

    fn keep_last_good(&mut self, name: &Path, why: &str) -> Result<()> {
        let is_kept = self.index.carry_over(name)?;
        self.found.damaged.insert(name.to_owned(), (why.to_owned(), is_kept));
        Ok(())
    }

    /// One pass. What is outside the data directory comes first, and so replaces an older copy in `restored/`.
    fn files(&mut self) -> Result<()> {
        let (data_dir, sources) = (self.data_dir, self.sources);
        let settings = sources.settings.iter().map(|file| (file, PathBuf::from(OWN_SETTINGS)));
        for (file, name) in settings.chain(sources.files.values().map(|file| (file, layout::copy_of(file)))) {
            if !file.exists() {
                self.note(file, "is missing, and was not backed up");
            }
            self.visit(file, &name)?;
        }
        self.barred.push(inode(&fs::metadata(data_dir).at(data_dir)?));
        if let Some(models) = &sources.models {
            // A repository that is not mounted must not rotate the models out of the backups.
            fs::metadata(models).at(models)?;
            self.visit(models, Path::new(MODELS))?;
            self.visit(&data_dir.join(MODELS), Path::new(UNUSED_MODELS))?;
        }
        self.visit_entries(data_dir, Path::new(""))?;
        self.barred.pop();
        Ok(())
    }

    /// Copies the file or directory at `source`, which is `name` in the backup. Links are followed.
    fn visit(&mut self, source: &Path, name: &Path) -> Result<()> {
        if self.found.damaged.contains_key(name) {
            return Ok(());
        }
        match self.try_visit(source, name) {
            Err(BackupError::Io { path, error }) if path == source => {
                self.keep_last_good(name, &error.to_string())
            }
            visited => visited,
        }
    }

    fn try_visit(&mut self, source: &Path, name: &Path) -> Result<()> {
        let rule = layout::rule(name);
        if rule == Some(Rule::Recreatable) || (rule == Some(Rule::Database) && self.pass > 0) {
            return Ok(());
        }
        self.progress.advance(0);
        let Some(metadata) = if_found(fs::metadata(source)).at(source)? else {
            if source.is_symlink() {
                self.note(source, "is a link to nothing, and was not backed up");
            }
            return Ok(());
        };
        if let Some(why) = self.obstacle(source, name, &metadata) {
            self.note(source, &format!("is {why}, and was not backed up"));
            return Ok(());
        }
        if rule.is_none() && name.parent().is_none_or(|up| up == Path::new("") || layout::rule(up).is_some())
        {
            self.note(source, "is unknown to Lineside, and was backed up as it is");
        }
        if metadata.is_file() {
            let has_changed = self.copy(source, name, &metadata)?;
            // Of several, one outside the models is kept, since it decides.
            if has_changed && rule == Some(Rule::Together) {
                self.changed.take_if(|path| path.starts_with(MODELS));
                self.changed.get_or_insert_with(|| name.to_owned());
            }
        } else if self.index.see(name, self.pass)? {
            if self.index.get(name)? != Some(Entry::default()) {
                self.index.put(name, &Entry::default())?;
            }
            self.barred.push(inode(&metadata));
            self.visit_entries(source, name)?;
            self.barred.pop();
        }
        Ok(())
    }

    fn visit_entries(&mut self, source: &Path, name: &Path) -> Result<()> {
        let mut names = Vec::new();
        for entry in if_found(fs::read_dir(source)).at(source)?.into_iter().flatten() {
            names.push(entry.at(source)?.file_name());
        }
        names.sort();
        names.iter().try_for_each(|entry| self.visit(&source.join(entry), &name.join(entry)))
    }

    /// Why a path cannot be copied, if so.
    fn obstacle(&self, source: &Path, name: &Path, metadata: &Metadata) -> Option<&'static str> {
        // No node loads what such a link leads to. After a restore it would be a file, and one would.
        let leaves_repository = || {
            let repository = self.sources.models.clone().unwrap_or_else(|| self.data_dir.join(MODELS));
            let real = source.canonicalize().ok().zip(repository.canonicalize().ok());
            !real.is_some_and(|(source, repository)| source.starts_with(repository))
        };
        let is_in_repository = name.parent().is_some_and(|up| up.starts_with(MODELS));
        if !metadata.is_file() && !metadata.is_dir() {
            Some("neither a file nor a directory")
        } else if self.barred.contains(&inode(metadata)) {
            Some("the destination, or a directory above itself")
        } else if is_in_repository && source.is_symlink() && leaves_repository() {
            Some("a link out of the model repository")
        } else {
            None
        }
    }

    /// Copies a file unless the backup has it as it is. Returns whether it did.
    fn copy(&mut self, source: &Path, name: &Path, metadata: &Metadata) -> Result<bool> {
        let is_write_once = name.starts_with(IMAGES) || name.starts_with(PAYLOADS);
        let stamp = |metadata: &Metadata| Stamp {
            mode: metadata.mode() & 0o777,
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (!is_write_once).then(|| (metadata.ino(), metadata.ctime(), metadata.ctime_nsec())),
        };
        let before = self.index.get(name)?.unwrap_or_default();
        let is_same = (before.stamp, before.bytes) == (Some(stamp(metadata)), metadata.len());
        // No two backups share a vital file.
        let is_vital = layout::is_vital(name);
        let stays = |chunk: &Chunk| {
            if is_vital { self.packs.written.contains(&chunk.pack) } else { self.packs.has(chunk) }
        };
        if is_same && before.chunks.iter().all(stays) {
            return self.index.see(name, self.pass).map(|_| false);
        }
        let Some(file) = if_found(File::open(source)).at(source)? else { return Ok(true) };
        if !self.index.see(name, self.pass)? {
            return Ok(false);
        }
        // Of the opened file, and before it is read: a change from here on shows in the next pass.
        let stamp = Some(stamp(&file.metadata().at(source)?));
        let (content, reusable) = match (is_vital, is_write_once) {
            (true, _) => (Content::Mirrored, &[][..]),
            (false, true) => (Content::WriteOnce, &[][..]),
            (false, false) => (Content::Changing, &before.chunks[..]),
        };
        let (chunks, bytes) = self.packs.store(&file, source, content, reusable)?;
        self.index.put(name, &Entry { stamp, bytes, chunks })?;
        Ok(true)
    }

    fn note(&mut self, path: &Path, what: &str) {
        let note = match self.found.notes.len() {
            ..NOTES_MAX => format!("{} {what}", path.display()),
            _ => "further notes were left out".to_owned(),
        };
        if !self.found.notes.contains(&note) {
            self.found.notes.push(note);
        }
    }
}

fn has_files(directory: &Path) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| {
        entry.file_type().is_ok_and(|kind| kind.is_file() || kind.is_dir() && has_files(&entry.path()))
    })
}

fn inode(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}
