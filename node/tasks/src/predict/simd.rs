//! The inner loops of resizing, with the widest SIMD instructions that the CPU has. The only file that names
//! `fearless_simd`. Pure.
//!
//! A weighted sum along a row fits vectors badly: its length varies, and channels alternate. So [`ROWS`] rows are
//! transposed, and each lane computes one row.
//!
//! Only inlined code is compiled for the instructions that are chosen at run time. Hence `inline(always)`, and loops in
//! the place of iterator adapters with closures. Arrays of vectors are indexed: an iterator would keep them in memory.

use fearless_simd::{Level, dispatch, i32x16, prelude::*, u8x16, u32x16};

/// Fractional bits of Pillow's weights.
pub(super) const PILLOW_BITS: u32 = 22;

/// Rows that are resized at once: the bytes of the narrowest vector.
pub(super) const ROWS: usize = 16;

/// The bytes of the widest vector.
const LANES_MAX: usize = 64;

/// One half in Pillow's fixed point. A sum that starts with it is rounded to the nearest.
const HALF: i32 = 1 << (PILLOW_BITS - 1);

/// What one new pixel takes from the old ones.
pub(super) struct Taps {
    pub(super) first: usize,
    pub(super) weights: Vec<i32>,
}

impl Taps {
    pub(super) const fn end(&self) -> usize {
        self.first + self.weights.len()
    }
}

/// Runs loops that the compiler vectorises by itself. `work` must be marked `#[inline(always)]`.
pub(super) fn vectorized(work: impl FnOnce()) {
    dispatch!(Level::new(), _ => work());
}

/// Pillow's horizontal pass.
pub(super) struct Horizontal<'a> {
    columns: &'a [Taps],
    /// Bytes per old pixel: 1, 3 or 4. A fourth is dropped.
    step: usize,
    level: Level,
    /// The old and the new rows, transposed. They are kept for their memory.
    old: Vec<[u8; ROWS]>,
    new: Vec<[u8; ROWS]>,
}

impl<'a> Horizontal<'a> {
    pub(super) fn new(columns: &'a [Taps], step: usize) -> Self {
        Self { columns, step, level: Level::new(), old: Vec::new(), new: Vec::new() }
    }

    /// Resizes rows of equal length, which begin at the first tap of the first column.
    pub(super) fn resize(&mut self, rows: [&[u8]; ROWS]) -> [Vec<u8>; ROWS] {
        let length = self.columns.len() * self.step.min(3);
        self.new.resize(length.next_multiple_of(ROWS), [0; ROWS]);
        let mut resized = std::array::from_fn(|_| vec![0; self.new.len()]);
        dispatch!(self.level, simd => {
            to_columns(simd, rows, &mut self.old);
            match self.step {
                1 => convolve::<_, 1, 1>(simd, self.columns, &self.old, &mut self.new),
                3 => convolve::<_, 3, 3>(simd, self.columns, &self.old, &mut self.new),
                _ => convolve::<_, 4, 3>(simd, self.columns, &self.old, &mut self.new),
            }
            to_rows(simd, &self.new, &mut resized);
        });
        for row in &mut resized {
            row.truncate(length);
        }
        resized
    }
}

/// Pillow's vertical pass for one new row.
pub(super) fn vertical<'a>(weights: &[i32], old: impl Iterator<Item = &'a [u8]>, new: &mut [u8]) {
    let mut sums = vec![HALF; new.len()];
    vectorized(
        #[inline(always)]
        || {
            for (weight, row) in weights.iter().copied().zip(old) {
                for (sum, value) in sums.iter_mut().zip(row) {
                    *sum += weight * i32::from(*value);
                }
            }
            for (value, sum) in new.iter_mut().zip(&sums) {
                *value = (sum >> PILLOW_BITS).clamp(0, 255) as u8;
            }
        },
    );
}

#[inline(always)]
fn convolve<S: Simd, const STEP: usize, const CHANNELS: usize>(
    simd: S,
    columns: &[Taps],
    old: &[[u8; ROWS]],
    new: &mut [[u8; ROWS]],
) {
    let (old, _) = old.as_chunks::<STEP>();
    for (column, new) in columns.iter().zip(new.as_chunks_mut::<CHANNELS>().0) {
        let mut sums = [i32x16::splat(simd, HALF); CHANNELS];
        for (weight, pixel) in column.weights.iter().zip(&old[column.first - columns[0].first..]) {
            for channel in 0..CHANNELS {
                sums[channel] += widen(u8x16::load_array(simd, pixel[channel])) * *weight;
            }
        }
        for channel in 0..CHANNELS {
            new[channel] = clamp(sums[channel] >> PILLOW_BITS).to_array();
        }
    }
}

