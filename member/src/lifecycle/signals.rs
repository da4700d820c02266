//! Shutdown and reload signals. The first shutdown signal drains the member, and the second stops it immediately.

use std::{
    io::{IsTerminal as _, Read as _},
    thread,
};

use lineside_member_control::{
    cordon::DrainSignal,
    error::{FailureKind, MemberError, OrFail as _},
    reload_signal::ReloadSignal,
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
};
use tokio_util::sync::CancellationToken;

/// Signals from an operator, a supervisor or the parent process.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    orphaned: CancellationToken,
    /// Raised by `member.drain`, and by every other shutdown signal, so that a shutdown overrides a pending restart.
    drain: DrainSignal,
    /// Whether an RPC began the shutdown. The next process signal then still counts as the first, and does not force an
    /// exit.
    by_call: bool,
    /// Whether the process started on a terminal, in which case SIGHUP may mean that the terminal closed.
    on_terminal: bool,
    reloads: ReloadSignal,
}

impl Signals {
    /// Starts listening for process signals and `drain`, and also for the end of stdin if `parent` is set.
    pub(crate) fn listen(
        parent: bool,
        drain: DrainSignal,
        reloads: ReloadSignal,
    ) -> Result<Self, MemberError> {
        let listen = |kind| signal(kind).or_fail(FailureKind::Failed, "cannot listen for signals", "");
        let orphaned = CancellationToken::new();
        if parent {
            let token = orphaned.clone();
            // The thread lives until the process exits, because a read from stdin cannot be cancelled.
            let watch = move || {
                drop(std::io::stdin().lock().read_to_end(&mut Vec::new()));
                token.cancel();
            };
            let started = thread::Builder::new().name("lineside-parent".to_owned()).spawn(watch);
            started.or_fail(FailureKind::Failed, "cannot watch stdin", "")?;
        }
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: listen(SignalKind::hangup())?,
            orphaned,
            drain,
            by_call: false,
            on_terminal: std::io::stdin().is_terminal(),
            reloads,
        })
    }

    /// Subscribes to reload requests. SIGHUP is forwarded only while [`Signals::first`] is being awaited.
    pub(crate) fn reloads(&self) -> watch::Receiver<u64> {
        self.reloads.subscribe()
    }

    /// Waits for a shutdown request, and returns the name of its trigger.
    pub(crate) async fn first(&mut self) -> &'static str {
        let trigger = loop {
            tokio::select! {
                _ = self.interrupt.recv() => break "SIGINT",
                _ = self.terminate.recv() => break "SIGTERM",
                () = self.orphaned.cancelled() => break "the end of stdin",
                () = self.drain.received() => {
                    self.by_call = true;
                    return "member.drain";
                }
                _ = self.hangup.recv() => {
                    // Once the terminal has closed, stdin is no longer a terminal.
                    if self.on_terminal && !std::io::stdin().is_terminal() {
                        break "the end of its terminal";
                    }
                    self.reloads.ring();
                }
            }
        };
        self.drain.send();
        trigger
    }

    /// Waits for a forced shutdown: the second signal, or the first after stdin has closed.
    pub(crate) async fn second(&mut self) -> &'static str {
        if std::mem::take(&mut self.by_call) {
            let trigger = self.signal().await;
            // Turns a restart for new settings into a shutdown.
            self.drain.send();
            tracing::info!(
                order = trigger,
                "already draining by member.drain; another signal stops it immediately"
            );
        }
        self.signal().await
    }

    async fn signal(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }
}
