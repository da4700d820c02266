//! A model's file in memory, for as long as it is being opened.
//!
//! In pages of the system, which go back to it when they are dropped. The allocator would keep them while the node is idle:
//! three times the size of the model.

use std::{
    borrow::Cow,
    fs::File,
    io::{self, Read as _, Write as _},
    path::Path,
};

use memmap2::MmapMut;

/// A copy of the file: one that is mapped would end the process if somebody shortened it.
pub(super) fn read(path: &Path) -> io::Result<MmapMut> {
    let mut file = File::open(path)?;
    let length = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    let mut pages = MmapMut::map_anon(length)?;
    file.read_exact(&mut pages)?;
    Ok(pages)
}

/// The pieces, one behind the other.
pub(super) fn join(pieces: &[Cow<'_, [u8]>]) -> io::Result<MmapMut> {
    let mut pages = MmapMut::map_anon(pieces.iter().map(|piece| piece.len()).sum())?;
    let mut rest = &mut pages[..];
    pieces.iter().try_for_each(|piece| rest.write_all(piece))?;
    Ok(pages)
}
