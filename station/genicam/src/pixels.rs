//! Turns a frame's pixels into an image file. Pure.
//!
//! Eight bits become a BMP, which a node resizes in place. More become a 16-bit PNG, so that a record keeps them all.

use std::borrow::Cow;

use lineside_wire::image_check::FULL_RANGE_CHUNK;

/// How a format stores a pixel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Mono8,
    /// So many low bits of a little-endian word.
    Deep(u32),
    Rgb,
    Bgr,
    /// With the column and the row of red in each square of four.
    Bayer([usize; 2]),
}

/// The names and numbers of the GenICam Pixel Format Naming Convention, and the older names of GigE Vision.
const FORMATS: [(&str, u32, Format); 13] = [
    ("Mono8", 0x0108_0001, Format::Mono8),
    ("Mono10", 0x0110_0003, Format::Deep(10)),
    ("Mono12", 0x0110_0005, Format::Deep(12)),
    ("Mono14", 0x0110_0025, Format::Deep(14)),
    ("Mono16", 0x0110_0007, Format::Deep(16)),
    ("RGB8", 0x0218_0014, Format::Rgb),
    ("RGB8Packed", 0x0218_0014, Format::Rgb),
    ("BGR8", 0x0218_0015, Format::Bgr),
    ("BGR8Packed", 0x0218_0015, Format::Bgr),
    ("BayerGR8", 0x0108_0008, Format::Bayer([1, 0])),
    ("BayerRG8", 0x0108_0009, Format::Bayer([0, 0])),
    ("BayerGB8", 0x0108_000a, Format::Bayer([0, 1])),
    ("BayerBG8", 0x0108_000b, Format::Bayer([1, 1])),
];

/// More than the headers of any file, and those of a PNG's blocks.
const OVERHEAD_BYTES: usize = 64 << 10;

/// The pixel formats that are supported.
pub fn format_names() -> [&'static str; FORMATS.len()] {
    FORMATS.map(|(name, ..)| name)
}

impl Format {
    pub(crate) fn numbered(number: u32) -> Option<Self> {
        FORMATS.iter().find(|(_, known, _)| *known == number).map(|(.., format)| *format)
    }

    fn pixel_bytes(self) -> usize {
        match self {
            Self::Mono8 | Self::Bayer(_) => 1,
            Self::Deep(_) => 2,
            Self::Rgb | Self::Bgr => 3,
        }
    }
}

/// The size and format of a camera's frames. Each side is from 2 to 65535.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(crate) width: usize,
    pub(crate) height: usize,
    pub(crate) format: Format,
    /// Whether a word has its high byte first, against the standard.
    pub(crate) is_big_endian: bool,
}

/// An image file in two parts, so that rows which need no change are not copied.
pub(crate) struct File<'a> {
    pub(crate) head: Vec<u8>,
    pub(crate) rows: Cow<'a, [u8]>,
}

impl Layout {
    /// An upper bound of a file's length.
    pub(crate) fn file_bytes(self) -> usize {
        let pixel_bytes = if let Format::Bayer(_) = self.format { 3 } else { self.format.pixel_bytes() };
        (self.width * pixel_bytes + 3) * self.height + OVERHEAD_BYTES
    }

