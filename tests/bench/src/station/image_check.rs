//! The time of the image check for 5 megapixels.

use std::{hint::black_box, io::Cursor};

use anyhow::anyhow;
use image::{ImageFormat, Rgb, RgbImage};

use super::percentile;
use crate::member::now;

const SIZE: [u32; 2] = [2448, 2048];

/// More than a processor's caches hold, so that each is read from memory as a new image is.
const IMAGES: usize = 24;
const ROUNDS: usize = 20;

pub(super) fn run() -> anyhow::Result<()> {
    // A BMP file is read in place, so the check is all that is timed.
    let mut file = Cursor::new(Vec::new());
    RgbImage::from_fn(SIZE[0], SIZE[1], |x, y| Rgb([(x * y) as u8; 3]))
        .write_to(&mut file, ImageFormat::Bmp)?;
    let files = vec![file.into_inner(); IMAGES];
    let mut times = Vec::new();
    for file in files.iter().cycle().take(IMAGES * ROUNDS) {
        let begun = now();
        black_box(lineside_node::measure_image(file).map_err(|why| anyhow!(why))?);
        times.push(begun.elapsed().as_secs_f64() * 1e3);
    }
    let [median, p99] = [0.5, 0.99].map(|share| percentile(&times, share));
    println!("the image check of 5 megapixels takes {median:.2} ms, {p99:.2} ms at p99, wanted below 2 ms");
    Ok(())
}
