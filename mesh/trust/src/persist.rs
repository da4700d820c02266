//! Write-behind persistence of the certificate, the trust list and the time.
//!
//! Updates take effect before they are written. A revocation must not wait for the disk, and a trust list lost in a
//! restart is fetched again. A lost certificate is harmless too: the stored one is valid until it expires, and is
//! renewed again. Waiting for the write would let a full disk lock this member out.
//!
//! Writes run off the network thread and one at a time, so a hung disk blocks only one thread.

use std::{sync::Arc, time::Duration};

use lineside_certs::{Clock, Identity, IdentityError, Issued};
use lineside_disk::{FileWorkError, FileWorker};
use tokio::time::Instant;

use crate::Store;

/// Delay before a failed write of the identity is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Interval at which the time is saved for the next start.
const CLOCK_INTERVAL: Duration = Duration::from_secs(3600);

/// Delay before the time is first saved, so that a time server or the peers can correct the clock. Once saved, a time
/// that is ahead would be restored at every start.
const CLOCK_INITIAL_DELAY: Duration = Duration::from_secs(600);

/// The pending writes and their due times. Does no I/O.
pub(crate) struct WriteQueue {
    /// A certificate and key that are not on disk yet.
    issued: Option<Arc<Issued>>,
    /// When to write the identity; `None` if no change is pending.
    identity_due: Option<Instant>,
    clock_due: Instant,
    in_flight: Option<Write>,
    is_failing: bool,
}

/// One write to the [`Store`].
#[derive(Clone)]
pub(crate) enum Write {
    /// The new certificate, if any, followed by the trust list.
    Identity(Option<Arc<Issued>>),
    Clock,
}

/// What to log about a finished write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteReport {
    Routine,
    /// The write failed, and is retried after this delay.
    Failed(Duration),
    /// The write succeeded after an earlier failure.
    Recovered,
}

impl WriteQueue {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            issued: None,
            identity_due: None,
            clock_due: now + CLOCK_INITIAL_DELAY,
            in_flight: None,
            is_failing: false,
        }
    }

    /// Queues a write of the identity. `issued` is `None` if only the trust list changed.
    pub(crate) fn on_identity_changed(&mut self, issued: Option<Issued>, now: Instant) {
        self.issued = issued.map(Arc::new).or(self.issued.take());
        self.identity_due = Some(now);
    }

    /// Returns the next write that is due. It counts as in flight until [`Self::finish_write`].
    pub(crate) fn start_write(&mut self, now: Instant) -> Option<Write> {
        if self.in_flight.is_some() {
            return None;
        }
        let write = if self.identity_due.take_if(|at| *at <= now).is_some() {
            Write::Identity(self.issued.clone())
        } else if self.clock_due <= now {
            self.clock_due = now + CLOCK_INTERVAL;
            Write::Clock
        } else {
            return None;
        };
        self.in_flight = Some(write.clone());
        Some(write)
    }

    /// Records the outcome of the write in flight.
    pub(crate) fn finish_write(&mut self, is_written: bool, now: Instant) -> WriteReport {
        match self.in_flight.take() {
            // The next periodic write serves as the retry.
            Some(Write::Clock) if !is_written => WriteReport::Failed(CLOCK_INTERVAL),
            Some(Write::Clock) | None => WriteReport::Routine,
            Some(Write::Identity(written)) if is_written => {
                // A certificate that arrived during the write stays queued.
                self.issued.take_if(|issued| written.is_some_and(|written| Arc::ptr_eq(issued, &written)));
                if std::mem::take(&mut self.is_failing) {
                    WriteReport::Recovered
                } else {
                    WriteReport::Routine
                }
            }
            Some(Write::Identity(_)) => {
                self.is_failing = true;
                self.identity_due = Some(now + RETRY_INTERVAL);
                WriteReport::Failed(RETRY_INTERVAL)
            }
        }
    }

    /// Returns when the next write is due, or `None` while one is in flight.
    pub(crate) fn next_wake(&self) -> Option<Instant> {
        if self.in_flight.is_some() {
            return None;
        }
        self.identity_due.into_iter().chain([self.clock_due]).min()
    }
}

