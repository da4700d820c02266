//! Cuts files into encrypted chunks, and reads them back. Many chunks share a pack, since a NAS creates files slowly.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, Read as _, Write},
    os::unix::fs::FileExt as _,
    path::Path,
};

use aws_lc_rs::digest::{SHA256, digest};
use lineside_disk::{self as disk, SECRET_MODE};
use lineside_wire::ContentHash;
use rustix::fs::{Advice, fadvise};

use crate::{
    BackupError, Destination,
    destination::{Chunk, Manifest, open_file},
    error::{At as _, Result, if_found},
};

/// What is copied again for a changed page of a database. Smaller chunks make the index longer.
const CHUNK_BYTES: u64 = 256 << 10;

/// A pack is closed at this size, so that waiting for one is never taken for a hung mount.
const PACK_BYTES: u32 = 16 << 20;

/// Whether a file can change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Changing,
    /// As images are, which are most of the bytes. Hashing them beside the tag would take longer than copying them.
    WriteOnce,
}

pub(crate) struct PackWriter<'a> {
    destination: &'a Destination,
    /// The length of each pack whose chunks need not be copied again.
    reusable: HashMap<u64, u64>,
    open: Option<Pack>,
    /// The pack before, which the kernel stores while the next one is filled.
    closing: Option<Pack>,
    buffer: Vec<u8>,
    pub(crate) copied_bytes: u64,
}

struct Pack {
    id: u64,
    file: File,
    bytes: u32,
}

impl<'a> PackWriter<'a> {
    pub(crate) fn new(destination: &'a Destination, previous: Option<&Manifest>) -> Result<Self> {
        let mut reusable = HashMap::new();
        for (pack, used) in previous.into_iter().flat_map(|manifest| &manifest.packs) {
            let path = destination.pack_path(*pack);
            let metadata = if_found(fs::symlink_metadata(&path)).at(&path)?;
            let bytes = metadata.filter(fs::Metadata::is_file).map(|metadata| metadata.len());
            // The rest of a mostly outdated pack is copied again, or a few chunks would keep all of it for good.
            reusable.extend(bytes.filter(|bytes| *bytes <= 2 * *used).map(|bytes| (*pack, bytes)));
            destination.progress.advance(0);
        }
        Ok(Self { destination, reusable, open: None, closing: None, buffer: Vec::new(), copied_bytes: 0 })
    }

    /// Whether a chunk can stay where it is.
    pub(crate) fn has(&self, chunk: &Chunk) -> bool {
        let end = u64::from(chunk.offset) + u64::from(chunk.bytes);
        self.reusable.get(&chunk.pack).is_some_and(|bytes| end <= *bytes)
    }

    /// Stores the chunks of a file that differ from those `before`. Returns all its chunks, and its length.
    pub(crate) fn store(
        &mut self,
        file: &File,
        path: &Path,
        content: Content,
        before: &[Chunk],
    ) -> Result<(Vec<Chunk>, u64)> {
        let (mut chunks, mut length) = (Vec::new(), 0);
        loop {
            self.buffer.clear();
            let bytes = file.take(CHUNK_BYTES).read_to_end(&mut self.buffer).at(path)? as u64;
            self.destination.progress.advance(bytes);
            if bytes > 0 {
                let hash = (content == Content::Changing).then(|| sha256(&self.buffer));
                let old = before.get(chunks.len()).filter(|old| hash.is_some() && old.hash == hash);
                chunks.push(match old.filter(|old| self.has(old)) {
                    Some(old) => *old,
                    None => self.append(hash)?,
                });
            }
            length += bytes;
            if bytes < CHUNK_BYTES {
                return Ok((chunks, length));
            }
        }
    }

    /// Makes the contents of all packs durable.
    pub(crate) fn finish(&mut self) -> Result<()> {
        let packs = [self.closing.take(), self.open.take()];
        packs.iter().flatten().try_for_each(|pack| self.sync(pack))
    }

    /// Writes the buffer as a chunk.
    fn append(&mut self, hash: Option<ContentHash>) -> Result<Chunk> {
        let mut pack = match self.open.take() {
            Some(pack) => pack,
            None => {
                let id: u64 = rand::random();
                let path = self.destination.pack_path(id);
                self.reusable.insert(id, u64::MAX);
                Pack { id, file: disk::open_to_append(&path, SECRET_MODE).at(&path)?, bytes: 0 }
            }
        };
        self.destination.key.encrypt(&context(pack.id, pack.bytes), &mut self.buffer);
        pack.file.write_all(&self.buffer).at(&self.destination.pack_path(pack.id))?;
        let bytes = u32::try_from(self.buffer.len()).expect("a chunk is small");
        let chunk = Chunk { pack: pack.id, offset: pack.bytes, bytes, hash };
        pack.bytes += bytes;
        self.copied_bytes += u64::from(bytes);
        if pack.bytes < PACK_BYTES {
            self.open = Some(pack);
        } else {
            // This starts the writeback. It is only advice.
            let _ = fadvise(&pack.file, 0, None, Advice::DontNeed);
            if let Some(before) = self.closing.replace(pack) {
                self.sync(&before)?;
            }
        }
        Ok(chunk)
    }

    fn sync(&self, pack: &Pack) -> Result<()> {
        pack.file.sync_data().at(&self.destination.pack_path(pack.id))?;
        // The member has better uses for the page cache.
        let _ = fadvise(&pack.file, 0, None, Advice::DontNeed);
        self.destination.progress.advance(0);
        Ok(())
    }
}

pub(crate) struct PackReader<'a> {
    destination: &'a Destination,
    open: Option<(u64, File)>,
    buffer: Vec<u8>,
}

impl<'a> PackReader<'a> {
    pub(crate) const fn new(destination: &'a Destination) -> Self {
        Self { destination, open: None, buffer: Vec::new() }
    }

    /// Checks the tag and the hash of each chunk, and writes its content to the file at `path`.
    pub(crate) fn copy(&mut self, chunks: &[Chunk], to: &mut dyn Write, path: &Path) -> Result<()> {
        for chunk in chunks {
            let pack = self.destination.pack_path(chunk.pack);
            let damaged = |why: &str| BackupError::Damaged(format!("{} {why}", pack.display()));
            let file = match self.open.take().filter(|(id, _)| *id == chunk.pack) {
                Some((_, file)) => file,
                None => open_file(&pack)?.ok_or_else(|| damaged("is missing"))?,
            };
            self.buffer.resize(chunk.bytes as usize, 0);
            match file.read_exact_at(&mut self.buffer, chunk.offset.into()) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    return Err(damaged("is truncated"));
                }
                read => read.at(&pack)?,
            }
            self.open = Some((chunk.pack, file));
            let content = self.destination.key.decrypt(&context(chunk.pack, chunk.offset), &mut self.buffer);
            let content = content.filter(|content| chunk.hash.is_none_or(|hash| hash == sha256(content)));
            let content = content.ok_or_else(|| damaged("was changed"))?;
            to.write_all(content).at(path)?;
            self.destination.progress.advance(content.len() as u64);
        }
        Ok(())
    }
}

fn context(pack: u64, offset: u32) -> String {
    format!("chunk {pack} {offset}")
}

fn sha256(bytes: &[u8]) -> ContentHash {
    ContentHash::from_bytes(digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}
