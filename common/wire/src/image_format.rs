//! The formats of the image files that nodes decode.

/// The format of an image file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each value is its own description")]
pub enum ImageFormat {
    Jpeg,
    Png,
    Bmp,
    Tiff,
}

impl ImageFormat {
    /// Every format.
    pub const ALL: [Self; 4] = [Self::Jpeg, Self::Png, Self::Bmp, Self::Tiff];

    /// Returns the format that a file's first bytes announce.
    ///
    /// `image::guess_format` knows no BigTIFF, and takes every text that begins with `BM` for a bitmap.
    #[must_use]
    pub fn of(file: &[u8]) -> Option<Self> {
        match file {
            [0xff, 0xd8, 0xff, ..] => Some(Self::Jpeg),
            [0x89, b'P', b'N', b'G', ..] => Some(Self::Png),
            [b'I', b'I', b'*' | b'+', 0, ..] | [b'M', b'M', 0, b'*' | b'+', ..] => Some(Self::Tiff),
            // A text has no zero bytes, unlike the 32-bit fields of the header.
            [b'B', b'M', header @ ..] if header.iter().take(16).any(|byte| *byte == 0) => Some(Self::Bmp),
            _ => None,
        }
    }

    /// Returns the media type.
    #[must_use]
    pub const fn media_type(self) -> &'static str {
        match self {
            Self::Jpeg => "image/jpeg",
            Self::Png => "image/png",
            Self::Bmp => "image/bmp",
            Self::Tiff => "image/tiff",
        }
    }

    /// Returns the usual end of a file's name, without the dot.
    #[must_use]
    pub const fn extension(self) -> &'static str {
        match self {
            Self::Jpeg => "jpg",
            Self::Png => "png",
            Self::Bmp => "bmp",
            Self::Tiff => "tif",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn big_tiff_is_an_image_and_a_text_is_none() {
        assert_eq!(ImageFormat::of(b"II+\0\x08\0"), Some(ImageFormat::Tiff));
        assert_eq!(ImageFormat::of(b"BM\x46\0\0\0"), Some(ImageFormat::Bmp));
        assert_eq!(ImageFormat::of(b"BMW 320d, door left"), None);
    }
}
