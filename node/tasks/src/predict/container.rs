//! Finds what a PNG or TIFF file holds besides the pixels that its decoder gives. Pure.

use std::{borrow::Cow, io::Cursor, ops::Range};

use lineside_wire::image_check::FULL_RANGE_CHUNK;
use tiff::{
    ColorType, TiffError,
    decoder::{Decoder, IfdDecoder},
    tags::Tag,
};

use super::depth::Stated;
use crate::error::TaskError;

/// Most parts of a file (segments of a JPEG, chunks of a PNG): the smallest that are in use, of 4 KB, make 16,000 of 64
/// MiB. Each costs the decoder more than its few bytes cost their sender.
pub(super) const PARTS_MAX: usize = 32_768;

/// Most previews in a file: halving the longest side gives no more.
pub(super) const PREVIEWS_MAX: usize = 16;

/// The value of `PlanarConfiguration` for a plane for each channel.
pub(super) const PLANAR: u64 = 2;

/// The value of `Compression` for JPEG.
const JPEG: u64 = 7;

/// The value of `FillOrder` for bytes that begin with their lowest bit.
const LOWEST_BIT_FIRST: u64 = 2;

pub(super) const PNG_SIGNATURE: &[u8] = b"\x89PNG\r\n\x1a\n";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Container {
    pub(super) stated: Stated,
    /// Whether the decoder leaves out a page or frame that is no preview.
    pub(super) has_further_image: bool,
    /// Whether it leaves out a channel.
    pub(super) has_further_channel: bool,
}

/// Reads the chunks that follow a PNG file's signature.
///
/// # Errors
/// It has more chunks than any file has.
pub(super) fn png(mut rest: &[u8]) -> Result<Container, TaskError> {
    let mut container = Container::default();
    for _ in 0..PARTS_MAX {
        let Some((length, after)) = rest.split_first_chunk() else { return Ok(container) };
        match after {
            // A further frame of an animation.
            [b'f', b'd', b'A', b'T', ..] => container.has_further_image = true,
            _ if rest.starts_with(PNG_SIGNATURE) => {
                return Ok(Container { has_further_image: true, ..container });
            }
            [b's', b'B', b'I', b'T', bits, ..] => container.stated = Stated::SignificantBits(*bits),
            _ if after.starts_with(&FULL_RANGE_CHUNK) => container.stated = Stated::FullRange,
            _ => {}
        }
        // Length, name, and check.
        let whole =
            usize::try_from(u32::from_be_bytes(*length)).ok().and_then(|length| length.checked_add(12));
        match whole.and_then(|whole| rest.get(whole..)) {
            Some(after) => rest = after,
            // The decoder has its own words for what ends early.
            None => return Ok(container),
        }
    }
    Err(TaskError::Sent(too_many_parts("PNG", "chunks")))
}

/// Reads the directories of a TIFF file, of which the decoder has accepted the first.
///
/// # Errors
/// The decoder would misread that one.
pub(super) fn tiff(file: &[u8]) -> Result<Container, TaskError> {
    let broken = |error: TiffError| TaskError::Sent(format!("the TIFF file is broken: {error}"));
    let mut decoder = Decoder::new(Cursor::new(file)).map_err(broken)?;
    let has_further_image = !is_one_page(&mut decoder).unwrap_or(false);
    let colour = decoder.colortype().map_err(broken)?;
    let tags = &mut decoder.image_ifd();
    // The decoder would fill in lost data.
    if number(tags, Tag::Compression) == Some(JPEG) {
        return Err(TaskError::Sent(unsupported("TIFF", "it has JPEG compression")));
    }
    // Without this tag they are integers, which the decoder would take for floats.
    if colour.bit_depth() == 32 && number(tags, Tag::SampleFormat).is_none() {
        return Err(TaskError::Sent(unsupported("TIFF", "its samples are 32-bit integers")));
    }
    // The decoder trims the padding of the bottom tiles only in the first plane, and panics in the last.
    if number(tags, Tag::PlanarConfiguration) == Some(PLANAR)
        && number(tags, Tag::SamplesPerPixel) > Some(1)
        && let Some((height, tile)) = number(tags, Tag::ImageLength).zip(number(tags, Tag::TileLength))
        && !height.is_multiple_of(tile)
    {
        return Err(TaskError::Sent(unsupported(
            "TIFF",
            "it has both tiles and a separate plane for each channel",
        )));
    }
    let channels = if matches!(colour, ColorType::RGB(_)) { 3 } else { 4 };
    let largest = number(tags, Tag::MaxSampleValue).and_then(|value| u16::try_from(value).ok());
    Ok(Container {
        stated: largest.map_or(Stated::Nothing, Stated::Largest),
        has_further_image,
        has_further_channel: number(tags, Tag::SamplesPerPixel).is_some_and(|samples| samples > channels),
    })
}

/// Applies a TIFF file's `FillOrder`, which the decoder ignores. As in libtiff, that comes before decompression.
///
/// # Errors
/// It has that tag, and its strips or tiles cannot be found.
pub(super) fn with_usual_fill_order(file: &[u8]) -> Result<Cow<'_, [u8]>, TaskError> {
    // The decoder has its own words for a broken file.
    let Ok(mut decoder) = Decoder::new(Cursor::new(file)) else { return Ok(file.into()) };
    let tags = &mut decoder.image_ifd();
    if number(tags, Tag::FillOrder) != Some(LOWEST_BIT_FIRST) {
        return Ok(file.into());
    }
    let broken = || {
        TaskError::Sent("the TIFF file is broken: its strips or tiles overlap, or lie outside it".to_owned())
    };
    let (mut reversed, mut budget) = (file.to_vec(), file.len());
    for range in strips(tags).ok_or_else(broken)? {
        // Overlaps would make the time quadratic.
        budget = budget.checked_sub(range.len()).ok_or_else(broken)?;
        let strip = file.get(range.clone()).ok_or_else(broken)?;
        reversed[range].iter_mut().zip(strip).for_each(|(to, from)| *to = from.reverse_bits());
    }
    Ok(reversed.into())
}

