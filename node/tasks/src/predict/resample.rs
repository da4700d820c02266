//! Resizes an image into the model's input. Pure.
//!
//! The pixels equal Pillow's, or OpenCV's for [`Filter::Linear`], which takes the same fixed-point arithmetic and order
//! of passes. Only the pixels inside the input are computed, so memory does not depend on the image's proportions.

use std::{collections::VecDeque, f64::consts::PI, ops::Range};

use super::{
    geometry::{Axis, Placement},
    image::IMAGE_SIDE_MAX,
    pixels::Image,
    raster::Raster,
    settings::Filter,
    simd::{Horizontal, PILLOW_BITS, ROWS, Taps, vectorized, vertical},
};
use crate::parallel;

/// The bytes that a resize reads in about twice the time that it takes to start a thread.
const THREAD_START_BYTES: f64 = 2e5;

/// A weight of 1 in OpenCV.
const OPENCV_ONE: f32 = 2048.0;

/// The input as an image: `pad` where the image does not reach. A large image is split over up to `threads` threads,
/// which changes no pixel.
pub(super) fn resample(
    image: &Raster<'_>,
    placement: &Placement,
    filter: Filter,
    pad: [u8; 3],
    threads: usize,
) -> Image {
    let channels = image.channels();
    let resized = resize(image, placement, filter, useful_threads(placement, filter, channels, threads));
    let [width, height] = placement.input();
    let (columns, rows) = (placement.x.covered(), placement.y.covered());
    if (columns.len(), rows.len()) == (width as usize, height as usize) {
        return Image { width, height, channels, bytes: resized };
    }
    // The padding has a colour even where the image is gray.
    let resized = if channels == 1 {
        resized.iter().map(|gray| [*gray; 3]).collect::<Vec<_>>().into_flattened()
    } else {
        resized
    };
    let mut bytes = pad.repeat(width as usize * height as usize);
    let targets = bytes.chunks_exact_mut(width as usize * 3).skip(rows.start as usize);
    for (target, source) in targets.zip(resized.chunks_exact(columns.len() * 3)) {
        target[columns.start as usize * 3..][..source.len()].copy_from_slice(source);
    }
    Image { width, height, channels: 3, bytes }
}

fn useful_threads(placement: &Placement, filter: Filter, channels: usize, most: usize) -> usize {
    threads_for(bytes_read(placement, filter, channels), most)
}

/// The threads that read `bytes` soonest. They start one after another, so their number grows with the square root.
pub(super) fn threads_for(bytes: f64, most: usize) -> usize {
    ((bytes / THREAD_START_BYTES).sqrt() as usize).min(most).max(1)
}

/// About how many of the image's bytes a resize reads: the measure of its time.
pub(super) fn bytes_read(placement: &Placement, filter: Filter, channels: usize) -> f64 {
    let read = |axis: &Axis| {
        let per_pixel = match filter {
            Filter::Nearest => 1.0,
            // Two neighbours, which are read one by one and so cost more.
            Filter::Linear | Filter::Float => 3.0,
            Filter::Bilinear | Filter::Bicubic | Filter::Lanczos => axis.step().max(1.0),
        };
        axis.covered().len() as f64 * per_pixel
    };
    read(&placement.x) * read(&placement.y) * channels as f64
}

/// The pixels of the input that show the image: gray, or red, green and blue.
fn resize(image: &Raster<'_>, placement: &Placement, filter: Filter, threads: usize) -> Vec<u8> {
    let mut bytes = vec![0; placement.x.covered().len() * placement.y.covered().len() * image.channels()];
    if matches!(filter, Filter::Linear | Filter::Float) {
        let (columns, rows) = (opencv_taps(&placement.x), opencv_taps(&placement.y));
        in_bands(&rows, &mut bytes, threads, |rows, band| match image.step() {
            1 => opencv_linear::<1, 1>(image, &columns, rows, band),
            3 => opencv_linear::<3, 3>(image, &columns, rows, band),
            _ => opencv_linear::<4, 3>(image, &columns, rows, band),
        });
    } else {
        let (columns, rows) = (pillow_taps(&placement.x, filter), pillow_taps(&placement.y, filter));
        in_bands(&rows, &mut bytes, threads, |rows, band| pillow(image, &columns, rows, band));
    }
    if image.is_bgr() {
        bytes.as_chunks_mut::<3>().0.iter_mut().for_each(|pixel| pixel.swap(0, 2));
    }
    bytes
}

/// Splits the new rows and their `bytes` into one band per thread.
fn in_bands<T: Sync>(rows: &[T], bytes: &mut [u8], threads: usize, fill: impl Fn(&[T], &mut [u8]) + Sync) {
    let (height, row_bytes) = (rows.len().div_ceil(threads), bytes.len() / rows.len());
    let bands = rows.chunks(height).zip(bytes.chunks_mut(height * row_bytes));
    parallel::map(bands, threads, |(rows, band)| fill(rows, band));
}

