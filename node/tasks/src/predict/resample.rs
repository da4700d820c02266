//! Resizes an image into the model's input. Pure.
//!
//! The pixels equal Pillow's, or OpenCV's for [`Filter::Linear`], which takes the same fixed-point arithmetic and order
//! of passes. Only the pixels inside the input are computed, so memory does not depend on the image's proportions.

use std::{collections::VecDeque, f64::consts::PI};

use super::{
    geometry::{Axis, Placement},
    image::IMAGE_SIDE_MAX,
    pixels::Image,
    settings::Filter,
};

/// Fractional bits of Pillow's weights.
const PILLOW_BITS: u32 = 22;

/// A weight of 1 in OpenCV.
const OPENCV_ONE: f32 = 2048.0;

/// The input as an image: `pad` where the image does not reach.
pub(super) fn resample(image: &Image, placement: &Placement, filter: Filter, pad: [u8; 3]) -> Image {
    let resized = match (filter, image.channels) {
        (Filter::Linear | Filter::Float, _) => opencv_linear(image, placement),
        (_, 1) => pillow::<1>(image, placement, filter),
        (_, _) => pillow::<3>(image, placement, filter),
    };
    let [width, height] = placement.input();
    let (columns, rows) = (placement.x.covered(), placement.y.covered());
    if (columns.len(), rows.len()) == (width as usize, height as usize) {
        return Image { width, height, channels: image.channels, bytes: resized };
    }
    // The padding has a colour even where the image is gray.
    let resized =
        if image.channels == 1 { resized.iter().flat_map(|gray| [*gray; 3]).collect() } else { resized };
    let mut bytes = pad.repeat(width as usize * height as usize);
    let targets = bytes.chunks_exact_mut(width as usize * 3).skip(rows.start as usize);
    for (target, source) in targets.zip(resized.chunks_exact(columns.len() * 3)) {
        target[columns.start as usize * 3..][..source.len()].copy_from_slice(source);
    }
    Image { width, height, channels: 3, bytes }
}

/// What one new pixel takes from the old ones.
struct Taps {
    first: usize,
    weights: Vec<i32>,
}

/// Columns first, then rows, rounded to 8 bits in between. The constant keeps a pixel in registers.
fn pillow<const CHANNELS: usize>(image: &Image, placement: &Placement, filter: Filter) -> Vec<u8> {
    let (columns, rows) = (pillow_taps(&placement.x, filter), pillow_taps(&placement.y, filter));
    let (pixels, _) = image.bytes.as_chunks::<CHANNELS>();
    let narrowed = |row: usize| {
        let old = &pixels[row * image.width as usize..];
        let mut new = Vec::with_capacity(columns.len() * CHANNELS);
        for column in &columns {
            let mut sums = [0_i32; CHANNELS];
            for (weight, pixel) in column.weights.iter().zip(&old[column.first..]) {
                for (sum, value) in sums.iter_mut().zip(pixel) {
                    *sum += weight * i32::from(*value);
                }
            }
            new.extend(sums.map(pillow_round));
        }
        new
    };
    let mut bytes = Vec::with_capacity(rows.len() * columns.len() * CHANNELS);
    let mut sums = vec![0_i32; columns.len() * CHANNELS];
    // The rows of the first pass that the current new row needs, from `window_start` on.
    let mut window: VecDeque<Vec<u8>> = VecDeque::new();
    let mut window_start = 0;
    for row in &rows {
        window.drain(..(row.first - window_start).min(window.len()));
        window_start = row.first;
        window.extend((window.len()..row.weights.len()).map(|tap| narrowed(row.first + tap)));
        sums.fill(0);
        for (weight, old) in row.weights.iter().zip(&window) {
            for (sum, value) in sums.iter_mut().zip(old) {
                *sum += weight * i32::from(*value);
            }
        }
        bytes.extend(sums.iter().copied().map(pillow_round));
    }
    bytes
}