/// Where a TIFF file says that its strips or tiles are.
pub(super) fn strips(tags: &mut IfdDecoder<'_>) -> Option<Vec<Range<usize>>> {
    let mut list = |either: [Tag; 2]| {
        either.into_iter().find_map(|tag| tags.find_tag_unsigned_vec::<usize>(tag).ok()?)
    };
    let offsets = list([Tag::StripOffsets, Tag::TileOffsets])?;
    let lengths = list([Tag::StripByteCounts, Tag::TileByteCounts])?;
    Some(
        offsets
            .into_iter()
            .zip(lengths)
            .map(|(offset, length)| offset..offset.saturating_add(length))
            .collect(),
    )
}

/// Whether the first directory is the image, and only its previews follow. `None` if one of them cannot be read.
fn is_one_page(decoder: &mut Decoder<Cursor<&[u8]>>) -> Option<bool> {
    let mut pointer = decoder.ifd_pointer()?;
    for index in 0..=PREVIEWS_MAX {
        let directory = decoder.read_directory(pointer).ok()?;
        let is_marked = is_preview(&mut decoder.read_directory_tags(&directory));
        // A camera's raw file begins with a preview, and has the image below it.
        if (index == 0 && is_marked && directory.contains(Tag::SubIfd)) || (index > 0 && !is_marked) {
            return Some(false);
        }
        let Some(next) = directory.next() else { return Some(true) };
        pointer = next;
    }
    Some(false)
}

/// For a valid file that cannot be decoded.
pub(super) fn unsupported(kind: &str, why: &str) -> String {
    format!(
        "the {kind} file is of an unsupported kind ({why}): save it as PNG or uncompressed TIFF, in gray or RGB, with \
         unsigned samples of 8 or 16 bits"
    )
}

pub(super) fn too_many_parts(kind: &str, parts: &str) -> String {
    format!("the {kind} file has more than {PARTS_MAX} {parts}: save it again")
}

/// Whether a directory is marked as a copy of another image at a lower resolution.
fn is_preview(tags: &mut IfdDecoder<'_>) -> bool {
    number(tags, Tag::NewSubfileType).is_some_and(|flags| flags & 1 == 1)
        || number(tags, Tag::SubfileType) == Some(2)
}

/// The largest value of a tag. One that cannot be read counts as missing.
pub(super) fn number(tags: &mut IfdDecoder<'_>, tag: Tag) -> Option<u64> {
    tags.find_tag_unsigned_vec::<u64>(tag).ok()??.into_iter().max()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};
    use tiff::encoder::{TiffEncoder, colortype::Gray16};

    use super::*;

    /// A file of 12 bits, with these values of `NewSubfileType`.
    fn pages(kinds: &[u32]) -> Vec<u8> {
        let mut file = Cursor::new(Vec::new());
        {
            let mut encoder = TiffEncoder::new(&mut file).unwrap();
            for kind in kinds {
                let mut image = encoder.new_image::<Gray16>(1, 1).unwrap();
                image.encoder().write_tag(Tag::NewSubfileType, *kind).unwrap();
                image.encoder().write_tag(Tag::MaxSampleValue, 4095_u16).unwrap();
                image.write_data(&[7]).unwrap();
            }
        }
        file.into_inner()
    }

    #[test]
    fn previews_are_bounded() {
        let with = |count: usize| super::tiff(&pages(&[vec![0], vec![1; count]].concat())).unwrap();
        assert_eq!(with(PREVIEWS_MAX), Container { stated: Stated::Largest(4095), ..Container::default() });
        assert!(with(PREVIEWS_MAX + 1).has_further_image);
    }

    #[test]
    fn a_page_that_cannot_be_read_leaves_the_first_usable() {
        let mut file = pages(&[0, 1]);
        file.truncate(pages(&[0]).len() + 8);
        assert!(super::tiff(&file).unwrap().has_further_image);
    }

    proptest! {
        #[test]
        fn only_previews_may_follow_a_page(kinds in vec(0_u32..4, 2..5)) {
            let has_page = kinds[1..].iter().any(|kind| kind & 1 == 0);
            prop_assert_eq!(super::tiff(&pages(&kinds)).unwrap().has_further_image, has_page);
        }

        #[test]
        fn a_frame_is_found_among_any_chunks_and_not_inside_one(
            chunks in vec((select(vec![*b"IDAT", *b"fcTL", *b"fdAT", *b"sBIT"]), 0_usize..4), 0..6),
        ) {
            let chunk = |(name, count): &([u8; 4], usize)| {
                let data = b"fdAT".repeat(*count);
                [&(data.len() as u32).to_be_bytes()[..], &name[..], &data[..], &[0_u8; 4][..]].concat()
            };
            let file = Vec::from_iter(chunks.iter().flat_map(chunk));
            prop_assert_eq!(png(&file).unwrap().has_further_image, chunks.iter().any(|(name, _)| name == b"fdAT"));
        }
    }
}
