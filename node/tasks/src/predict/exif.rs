//! Finds the orientation in an image's EXIF data. Pure.

const ORIENTATION: u32 = 0x0112;

// The types of a field. The standard says SHORT, and some programs write LONG.
const SHORT: u32 = 3;
const LONG: u32 = 4;

const ENTRY_BYTES: usize = 12;

/// The value of `Orientation` in the first directory. `exif` begins with its TIFF header.
pub(super) fn orientation(exif: &[u8]) -> Option<u8> {
    let is_little_endian = exif.starts_with(b"II");
    let number = |at: usize, length: usize| {
        let bytes = exif.get(at..)?.get(..length)?.iter();
        let append = |number: u32, byte: &u8| (number << 8) | u32::from(*byte);
        Some(if is_little_endian { bytes.rfold(0, append) } else { bytes.fold(0, append) })
    };
    let directory = number(4, 4)? as usize;
    let mut entries = (0..number(directory, 2)? as usize).map(|index| directory + 2 + index * ENTRY_BYTES);
    let entry = entries.find(|entry| number(*entry, 2) == Some(ORIENTATION))?;
    let length = match number(entry + 2, 2)? {
        SHORT => 2,
        LONG => 4,
        _ => return None,
    };
    number(entry + 8, length)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::prelude::*;
    use tiff::{encoder::TiffEncoder, tags::Tag};

    use super::*;

    proptest! {
        #[test]
        fn orientation_is_found_among_other_tags_and_no_beginning_gives_another(
            value in 1_u8..=8,
            is_long: bool,
            others in proptest::collection::vec(0x100_u16..0x112, 0..5),
        ) {
            let mut file = Cursor::new(Vec::new());
            let mut encoder = TiffEncoder::new(&mut file).unwrap();
            let mut directory = encoder.image_directory().unwrap();
            for tag in others {
                directory.write_tag(Tag::from_u16_exhaustive(tag), 0x0112_u16).unwrap();
            }
            if is_long {
                directory.write_tag(Tag::Orientation, u32::from(value)).unwrap();
            } else {
                directory.write_tag(Tag::Orientation, u16::from(value)).unwrap();
            }
            directory.finish().unwrap();
            let file = file.into_inner();
            prop_assert_eq!(orientation(&file), Some(value));
            for length in 0..file.len() {
                prop_assert!(orientation(&file[..length]).is_none_or(|found| found == value));
            }
        }
    }
}
