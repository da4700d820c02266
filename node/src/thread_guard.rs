//! Waits for a group of threads to exit.

use std::{convert::Infallible, time::Duration};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

/// Held by a thread while it lives; never sent on.
pub(crate) type ThreadGuard = Sender<Infallible>;

/// Signals when every thread that held a [`ThreadGuard`] has exited.
#[derive(Clone)]
pub(crate) struct ThreadsEnded(Receiver<Infallible>);

impl ThreadsEnded {
    /// Creates a guard for the threads to clone, and the handle that waits for them.
    pub(crate) fn pair() -> (ThreadGuard, Self) {
        let (alive, ended) = bounded(0);
        (alive, Self(ended))
    }

    /// Waits up to `time`, and returns whether all threads have exited.
    pub(crate) fn within(&self, time: Duration) -> bool {
        matches!(self.0.recv_timeout(time), Err(RecvTimeoutError::Disconnected))
    }
}