fn pillow_round(sum: i32) -> u8 {
    ((sum + (1 << (PILLOW_BITS - 1))) >> PILLOW_BITS).clamp(0, 255) as u8
}

/// `first` never decreases from one pixel to the next.
fn pillow_taps(axis: &Axis, filter: Filter) -> Vec<Taps> {
    let (step, length) = (axis.step(), axis.image as usize);
    let (radius, kernel): (f64, fn(f64) -> f64) = match filter {
        _ if step == 1.0 && axis.offset.fract() == 0.0 => return nearest_taps(axis),
        Filter::Nearest => return nearest_taps(axis),
        Filter::Bilinear | Filter::Linear | Filter::Float => (1.0, |distance| (1.0 - distance).max(0.0)),
        Filter::Bicubic => (2.0, bicubic),
        Filter::Lanczos => (3.0, lanczos),
    };
    // The kernel widens when the image shrinks, so that every old pixel counts.
    let scale = step.max(1.0);
    let taps = |at: u32| {
        let centre = (f64::from(at) - axis.offset + 0.5) * step;
        let first = ((centre - radius * scale + 0.5) as usize).min(length - 1);
        let end = ((centre + radius * scale + 0.5) as usize).clamp(first + 1, length);
        let weights = (first..end).map(|old| kernel(((old as f64 - centre + 0.5) / scale).abs()));
        let sum: f64 = weights.clone().sum();
        let fixed = |weight: f64| (weight / sum * f64::from(1 << PILLOW_BITS)).round() as i32;
        Taps { first, weights: weights.map(fixed).collect() }
    };
    axis.covered().map(taps).collect()
}

fn nearest_taps(axis: &Axis) -> Vec<Taps> {
    let step = axis.step();
    // Pillow adds up steps from the image's edge, and the rounding of that sum decides ties between two pixels.
    let cropped = (-axis.offset).max(0.0);
    let summed = cropped.min(f64::from(IMAGE_SIDE_MAX)).floor();
    let centres = std::iter::successors(Some((cropped - summed + 0.5) * step), |centre| Some(centre + step));
    let taps = |centre: f64| Taps {
        first: (centre as usize).min(axis.image as usize - 1),
        weights: vec![1 << PILLOW_BITS],
    };
    centres.skip(summed as usize).take(axis.covered().len()).map(taps).collect()
}

/// Catmull-Rom.
fn bicubic(distance: f64) -> f64 {
    match distance {
        ..1.0 => (1.5 * distance - 2.5) * distance * distance + 1.0,
        1.0..2.0 => ((-0.5 * distance + 2.5) * distance - 4.0) * distance + 2.0,
        _ => 0.0,
    }
}

fn lanczos(distance: f64) -> f64 {
    let sinc = |x: f64| if x == 0.0 { 1.0 } else { (x * PI).sin() / (x * PI) };
    if distance < 3.0 { sinc(distance) * sinc(distance / 3.0) } else { 0.0 }
}

/// `cv2.resize` with `INTER_LINEAR`: two neighbours in each direction, however much the image shrinks.
fn opencv_linear(image: &Image, placement: &Placement) -> Vec<u8> {
    let (columns, rows) = (opencv_taps(&placement.x), opencv_taps(&placement.y));
    let line = image.width as usize * image.channels;
    let mut bytes = Vec::with_capacity(rows.len() * columns.len() * image.channels);
    for [(top, top_weight), (bottom, bottom_weight)] in rows {
        let (top, bottom) = (&image.bytes[top * line..], &image.bytes[bottom * line..]);
        for [(left, left_weight), (right, right_weight)] in &columns {
            for channel in 0..image.channels {
                let across = |row: &[u8]| {
                    let value = |column: usize| i32::from(row[column * image.channels + channel]);
                    (value(*left) * left_weight + value(*right) * right_weight) >> 4
                };
                let sum = ((across(top) * top_weight) >> 16) + ((across(bottom) * bottom_weight) >> 16);
                bytes.push(((sum + 2) >> 2) as u8);
            }
        }
    }
    bytes
}

