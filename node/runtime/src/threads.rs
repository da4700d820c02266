//! The cores and the scheduling priority of inference threads.

use std::{num::NonZeroUsize, thread};

use tracing::debug;

/// How much an inference thread yields to the network's threads and to gossip, so that a node which computes on every
/// core is not taken for dead.
pub const NICENESS: i32 = 5;

/// The cores that this process may use.
pub fn cores() -> NonZeroUsize {
    thread::available_parallelism().unwrap_or(NonZeroUsize::MIN)
}

/// Gives the thread a lower priority, until it ends. Without the right to it, the thread runs as any other.
pub fn yield_to_the_network() {
    // Linux counts threads as processes here; elsewhere this would slow the whole process.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(None, NICENESS) {
        debug!(%error, "inference threads keep the usual priority");
    }
}
