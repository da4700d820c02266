//! Termination signals for commands that must clean up before they exit.

use std::io;

use procfs_core::{FromRead as _, process::Status};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Listens for SIGINT, SIGTERM and SIGHUP (a closed terminal), which then no longer terminate the process.
pub struct Stop {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if SIGHUP is ignored, as under `nohup`.
    hangup: Option<Signal>,
}

impl Stop {
    /// Installs the signal handlers.
    ///
    /// # Errors
    /// A handler cannot be registered.
    pub fn listen() -> io::Result<Self> {
        // Bit 0 of the mask is signal 1.
        let ignored = Status::from_file("/proc/self/status").is_ok_and(|status| status.sigign & 1 == 1);
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: if ignored { None } else { Some(signal(SignalKind::hangup())?) },
        })
    }

    /// Waits for the next signal.
    pub async fn asked(&mut self) {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = hangup => {}
        }
    }
}
