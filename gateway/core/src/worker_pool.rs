//! Work on large bodies, beside the threads that serve all clients.
//!
//! A megabyte of JSON takes a thread some 4 ms, and every other client of that thread would wait for it. So a few threads of
//! their own read and write what is large; a change of threads is nothing beside that, and too much for what is small.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        mpsc::{Receiver, SyncSender, TrySendError, sync_channel},
    },
    thread,
};

use tokio::sync::oneshot;

/// From so many bytes of JSON on it is done aside: about a millisecond of work.
const ASIDE_BYTES_MIN: usize = 256 << 10;

/// Threads for it, where there are as many cores. The process has other work.
const THREADS_MAX: usize = 4;

/// Pieces of work that may wait. Each holds its room among all bodies, which is what bounds their memory.
const WAITING_MAX: usize = 64;

type Work = Box<dyn FnOnce() + Send>;

/// Whether so many bytes of JSON are handled by the pool.
pub const fn is_large(json_bytes: usize) -> bool {
    ASIDE_BYTES_MIN <= json_bytes
}

/// Does what reads or writes so many bytes of JSON: here where they are few, else aside. Dropped, the work is done all the
/// same, and its outcome lost: it has to own whatever room it needs.
///
/// # Panics
/// The work does.
pub async fn run<T: Send + 'static>(json_bytes: usize, work: impl FnOnce() -> T + Send + 'static) -> T {
    if !is_large(json_bytes) {
        return work();
    }
    let (done, outcome) = oneshot::channel();
    // Who waited may have gone away meanwhile.
    let work: Work = Box::new(move || drop(done.send(work())));
    if let Err(work) = hand_over(work) {
        work();
    }
    outcome.await.expect("the work ends with its outcome unless it panics")
}

/// Gives work to the threads; it comes back where they have enough, or where there are none.
fn hand_over(work: Work) -> Result<(), Work> {
    static THREADS: OnceLock<Option<SyncSender<Work>>> = OnceLock::new();
    match THREADS.get_or_init(start) {
        Some(threads) => threads.try_send(work).map_err(|error| match error {
            TrySendError::Full(work) | TrySendError::Disconnected(work) => work,
        }),
        None => Err(work),
    }
}

/// Starts the threads, which live as long as the process. `None` where the system gives none.
fn start() -> Option<SyncSender<Work>> {
    let (sender, receiver) = sync_channel(WAITING_MAX);
    let receiver = Arc::new(Mutex::new(receiver));
    let count = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    let started = (0..count).filter(|number| {
        let receiver = Arc::clone(&receiver);
        let name = format!("lineside-json-{number}");
        thread::Builder::new().name(name).spawn(move || work_off(&receiver)).is_ok()
    });
    (started.count() > 0).then_some(sender)
}

fn work_off(receiver: &Mutex<Receiver<Work>>) {
    loop {
        let next = receiver.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok(work) = next else { return };
        // Whoever waits for it panics in its place.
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
        assert_eq!(thread_of(ASIDE_BYTES_MIN - 1).await, thread::current().name().map(str::to_owned));
        let aside = thread_of(ASIDE_BYTES_MIN).await.expect("a name");
        assert!(aside.starts_with("lineside-json-"), "{aside}");
    }

    #[tokio::test]
    async fn more_than_may_wait_is_done_all_the_same() {
        let _full = QUEUE.lock().await;
        let work = (0..4 * WAITING_MAX).map(|number| run(ASIDE_BYTES_MIN, move || number));
        let done = futures_util::future::join_all(work).await;
        assert_eq!(done, (0..4 * WAITING_MAX).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_panic_is_its_callers_and_the_threads_go_on() {
        let panics = AssertUnwindSafe(run(ASIDE_BYTES_MIN, || panic!("a defect")));
        assert!(futures_util::FutureExt::catch_unwind(panics).await.is_err());
        for _ in 0..2 * THREADS_MAX {
            assert_eq!(run(ASIDE_BYTES_MIN, || 7).await, 7);
        }
    }
}
