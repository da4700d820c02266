//! Which texts run together. Pure.

/// The most that one batch holds, unless a single text has more.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchLimits {
    pub(super) texts: usize,
    /// Padding included.
    pub(super) tokens: usize,
    /// Padding tokens. With 0, only texts of one length run together.
    pub(super) padding: usize,
}

/// Batches of indices, shortest texts first, so that there is little padding.
pub(super) fn batches(lengths: &[usize], limits: BatchLimits) -> Vec<Vec<usize>> {
    let mut order: Vec<usize> = (0..lengths.len()).collect();
    order.sort_by_key(|at| lengths[*at]);
    let mut batches: Vec<Vec<usize>> = Vec::new();
    for at in order {
        let fits = |batch: &&mut Vec<usize>| {
            let padding: usize = batch.iter().map(|other| lengths[at] - lengths[*other]).sum();
            batch.len() < limits.texts
                && (batch.len() + 1) * lengths[at] <= limits.tokens
                && padding <= limits.padding
        };
        match batches.last_mut().filter(fits) {
            Some(batch) => batch.push(at),
            None => batches.push(vec![at]),
        }
    }
    batches
}

/// How many of the batches with these tokens have at most `tokens_max` together: their outputs are in memory at once.
/// At least one.
pub(super) fn side_by_side(tokens: impl Iterator<Item = usize>, tokens_max: usize) -> usize {
    let sums = tokens.scan(0, |sum, tokens| {
        *sum += tokens;
        Some(*sum)
    });
    sums.take_while(|sum| *sum <= tokens_max).count().max(1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_text_runs_once_and_no_batch_is_too_large(
            lengths in prop::collection::vec(1_usize..50, 0..60), texts in 1_usize..9, tokens in 1_usize..120, padding in 0_usize..20,
        ) {
            let batches = batches(&lengths, BatchLimits { texts, tokens, padding });
            let mut all = batches.concat();
            all.sort_unstable();
            prop_assert_eq!(all, (0..lengths.len()).collect::<Vec<_>>());
            for batch in batches {
                let longest = batch.iter().map(|at| lengths[*at]).max().unwrap();
                prop_assert!(batch.len() <= texts && (batch.len() == 1 || batch.len() * longest <= tokens));
                prop_assert!(batch.iter().map(|at| longest - lengths[*at]).sum::<usize>() <= padding);
            }
        }
    }

    #[test]
    fn one_long_text_does_not_pad_the_short_ones() {
        let limits = BatchLimits { texts: 32, tokens: 8192, padding: 24 };
        assert_eq!(batches(&[200, 10, 12, 11], limits), [vec![1, 3, 2], vec![0]]);
    }

    #[test]
    fn batches_run_side_by_side_up_to_a_number_of_tokens() {
        assert_eq!(side_by_side([40, 50, 20].into_iter(), 100), 2);
        assert_eq!(side_by_side([400, 50].into_iter(), 100), 1);
    }
}
