//! Cuts files into encrypted chunks, and reads them back. Many chunks share a pack, since a NAS creates files slowly.

use std::{
    collections::{BTreeSet, HashMap},
    fs::{self, File},
    io::{self, Read as _, Write},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::atomic::Ordering,
};

use aws_lc_rs::digest::{SHA256, digest};
use lineside_disk::{self as disk, SECRET_MODE};
use lineside_wire::ContentHash;
use rustix::fs::{Advice, fadvise};

use crate::{
    BackupError, Destination,
    destination::{Chunk, Manifest, changed, copies, open_file},
    error::{At as _, Result, if_found, if_whole, read_at},
};

/// What is copied again for a changed page of a database. Smaller chunks make the index longer.
const CHUNK_BYTES: u64 = 256 << 10;

/// A pack is closed at this size, so that waiting for one is never taken for a hung mount.
const PACK_BYTES: u32 = 16 << 20;

/// How a file is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Changing,
    /// As `Changing`, in a pack that has a second copy.
    Mirrored,
    /// As images are, which are most of the bytes. Hashing them beside the tag would take longer than copying them.
    WriteOnce,
}

pub(crate) struct PackWriter<'a> {
    destination: &'a Destination,
    /// The length of each pack whose chunks need not be copied again.
    reusable: HashMap<u64, u64>,
    /// The packs of this backup, and those that have a second copy.
    pub(crate) written: BTreeSet<u64>,
    pub(crate) mirrored: BTreeSet<u64>,
    /// The single pack and the mirrored one that are being filled.
    open: [Option<Pack>; 2],
    /// The pack before, which the kernel stores while the next one is filled.
    closing: Option<Pack>,
    buffer: Vec<u8>,
    pub(crate) copied_bytes: u64,
}

struct Pack {
    id: u64,
    files: Vec<File>,
    bytes: u32,
}

impl<'a> PackWriter<'a> {
    pub(crate) fn new(destination: &'a Destination, previous: Option<&Manifest>) -> Result<Self> {
        let mut reusable = HashMap::new();
        for (pack, used) in previous.into_iter().flat_map(|manifest| &manifest.packs) {
            let path = destination.pack_path(*pack);
            let metadata = if_found(fs::symlink_metadata(&path)).at(&path)?;
            let bytes = metadata
                .filter(|it| it.is_file() && !destination.is_marked_damaged(*pack))
                .map(|metadata| metadata.len());
            // The rest of a mostly outdated pack is copied again, or a few chunks would keep all of it for good.
            reusable.extend(bytes.filter(|bytes| *bytes <= 2 * *used).map(|bytes| (*pack, bytes)));
            destination.progress.advance(0);
        }
        let mirrored = previous.map(|manifest| manifest.mirrored.clone()).unwrap_or_default();
        Ok(Self {
            destination,
            reusable,
            written: BTreeSet::new(),
            mirrored,
            open: [None, None],
            closing: None,
            buffer: Vec::new(),
            copied_bytes: 0,
        })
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
        let is_mirrored = content == Content::Mirrored;
        loop {
            self.buffer.clear();
            let bytes = file.take(CHUNK_BYTES).read_to_end(&mut self.buffer).at(path)? as u64;
            self.destination.progress.advance(bytes);
            if bytes > 0 {
                let hash = (content != Content::WriteOnce).then(|| sha256(&self.buffer));
                let old = before.get(chunks.len()).filter(|old| hash.is_some() && old.hash == hash);
                chunks.push(
                    match old
                        .filter(|old| self.has(old) && (!is_mirrored || self.mirrored.contains(&old.pack)))
                    {
                        Some(old) => *old,
                        None => self.append(hash, is_mirrored)?,
                    },
                );
            }
            length += bytes;
            if bytes < CHUNK_BYTES {
                return Ok((chunks, length));
            }
        }
    }

    /// Makes the contents of all packs durable.
    pub(crate) fn finish(&mut self) -> Result<()> {
        let packs = [self.closing.take(), self.open[0].take(), self.open[1].take()];
        packs.iter().flatten().try_for_each(|pack| self.sync(pack))
    }

