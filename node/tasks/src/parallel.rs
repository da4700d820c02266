//! Spreads the pre- and post-processing of one request over idle cores.

use std::thread;

use parking_lot::Mutex;

/// Maps the items on up to `threads` threads, of which the calling thread is one, and returns the results in order.
pub(crate) fn map<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    threads: usize,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let items = Vec::from_iter(items);
    let helpers = threads.min(items.len()).saturating_sub(1);
    if helpers == 0 {
        return items.into_iter().map(work).collect();
    }
    let mut results = Vec::from_iter(items.iter().map(|_| None));
    let queue = Mutex::new(items.into_iter().zip(&mut results));
    let next = || queue.lock().next();
    let drain = || std::iter::from_fn(next).for_each(|(item, result)| *result = Some(work(item)));
    thread::scope(|scope| {
        for _ in 0..helpers {
            // If a thread cannot start, the others take its items.
            drop(thread::Builder::new().name("lineside-task".to_owned()).spawn_scoped(scope, drain));
        }
        drain();
    });
    results.into_iter().flatten().collect()
}