/// Both neighbours of each new pixel, with their weights in fixed point.
fn opencv_taps(axis: &Axis) -> Vec<[(usize, i32); 2]> {
    let fixed = |(pixel, weight): (usize, f32)| (pixel, (weight * OPENCV_ONE).round_ties_even() as i32);
    linear_taps(axis).into_iter().map(|taps| taps.map(fixed)).collect()
}

/// The input's pixels in red, green and blue, row by row, for [`Filter::Float`]: `pad` where the image does not reach.
pub(super) fn interpolate(image: &Image, placement: &Placement, pad: [u8; 3]) -> Vec<[f32; 3]> {
    let [width, height] = placement.input().map(|side| side as usize);
    let value = |row: usize, column: usize, channel: usize| {
        let pixel = row * image.width as usize + column;
        f32::from(image.bytes[pixel * image.channels + channel % image.channels])
    };
    let columns = linear_taps(&placement.x);
    let mut pixels = vec![pad.map(f32::from); width * height];
    for (y, rows) in placement.y.covered().zip(linear_taps(&placement.y)) {
        for (x, columns) in placement.x.covered().zip(&columns) {
            pixels[y as usize * width + x as usize] = std::array::from_fn(|channel| {
                let across = |row| {
                    columns.iter().map(|(column, weight)| weight * value(row, *column, channel)).sum::<f32>()
                };
                rows.iter().map(|(row, weight)| weight * across(*row)).sum()
            });
        }
    }
    pixels
}

