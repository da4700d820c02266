//! Offloads work on large bodies from the threads that serve clients.
//!
//! A megabyte of JSON takes about 4 ms, which would block every other client of that thread. So a few dedicated threads
//! decode and encode large bodies. The thread switch is negligible for those, but too costly for small ones.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, OnceLock,
        mpsc::{Receiver, SyncSender, TrySendError, sync_channel},
    },
    thread,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Minimum size of JSON that is offloaded, in bytes: about a millisecond of work.
const OFFLOAD_BYTES_MIN: usize = 256 << 10;

/// Maximum number of threads, which leaves cores for the process's other work.
const THREADS_MAX: usize = 4;

/// The capacity of the queue. Each task holds a reservation, so the memory budget bounds their size.
const QUEUE_MAX: usize = 64;

type Work = Box<dyn FnOnce() + Send>;

/// Whether JSON of this size is handled by the pool.
pub const fn is_large(json_bytes: usize) -> bool {
    OFFLOAD_BYTES_MIN <= json_bytes
}

/// Runs `work` that decodes or encodes `json_bytes` of JSON: inline if that is small, else in the pool.
///
/// If the future is dropped, the work still runs and its result is discarded, so it must own its memory reservations.
///
/// # Panics
/// If `work` panics.
pub async fn run<T: Send + 'static>(json_bytes: usize, work: impl FnOnce() -> T + Send + 'static) -> T {
    if !is_large(json_bytes) {
        return work();
    }
    let (done, outcome) = oneshot::channel();
    // The caller may have been cancelled meanwhile.
    let work: Work = Box::new(move || drop(done.send(work())));
    if let Err(work) = submit(work) {
        work();
    }
    outcome.await.expect("the work ends with its outcome unless it panics")
}

/// Queues `work` for the pool. Returns it if the queue is full, or there are no threads.
fn submit(work: Work) -> Result<(), Work> {
    static THREADS: OnceLock<Option<SyncSender<Work>>> = OnceLock::new();
    match THREADS.get_or_init(start) {
        Some(threads) => threads.try_send(work).map_err(|error| match error {
            TrySendError::Full(work) | TrySendError::Disconnected(work) => work,
        }),
        None => Err(work),
    }
}

/// Starts the threads, which live as long as the process. Returns `None` if none can be spawned.
fn start() -> Option<SyncSender<Work>> {
    let (sender, receiver) = sync_channel(QUEUE_MAX);
    let receiver = Arc::new(Mutex::new(receiver));
    let count = lineside_disk::cpu::cores().get().min(THREADS_MAX);
    let started = (0..count).filter(|number| {
        let receiver = Arc::clone(&receiver);
        let name = format!("lineside-json-{number}");
        thread::Builder::new().name(name).spawn(move || run_worker(&receiver)).is_ok()
    });
    (started.count() > 0).then_some(sender)
}

fn run_worker(receiver: &Mutex<Receiver<Work>>) {
    loop {
        let next = receiver.lock().recv();
        let Ok(work) = next else { return };
        // The waiting caller panics instead of this thread.
        drop(catch_unwind(AssertUnwindSafe(work)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Held by the test that fills the queue: work then stays on its own thread.
    static QUEUE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

    #[tokio::test]
    async fn what_is_large_is_done_on_another_thread_and_what_is_small_here() {
        let _not_full = QUEUE.lock().await;
        let thread_of = |bytes| run(bytes, || thread::current().name().map(str::to_owned));
        assert_eq!(thread_of(OFFLOAD_BYTES_MIN - 1).await, thread::current().name().map(str::to_owned));
        let worker = thread_of(OFFLOAD_BYTES_MIN).await.expect("a name");
        assert!(worker.starts_with("lineside-json-"), "{worker}");
    }

    #[tokio::test]
    async fn more_than_may_wait_is_done_all_the_same() {
        let _full = QUEUE.lock().await;
        let work = (0..4 * QUEUE_MAX).map(|number| run(OFFLOAD_BYTES_MIN, move || number));
        let done = futures_util::future::join_all(work).await;
        assert_eq!(done, (0..4 * QUEUE_MAX).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_panic_is_its_callers_and_the_threads_go_on() {
        let panics = AssertUnwindSafe(run(OFFLOAD_BYTES_MIN, || panic!("a defect")));
        assert!(futures_util::FutureExt::catch_unwind(panics).await.is_err());
        for _ in 0..2 * THREADS_MAX {
            assert_eq!(run(OFFLOAD_BYTES_MIN, || 7).await, 7);
        }
    }
}
