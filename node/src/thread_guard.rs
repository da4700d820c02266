//! Tells when a group of threads has ended.

use std::{convert::Infallible, time::Duration};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

/// Held by a thread while it lives; never sent on.
pub(crate) type ThreadGuard = Sender<Infallible>;

/// Tells when every thread that held a [`ThreadGuard`] has ended.
#[derive(Clone)]
pub(crate) struct ThreadsEnded(Receiver<Infallible>);

impl ThreadsEnded {
    /// What the threads hold, and what tells of their end.
    pub(crate) fn pair() -> (ThreadGuard, Self) {
        let (alive, ended) = bounded(0);
        (alive, Self(ended))
    }

    /// Whether they have ended within this time.
    pub(crate) fn within(&self, time: Duration) -> bool {
        matches!(self.0.recv_timeout(time), Err(RecvTimeoutError::Disconnected))
    }
}