/// Columns first, then rows, rounded to 8 bits in between.
fn pillow(image: &Raster<'_>, columns: &[Taps], rows: &[Taps], band: &mut [u8]) {
    let span = columns[0].first..columns.iter().map(Taps::end).max().unwrap_or(0);
    let mut needed: Vec<usize> = Vec::new();
    for row in rows {
        needed.extend(needed.last().map_or(0, |last| last + 1).max(row.first)..row.end());
    }
    let mut horizontal = Horizontal::new(columns, image.step());
    let mut narrowed = needed.chunks(ROWS).flat_map(|numbers| {
        let old: Vec<_> = numbers.iter().map(|number| image.row(*number, span.clone())).collect();
        // The last group is filled up with repeats.
        let new = horizontal.resize(std::array::from_fn(|lane| &*old[lane % old.len()]));
        numbers.iter().copied().zip(new)
    });
    // The rows of the first pass that the current new row needs, with their numbers.
    let mut window: VecDeque<(usize, Vec<u8>)> = VecDeque::new();
    for (row, new) in rows.iter().zip(band.chunks_exact_mut(columns.len() * image.channels())) {
        window.drain(..window.partition_point(|(number, _)| *number < row.first));
        window.extend(narrowed.by_ref().take(row.weights.len().saturating_sub(window.len())));
        vertical(&row.weights, window.iter().map(|(_, old)| &old[..]), new);
    }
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
fn opencv_linear<const STEP: usize, const CHANNELS: usize>(
    image: &Raster<'_>,
    columns: &[[(usize, i32); 2]],
    rows: &[[(usize, i32); 2]],
    band: &mut [u8],
) {
    let span = span(columns);
    let across = |row: usize, new: &mut [[u16; CHANNELS]]| {
        let old = image.row(row, span.clone());
        let (old, _) = old.as_chunks::<STEP>();
        for (new, [(left, left_weight), (right, right_weight)]) in new.iter_mut().zip(columns) {
            let (left, right) = (&old[left - span.start], &old[right - span.start]);
            *new = std::array::from_fn(|at| {
                ((i32::from(left[at]) * left_weight + i32::from(right[at]) * right_weight) >> 4) as u16
            });
        }
    };
    let [mut above, mut below] = [(); 2].map(|()| vec![[0; CHANNELS]; columns.len()]);
    let new_rows = band.chunks_exact_mut(columns.len() * CHANNELS);
    for ([(top, top_weight), (bottom, bottom_weight)], new) in rows.iter().copied().zip(new_rows) {
        across(top, &mut above);
        across(bottom, &mut below);
        let share = |value: u16, weight: i32| ((u32::from(value) * u32::from(weight as u16)) >> 16) as u16;
        vectorized(
            #[inline(always)]
            || {
                for ((new, above), below) in
                    new.iter_mut().zip(above.as_flattened()).zip(below.as_flattened())
                {
                    *new = ((share(*above, top_weight) + share(*below, bottom_weight) + 2) >> 2) as u8;
                }
            },
        );
    }
}

/// The old pixels from the first neighbour to the last.
fn span<T>(taps: &[[(usize, T); 2]]) -> Range<usize> {
    taps[0][0].0..taps[taps.len() - 1][1].0 + 1
}

/// Both neighbours of each new pixel, with their weights in fixed point.
fn opencv_taps(axis: &Axis) -> Vec<[(usize, i32); 2]> {
    let fixed = |(pixel, weight): (usize, f32)| (pixel, (weight * OPENCV_ONE).round_ties_even() as i32);
    linear_taps(axis).into_iter().map(|taps| taps.map(fixed)).collect()
}

/// The input's pixels in red, green and blue, row by row, for [`Filter::Float`]: `pad` where the image does not reach.
pub(super) fn interpolate(image: &Raster<'_>, placement: &Placement, pad: [u8; 3]) -> Vec<[f32; 3]> {
    let [width, height] = placement.input().map(|side| side as usize);
    let columns = linear_taps(&placement.x);
    let (span, step) = (span(&columns), image.step());
    let order = if image.is_bgr() { [2, 1, 0] } else { [0, 1, 2].map(|channel| channel % step) };
    let mut pixels = vec![pad.map(f32::from); width * height];
    for (y, rows) in placement.y.covered().zip(linear_taps(&placement.y)) {
        let rows = rows.map(|(row, weight)| (image.row(row, span.clone()), weight));
        for (x, columns) in placement.x.covered().zip(&columns) {
            pixels[y as usize * width + x as usize] = order.map(|channel| {
                let across = |row: &[u8]| {
                    let value = |column: usize| f32::from(row[(column - span.start) * step + channel]);
                    columns.iter().map(|(column, weight)| weight * value(*column)).sum::<f32>()
                };
                rows.iter().map(|(row, weight)| weight * across(row)).sum()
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
mod reference;
#[cfg(test)]
mod tests;
