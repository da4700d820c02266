//! Reads JPEG, PNG, BMP and TIFF files, which is what cameras of a line save. The only file that names `image`.
//!
//! What a file says of its size is looked at before memory is taken for its pixels, and a file that ends early is
//! refused: the grey that a decoder fills the rest with would pass for a clean part.

use std::io::Cursor;

use image::{
    ColorType, DynamicImage, ExtendedColorType, ImageBuffer, ImageDecoder, ImageEncoder as _, ImageError,
    ImageResult, Limits,
    codecs::{
        bmp::BmpDecoder,
        png::{CompressionType, FilterType, PngDecoder, PngEncoder},
        tiff::TiffDecoder,
    },
    metadata::Orientation,
};
use lineside_node_repository::clipped;
use lineside_node_runtime::{backend::guarded, run_budget::try_charge};

use super::{
    bmp,
    container::{self, Container, PNG_SIGNATURE, unsupported},
    depth::{Deep, Stated},
    exif,
    jpeg::{JPEG_START, Jpeg},
    raster::{Format, Raster},
    strips,
    tiff_reader::TiffReader,
};
use crate::error::TaskError;

/// Most pixels of an image: beyond the sensors of the line (a 45 megapixel camera fits), and a bound for memory, of
/// which decoding takes up to ten bytes a pixel.
pub(crate) const IMAGE_PIXELS_MAX: u64 = 50_000_000;

/// Longest side of an image: a line camera's 16,384 twice. Rows of any length would make resizing long at few pixels.
pub(crate) const IMAGE_SIDE_MAX: u32 = 32_768;

/// Most bytes that a decoder takes for pixels: 50 megapixels of four bytes, and what 16 bits a channel leave of them.
const DECODED_BYTES_MAX: u64 = 200_000_000;

/// About how many pixels are searched for transparency, so that the time does not grow with the image.
const ALPHA_SAMPLES: usize = 4096;

/// Longest complaint of a decoder that is passed on, in characters.
const COMPLAINT_CHARS_MAX: usize = 200;

/// The warnings about what a file has besides its first image's gray or colour. Lines run on such files, so they are read.
const FURTHER_IMAGE: &str = lineside_wire::doubt::Doubt::FurtherImage.message();
const FURTHER_CHANNEL: &str =
    "the file has transparency or a further channel, which the model does not get: save it as gray or RGB";

/// What a file holds.
pub(super) struct Content<'a> {
    /// Of a 16-bit file, as if it used all 16 bits.
    pub(super) raster: Raster<'a>,
    /// The same pixels, if a model's `bit_depth` applies to them.
    pub(super) deep: Option<Deep>,
    /// The warning about what the file has and the raster lacks.
    pub(super) omission: Option<&'static str>,
}

/// Decodes a file: upright as its orientation says, 8 bits a channel, each pixel with the colour that it has whether it can
/// be seen or not, as OpenCV and Pillow read it for training. An uncompressed BMP file is not copied.
///
/// # Errors
/// In words for who sent it.
pub(super) fn read(file: &[u8], threads: usize) -> Result<Content<'_>, TaskError> {
    // A decoder that panics on a file is that file's fault alone.
    guarded(|| decode_file(file, threads)).unwrap_or_else(|panic| {
        Err(TaskError::Sent(format!(
            "the image cannot be decoded: {}",
            clipped(&panic.to_string(), COMPLAINT_CHARS_MAX)
        )))
    })
}

/// The raster of [`read`]. `gray` is for who needs the brightness alone.
pub(crate) fn decode(file: &[u8], gray: bool) -> Result<Raster<'_>, TaskError> {
    read(file, 1).map(|content| Raster { as_gray: gray, ..content.raster })
}

/// An uncompressed PNG file of 16-bit samples, which fill `width` times `height` gray or RGB pixels.
pub(super) fn encode_deep_png(
    [width, height]: [u32; 2],
    is_gray: bool,
    samples: &[u16],
) -> Result<Vec<u8>, TaskError> {
    let colour = if is_gray { ExtendedColorType::L16 } else { ExtendedColorType::Rgb16 };
    let mut file = Vec::new();
    let encoder =
        PngEncoder::new_with_quality(&mut file, CompressionType::Uncompressed, FilterType::NoFilter);
    let written = encoder.write_image(bytemuck::cast_slice(samples), width, height, colour);
    written.map(|()| file).map_err(|error| TaskError::Sent(error.to_string()))
}