    /// The file of a frame with `padding` bytes after each row. `None` if `data` is too short.
    pub(crate) fn encode(self, data: &[u8], padding: usize) -> Option<File<'_>> {
        let row_bytes = self.width * self.format.pixel_bytes();
        let stride = row_bytes + padding;
        let data = data.get(..stride * self.height)?;
        let row = |y: usize| &data[y * stride..][..row_bytes];
        Some(match self.format {
            Format::Mono8 | Format::Bgr if stride == row_bytes.next_multiple_of(4) => {
                File { head: self.bmp_head(), rows: data.into() }
            }
            Format::Mono8 | Format::Bgr => self.bmp(|y, to| to.copy_from_slice(row(y))),
            Format::Rgb => self.bmp(|y, to| {
                for (to, &[red, green, blue]) in to.as_chunks_mut().0.iter_mut().zip(row(y).as_chunks().0) {
                    *to = [blue, green, red];
                }
            }),
            Format::Bayer([red_x, red_y]) => self.bmp(|y, to| {
                let [above, below] = neighbours(y, self.height);
                demosaic([row(above), row(y), row(below)], red_x, y % 2 == red_y, to);
            }),
            Format::Deep(bits) => self.png((0..self.height).map(row), bits),
        })
    }

    fn bmp_pixel_bytes(self) -> usize {
        if self.format == Format::Mono8 { 1 } else { 3 }
    }

    fn bmp(self, mut fill_row: impl FnMut(usize, &mut [u8])) -> File<'static> {
        let row_bytes = self.width * self.bmp_pixel_bytes();
        let stride = row_bytes.next_multiple_of(4);
        let mut rows = vec![0; stride * self.height];
        rows.chunks_exact_mut(stride).enumerate().for_each(|(y, row)| fill_row(y, &mut row[..row_bytes]));
        File { head: self.bmp_head(), rows: rows.into() }
    }

    fn bmp_head(self) -> Vec<u8> {
        let [width, height, pixel_bytes] =
            [self.width, self.height, self.bmp_pixel_bytes()].map(|n| n as u32);
        let colours = if pixel_bytes == 1 { 256 } else { 0 };
        let (start, rows_bytes) = (54 + 4 * colours, (width * pixel_bytes).next_multiple_of(4) * height);
        // A negative height puts the top row first, as the camera does.
        let (top_down, planes_and_bits) = (height.wrapping_neg(), 1 | (8 * pixel_bytes) << 16);
        let fields = [
            start + rows_bytes,
            0,
            start,
            40,
            width,
            top_down,
            planes_and_bits,
            0,
            rows_bytes,
            0,
            0,
            colours,
            0,
        ];
        let palette = (0..colours).map(|shade| shade * 0x01_0101);
        b"BM".iter().copied().chain(fields.into_iter().chain(palette).flat_map(u32::to_le_bytes)).collect()
    }

    fn png<'a>(self, rows: impl Iterator<Item = &'a [u8]>, bits: u32) -> File<'static> {
        let mut samples = vec![[0; 2]; self.width * self.height];
        for (to, row) in samples.chunks_exact_mut(self.width).zip(rows) {
            for (to, word) in to.iter_mut().zip(row.as_chunks().0) {
                let word =
                    if self.is_big_endian { u16::from_be_bytes(*word) } else { u16::from_le_bytes(*word) };
                let high = u32::from(word << (16 - bits));
                // The high bits fill the low ones, so that the sensor's largest value is white.
                *to = ((high | high >> bits) as u16).to_be_bytes();
            }
        }
        let mut file = Vec::with_capacity(self.file_bytes());
        let mut encoder = png::Encoder::new(&mut file, self.width as u32, self.height as u32);
        encoder.set_depth(png::BitDepth::Sixteen);
        encoder.set_compression(png::Compression::NoCompression);
        encoder
            .write_header()
            .and_then(|mut writer| {
                // Else a model's `bit_depth` would scale them again. In Mono16, a camera may use only the low bits.
                if bits < 16 {
                    writer.write_chunk(png::chunk::ChunkType(FULL_RANGE_CHUNK), &[bits as u8])?;
                }
                writer.write_image_data(samples.as_flattened())
            })
            .expect("the samples have the image's size, and memory takes any write");
        File { head: Vec::new(), rows: file.into() }
    }
}

/// The positions before and after one. An edge is mirrored, which keeps the colours of the pattern.
fn neighbours(at: usize, length: usize) -> [usize; 2] {
    [at.abs_diff(1), if at + 1 < length { at + 1 } else { at - 1 }]
}

/// Interpolates one row bilinearly, to blue, green and red.
fn demosaic([above, row, below]: [&[u8]; 3], red_x: usize, has_red: bool, to: &mut [u8]) {
    for (x, to) in to.as_chunks_mut().0.iter_mut().enumerate() {
        let [left, right] = neighbours(x, row.len());
        let sides = |row: &[u8]| u16::from(row[left]) + u16::from(row[right]);
        let (across, upright) = (sides(row), u16::from(above[x]) + u16::from(below[x]));
        let is_green = (x % 2 == red_x) != has_red;
        // The row's own colour beside green, green, and the colour of the rows above and below.
        let [own, green, other] = if is_green {
            [across.div_ceil(2) as u8, row[x], upright.div_ceil(2) as u8]
        } else {
            [row[x], ((across + upright + 2) / 4) as u8, ((sides(above) + sides(below) + 2) / 4) as u8]
        };
        *to = if has_red { [other, green, own] } else { [own, green, other] };
    }
}

