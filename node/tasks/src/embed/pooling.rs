//! One vector per text. Pure.

use crate::embed::settings::Pooling;

/// Makes one vector of those of a text's tokens, which have `width` elements each, without the first `skipped`.
pub(super) fn pool(vectors: &[f32], width: usize, skipped: usize, mode: Pooling) -> Vec<f32> {
    let mut rows = vectors.chunks_exact(width).skip(skipped);
    let count = rows.len();
    let weighted_sum = |weight: &dyn Fn(usize) -> f64| {
        let mut sums = vec![0.0_f64; width];
        for (at, row) in vectors.chunks_exact(width).enumerate().skip(skipped) {
            let weight = weight(at);
            sums.iter_mut().zip(row).for_each(|(sum, value)| *sum += weight * f64::from(*value));
        }
        sums.into_iter().map(|sum| sum as f32).collect()
    };
    let pooled = match mode {
        Pooling::Mean => Some(weighted_sum(&|_| 1.0 / count as f64)),
        Pooling::MeanSqrtLenTokens => Some(weighted_sum(&|_| 1.0 / (count as f64).sqrt())),
        Pooling::WeightedMean => {
            // A token's weight is its position, from 1, skipped ones counted.
            let total: usize = (skipped + 1..=skipped + count).sum();
            Some(weighted_sum(&|at| (at + 1) as f64 / total as f64))
        }
        Pooling::Max => rows.next().map(|first| {
            rows.fold(first.to_vec(), |mut largest, row| {
                largest.iter_mut().zip(row).for_each(|(most, value)| *most = most.max(*value));
                largest
            })
        }),
        Pooling::LastToken => rows.next_back().map(<[f32]>::to_vec),
        Pooling::Cls | Pooling::None => rows.next().map(<[f32]>::to_vec),
    };
    pooled.unwrap_or_else(|| vec![0.0; width])
}

/// Scales a vector to length 1; one of length 0 stays.
pub(super) fn normalize(vector: &mut [f32]) {
    let length = vector.iter().map(|value| f64::from(*value).powi(2)).sum::<f64>().sqrt();
    if length > 0.0 {
        vector.iter_mut().for_each(|value| *value = (f64::from(*value) / length) as f32);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_mode_makes_one_vector_of_many() {
        let pool = |skipped, mode| pool(&[1.0, 8.0, 3.0, 2.0, 5.0, 2.0, 7.0, 4.0], 2, skipped, mode);
        assert_eq!(pool(0, Pooling::Mean), [4.0, 4.0]);
        assert_eq!(pool(0, Pooling::MeanSqrtLenTokens), [8.0, 8.0]);
        assert_eq!(pool(0, Pooling::WeightedMean), [5.0, 3.4]);
        assert_eq!(pool(0, Pooling::Max), [7.0, 8.0]);
        assert_eq!(pool(0, Pooling::Cls), [1.0, 8.0]);
        assert_eq!(pool(0, Pooling::LastToken), [7.0, 4.0]);
        assert_eq!(pool(2, Pooling::Mean), [6.0, 3.0]);
        assert_eq!(pool(2, Pooling::WeightedMean), [43.0 / 7.0, 22.0 / 7.0]);
        assert_eq!(pool(1, Pooling::Cls), [3.0, 2.0]);
        assert_eq!(
            [Pooling::Mean, Pooling::Max, Pooling::LastToken].map(|mode| pool(9, mode)),
            [[0.0, 0.0]; 3]
        );
    }

    #[test]
    fn a_vector_of_no_length_stays() {
        let mut some = [3.0, 4.0];
        let mut none = [0.0, 0.0];
        normalize(&mut some);
        normalize(&mut none);
        assert_eq!((some, none), ([0.6, 0.8], [0.0, 0.0]));
    }

    proptest! {
        #[test]
        fn a_normal_vector_has_the_length_one(mut vector in prop::collection::vec(-1e3_f32..1e3, 1..20)) {
            prop_assume!(vector.iter().any(|value| 1e-3 < value.abs()));
            normalize(&mut vector);
            prop_assert!((vector.iter().map(|value| value * value).sum::<f32>() - 1.0).abs() < 1e-3);
        }
    }
}