/// Both neighbours of each new pixel, with their weights.
fn linear_taps(axis: &Axis) -> Vec<[(usize, f32); 2]> {
    let taps = |at: u32| {
        let position = ((f64::from(at) - axis.offset + 0.5) * axis.step() - 0.5) as f32;
        let before = position.floor();
        let share = position - before;
        [(before, 1.0 - share), (before + 1.0, share)]
            .map(|(pixel, weight)| ((pixel as usize).min(axis.image as usize - 1), weight))
    };
    axis.covered().map(taps).collect()
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select};

    use super::*;
    use crate::predict::{
        geometry::Geometry,
        settings::{CropRounding, Resize},
    };

    const FILTERS: [Filter; 5] =
        [Filter::Nearest, Filter::Lanczos, Filter::Bilinear, Filter::Bicubic, Filter::Linear];

    fn pattern([width, height]: [u32; 2], channels: usize) -> Image {
        let count = u64::from(width * height) * channels as u64;
        Image {
            width,
            height,
            channels,
            bytes: (0..count).map(|at| (at * at * 37 + at * 11) as u8).collect(),
        }
    }

    fn resized(image: &Image, geometry: Geometry, filter: Filter) -> Vec<u8> {
        resample(image, &geometry.place([image.width, image.height]), filter, [1, 2, 3]).bytes
    }

    #[test]
    fn pixels_equal_those_of_pillow_and_opencv() {
        let stretched = |from, to| {
            FILTERS.map(|filter| resized(&pattern(from, 1), Geometry::of(Resize::Stretch, to), filter))
        };
        let smaller = [
            [152, 226, 84, 230, 72, 210],
            [92, 153, 184, 168, 108, 174],
            [101, 149, 178, 161, 115, 170],
            [95, 152, 181, 166, 108, 172],
            [108, 197, 150, 201, 69, 184],
        ];
        assert_eq!(stretched([7, 5], [3, 2]), smaller);
        let larger = [
            [0, 48, 48, 170, 110, 124, 124, 212, 110, 124, 124, 212],
            [0, 0, 98, 173, 56, 59, 134, 198, 125, 118, 169, 223],
            [0, 30, 94, 170, 55, 75, 126, 191, 110, 119, 157, 212],
            [0, 16, 93, 173, 55, 68, 128, 197, 116, 119, 162, 220],
            [0, 30, 94, 170, 55, 74, 125, 191, 110, 119, 157, 212],
        ];
        assert_eq!(stretched([3, 2], [4, 3]), larger);
    }

    #[test]
    fn crops_of_odd_sizes_equal_those_of_pillow_and_opencv() {
        // Of the libraries' pixels, resized whole and then cropped: the sum of each byte times its position from 1.
        let cases: [([u32; 2], [u64; 5]); 3] = [
            (
                [500, 373],
                [
                    1_438_721_857_152,
                    1_438_531_268_182,
                    1_438_838_833_083,
                    1_438_767_701_424,
                    1_437_351_607_606,
                ],
            ),
            (
                [97, 131],
                [
                    1_438_996_275_672,
                    1_439_550_224_290,
                    1_438_655_426_260,
                    1_438_730_371_511,
                    1_437_206_147_058,
                ],
            ),
            (
                [384, 601],
                [
                    1_444_228_513_280,
                    1_438_302_392_032,
                    1_438_675_814_876,
                    1_438_509_690_428,
                    1_438_920_885_392,
                ],
            ),
        ];
        let geometry = Geometry { short: Some(256), ..Geometry::of(Resize::Crop, [224, 224]) };
        for (size, expected) in cases {
            let checksum = |filter| {
                let bytes = resized(&pattern(size, 3), geometry, filter);
                bytes.into_iter().zip(1_u64..).map(|(byte, at)| u64::from(byte) * at).sum::<u64>()
            };
            assert_eq!(FILTERS.map(checksum), expected, "{size:?}");
        }
    }

    #[test]
    fn gray_image_gets_coloured_padding() {
        let image = Image { width: 1, height: 1, channels: 1, bytes: vec![9] };
        let bytes = resized(&image, Geometry::of(Resize::Fit, [1, 3]), Filter::Bilinear);
        assert_eq!(bytes, [1, 2, 3, 9, 9, 9, 1, 2, 3]);
    }

    #[test]
    fn a_line_is_cropped_without_resizing_all_of_it() {
        let geometry = Geometry { short: Some(u32::MAX), ..Geometry::of(Resize::Crop, [8, 8]) };
        for filter in FILTERS {
            assert_eq!(resized(&pattern([1, IMAGE_SIDE_MAX], 1), geometry, filter).len(), 64);
        }
    }

    proptest! {
        #[test]
        fn a_plain_image_stays_plain_at_every_size(
            (width, height) in (1_u32..40, 1_u32..40), size in [1_u32..30, 1_u32..30], value: u8,
            channels in select(vec![1_usize, 3]), filter in select(FILTERS.to_vec()),
            resize in select(vec![Resize::Stretch, Resize::Fit, Resize::Crop, Resize::Shortest]),
            rounding in select(vec![CropRounding::Even, CropRounding::Down, CropRounding::None]),
            short in prop::option::of(30_u32..60), resize_to in prop::option::of([30_u32..60, 30_u32..60]),
            stride in 0_u32..9,
        ) {
            let image = Image { width, height, channels, bytes: vec![value; (width * height) as usize * channels] };
            let geometry = Geometry { resize, size, resize_to, short, long: 50, stride, rounding };
            let placement = geometry.place([width, height]);
            let placed = resample(&image, &placement, filter, [value; 3]);
            prop_assert_eq!([placed.width, placed.height], placement.input());
            prop_assert_eq!(placed.bytes, vec![value; (placed.width * placed.height) as usize * placed.channels]);
        }
    }

    /// `torch.nn.functional.interpolate(tensor([[[[0., 10., 255.]]]]), (1, 4), mode="bilinear")`.
    #[test]
    fn float_filter_keeps_fractions() {
        let image = Image { width: 3, height: 1, channels: 1, bytes: vec![0, 10, 255] };
        let pixels = interpolate(&image, &Geometry::of(Resize::Stretch, [4, 1]).place([3, 1]), [0; 3]);
        assert_eq!(pixels, [0.0, 6.25, 101.875, 255.0].map(|value| [value; 3]));
    }
}
