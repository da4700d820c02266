//! Resizing in plain loops over a decoded image: what the tests compare with.

use std::collections::VecDeque;

use super::{Filter, Image, PILLOW_BITS, Placement, linear_taps, opencv_taps, pillow_taps};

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
