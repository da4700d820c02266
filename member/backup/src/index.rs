//! The list of a backup's files, in SQLite: its size costs no memory, and the next backup changes only a few pages.

use std::{
    ffi::OsStr,
    fs::File,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use rusqlite::{Connection, OptionalExtension as _};
use serde::{Deserialize, Serialize};

use crate::{
    BackupError,
    destination::Chunk,
    error::{At as _, Result},
    packs::PackReader,
};

/// `seen` has the pass that last found each path. It is in a file of its own, which is not backed up.
const SCHEMA: &str = "PRAGMA main.synchronous = OFF; PRAGMA work.synchronous = OFF;
    CREATE TABLE IF NOT EXISTS main.files (path BLOB NOT NULL UNIQUE, entry BLOB NOT NULL);
    CREATE TABLE work.seen (path BLOB PRIMARY KEY, pass INTEGER NOT NULL) WITHOUT ROWID;
    BEGIN";

/// Selects a path and all below it, with the parameters of [`within`].
const WITHIN: &str = "path = ? OR (path >= ? AND path < ?)";

/// A file or a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// `None` for a directory.
    pub(crate) stamp: Option<Stamp>,
    pub(crate) bytes: u64,
    pub(crate) chunks: Vec<Chunk>,
}

/// A file with the same length and stamp is not read again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) mode: u32,
    /// Seconds since 1970, and nanoseconds.
    pub(crate) modified: (i64, i64),
    /// The inode and its time of change, which `cp -p` cannot keep. Write-once files need none.
    pub(crate) changed: Option<(u64, i64, i64)>,
}

pub(crate) struct Index {
    db: Connection,
    path: PathBuf,
}

impl Index {
    /// Loads the index that has these chunks into an empty directory. Without chunks it is empty.
    pub(crate) fn load(packs: &mut PackReader<'_>, chunks: &[Chunk], scratch: &Path) -> Result<Self> {
        let path = scratch.join("index");
        packs.copy(chunks, &mut File::create(&path).at(&path)?, &path)?;
        let db = Connection::open(&path)?;
        db.execute("ATTACH ? AS work", (bytes(&scratch.join("seen")),))?;
        db.pragma_update_and_check(None, "journal_mode", "OFF", |_| Ok(()))?;
        db.execute_batch(SCHEMA)?;
        Ok(Self { db, path })
    }

    /// Notes that this pass has found a path. `false` if it had already.
    pub(crate) fn see(&self, path: &Path, pass: i32) -> Result<bool> {
        let sql = "INSERT INTO seen VALUES (?1, ?2) ON CONFLICT DO UPDATE SET pass = ?2 WHERE pass <> ?2";
        Ok(self.db.prepare_cached(sql)?.execute((bytes(path), pass))? > 0)
    }

    /// Keeps the entries of a path and of all below it as the last backup had them. Returns whether any is a file.
    pub(crate) fn carry_over(&self, path: &Path) -> Result<bool> {
        self.db
            .execute(&format!("REPLACE INTO seen SELECT path, 0 FROM files WHERE {WITHIN}"), within(path))?;
        self.has_files(path)
    }

    /// Whether a path is a file, or has one below it.
    pub(crate) fn has_files(&self, path: &Path) -> Result<bool> {
        let mut select = self.db.prepare_cached(&format!("SELECT entry FROM files WHERE {WITHIN}"))?;
        for json in select.query_map(within(path), |row| row.get::<_, Vec<u8>>(0))? {
            if decode(&json?)?.stamp.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes the paths that neither this pass nor one below 1 has found. Returns whether there were any.
    pub(crate) fn remove_unseen(&self, pass: i32) -> Result<bool> {
        let sql = "DELETE FROM files WHERE NOT EXISTS \
                   (SELECT 1 FROM seen WHERE seen.path = files.path AND (pass < 1 OR pass = ?))";
        Ok(self.db.execute(sql, (pass,))? > 0)
    }

    /// Whether a path that begins with this text and a dot was found.
    pub(crate) fn has_seen_stem(&self, stem: &str) -> Result<bool> {
        // A slash follows the dot in ASCII.
        let range = (format!("{stem}.").into_bytes(), format!("{stem}/").into_bytes());
        Ok(self.db.prepare_cached("SELECT 1 FROM seen WHERE path >= ? AND path < ?")?.exists(range)?)
    }

    pub(crate) fn get(&self, path: &Path) -> Result<Option<Entry>> {
        let mut select = self.db.prepare_cached("SELECT entry FROM files WHERE path = ?")?;
        let json: Option<Vec<u8>> = select.query_row((bytes(path),), |row| row.get(0)).optional()?;
        json.as_deref().map(decode).transpose()
    }

    pub(crate) fn put(&self, path: &Path, entry: &Entry) -> Result<()> {
        let sql = "INSERT INTO files VALUES (?1, ?2) ON CONFLICT DO UPDATE SET entry = ?2";
        self.db.prepare_cached(sql)?.execute((bytes(path), serde_json::to_vec(entry).at(path)?))?;
        Ok(())
    }

    /// Visits the entries in the order in which they were added, which is that of the packs.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&Path, &Entry) -> Result<()>) -> Result<()> {
        let mut select = self.db.prepare("SELECT path, entry FROM files ORDER BY rowid")?;
        let mut rows = select.query(())?;
        while let Some(row) = rows.next()? {
            let (path, json): (Vec<u8>, Vec<u8>) = (row.get(0)?, row.get(1)?);
            visit(Path::new(OsStr::from_bytes(&path)), &decode(&json)?)?;
        }
        Ok(())
    }

    /// Writes the changes, and returns the file.
    pub(crate) fn close(self) -> Result<PathBuf> {
        self.db.execute_batch("COMMIT")?;
        Ok(self.path)
    }
}

fn within(path: &Path) -> [Vec<u8>; 3] {
    // A zero follows the slash in ASCII.
    ["", "/", "0"].map(|next| [bytes(path), next.as_bytes()].concat())
}

fn bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

/// An index is authentic, so only another release can have written an entry differently.
fn decode(json: &[u8]) -> Result<Entry> {
    serde_json::from_slice(json).map_err(|error| BackupError::Newer(error.to_string()))
}
