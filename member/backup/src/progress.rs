//! Notices work that no longer advances. A call into a hung mount never returns, so another thread has to.

use std::{
    panic::resume_unwind,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{RecvTimeoutError, sync_channel},
    },
    thread,
    time::Duration,
};

use crate::BackupError;

/// Stalls are counted in these steps, so neither a clock's jump nor a frozen machine makes one.
const TICK: Duration = Duration::from_secs(1);

/// A stall is reported after this time. A slow NAS stores a pack well within it.
const REPORT_AFTER: Duration = Duration::from_secs(30);

/// The work is abandoned after this time. A NAS has restarted by then.
const ABANDON_AFTER: Duration = Duration::from_secs(300);

/// How far some work is. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    steps: AtomicU64,
    bytes: AtomicU64,
    is_cancelled: Arc<AtomicBool>,
}

impl Progress {
    /// The flag that makes reading a backup fail, for a signal handler to set.
    #[must_use]
    pub fn cancel_flag(&self) -> &Arc<AtomicBool> {
        &self.0.is_cancelled
    }

    /// Counts `work` as progress while it runs. For one long call that only reads the local disk.
    pub(crate) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        thread::scope(|scope| {
            let (_running, ended) = sync_channel::<()>(0);
            scope.spawn(move || {
                while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                    self.advance(0);
                }
            });
            work()
        })
    }

    /// Notes that a step has ended, which moved so many bytes.
    pub(crate) fn advance(&self, bytes: u64) {
        self.0.steps.fetch_add(1, Ordering::Relaxed);
        self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Runs `work` on a thread. Each second, `observe` gets the bytes so far, and an error once per stall.
///
/// # Errors
/// [`BackupError::Hung`]. The thread is left behind, so end the process.
pub fn watch<T: Send + 'static>(
    work: impl FnOnce(Progress) -> T + Send + 'static,
    mut observe: impl FnMut(u64, Option<BackupError>),
) -> Result<T, BackupError> {
    let (progress, (running, ended)) = (Progress::default(), sync_channel::<()>(0));
    let counters = Arc::clone(&progress.0);
    let worker = thread::spawn(move || {
        let _running = running;
        work(progress)
    });
    let (mut steps, mut waited, mut stall) = (0, Duration::ZERO, Duration::ZERO);
    while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
        let before = std::mem::replace(&mut steps, counters.steps.load(Ordering::Relaxed));
        let waited_before = std::mem::replace(&mut waited, lineside_disk::cpu::wait_time(std::process::id()));
        let is_starved = waited_before + TICK / 4 < waited;
        stall = if steps == before && !is_starved { stall + TICK } else { Duration::ZERO };
        if stall == ABANDON_AFTER {
            return Err(BackupError::Hung(stall));
        }
        let report = (stall == REPORT_AFTER).then_some(BackupError::Hung(stall));
        observe(counters.bytes.load(Ordering::Relaxed), report);
    }
    Ok(worker.join().unwrap_or_else(|panic| resume_unwind(panic)))
}
