//! Which texts run together. Pure.

/// Batches of indices, each of at most `rows` texts and of `tokens` tokens with padding, unless one text has more.
/// `equal` puts only texts of one length together.
///
/// Shortest first, so that there is little padding.
pub(super) fn batches(lengths: &[usize], rows: usize, tokens: usize, equal: bool) -> Vec<Vec<usize>> {
    let mut order: Vec<usize> = (0..lengths.len()).collect();
    order.sort_by_key(|at| lengths[*at]);
    let mut batches: Vec<Vec<usize>> = Vec::new();
    for at in order {
        let fits = batches.last().is_some_and(|batch| {
            let same = !equal || batch.first().is_none_or(|first| lengths[*first] == lengths[at]);
            same && batch.len() < rows && (batch.len() + 1) * lengths[at] <= tokens
        });
        match batches.last_mut().filter(|_| fits) {
            Some(batch) => batch.push(at),
            None => batches.push(vec![at]),
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_text_runs_once_and_no_batch_is_too_large(
            lengths in prop::collection::vec(1_usize..50, 0..60), rows in 1_usize..9, tokens in 1_usize..120, equal: bool,
        ) {
            let batches = batches(&lengths, rows, tokens, equal);
            let mut all = batches.concat();
            all.sort_unstable();
            prop_assert_eq!(all, (0..lengths.len()).collect::<Vec<_>>());
            for batch in batches {
                let longest = batch.iter().map(|at| lengths[*at]).max().unwrap();
                prop_assert!(batch.len() <= rows && (batch.len() == 1 || batch.len() * longest <= tokens));
                prop_assert!(!equal || batch.iter().all(|at| lengths[*at] == longest));
            }
        }
    }
}