/// A PNG file of one gray byte per pixel. `bytes` has exactly `width` times `height` of them.
///
/// # Errors
/// A side is 0.
pub(crate) fn encode_gray_png([width, height]: [u32; 2], bytes: &[u8]) -> Result<Vec<u8>, TaskError> {
    let mut file = Vec::new();
    let written = PngEncoder::new(&mut file).write_image(bytes, width, height, ExtendedColorType::L8);
    written.map(|()| file).map_err(|error| TaskError::Sent(error.to_string()))
}

/// For the fuzz target: whether these bytes are a BMP file that is read in place. They also go through the other parsers.
///
/// # Panics
/// The general decoder rejects that file, or finds other pixels in it.
pub fn is_read_in_place(file: &[u8]) -> bool {
    let _either = (
        file.strip_prefix(PNG_SIGNATURE).map(container::png),
        Jpeg::parse(file).map(|jpeg| jpeg.exif.map(exif::orientation)),
        container::tiff(file).map(|_| strips::agrees_with_general_decoder(file, 2)),
        container::with_usual_fill_order(file),
    );
    let Ok(decoder) = BmpDecoder::new(Cursor::new(file)) else { return false };
    let Some(in_place) = bmp::raster(file, decoder.dimensions().into(), decoder.get_palette()) else {
        return false;
    };
    let general =
        pixels("BMP", decoder, Container::default()).expect("a file that is read in place is valid").raster;
    // The general decoder widens a gray palette to colour.
    for as_gray in [in_place.channels() == 1, true] {
        let [ours, theirs] =
            [&in_place, &general].map(|raster| Raster { as_gray, ..raster.clone() }.to_image());
        assert_eq!(ours, theirs);
    }
    true
}

fn decode_file(file: &[u8], threads: usize) -> Result<Content<'_>, TaskError> {
    let mut limits = Limits::no_limits();
    limits.max_alloc = Some(DECODED_BYTES_MAX);
    if file.starts_with(JPEG_START) {
        jpeg_pixels(&Jpeg::parse(file)?)
    } else if let Some(rest) = file.strip_prefix(PNG_SIGNATURE) {
        // Before the decoder reads on: its first chunk says how large the image is.
        if let Some(size) = png_size(rest) {
            fits(size, 0)?;
        }
        let container = container::png(rest)?;
        let decoder = PngDecoder::with_limits(Cursor::new(file), limits);
        let decoder = decoder.map_err(|error| TaskError::Sent(rejection("PNG", &error)))?;
        fits(decoder.dimensions(), decoder.total_bytes())?;
        pixels("PNG", decoder, container)
    } else if file.starts_with(b"BM") {
        let mut decoder =
            BmpDecoder::new(Cursor::new(file)).map_err(|error| TaskError::Sent(rejection("BMP", &error)))?;
        fits(decoder.dimensions(), decoder.total_bytes())?;
        decoder.set_limits(limits).map_err(|error| TaskError::Sent(rejection("BMP", &error)))?;
        match bmp::raster(file, decoder.dimensions().into(), decoder.get_palette()) {
            Some(raster) => Ok(Content { raster, deep: None, omission: None }),
            None => pixels("BMP", decoder, Container::default()),
        }
    } else if lineside_wire::ImageFormat::of(file) == Some(lineside_wire::ImageFormat::Tiff) {
        let file = &*container::with_usual_fill_order(file)?;
        let reader = TiffReader::new(file)?;
        let mut decoder =
            TiffDecoder::new(reader.clone()).map_err(|error| TaskError::Sent(rejection("TIFF", &error)))?;
        fits(decoder.dimensions(), decoder.total_bytes())?;
        decoder.set_limits(limits).map_err(|error| TaskError::Sent(rejection("TIFF", &error)))?;
        pixels("TIFF", StripDecoder { general: decoder, reader, threads }, container::tiff(file)?)
    } else {
        Err(TaskError::Sent(format!("not a JPEG, PNG, BMP or TIFF: it begins with {}", beginning(file))))
    }
}

/// A TIFF decoder that leaves what it can to [`strips`].
struct StripDecoder<'a> {
    general: TiffDecoder<TiffReader<'a>>,
    reader: TiffReader<'a>,
    threads: usize,
}