#[cfg(test)]
mod tests {
    use image::DynamicImage;

    use super::*;

    fn decoded(name: &str, [width, height]: [usize; 2], data: &[u8], padding: usize) -> DynamicImage {
        let format = FORMATS.iter().find(|(known, ..)| *known == name).unwrap().2;
        let layout = Layout { width, height, format, is_big_endian: false };
        assert!(layout.encode(&data[1..], padding).is_none());
        let File { head, rows } = layout.encode(data, padding).unwrap();
        assert!(head.len() + rows.len() <= layout.file_bytes());
        image::load_from_memory(&[&head[..], &rows].concat()).unwrap()
    }

    #[test]
    fn rows_keep_their_order_whatever_their_padding() {
        for (width, padding) in [(4, 0), (3, 0), (3, 1), (4, 2)] {
            let data: Vec<u8> = (0..2 * (width + padding) as u8).collect();
            let expected = [&data[..width], &data[width + padding..][..width]].concat();
            assert_eq!(decoded("Mono8", [width, 2], &data, padding).into_luma8().into_raw(), expected);
        }
        let data: Vec<u8> = (0..12).collect();
        assert_eq!(decoded("RGB8", [2, 2], &data, 0).into_rgb8().into_raw(), data);
        assert_eq!(decoded("BGR8", [2, 2], &data, 0).into_rgb8().into_raw()[..6], [2, 1, 0, 5, 4, 3]);
    }

    #[test]
    fn each_depth_spans_black_to_white_and_loses_no_bit() {
        for (name, white) in [("Mono10", 1023_u16), ("Mono12", 4095), ("Mono14", 16_383), ("Mono16", 65_535)]
        {
            let data = [0, 1, white / 2, white].map(u16::to_le_bytes).concat();
            let samples = decoded(name, [2, 2], &data, 0).into_luma16().into_raw();
            let back = samples
                .iter()
                .map(|sample| (f64::from(*sample) * f64::from(white) / 65_535.0).round() as u16);
            assert_eq!((back.collect::<Vec<_>>(), samples[3]), (vec![0, 1, white / 2, white], 65_535));
        }
    }

    #[test]
    fn only_a_file_with_scaled_samples_is_marked() {
        for (bits, is_marked) in [(12, true), (16, false)] {
            let layout = Layout { width: 2, height: 2, format: Format::Deep(bits), is_big_endian: false };
            let file = layout.encode(&[0; 8], 0).unwrap().rows;
            assert_eq!(file.windows(4).any(|name| name == FULL_RANGE_CHUNK), is_marked);
        }
    }

    #[test]
    fn big_endian_words_give_the_same_image() {
        let layout = Layout { width: 2, height: 2, format: Format::Deep(16), is_big_endian: true };
        let data = [1_u16, 256, 0x1234, 65_280].map(u16::to_be_bytes).concat();
        let image = image::load_from_memory(&layout.encode(&data, 0).unwrap().rows).unwrap();
        assert_eq!(image.into_luma16().into_raw(), [1, 256, 0x1234, 65_280]);
    }

    /// Bilinear interpolation is exact where each colour is a plane.
    #[test]
    fn bayer_patterns_give_the_scenes_colours() {
        let scene = |x: usize, y: usize| {
            [200 - 4 * x - 8 * y, 90 + 8 * x + 4 * y, 10 + 4 * y].map(|value| value as u8)
        };
        for (name, square) in
            [("BayerRG8", "RGGB"), ("BayerGR8", "GRBG"), ("BayerGB8", "GBRG"), ("BayerBG8", "BGGR")]
        {
            let channel = |x: usize, y: usize| "RGB".find(&square[y % 2 * 2 + x % 2..][..1]).unwrap();
            let data: Vec<u8> = (0..30).map(|at| scene(at % 6, at / 6)[channel(at % 6, at / 6)]).collect();
            for (x, y, pixel) in decoded(name, [6, 5], &data, 0).into_rgb8().enumerate_pixels() {
                let tolerance = if (1..5).contains(&x) && (1..4).contains(&y) { 0 } else { 12 };
                let mut pairs = pixel.0.into_iter().zip(scene(x as usize, y as usize));
                assert!(pairs.all(|(got, real)| got.abs_diff(real) <= tolerance), "{name} at {x}, {y}");
            }
        }
    }
}