    /// Writes the buffer as a chunk.
    fn append(&mut self, hash: Option<ContentHash>, is_mirrored: bool) -> Result<Chunk> {
        let slot = usize::from(is_mirrored);
        let mut pack = match self.open[slot].take() {
            Some(pack) => pack,
            None => {
                let id: u64 = rand::random();
                let paths = copies(self.destination.pack_path(id));
                self.reusable.insert(id, u64::MAX);
                self.written.insert(id);
                self.mirrored.extend(is_mirrored.then_some(id));
                let files =
                    paths[..=slot].iter().map(|path| disk::open_to_append(path, SECRET_MODE).at(path));
                Pack { id, files: files.collect::<Result<_>>()?, bytes: 0 }
            }
        };
        self.destination.key.encrypt(&context(pack.id, pack.bytes), &mut self.buffer);
        for file in &mut pack.files {
            file.write_all(&self.buffer).at(&self.destination.pack_path(pack.id))?;
            self.copied_bytes += self.buffer.len() as u64;
        }
        let bytes = u32::try_from(self.buffer.len()).expect("a chunk is small");
        let chunk = Chunk { pack: pack.id, offset: pack.bytes, bytes, hash };
        pack.bytes += bytes;
        if pack.bytes < PACK_BYTES {
            self.open[slot] = Some(pack);
        } else {
            // This starts the writeback.
            pack.files.iter().for_each(evict);
            if let Some(before) = self.closing.replace(pack) {
                self.sync(&before)?;
            }
        }
        Ok(chunk)
    }

    fn sync(&self, pack: &Pack) -> Result<()> {
        pack.files.iter().try_for_each(File::sync_data).at(&self.destination.pack_path(pack.id))?;
        pack.files.iter().for_each(evict);
        self.destination.progress.advance(0);
        Ok(())
    }
}

pub(crate) struct PackReader<'a> {
    destination: &'a Destination,
    mirrored: &'a BTreeSet<u64>,
    /// The last file of each copy, with its pack.
    open: [Option<(u64, File)>; 2],
    buffer: Vec<u8>,
    /// Counts the reads that met damage.
    pub(crate) faults: u64,
}

impl<'a> PackReader<'a> {
    pub(crate) const fn new(destination: &'a Destination, mirrored: &'a BTreeSet<u64>) -> Self {
        Self { destination, mirrored, open: [None, None], buffer: Vec::new(), faults: 0 }
    }

    /// Checks every copy of each chunk, and writes its content to the file at `path`. Damaged packs are noted and marked.
    pub(crate) fn copy(&mut self, chunks: &[Chunk], to: &mut dyn Write, path: &Path) -> Result<()> {
        for chunk in chunks {
            if self.destination.progress.cancel_flag().load(Ordering::Relaxed) {
                return Err(io::ErrorKind::Interrupted).at(path);
            }
            let first = self.copy_from(0, chunk, to, path);
            if !self.mirrored.contains(&chunk.pack) {
                first?;
            } else if if_whole(first)?.is_some() {
                if_whole(self.copy_from(1, chunk, &mut io::sink(), path))?;
            } else {
                self.copy_from(1, chunk, to, path)?;
            }
        }
        Ok(())
    }

    fn copy_from(&mut self, copy: usize, chunk: &Chunk, to: &mut dyn Write, path: &Path) -> Result<()> {
        let destination = self.destination;
        match destination.noted(self.read(copy, chunk)) {
            Ok(content) => {
                destination.progress.advance(content.len() as u64);
                to.write_all(content).at(path)
            }
            Err(error @ BackupError::Damaged(_)) => {
                self.faults += 1;
                destination.mark_damaged(chunk.pack);
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the content of a chunk whose tag and hash are right.
    fn read(&mut self, copy: usize, chunk: &Chunk) -> Result<&[u8]> {
        let path = &copies(self.destination.pack_path(chunk.pack))[copy];
        let open = &mut self.open[copy];
        if let Some((_, before)) = open.take_if(|(id, _)| *id != chunk.pack) {
            evict(&before);
        }
        let (_, file) = match open {
            Some(open) => open,
            None => open.insert((chunk.pack, open_file(path)?)),
        };
        self.buffer.resize(chunk.bytes as usize, 0);
        read_at(file.read_exact_at(&mut self.buffer, chunk.offset.into()), path)?;
        let content = self.destination.key.decrypt(&context(chunk.pack, chunk.offset), &mut self.buffer);
        content
            .filter(|content| chunk.hash.is_none_or(|hash| hash == sha256(content)))
            .ok_or_else(|| changed(path))
    }
}

/// Asks the kernel to drop a file's pages. A later check then reads the disk, and the member keeps its page cache.
fn evict(file: &File) {
    let _only_advice = fadvise(file, 0, None, Advice::DontNeed);
}

fn context(pack: u64, offset: u32) -> String {
    format!("chunk {pack} {offset}")
}

fn sha256(bytes: &[u8]) -> ContentHash {
    ContentHash::from_bytes(digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}
