//! File work for callers on an async runtime, whose thread has other things to do than wait for a disk.

use std::{io, sync::Arc, thread, time::Duration};

use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, timeout_at},
};

/// Longest wait for a piece of file work: a few small files take a worn flash card seconds at most.
const WORK_MAX: Duration = Duration::from_secs(30);

/// Why [`FileWorker::run`] has no result.
#[derive(Debug, thiserror::Error)]
pub enum FileWorkError {
    /// The work was done, and failed for this reason.
    #[error("{0}")]
    Failed(String),
    /// It was begun, and may still succeed.
    #[error("the disk did not respond within {} s", WORK_MAX.as_secs())]
    Late,
    /// It was not begun.
    #[error("the disk did not finish earlier work within {} s", WORK_MAX.as_secs())]
    Busy,
    /// It was not begun.
    #[error("cannot start a thread: {0}")]
    NoThread(io::Error),
    /// It ended by a defect.
    #[error("internal error; see the log")]
    Panicked,
}

/// Does file work on threads of its own, one piece after the other, and never has its caller wait for ever.
#[derive(Clone, Debug)]
pub struct FileWorker {
    turn: Arc<Semaphore>,
}

impl Default for FileWorker {
    fn default() -> Self {
        Self { turn: Arc::new(Semaphore::new(1)) }
    }
}

impl FileWorker {
    /// Does `work` when what this worker was given before is done. Once begun, it goes on to its end, also when the
    /// caller no longer waits.
    ///
    /// # Errors
    /// What `work` says, or what kept it from its end.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<T, FileWorkError> {
        let end = Instant::now() + WORK_MAX;
        // On a disk that hangs, callers that try again would otherwise pile up threads, and an old write that ends late
        // could replace a newer one.
        let turn = timeout_at(end, Arc::clone(&self.turn).acquire_owned()).await;
        let Ok(Ok(turn)) = turn else { return Err(FileWorkError::Busy) };
        let (done, result) = oneshot::channel();
        let body = move || {
            let result = work();
            drop(turn);
            let _nobody_waits = done.send(result);
        };
        // Not the runtime's own pool for blocking work: a runtime that ends waits for that, however long the disk takes.
        let thread = thread::Builder::new().name("lineside-files".to_owned()).spawn(body);
        thread.map_err(FileWorkError::NoThread)?;
        match timeout_at(end, result).await {
            Ok(Ok(result)) => result.map_err(FileWorkError::Failed),
            Ok(Err(_)) => Err(FileWorkError::Panicked),
            Err(_) => Err(FileWorkError::Late),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_caller_hears_how_its_work_ended() {
        let files = FileWorker::default();
        assert_eq!(files.run(|| Ok(7)).await.expect("done"), 7);
        let full = files.run(|| Err::<(), _>("no space left".to_owned())).await.expect_err("it failed");
        assert_eq!(full.to_string(), "no space left");
        let defect = files.run(|| if true { panic!("a defect") } else { Ok(()) }).await;
        assert!(matches!(defect, Err(FileWorkError::Panicked)));
        assert_eq!(files.run(|| Ok(8)).await.expect("the next one is not held up"), 8);
    }

    /// The clock is paused, so that it jumps to the limit.
    #[tokio::test(start_paused = true)]
    async fn a_disk_that_hangs_holds_up_one_thread_and_no_caller() {
        let files = FileWorker::default();
        let (answer, disk) = mpsc::channel::<()>();
        let hung = files.run(move || disk.recv().map_err(|error| error.to_string())).await;
        assert!(matches!(hung, Err(FileWorkError::Late)));
        let next =
            files.run(|| -> Result<(), String> { unreachable!("not before the first has ended") }).await;
        assert!(matches!(next, Err(FileWorkError::Busy)));
        answer.send(()).expect("it still waits");
        tokio::time::resume();
        assert_eq!(files.run(|| Ok(9)).await.expect("the disk answers again"), 9);
    }
}
