//! Spreads the images of one step over a few threads.

use std::{
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
};

use crate::{Error, Progress};

/// Most threads: each holds the backbone and a decoded image.
const THREADS_MAX: usize = 4;

/// Gives this thread, and those that it starts, a low priority: the line's own inspections may run on this machine.
pub fn lower_priority() {
    lineside_disk::cpu::lower_priority(lineside_disk::cpu::BACKGROUND_NICENESS);
}

/// Calls `work` for each index below `count`, and returns the results in that order. Each thread has the state that `start`
/// gives it. The first error ends all.
pub(crate) fn for_each<S, T: Send>(
    (progress, step): (&mut Progress, &str),
    count: usize,
    start: impl Fn() -> Result<S, Error> + Sync,
    work: impl Fn(&mut S, usize) -> Result<T, Error> + Sync,
) -> Result<Vec<T>, Error> {
    let threads = lineside_disk::cpu::cores().get().min(THREADS_MAX);
    let (next, start, work) = (&AtomicUsize::new(0), &start, &work);
    thread::scope(|scope| {
        let (sender, receiver) = mpsc::sync_channel(threads);
        for sender in vec![sender; threads] {
            scope.spawn(move || {
                lower_priority();
                let mut state = match start() {
                    Ok(state) => state,
                    Err(failure) => return drop(sender.send(Err(failure))),
                };
                let indices = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
                for index in indices.take_while(|index| *index < count) {
                    if sender.send(work(&mut state, index).map(|result| (index, result))).is_err() {
                        break;
                    }
                }
            });
        }
        let mut results = Vec::with_capacity(count);
        for result in receiver {
            results.push(result?);
            progress.count(step, results.len(), count);
        }
        results.sort_by_key(|(index, _)| *index);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    })
}