impl Write {
    /// Performs the write on the file worker's thread.
    pub(crate) async fn run(
        self,
        store: Arc<dyn Store>,
        identity: Arc<Identity>,
        clock: Clock,
        files: FileWorker,
    ) -> Result<(), FileWorkError> {
        let write = move || match self {
            Self::Identity(issued) => {
                save(&*store, issued.as_deref(), &identity).map_err(|error| error.to_string())
            }
            Self::Clock => store.keep_time(&clock, identity.not_after()).map_err(|error| error.to_string()),
        };
        files.run(write).await
    }
}

fn save(store: &dyn Store, issued: Option<&Issued>, identity: &Identity) -> Result<(), IdentityError> {
    if let Some(issued) = issued {
        store.store_renewed(issued)?;
    }
    store.store_trust(identity.trust())
}

#[cfg(test)]
mod tests {
    use lineside_certs::{Authority, Subject};
    use lineside_wire::{Role, wall_clock};

    use super::*;

    fn certificate() -> Issued {
        let home = tempfile::tempdir().expect("a directory");
        let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock());
        let authority = authority.expect("a fresh directory");
        authority.issue(&Subject::new(Role::Node, "press"), wall_clock()).expect("the disk works")
    }

    /// One whose clock was kept already.
    fn queue() -> (WriteQueue, Instant) {
        let start = Instant::now();
        let mut queue = WriteQueue::new(start);
        assert!(queue.start_write(start).is_none(), "a clock that was just read is not believed yet");
        let now = start + CLOCK_INITIAL_DELAY;
        assert!(matches!(queue.start_write(now), Some(Write::Clock)));
        assert_eq!(queue.finish_write(true, now), WriteReport::Routine);
        (queue, now)
    }

    #[test]
    fn what_cannot_be_written_is_tried_again_with_its_certificate() {
        let (mut queue, now) = queue();
        queue.on_identity_changed(Some(certificate()), now);
        assert!(matches!(queue.start_write(now), Some(Write::Identity(Some(_)))));
        assert_eq!(queue.finish_write(false, now), WriteReport::Failed(RETRY_INTERVAL));
        assert!(queue.start_write(now).is_none());
        // A trust list comes meanwhile: the certificate goes with it.
        let later = now + Duration::from_secs(1);
        queue.on_identity_changed(None, later);
        assert!(matches!(queue.start_write(later), Some(Write::Identity(Some(_)))));
        assert_eq!(queue.finish_write(true, later), WriteReport::Recovered);
        assert_eq!(queue.next_wake(), Some(now + CLOCK_INTERVAL));
    }

    #[test]
    fn a_disk_that_hangs_has_one_thread_wait_and_what_came_since_is_written_after() {
        let (mut queue, now) = queue();
        queue.on_identity_changed(Some(certificate()), now);
        assert!(queue.start_write(now).is_some());
        queue.on_identity_changed(Some(certificate()), now);
        let later = now + 2 * CLOCK_INTERVAL;
        assert!(queue.start_write(later).is_none() && queue.next_wake().is_none());
        assert_eq!(queue.finish_write(true, later), WriteReport::Routine);
        assert!(matches!(queue.start_write(later), Some(Write::Identity(Some(_)))), "the second certificate");
        queue.finish_write(true, later);
        assert!(matches!(queue.start_write(later), Some(Write::Clock)));
        queue.finish_write(false, later);
        assert!(queue.start_write(later).is_none());
    }

    #[test]
    fn a_trust_list_alone_is_written_without_a_certificate() {
        let (mut queue, now) = queue();
        queue.on_identity_changed(None, now);
        assert!(matches!(queue.start_write(now), Some(Write::Identity(None))));
    }
}