impl ImageDecoder for StripDecoder<'_> {
    fn dimensions(&self) -> (u32, u32) {
        self.general.dimensions()
    }

    fn color_type(&self) -> ColorType {
        self.general.color_type()
    }

    fn orientation(&mut self) -> ImageResult<Orientation> {
        self.general.orientation()
    }

    fn read_image(self, pixels: &mut [u8]) -> ImageResult<()> {
        strips::decode(&self.reader, pixels, self.threads).map_or_else(|| self.general.read_image(pixels), Ok)
    }

    fn read_image_boxed(self: Box<Self>, pixels: &mut [u8]) -> ImageResult<()> {
        self.read_image(pixels)
    }
}

fn rejection(kind: &str, error: &ImageError) -> String {
    let complaint = clipped(error.to_string().trim_end(), COMPLAINT_CHARS_MAX);
    if matches!(error, ImageError::Unsupported(_) | ImageError::Limits(_)) {
        unsupported(kind, &complaint)
    } else {
        format!("the {kind} file is broken: {complaint}")
    }
}

fn fits((width, height): (u32, u32), bytes: u64) -> Result<(), TaskError> {
    let pixels = u64::from(width) * u64::from(height);
    if pixels == 0 {
        return Err(TaskError::Sent(format!("the image has {width} x {height} pixels: it is empty")));
    }
    if pixels > IMAGE_PIXELS_MAX {
        return Err(TaskError::Sent(format!(
            "the image has {width} x {height} pixels: at most {IMAGE_PIXELS_MAX} are decoded"
        )));
    }
    if width.max(height) > IMAGE_SIDE_MAX {
        return Err(TaskError::Sent(format!(
            "the image has {width} x {height} pixels: a side has at most {IMAGE_SIDE_MAX}"
        )));
    }
    if bytes > DECODED_BYTES_MAX {
        return Err(TaskError::Sent(format!(
            "the image has {bytes} bytes when decoded, and the limit is {DECODED_BYTES_MAX}: send 8 bits per channel"
        )));
    }
    Ok(())
}

/// A small file can have many pixels. Rotating or converting them takes a second copy.
fn charge(bytes: u64) -> Result<(), &'static str> {
    try_charge(bytes.saturating_mul(2)).ok_or("the node has no memory to decode the image")
}

fn orientation(exif: &[u8]) -> Orientation {
    exif::orientation(exif).and_then(Orientation::from_exif).unwrap_or(Orientation::NoTransforms)
}

fn jpeg_pixels(jpeg: &Jpeg<'_>) -> Result<Content<'static>, TaskError> {
    let (width, height) = jpeg.size;
    let bytes = u64::from(width) * u64::from(height) * if jpeg.is_gray() { 1 } else { 3 };
    fits(jpeg.size, bytes)?;
    charge(bytes).map_err(|error| TaskError::Sent(error.to_owned()))?;
    let samples = jpeg.decode()?;
    let image = if jpeg.is_gray() {
        ImageBuffer::from_raw(width, height, samples).map(DynamicImage::ImageLuma8)
    } else {
        ImageBuffer::from_raw(width, height, samples).map(DynamicImage::ImageRgb8)
    };
    let mut image = image.ok_or_else(|| {
        TaskError::Sent("the JPEG file is broken: its pixels do not fill its size".to_owned())
    })?;
    image.apply_orientation(orientation(jpeg.exif.unwrap_or_default()));
    content("JPEG", image, Container { has_further_image: jpeg.has_further_image(), ..Container::default() })
}

fn pixels(
    kind: &str,
    mut decoder: impl ImageDecoder,
    container: Container,
) -> Result<Content<'static>, TaskError> {
    charge(decoder.total_bytes()).map_err(|error| TaskError::Sent(error.to_owned()))?;
    let orientation = match decoder.exif_metadata() {
        Ok(Some(exif)) => orientation(&exif),
        _ => decoder.orientation().map_err(|error| TaskError::Sent(rejection(kind, &error)))?,
    };
    let mut image =
        DynamicImage::from_decoder(decoder).map_err(|error| TaskError::Sent(rejection(kind, &error)))?;
    image.apply_orientation(orientation);
    content(kind, image, container)
}

