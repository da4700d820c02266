//! Reads a TIFF file so that no strip or tile reaches into the next. Pure.
//!
//! Compressed data can be of any length and yield nothing, and the `tiff` crate ignores the stated length of Deflate. So
//! thousands of strips could each take the whole file, which would last for hours.

use std::{
    io::{self, BufRead, Cursor, Read, Seek, SeekFrom},
    ops::Range,
    sync::Arc,
};

use tiff::decoder::Decoder;

use super::container;
use crate::error::TaskError;

/// Most bytes that are read more than once. Some programs store equal tiles once, and those are small.
const REPEATED_BYTES_MAX: usize = 64 << 20;

/// After each seek, the file ends where the next strip or tile begins.
#[derive(Clone)]
pub(super) struct TiffReader<'a> {
    file: &'a [u8],
    /// Where strips or tiles begin, in ascending order.
    starts: Arc<[usize]>,
    cursor: Cursor<&'a [u8]>,
}

impl<'a> TiffReader<'a> {
    /// # Errors
    /// Too many strips or tiles share their bytes.
    pub(super) fn new(file: &'a [u8]) -> Result<Self, TaskError> {
        // The decoder has its own words for a broken file.
        let strips =
            Decoder::new(Cursor::new(file)).ok().and_then(|mut it| container::strips(&mut it.image_ifd()));
        let mut starts = Vec::from_iter(strips.into_iter().flatten().map(|strip| strip.start));
        starts.sort_unstable();
        let reader = Self { file, starts: starts.into(), cursor: Cursor::new(file) };
        let bytes: usize =
            reader.starts.iter().map(|start| reader.end_of(*start).saturating_sub(*start)).sum();
        if bytes > file.len() + REPEATED_BYTES_MAX {
            return Err(TaskError::Sent("the TIFF file is broken: its strips or tiles overlap".to_owned()));
        }
        Ok(reader)
    }

    /// The bytes of a strip that the file places at `range`.
    pub(super) fn strip(&self, range: &Range<usize>) -> Option<&'a [u8]> {
        self.file.get(range.start..range.end.min(self.end_of(range.start)))
    }

    fn end_of(&self, position: usize) -> usize {
        let next = self.starts.get(self.starts.partition_point(|start| *start <= position));
        next.map_or(self.file.len(), |next| self.file.len().min(*next))
    }
}

impl Seek for TiffReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        *self.cursor.get_mut() = self.file;
        let position = self.cursor.seek(to)?;
        *self.cursor.get_mut() = &self.file[..self.end_of(usize::try_from(position).unwrap_or(usize::MAX))];
        Ok(position)
    }
}

impl Read for TiffReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.cursor.read(buffer)
    }
}

impl BufRead for TiffReader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.cursor.fill_buf()
    }

    fn consume(&mut self, bytes: usize) {
        self.cursor.consume(bytes);
    }
}

#[cfg(test)]
mod tests {
    use crate::predict::image::read;

    /// A gray file with Deflate, whose rows of one pixel all have the same data. It has `padding` empty blocks.
    fn repeating(rows: u32, padding: usize) -> Vec<u8> {
        let data =
            [&b"\x78\x01"[..], &b"\0\0\0\xff\xff".repeat(padding), b"\x01\x01\0\xfe\xff\x07\0\x08\0\x08"]
                .concat();
        let offsets_at = 8 + 2 + 8 * 12 + 4;
        let (lengths_at, data_at) = (offsets_at + 4 * rows, offsets_at + 8 * rows);
        let tags = [
            (256, 1, 1),
            (257, 1, rows),
            (258, 1, 8),
            (259, 1, 8),
            (262, 1, 1),
            (273, rows, offsets_at),
            (278, 1, 1),
            (279, rows, lengths_at),
        ];
        let mut file = b"II*\0\x08\0\0\0\x08\0".to_vec();
        // Each has the type LONG.
        file.extend(
            tags.into_iter()
                .flat_map(|(tag, count, value)| [tag | 4 << 16, count, value])
                .chain([0])
                .flat_map(u32::to_le_bytes),
        );
        file.extend([data_at, 1].into_iter().flat_map(|value| value.to_le_bytes().repeat(rows as usize)));
        [file, data].concat()
    }

    #[test]
    fn strips_may_share_their_bytes_only_up_to_a_limit() {
        assert_eq!(*read(&repeating(2000, 1), 2).unwrap().raster.bytes, [7; 2000]);
        let error = read(&repeating(2000, 20_000), 2).err().unwrap().to_string();
        assert!(error.contains("strips or tiles overlap"), "{error}");
    }
}
