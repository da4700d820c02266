//! Measures an image's brightness, contrast and sharpness. Pure.
//!
//! Only small tiles are read, so the time does not grow with the image. Users keep limits for these numbers in their
//! `model.toml`: a change of the method is a change of results.

use lineside_wire::image_check::Measures;

use super::{image::decode, raster::Raster};
use crate::error::TaskError;

/// The side of a tile, in pixels.
const SIDE: usize = 8;

/// Most bytes of a stored pixel.
const STEP_MAX: usize = 4;

/// Most tiles of an image.
const TILES_MAX: usize = 1024;

/// Steps of the R2 sequence, which spreads the tiles evenly. A grid would miss the edges that run along it.
const STEPS: [f64; 2] = [0.754_877_666_246_692_7, 0.569_840_290_998_053_2];

type Tile<const N: usize> = [[i32; N]; N];

/// Decodes a file as `predict` does, and measures it.
///
/// # Errors
/// Why the file is no usable image, for its sender.
pub fn measure_image(file: &[u8]) -> Result<Measures, TaskError> {
    decode(file, true).map(|image| measure(&image))
}

pub(super) fn measure(image: &Raster<'_>) -> Measures {
    let gray =
        Raster { as_gray: true, format: image.format.clone(), bytes: (&*image.bytes).into(), ..*image };
    let size = [image.width, image.height].map(|side| side as usize);
    // A small image is covered twice.
    let count = (2 * size[0] * size[1] / (SIDE * SIDE)).clamp(1, TILES_MAX);
    let (mut sum, mut squares, mut fine, mut coarse) = (0.0, 0.0, 0.0, 0.0);
    for index in 0..count {
        let place = |axis: usize| {
            let places = size[axis].saturating_sub(SIDE) + 1;
            ((0.5 + index as f64 * STEPS[axis]).fract() * places as f64) as usize
        };
        let pixels = tile(&gray, [place(0), place(1)]);
        let halved: Tile<4> = blocks(&pixels);
        // Blocks, because a sensor's noise alone must not count as contrast.
        for block in blocks::<4, 2>(&halved).as_flattened() {
            let mean = f64::from(*block) / 16.0;
            (sum, squares) = (sum + mean, squares + mean * mean);
        }
        fine += second_differences(&pixels);
        coarse += second_differences(&halved) / 16.0;
    }
    let tiles = count as f64;
    let brightness = sum / (4.0 * tiles);
    let variance = (squares / (4.0 * tiles) - brightness * brightness).max(0.0);
    // A slight blur shows between pixels. A strong one hides there behind the noise, and shows between blocks.
    let sharpness = (f64::min(fine, coarse) / tiles).sqrt();
    let [brightness, contrast, sharpness] =
        [brightness, variance.sqrt(), sharpness].map(|value| ((value * 100.0).round() / 100.0) as f32);
    Measures { brightness, contrast, sharpness }
}

/// An image that is smaller than a tile repeats its last row and column.
fn tile(gray: &Raster<'_>, [left, top]: [usize; 2]) -> Tile<SIDE> {
    let (width, step) = (SIDE.min(gray.width as usize), gray.format.step());
    // Each row misses the cache. Copied before any is converted, they wait for the memory together.
    let mut bytes = [0; SIDE * SIDE * STEP_MAX];
    let bytes = &mut bytes[..SIDE * width * step];
    for (row, copy) in bytes.chunks_exact_mut(width * step).enumerate() {
        copy.copy_from_slice(gray.stored((top + row).min(gray.height as usize - 1), left..left + width));
    }
    // As one row, so that it is converted in one go.
    let count = SIDE * width;
    let copied = Raster {
        width: count as u32,
        height: 1,
        format: gray.format.clone(),
        bytes: (&*bytes).into(),
        left: 0,
        is_bottom_up: false,
        as_gray: true,
    };
    let shades = copied.row(0, 0..count);
    std::array::from_fn(|row| {
        std::array::from_fn(|column| shades[row * width + column.min(width - 1)].into())
    })
}

/// The sums of 2 by 2 values.
fn blocks<const N: usize, const HALF: usize>(tile: &Tile<N>) -> Tile<HALF> {
    std::array::from_fn(|row| {
        let (upper, lower) = (&tile[2 * row], &tile[2 * row + 1]);
        std::array::from_fn(|at| upper[2 * at] + upper[2 * at + 1] + lower[2 * at] + lower[2 * at + 1])
    })
}

/// Their mean square, across and down. Unlike first differences, they ignore light that falls off to one side.
fn second_differences<const N: usize>(tile: &Tile<N>) -> f64 {
    let mut sum = 0;
    for (line, row) in tile.iter().enumerate() {
        for at in 1..N - 1 {
            let across = row[at - 1] - 2 * row[at] + row[at + 1];
            let down = tile[at - 1][line] - 2 * tile[at][line] + tile[at + 1][line];
            sum += across * across + down * down;
        }
    }
    f64::from(sum) / (2 * N * (N - 2)) as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::predict::pixels::Image;

    fn of(width: u32, height: u32, channels: usize, level: impl Fn(u32, u32) -> u8) -> [f32; 3] {
        let bytes =
            (0..width * height).flat_map(|at| vec![level(at % width, at / width); channels]).collect();
        let Measures { brightness, contrast, sharpness } =
            measure(&Image { width, height, channels, bytes }.into());
        [brightness, contrast, sharpness]
    }

    #[test]
    fn plain_image_of_any_size_has_only_a_brightness() {
        for (width, height, channels) in [(1, 1, 1), (3, 500, 3), (8, 8, 1), (640, 480, 3)] {
            assert_eq!(of(width, height, channels, |_, _| 77), [77.0, 0.0, 0.0]);
        }
    }

    #[test]
    fn ramp_has_the_contrast_of_a_uniform_distribution_and_no_sharpness() {
        let [brightness, contrast, sharpness] = of(256, 256, 1, |column, _| column as u8);
        assert!(
            (brightness - 127.5).abs() < 1.0 && (contrast - 250.0 / 12_f32.sqrt()).abs() < 1.0,
            "{contrast}"
        );
        assert_eq!(sharpness, 0.0);
    }

    #[test]
    fn one_straight_edge_of_a_large_image_is_found_wherever_it_runs() {
        for edge in [300, 512, 777] {
            assert!(of(1024, 768, 1, |column, _| if column < edge { 50 } else { 200 })[2] > 2.0, "{edge}");
        }
    }
}
