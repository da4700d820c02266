//! The idle sessions of one version. They sleep at once, without spinning.
//!
//! No wake-up is lost: if no session is asleep, it is kept for the next one that is about to sleep, which may have
//! checked for work just before.

use std::{
    collections::VecDeque,
    thread::{self, Thread},
    time::Duration,
};

use parking_lot::Mutex;

/// The lock is held for a push or a pop, never during a system call.
#[derive(Default)]
pub(super) struct IdleSessions(Mutex<State>);

#[derive(Default)]
struct State {
    asleep: VecDeque<Thread>,
    missed: bool,
}

impl IdleSessions {
    /// Ensures that a session checks for work after this call.
    pub(super) fn wake_one(&self) {
        let mut state = self.0.lock();
        let Some(thread) = state.asleep.pop_front() else {
            state.missed = true;
            return;
        };
        drop(state);
        thread.unpark();
    }

    /// Sleeps until [`Self::wake_one`] or the timeout. It may return earlier.
    pub(super) fn sleep(&self, timeout: Option<Duration>) {
        let mut state = self.0.lock();
        if std::mem::take(&mut state.missed) {
            return;
        }
        let thread = thread::current();
        let id = thread.id();
        state.asleep.push_back(thread);
        drop(state);
        timeout.map_or_else(thread::park, thread::park_timeout);
        // The thread is still listed after a timeout or a spurious wake-up.
        self.0.lock().asleep.retain(|thread| thread.id() != id);
    }
}
