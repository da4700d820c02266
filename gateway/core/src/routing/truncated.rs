//! Detects an obviously truncated image file, without decoding it. Pure.

use memchr::memmem;

/// Maximum number of JPEG segments that are scanned before the pixel data.
const SEGMENTS_MAX: usize = 1024;

/// Returns the format of a truncated file. Trailing data, which some cameras append, is ignored.
pub fn truncated_format(file: &[u8]) -> Option<&'static str> {
    match file {
        [0xff, 0xd8, ..] => is_truncated_jpeg(file).then_some("JPEG"),
        [0x89, b'P', b'N', b'G', ..] => memmem::rfind(file, b"IEND").is_none().then_some("PNG"),
        [b'B', b'M', ..] => is_truncated_bmp(file).unwrap_or(file.len() < 26).then_some("BMP"),
        _ => None,
    }
}

/// The segments are walked because a thumbnail within one has an end marker of its own.
fn is_truncated_jpeg(file: &[u8]) -> bool {
    let mut at = 2;
    for _ in 0..SEGMENTS_MAX {
        at += match file.get(at..at + 4) {
            None => return true,
            Some([0xff, 0xda, ..]) => return memmem::rfind(&file[at..], b"\xff\xd9").is_none(),
            Some([0xff, 0xff, ..]) => 1,
            Some([0xff, _, high, low]) => 2 + usize::from(u16::from_be_bytes([*high, *low])),
            Some(_) => return false,
        };
    }
    false
}

/// Compares with the size of the pixel data, because writers get the header's file length wrong. `None` for a rare
/// variant.
fn is_truncated_bmp(file: &[u8]) -> Option<bool> {
    let number = |at: usize| Some(i32::from_le_bytes(*file.get(at..)?.first_chunk()?));
    let [start, header, width, height, depth, compression] =
        [10, 14, 18, 22, 28, 30].map(|at| number(at).map(|number| u64::from(number.unsigned_abs())));
    (header? >= 40 && compression? == 0).then_some(())?;
    let pixel_bytes = (width? * (depth? & 0xffff) / 8).saturating_mul(height?);
    Some((file.len() as u64) < start?.saturating_add(pixel_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_beginning_of_a_file_is_truncated_and_the_whole_is_not() {
        let png = include_bytes!("check.png").to_vec();
        let thumbnail = b"\xff\xe1\x00\x0a\xff\xd8\xff\xda\x00\x00\xff\xd9";
        let jpeg = [b"\xff\xd8", &thumbnail[..], b"\xff\xda\x00\x02pixels\xff\xd9"].concat();
        let numbers = [0, 0, 54, 40, 4, -2, 24 << 16 | 1, 0, 0, 0, 0, 0, 0].map(i32::to_le_bytes);
        let bmp = [b"BM", numbers.as_flattened(), &[7; 24]].concat();
        for (format, file, lengths) in
            [("PNG", &png, 4..png.len() - 8), ("JPEG", &jpeg, 2..jpeg.len()), ("BMP", &bmp, 34..bmp.len())]
        {
            assert_eq!(truncated_format(file), None, "{format}");
            assert_eq!(truncated_format(&[&file[..], &[0; 5_000]].concat()), None, "{format}");
            lengths
                .for_each(|length| assert_eq!(truncated_format(&file[..length]), Some(format), "{length}"));
        }
    }
}