fn content(kind: &str, image: DynamicImage, container: Container) -> Result<Content<'static>, TaskError> {
    if has_clipped_floats(&image) {
        return Err(TaskError::Sent(unsupported(
            kind,
            "its floating-point values outside 0 to 1 would be clipped",
        )));
    }
    let omission = if container.has_further_image {
        Some(FURTHER_IMAGE)
    } else {
        (container.has_further_channel || has_transparency(&image)).then_some(FURTHER_CHANNEL)
    };
    let (size, colour) = ([image.width(), image.height()], image.color());
    let format = if colour.has_color() { Format::Colour { step: 3, is_bgr: false } } else { Format::Gray };
    let is_deep =
        colour.bytes_per_pixel() == 2 * colour.channel_count() && container.stated != Stated::FullRange;
    let (format, bytes, deep) = match image {
        DynamicImage::ImageRgba8(image) => {
            (Format::Colour { step: 4, is_bgr: false }, image.into_raw(), None)
        }
        _ if is_deep => {
            let samples = if colour.has_color() {
                image.into_rgb16().into_raw()
            } else {
                image.into_luma16().into_raw()
            };
            let deep = Deep::new(samples, container.stated);
            (format, deep.rounded(), Some(deep))
        }
        _ if colour.has_color() => (format, image.into_rgb8().into_raw(), None),
        _ => (format, image.into_luma8().into_raw(), None),
    };
    Ok(Content { raster: Raster::packed(size, format, bytes), deep, omission })
}

fn has_clipped_floats(image: &DynamicImage) -> bool {
    let samples = match image {
        DynamicImage::ImageRgb32F(image) => image.as_raw(),
        DynamicImage::ImageRgba32F(image) => image.as_raw(),
        _ => return false,
    };
    // What rounds to black or white loses nothing. NaN is in no range.
    let is_kept = |sample: &f32| (-0.5..255.5).contains(&(sample * 255.0));
    !samples.chunks_exact(image.color().channel_count().into()).all(|pixel| pixel[..3].iter().all(is_kept))
}

/// Whether the alpha channel differs between pixels. A constant one holds nothing.
fn has_transparency(image: &DynamicImage) -> bool {
    let colour = image.color();
    if !colour.has_alpha() {
        return false;
    }
    let step = usize::from(colour.bytes_per_pixel());
    let alpha = step - step / usize::from(colour.channel_count());
    let pixels = image.as_bytes().chunks_exact(step);
    // Odd, so that the samples do not stay in a few columns.
    let stride = (pixels.len() / ALPHA_SAMPLES) | 1;
    let mut values = pixels.step_by(stride).map(|pixel| &pixel[alpha..]);
    let first = values.next();
    values.any(|other| Some(other) != first)
}

/// Width and height out of the first chunk.
fn png_size(rest: &[u8]) -> Option<(u32, u32)> {
    let number = |at: usize| rest.get(at..at + 4)?.try_into().ok().map(u32::from_be_bytes);
    (rest.get(4..8)? == b"IHDR").then_some(())?;
    Some((number(8)?, number(12)?))
}

/// The first bytes as a person knows them.
fn beginning(file: &[u8]) -> String {
    let known: [(&[u8], &str); 5] = [
        (b"GIF8", "GIF"),
        (b"RIFF", "WebP or another RIFF file"),
        (b"%PDF", "PDF"),
        (b"\x1f\x8b", "gzip"),
        (b"PK\x03\x04", "ZIP"),
    ];
    if file.is_empty() {
        return "nothing: it is empty".to_owned();
    }
    let head = &file[..file.len().min(12)];
    let shown = match std::str::from_utf8(head) {
        Ok(text) if !text.contains(char::is_control) => format!("{text:?}"),
        _ => head.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" "),
    };
    let name = known.iter().find(|(magic, _)| file.starts_with(magic)).map(|(_, name)| *name);
    let name = name.or_else(|| (file.get(4..8) == Some(b"ftyp")).then_some("HEIC, AVIF or a video"));
    name.map_or(shown.clone(), |name| format!("{shown} ({name})"))
}

#[cfg(test)]
pub(super) mod tests {
    use image::{
        ExtendedColorType,
        codecs::{bmp::BmpEncoder, jpeg::JpegEncoder, png::PngEncoder, tiff::TiffEncoder},
    };

    use super::*;
    use crate::predict::{container::PARTS_MAX, pixels::Image};

    fn decode(file: &[u8], gray: bool) -> Result<Image, TaskError> {
        super::decode(file, gray).map(|raster| raster.to_image())
    }

