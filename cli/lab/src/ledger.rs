//! Accounts for every call: when it began, how it ended, and which node ran it.
//!
//! Pure except for its lock: callers report what they observe and when, and the verdict follows from that. A call whose
//! ticket is dropped without an outcome is lost, whatever the cause, such as a cancelled task or a panic.

mod book;
mod sums;

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

pub use sums::{KindSums, Sums};

use book::Book;
use parking_lot::{Mutex, MutexGuard};

/// The outcome of one call, as its caller saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// A correct response.
    Answered {
        /// The node that reported running the call.
        node: String,
    },
    /// A response that is not the model's correct output.
    Wrong {
        /// How the response differed from the expected one.
        what: String,
    },
    /// A response that shows that a stateful call ran more than once.
    Twice {
        /// The evidence.
        what: String,
    },
    /// A typed error.
    Refused {
        /// The error's code, for example `BUSY`.
        code: String,
        /// Whether the error was marked as retryable.
        retryable: bool,
    },
    /// Neither a response nor a typed error: the connection broke, or the caller timed out.
    Lost {
        /// The error that ended the call.
        what: String,
    },
}

/// A ledger that callers share. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Ledger(Arc<Mutex<Book>>);

impl Ledger {
    /// Creates an empty ledger.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn lock(&self) -> MutexGuard<'_, Book> {
        self.0.lock()
    }

    /// Records the start of a call. `kind` is one of the caller's few labels, such as `pure` or `stateful`; totals are
    /// kept for each.
    #[must_use = "a ticket that is dropped is a lost call"]
    pub fn begin(&self, kind: &'static str, now: Instant) -> Ticket {
        self.lock().begin(kind);
        Ticket { ledger: self.clone(), kind, begun: now, ended: false }
    }

    /// Records a fault. Recovery is the first of ten consecutive correct responses to calls that began after the fault.
    pub fn fault(&self, what: impl Into<String>, now: Instant) {
        self.lock().fault(what.into(), now);
    }

    /// Returns the totals so far. Unfinished calls count as lost, and unrecovered faults as lasting until `now`.
    #[must_use]
    pub fn sums(&self, now: Instant) -> Sums {
        self.lock().sums(now)
    }

    /// Returns the first few messages of each kind of failure: wrong responses, calls that ran twice, and lost calls.
    #[must_use]
    pub fn complaints(&self) -> Vec<String> {
        self.lock().complaints()
    }

    /// Counts the calls in flight.
    #[must_use]
    pub fn open(&self) -> u64 {
        self.lock().open()
    }
}

/// A call in flight. If the ticket is dropped without [`Self::end`], the call is lost.
#[derive(Debug)]
pub struct Ticket {
    ledger: Ledger,
    kind: &'static str,
    begun: Instant,
    ended: bool,
}

impl Ticket {
    /// Records the call's outcome, and returns its latency.
    pub fn end(mut self, ended: Ended, now: Instant) -> Duration {
        self.ended = true;
        self.ledger.lock().end(self.kind, self.begun, ended, now);
        now.saturating_duration_since(self.begun)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.ended {
            self.ledger.lock().record_dropped(self.kind);
        }
    }
}

#[cfg(test)]
mod tests;
