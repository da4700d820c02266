//! Tokio's paused clock beside real I/O. By itself it jumps to the next timer while a packet or a file is on its way.

use std::{sync::mpsc, time::Duration};

use tokio::{task::JoinSet, time::sleep};

use crate::PATIENCE;

/// Makes tokio's paused clock advance a millisecond at a time, until the result is dropped.
///
/// The runtime polls its sockets between two steps, so the clock cannot jump to a timeout past a packet on loopback.
/// All peers must run on this runtime: the clock does not wait for other threads.
#[must_use]
pub fn step_clock() -> JoinSet<()> {
    let mut task = JoinSet::new();
    task.spawn(async {
        loop {
            sleep(Duration::from_millis(1)).await;
        }
    });
    task
}

/// Keeps tokio's paused clock from advancing by itself, until the result is dropped or [`PATIENCE`] is over.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the clock does not auto-advance while a blocking task runs")]
pub fn hold_clock() -> impl Send {
    let (guard, released) = mpsc::sync_channel::<()>(0);
    tokio::task::spawn_blocking(move || released.recv_timeout(PATIENCE));
    guard
}