    fn png(width: u32, height: u32, color: ExtendedColorType, bytes: &[u8]) -> Vec<u8> {
        let mut file = Vec::new();
        PngEncoder::new(&mut file).write_image(bytes, width, height, color).unwrap();
        file
    }

    /// A PNG or BMP file of 1, 3 or 4 channels.
    pub(crate) fn encode([width, height]: [u32; 2], channels: u32, bytes: &[u8], is_bmp: bool) -> Vec<u8> {
        let color = match channels {
            1 => ExtendedColorType::L8,
            3 => ExtendedColorType::Rgb8,
            _ => ExtendedColorType::Rgba8,
        };
        let mut bmp = Vec::new();
        BmpEncoder::new(&mut bmp).write_image(bytes, width, height, color).unwrap();
        if is_bmp { bmp } else { png(width, height, color, bytes) }
    }

    fn jpeg(width: u32, height: u32, colour: [u8; 3]) -> Vec<u8> {
        let mut file = Vec::new();
        let bytes = colour.repeat((width * height) as usize);
        JpegEncoder::new_with_quality(&mut file, 95)
            .write_image(&bytes, width, height, ExtendedColorType::Rgb8)
            .unwrap();
        file
    }

    /// The file with an orientation that a camera wrote: 6 is turned right.
    fn turned(file: &[u8], orientation: u8) -> Vec<u8> {
        let mut exif = b"Exif\0\0MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0".to_vec();
        exif.extend([orientation, 0, 0, 0, 0, 0, 0]);
        let length = (exif.len() as u16 + 2).to_be_bytes();
        [&file[..2], &[0xff, 0xe1], &length[..], &exif, &file[2..]].concat()
    }

    #[test]
    fn every_depth_and_colour_becomes_eight_bits() {
        let rgb = png(1, 1, ExtendedColorType::Rgb8, &[1, 2, 3]);
        assert_eq!(decode(&rgb, false).unwrap().bytes, [1, 2, 3]);
        assert_eq!(decode(&rgb, true).unwrap().bytes, [2]);
        let gray = png(2, 1, ExtendedColorType::L8, &[7, 8]);
        let image = decode(&gray, false).unwrap();
        assert_eq!((image.channels, image.bytes), (1, vec![7, 8]));
        let clear = png(2, 1, ExtendedColorType::Rgba8, &[200, 100, 50, 0, 200, 100, 50, 255]);
        assert_eq!(decode(&clear, false).unwrap().bytes, [200, 100, 50, 200, 100, 50], "as OpenCV reads it");
        assert_eq!(decode(&clear, true).unwrap().bytes, [124, 124]);
        let half = png(1, 1, ExtendedColorType::La8, &[200, 128]);
        assert_eq!(decode(&half, false).unwrap().bytes, [200]);
        let deep: Vec<u8> = [0x8080_u16, 0xffff, 0].iter().flat_map(|value| value.to_ne_bytes()).collect();
        let deep = png(1, 1, ExtendedColorType::Rgb16, &deep);
        assert_eq!(decode(&deep, false).unwrap().bytes, [128, 255, 0]);
    }

    /// The same image as BMP and as TIFF.
    fn others(width: u32, height: u32, color: ExtendedColorType, bytes: &[u8]) -> [Vec<u8>; 2] {
        let mut bmp = Vec::new();
        let mut tiff = Cursor::new(Vec::new());
        BmpEncoder::new(&mut bmp).write_image(bytes, width, height, color).unwrap();
        TiffEncoder::new(&mut tiff).write_image(bytes, width, height, color).unwrap();
        [bmp, tiff.into_inner()]
    }

    #[test]
    fn what_cameras_save_is_read_like_a_png() {
        let colours: Vec<u8> = (0..5 * 3 * 3).map(|value| value * 5).collect();
        for file in others(5, 3, ExtendedColorType::Rgb8, &colours) {
            let kind = &file[..2];
            assert_eq!(
                decode(&file, false),
                decode(&png(5, 3, ExtendedColorType::Rgb8, &colours), false),
                "{kind:?}"
            );
            for length in 0..file.len() - 1 {
                // A last byte of filling says nothing.
                let part = decode(&file[..length], false);
                assert!(
                    part.is_err() || 4 < length && file.len() - length < 4,
                    "{length} of {}: {part:?}",
                    file.len()
                );
            }
        }
        for file in others(5, 3, ExtendedColorType::L8, &colours[..15]) {
            assert_eq!(decode(&file, true).unwrap().bytes, colours[..15]);
        }
        let [mut bmp, _] = others(1, 1, ExtendedColorType::L8, &[5]);
        bmp[18..26].copy_from_slice(&[0x20, 0x4e, 0, 0, 0x20, 0x4e, 0, 0]);
        assert!(
            decode(&bmp, false).unwrap_err().to_string().contains("pixels: at most"),
            "{:?}",
            decode(&bmp, false)
        );
    }

