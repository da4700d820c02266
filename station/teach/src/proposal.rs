//! Proposes a region around parts that fill little of the image. Pure.
//!
//! A part has edges, and a belt has few. That also cuts off the plain areas of a part, so a person must confirm it.

use crate::{
    layout::{Layout, PATCH, Region},
    limits::descending,
};

/// A place belongs to the part from this share of the highest contrast.
const CONTRAST_SHARE: f32 = 0.2;

/// The largest share of the image that is proposed. A larger region gains too little resolution.
const AREA_SHARE_MAX: f32 = 0.55;

/// The standard deviation of gray in each patch of one image, row by row.
#[derive(Debug)]
pub struct Contrast(Vec<f32>);

impl Contrast {
    /// Measures the three planes of the extractor's input. `None` if a region was already chosen.
    #[must_use]
    pub fn of(layout: &Layout, planes: &[u8]) -> Option<Self> {
        if layout.region.is_some() || layout.station_region.is_some() {
            return None;
        }
        let ([width, height], side) = (layout.input_size().map(|it| it as usize), PATCH as usize);
        let mut sums = vec![[0.0; 2]; layout.patches()];
        for at in 0..width * height {
            let gray =
                planes[at..].iter().step_by(width * height).map(|it| f64::from(*it)).sum::<f64>() / 3.0;
            let [sum, squares] = &mut sums[at / width / side * (width / side) + at % width / side];
            *sum += gray;
            *squares += gray * gray;
        }
        let means = sums.into_iter().map(|sums| sums.map(|sum| sum / f64::from(PATCH * PATCH)));
        Some(Self(means.map(|[mean, square]| (square - mean.powi(2)).max(0.0).sqrt() as f32).collect()))
    }
}

/// The box around the places with contrast in the good images, with a margin of one patch, if it is small enough.
pub(crate) fn region(layout: &Layout, good: &[Contrast]) -> Option<Region> {
    // The upper quartile follows a part that moves, and ignores a mark that passes on the belt.
    let usual =
        |place: usize| descending(good.iter().map(|image| image.0[place])).get(good.len() / 4).copied();
    let places = (0..layout.patches()).map(usual).collect::<Option<Vec<f32>>>()?;
    let least = CONTRAST_SHARE * places.iter().copied().fold(0.0, f32::max);
    let columns = layout.grid[0];
    let of_part = (0..).zip(places).filter(|(_, contrast)| least < *contrast);
    let of_part = Vec::from_iter(of_part.map(|(at, _)| [at % columns, at / columns]));
    let edges = |axis: usize| {
        let (all, patches) = (of_part.iter().map(|place: &[u32; 2]| place[axis]), layout.grid[axis]);
        let edges = [all.clone().min()?.saturating_sub(1), patches.min(all.max()? + 2)];
        Some(edges.map(|edge| (u64::from(edge) * u64::from(layout.image[axis]) / u64::from(patches)) as u32))
    };
    let ([left, right], [top, bottom], [width, height]) = (edges(0)?, edges(1)?, layout.image);
    let share = (right - left) as f32 / width as f32 * (bottom - top) as f32 / height as f32;
    Region::try_from([left, top, right, bottom]).ok().filter(|_| share < AREA_SHARE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each image is gray, with stripes in a box of its 16 x 16 patches.
    fn proposed(boxes: &[[usize; 4]]) -> Option<[u32; 4]> {
        let layout = Layout::new([1600, 1600], None, 224).unwrap();
        let image = |&[left, top, right, bottom]: &[usize; 4]| {
            let is_part = |at: usize| {
                (left..right).contains(&(at % 224 / 14)) && (top..bottom).contains(&(at / 224 / 14))
            };
            let plane =
                Vec::from_iter((0..224 * 224).map(|at| if is_part(at) && at % 2 == 0 { 200 } else { 90 }));
            Contrast::of(&layout, &plane.repeat(3)).unwrap()
        };
        region(&layout, &Vec::from_iter(boxes.iter().map(image))).map(Into::into)
    }

    #[test]
    fn region_covers_a_part_that_moves_but_not_a_rare_mark() {
        let boxes = [&[[4, 0, 8, 5]; 6][..], &[[6, 0, 10, 5]; 5], &[[14, 14, 16, 16]]].concat();
        assert_eq!(proposed(&boxes), Some([300, 0, 1100, 600]));
    }

    #[test]
    fn large_part_and_plain_image_get_no_region() {
        assert_eq!([proposed(&[[2, 2, 13, 13]]), proposed(&[[0; 4]]), proposed(&[])], [None; 3]);
    }
}
