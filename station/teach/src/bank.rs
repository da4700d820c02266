//! The vectors of good images that a model keeps. Pure.
//!
//! Half of them are a random sample, and half are the patches farthest from that sample. The sample makes left-out scores
//! like those of new parts, which PatchCore's coreset does not: leaving an image out of it leaves holes. The other half
//! keeps what is rare, so that a good part which was rejected passes once it has been taught.

use std::collections::BTreeSet;

use crate::{backbone::VECTOR_BYTES, hash::mix};

/// Added to a similarity, which lies between -1 and 1, it loses against any other.
const LEFT_OUT: f32 = -4.0;

/// One patch of one good image, by their indices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Patch {
    /// Among the good images.
    pub image: usize,
    /// Within the image, row by row.
    pub index: usize,
}

/// Patches with their vectors.
#[derive(Debug, Default)]
pub(crate) struct Bank {
    patches: Vec<Patch>,
    vectors: Vec<u8>,
}

impl Bank {
    /// Chooses the first half, of so many images with so many patches each.
    #[must_use]
    pub(crate) fn sample(images: usize, patches: usize) -> Vec<Patch> {
        let mut all = Vec::from_iter(0..images * patches);
        all.sort_by_cached_key(|at| mix(*at as u64));
        all.truncate(capacity(patches) / 2);
        all.into_iter().map(|at| Patch { image: at / patches, index: at % patches }).collect()
    }

    /// Chooses the second half, by each good image's left-out distances to the first.
    #[must_use]
    pub(crate) fn farthest(&self, distances: &[Vec<f32>]) -> Vec<Patch> {
        let kept = BTreeSet::from_iter(&self.patches);
        let patches = distances.first().map_or(0, Vec::len);
        let all =
            (0..distances.len()).flat_map(|image| (0..patches).map(move |index| Patch { image, index }));
        let mut others = Vec::from_iter(all.filter(|patch| !kept.contains(patch)));
        let distance = |patch: &Patch| distances[patch.image][patch.index];
        others.sort_by(|one, other| distance(other).total_cmp(&distance(one)));
        others.truncate(capacity(patches).saturating_sub(self.count()));
        others
    }

    /// Adds a patch.
    pub(crate) fn push(&mut self, patch: Patch, vector: &[u8; VECTOR_BYTES]) {
        self.patches.push(patch);
        self.vectors.extend(vector);
    }

    /// The number of its patches.
    #[must_use]
    pub(crate) const fn count(&self) -> usize {
        self.patches.len()
    }

    /// Their vectors, one after the other.
    #[must_use]
    pub(crate) fn vectors(&self) -> &[u8] {
        &self.vectors
    }

    /// A little-endian float for each patch, which leaves out those of `image`.
    #[must_use]
    pub(crate) fn penalties(&self, image: usize) -> Vec<u8> {
        let penalty = |patch: &Patch| if patch.image == image { LEFT_OUT } else { 0.0 };
        self.patches.iter().flat_map(|patch| penalty(patch).to_le_bytes()).collect()
    }
}

/// Most patches of a bank, for images of so many: matching then takes about an eighth of the backbone's operations.
const fn capacity(patches: usize) -> usize {
    4096 + 4 * patches
}

/// How many of an image's patches decide its score: one in a hundred.
pub(crate) const fn worst_patches(patches: usize) -> usize {
    patches.div_ceil(100)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(distances: &[Vec<f32>]) -> Bank {
        let mut bank = Bank::default();
        Bank::sample(distances.len(), 256).into_iter().for_each(|patch| bank.push(patch, &[0; _]));
        bank.farthest(distances).into_iter().for_each(|patch| bank.push(patch, &[0; _]));
        bank
    }

    #[test]
    fn bank_has_all_patches_of_few_images_and_stops_growing() {
        let counts = [10, 50, 500]
            .map(|images| BTreeSet::from_iter(filled(&vec![vec![0.1; 256]; images]).patches).len());
        assert_eq!(counts, [2560, capacity(256), capacity(256)]);
    }

    #[test]
    fn rare_patch_is_kept_among_many_images() {
        let mut distances = vec![vec![0.1; 256]; 500];
        distances[499][200..210].fill(0.4);
        let bank = filled(&distances);
        assert!((200..210).all(|index| bank.patches.contains(&Patch { image: 499, index })));
    }
}