    #[test]
    fn an_image_is_turned_as_its_camera_was() {
        let lying = jpeg(16, 8, [200, 30, 30]);
        let size = |file: &[u8]| decode(file, false).map(|image| (image.width, image.height)).unwrap();
        assert_eq!(size(&lying), (16, 8));
        assert_eq!(size(&turned(&lying, 6)), (8, 16));
        assert_eq!(size(&turned(&lying, 3)), (16, 8));
        assert_eq!(size(&turned(&lying, 99)), (16, 8), "nonsense turns nothing");
    }

    #[test]
    fn a_second_frame_is_named_and_a_preview_is_not() {
        let (frame, preview) = (jpeg(16, 16, [9, 200, 9]), jpeg(8, 8, [9, 200, 9]));
        let gray = png(1, 1, ExtendedColorType::L8, &[5]);
        for (parts, omission) in [
            (vec![&frame[..], &preview[..]], None),
            (vec![&frame[..], &preview[..], &frame[..]], Some(FURTHER_IMAGE)),
            (vec![&gray[..], &gray[..]], Some(FURTHER_IMAGE)),
        ] {
            let file = parts.concat();
            assert_eq!(read(&file, 1).unwrap().omission, omission);
            assert_eq!(decode(&file, false).unwrap(), decode(parts[0], false).unwrap());
        }
    }

    #[test]
    fn floats_are_read_only_from_0_to_1() {
        let of = |samples: [f32; 3]| {
            let mut file = Cursor::new(Vec::new());
            let bytes = bytemuck::cast_slice(&samples[..]);
            TiffEncoder::new(&mut file).write_image(bytes, 1, 1, ExtendedColorType::Rgb32F).unwrap();
            decode(file.get_ref(), false).map(|image| image.bytes)
        };
        assert_eq!(of([0.0, 0.2, 1.0]), Ok(vec![0, 51, 255]));
        for outside in [-0.1, 1.1, 255.0, f32::NAN] {
            assert!(
                of([0.0, outside, 1.0]).unwrap_err().to_string().contains("would be clipped"),
                "{outside}"
            );
        }
    }

    #[test]
    fn every_16_bit_value_is_rounded_as_the_image_crate_does() {
        let file = encode_deep_png([256, 256], true, &Vec::from_iter(0..=u16::MAX)).unwrap();
        let theirs = image::load_from_memory(&file).unwrap().into_luma8().into_raw();
        assert_eq!(decode(&file, false).unwrap().bytes, theirs);
    }

    #[test]
    fn jpeg_without_huffman_tables_has_the_standard_ones() {
        let (mut whole, pixels) = (Vec::new(), Vec::from_iter((0..16 * 16 * 3).map(|at| (at * 7) as u8)));
        JpegEncoder::new(&mut whole).write_image(&pixels, 16, 16, ExtendedColorType::Rgb8).unwrap();
        let at = |marker: u8| whole.windows(2).position(|pair| pair == [0xff, marker]).unwrap();
        let bare = [&whole[..at(0xc4)], &whole[at(0xda)..]].concat();
        assert!(bare.len() + 400 < whole.len());
        assert_eq!(decode(&bare, false).unwrap(), decode(&whole, false).unwrap());
    }

    #[test]
    fn what_is_no_image_is_refused_in_words() {
        let told = |file: &[u8]| decode(file, false).unwrap_err();
        assert_eq!(
            told(b""),
            TaskError::Sent("not a JPEG, PNG, BMP or TIFF: it begins with nothing: it is empty".to_owned())
        );
        assert_eq!(
            told(b"hello"),
            TaskError::Sent("not a JPEG, PNG, BMP or TIFF: it begins with \"hello\"".to_owned())
        );
        assert!(told(b"GIF89a\x01\0").to_string().ends_with("it begins with 47 49 46 38 39 61 01 00 (GIF)"));
        assert!(told(b"\xff\xd8\xff").to_string().starts_with("the JPEG file ends early"));
        assert!(told(b"\x89PNG\r\n\x1a\n").to_string().starts_with("the PNG file is broken"));
    }

