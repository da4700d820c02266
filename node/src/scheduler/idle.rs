//! The sessions of one version that have nothing to do. They sleep at once, without spinning.
//!
//! No wake-up is lost: one that finds nobody asleep is kept for the next session that is about to sleep, which may have
//! looked for work just before it came.

use std::{
    collections::VecDeque,
    sync::Mutex,
    thread::{self, Thread},
    time::Duration,
};

use super::lock;

/// The lock is held for a push or a pop, never during a system call.
#[derive(Default)]
pub(super) struct IdleSessions(Mutex<State>);

#[derive(Default)]
struct State {
    /// The longest asleep first: sessions take turns, because each gives memory back only in a run.
    asleep: VecDeque<Thread>,
    missed: bool,
}

impl IdleSessions {
    /// Has a session look for work after this call.
    pub(super) fn wake_one(&self) {
        let mut state = lock(&self.0);
        let Some(thread) = state.asleep.pop_front() else {
            state.missed = true;
            return;
        };
        drop(state);
        thread.unpark();
    }

    /// Sleeps until [`Self::wake_one`] or the timeout. It may return earlier.
    pub(super) fn sleep(&self, timeout: Option<Duration>) {
        let mut state = lock(&self.0);
        if std::mem::take(&mut state.missed) {
            return;
        }
        let thread = thread::current();
        let id = thread.id();
        state.asleep.push_back(thread);
        drop(state);
        timeout.map_or_else(thread::park, thread::park_timeout);
        // Still listed where something else ended the sleep.
        lock(&self.0).asleep.retain(|thread| thread.id() != id);
    }
}