#[inline(always)]
fn widen<S: Simd>(bytes: u8x16<S>) -> i32x16<S> {
    let (low, high) = bytes.widen();
    let (low, high) = low.combine(high).widen();
    low.combine(high).bitcast()
}

#[inline(always)]
fn clamp<S: Simd>(values: i32x16<S>) -> u8x16<S> {
    let (low, high) = values.max(0).bitcast::<u32x16<S>>().split();
    let (low, high) = low.saturating_narrow(high).split();
    low.saturating_narrow(high)
}

/// Afterwards `columns[at][row]` is `rows[row][at]`, followed by zeros up to a whole vector.
#[inline(always)]
fn to_columns<S: Simd>(simd: S, rows: [&[u8]; ROWS], columns: &mut Vec<[u8; ROWS]>) {
    let (lanes, length) = (S::u8s::LEN, rows[0].len());
    columns.resize(length.next_multiple_of(lanes), [0; ROWS]);
    let (whole, rest) = columns.split_at_mut(length - length % lanes);
    transpose_vectors(simd, rows, whole);
    let mut ends = [[0; LANES_MAX]; ROWS];
    for (end, row) in ends.iter_mut().zip(rows) {
        end[..length % lanes].copy_from_slice(&row[whole.len()..]);
    }
    transpose_vectors(simd, ends.each_ref().map(|end| &end[..]), rest);
}

#[inline(always)]
fn transpose_vectors<S: Simd>(simd: S, mut rows: [&[u8]; ROWS], columns: &mut [[u8; ROWS]]) {
    let lanes = S::u8s::LEN;
    // With one known length, a step has one bounds check.
    for row in &mut rows {
        *row = &row[..columns.len()];
    }
    for (index, block) in columns.chunks_exact_mut(lanes).enumerate() {
        let mut vectors = [S::u8s::splat(simd, 0); ROWS];
        for row in 0..ROWS {
            vectors[row] = S::u8s::from_slice(simd, &rows[row][index * lanes..][..lanes]);
        }
        let (vectors, block) = (transpose(vectors), block.as_flattened_mut());
        for at in 0..ROWS {
            vectors[at].store_slice(&mut block[at * lanes..][..lanes]);
        }
    }
}

#[inline(always)]
fn to_rows<S: Simd>(simd: S, columns: &[[u8; ROWS]], rows: &mut [Vec<u8>; ROWS]) {
    for (index, block) in columns.as_chunks::<ROWS>().0.iter().enumerate() {
        let mut vectors = [u8x16::splat(simd, 0); ROWS];
        for column in 0..ROWS {
            vectors[column] = u8x16::load_array(simd, block[column]);
        }
        let vectors = transpose(vectors);
        for row in 0..ROWS {
            vectors[row].store_slice(&mut rows[row][index * ROWS..][..ROWS]);
        }
    }
}

/// The first bytes of all vectors, then their second bytes, and so on. Each perfect shuffle rotates the bits of a byte's
/// position by one, so four of them move the vector's number from the top to the bottom.
#[inline(always)]
fn transpose<S: Simd, V: SimdBase<S>>(vectors: [V; ROWS]) -> [V; ROWS] {
    shuffle(shuffle(shuffle(shuffle(vectors))))
}

#[inline(always)]
fn shuffle<S: Simd, V: SimdBase<S>>(old: [V; ROWS]) -> [V; ROWS] {
    let mut new = old;
    for at in 0..ROWS / 2 {
        (new[2 * at], new[2 * at + 1]) = old[at].interleave(old[at + ROWS / 2]);
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests of `resample` run the best level of this CPU. Others run on other machines.
    #[test]
    fn every_level_of_this_cpu_gives_the_same_rows() {
        let best = Level::new();
        #[cfg(target_arch = "x86_64")]
        let lower = [best.as_sse4_2().map(Level::Sse4_2), best.as_avx2().map(Level::Avx2)];
        #[cfg(not(target_arch = "x86_64"))]
        let lower: [Option<Level>; 0] = [];
        // Negative weights take sums past both ends of a byte.
        let weights = [-1, 6, -1].map(|quarters| quarters << (PILLOW_BITS - 2));
        let columns: Vec<_> =
            (0..35).map(|at| Taps { first: 5 + 2 * at, weights: weights.to_vec() }).collect();
        for step in [1, 3, 4] {
            let bytes: Vec<_> = (0..ROWS * 71 * step).map(|at| (at * at * 37 + at / 7) as u8).collect();
            let rows = std::array::from_fn(|row| &bytes[row * 71 * step..][..71 * step]);
            let expected = Horizontal::new(&columns, step).resize(rows);
            for level in lower.into_iter().flatten().chain([Level::baseline()]) {
                let resized = Horizontal { level, ..Horizontal::new(&columns, step) }.resize(rows);
                assert_eq!(resized, expected, "{level:?}, {step} bytes");
            }
        }
    }
}
