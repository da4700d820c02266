//! Finds images of the same part in the same place, as a camera takes them of a standing belt. Pure.

use crate::{backbone::VECTOR_BYTES, hash::mix};

/// The values of a sketch. Distances between sketches are within about 5 % of those between the images' vectors.
const VALUES: usize = 1024;

/// Two images are near duplicates below this share of the median distance between images.
const NEAR_SHARE: f32 = 0.2;

/// And below this distance, which sensor noise alone reaches: all images may show the same part.
const NEAR_DISTANCE: f32 = 0.02;

/// A count sketch of all vectors of an image, so that comparing every pair takes little time and memory.
#[derive(Debug)]
pub(crate) struct Sketch(Vec<f32>);

impl Sketch {
    /// Of an image's vectors.
    #[must_use]
    pub(crate) fn new(vectors: &[u8]) -> Self {
        let scale = ((vectors.len() / VECTOR_BYTES) as f32).sqrt().recip();
        let mut sums = vec![0.0; VALUES];
        for (at, value) in vectors.as_chunks().0.iter().enumerate() {
            let hash = mix(at as u64);
            sums[hash as usize % VALUES] +=
                f32::from_le_bytes(*value) * if hash >> 63 == 0 { scale } else { -scale };
        }
        Self(sums)
    }

    /// The mean cosine distance between the patches at equal places.
    fn distance(&self, other: &Self) -> f32 {
        self.0.iter().zip(&other.0).map(|(one, other)| (one - other) * (one - other)).sum::<f32>() / 2.0
    }
}

/// Each image that is a near duplicate of an earlier one, with the nearest of those.
pub(crate) fn near_duplicates(sketches: &[Sketch]) -> Vec<[usize; 2]> {
    let to_earlier =
        |image: usize| Vec::from_iter(sketches[..image].iter().map(|other| sketches[image].distance(other)));
    let distances = Vec::from_iter((0..sketches.len()).map(to_earlier));
    let mut all = distances.concat();
    all.sort_by(f32::total_cmp);
    let limit = all.get(all.len() / 2).map_or(0.0, |median| NEAR_DISTANCE.max(NEAR_SHARE * median));
    let nearest = |(image, distances): (usize, &Vec<f32>)| {
        let (other, distance) = distances.iter().enumerate().min_by(|one, other| one.1.total_cmp(other.1))?;
        (*distance < limit).then_some([image, other])
    };
    distances.iter().enumerate().filter_map(nearest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backbone::WIDTH;

    /// Sixteen patches, each a unit vector along an axis that the part decides.
    fn image(part: usize, noise: f32) -> Sketch {
        let value = |at: usize| match (at % WIDTH + WIDTH - part * 16 - at / WIDTH) % WIDTH {
            0 => 1.0,
            1 => noise,
            _ => 0.0,
        };
        Sketch::new(&Vec::from_iter((0..16 * WIDTH).flat_map(|at| value(at).to_le_bytes())))
    }

    #[test]
    fn second_image_of_a_part_is_found_among_different_parts() {
        let mut images = Vec::from_iter((0..10).map(|part| image(part, 0.0)));
        assert!(near_duplicates(&images).is_empty());
        images.push(image(4, 0.3));
        assert_eq!(near_duplicates(&images), [[10, 4]]);
    }

    #[test]
    fn images_of_one_part_are_all_duplicates() {
        let images = Vec::from_iter((0..10).map(|shot| image(0, shot as f32 / 100.0)));
        assert_eq!(near_duplicates(&images).len(), 9);
    }
}