    #[test]
    fn a_file_that_ends_early_is_refused() {
        let jpeg = jpeg(64, 64, [9, 200, 9]);
        let png = png(64, 64, ExtendedColorType::L8, &[5; 64 * 64]);
        assert!(decode(&jpeg, false).is_ok() && decode(&png, false).is_ok());
        for file in [&jpeg, &png] {
            for length in (0..file.len() - 20).step_by(7).chain([file.len() / 2, file.len() - 20]) {
                assert!(decode(&file[..length], false).is_err(), "{length} of {}", file.len());
            }
        }
        assert!(decode(&jpeg[..jpeg.len() - 2], false).unwrap_err().to_string().contains("ends early"));
        let trailed = [&jpeg[..], b"\0\0camera notes"].concat();
        assert!(decode(&trailed, false).is_ok());
    }

    #[test]
    fn sizes_are_looked_at_before_memory_is_taken() {
        let mut png = png(1, 1, ExtendedColorType::L8, &[5]);
        let told = |png: &mut Vec<u8>, width: u32, height: u32| {
            png[16..20].copy_from_slice(&width.to_be_bytes());
            png[20..24].copy_from_slice(&height.to_be_bytes());
            decode(png, false).unwrap_err()
        };
        assert!(told(&mut png, u32::MAX, u32::MAX).to_string().contains("at most 50000000 are decoded"));
        assert!(told(&mut png, 40_000, 1).to_string().contains("a side has at most 32768"));
        assert!(told(&mut png, 0, 1).to_string().contains("pixels: it is empty"));

        let mut jpeg = jpeg(8, 8, [0; 3]);
        let head = jpeg.windows(2).position(|pair| pair == [0xff, 0xc0]).unwrap();
        jpeg[head + 5..head + 9].fill(0xff);
        assert!(decode(&jpeg, false).unwrap_err().to_string().contains("65535 x 65535 pixels"));
    }

    #[test]
    fn parts_are_counted_before_anybody_looks_into_them() {
        let jpeg = jpeg(8, 8, [9, 200, 9]);
        let png = png(8, 8, ExtendedColorType::L8, &[5; 64]);
        let stuffed = |file: &[u8], at: usize, part: &[u8], count: usize| {
            decode(&[&file[..at], &part.repeat(count), &file[at..]].concat(), false).map(|_| ())
        };
        let comment = b"\xff\xfe\0\x02";
        let text = b"\0\0\0\x03tEXta\0b\x0b\x20\x95\x57";
        assert_eq!(stuffed(&jpeg, 2, comment, 1_000), Ok(()));
        assert!(
            stuffed(&jpeg, 2, comment, PARTS_MAX)
                .unwrap_err()
                .to_string()
                .contains("JPEG file has more than 32768")
        );
        assert_eq!(stuffed(&png, 33, text, 1_000), Ok(()));
        assert!(
            stuffed(&png, 33, text, PARTS_MAX)
                .unwrap_err()
                .to_string()
                .contains("PNG file has more than 32768")
        );
    }

    #[test]
    fn a_few_bytes_are_no_large_jpeg() {
        let mut jpeg = jpeg(64, 64, [9, 200, 9]);
        assert!(decode(&jpeg, false).is_ok());
        let head = jpeg.windows(2).position(|pair| pair == [0xff, 0xc0]).unwrap();
        jpeg[head + 5..head + 9].copy_from_slice(&[0x1b, 0x80, 0x1b, 0x80]);
        assert!(decode(&jpeg, false).unwrap_err().to_string().contains("is damaged"));
    }

    #[test]
    fn no_bytes_after_a_right_beginning_panic() {
        let jpeg = jpeg(8, 8, [9, 200, 9]);
        let png = png(8, 8, ExtendedColorType::Rgb8, &[5; 192]);
        let [bmp, tiff] = others(8, 8, ExtendedColorType::Rgb8, &[5; 192]);
        for file in [jpeg, png, bmp, tiff] {
            for at in 2..file.len() {
                for value in [0, 0x7f, 0xff] {
                    let mut file = file.clone();
                    file[at] = value;
                    let _either = decode(&file, false);
                }
            }
        }
    }
}
