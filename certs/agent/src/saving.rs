//! What the agent writes, and when: a new certificate, a new trust list, the time.
//!
//! All of it is in force already. A trust list may not wait for a disk: it trusts less than the one before, and after a
//! restart that lost it the others tell it again. For a certificate it is safe because the one on the disk stays good
//! until its own end: a restart falls back to it and renews again, while not using the new one would shut this member out
//! for a full disk.
//!
//! Writing is done beside the network's thread, which has calls to carry meanwhile; one thread at a time, so that a disk
//! that hangs holds up this one and nobody else.

use std::{sync::Arc, time::Duration};

use lineside_certs::{Clock, Identity, IdentityError, Issued};
use lineside_disk::{FileWorkError, FileWorker};
use tokio::time::Instant;

use crate::Store;

/// How often what could not be written is tried again.
const WRITE_EVERY: Duration = Duration::from_secs(60);

/// How often the time is kept for the next start,
const CLOCK_EVERY: Duration = Duration::from_secs(3600);
/// and how long after the start for the first time: by then a time server was heard, or other members. A clock that is
/// ahead at first, and kept, would be ahead at every start.
const CLOCK_FIRST: Duration = Duration::from_secs(600);

/// What is to be written. Pure.
pub(crate) struct Saving {
    /// A certificate with its key that is not on the disk yet.
    issued: Option<Arc<Issued>>,
    /// When certificate and trust list are to be written; `None` while the disk has them.
    write_at: Option<Instant>,
    clock_at: Instant,
    /// What is being written now.
    busy: Option<Write>,
    failed: bool,
}

/// One thing to write.
#[derive(Clone)]
pub(crate) enum Write {
    /// The trust list, and before it the certificate, if it is a new one.
    Identity(Option<Arc<Issued>>),
    Clock,
}

/// What a person is to hear of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteNews {
    Nothing,
    /// It failed, and is tried again after this time.
    Failed(Duration),
    /// It is on the disk, after it had failed.
    Mended,
}

impl Saving {
    pub(crate) fn new(now: Instant) -> Self {
        Self { issued: None, write_at: None, clock_at: now + CLOCK_FIRST, busy: None, failed: false }
    }

    /// Notes that another identity is in force, with a new certificate or without.
    pub(crate) fn changed(&mut self, issued: Option<Issued>, now: Instant) {
        self.issued = issued.map(Arc::new).or(self.issued.take());
        self.write_at = Some(now);
    }

    /// The next thing to write, if its time has come. It counts as being written until [`Self::ended`].
    pub(crate) fn next(&mut self, now: Instant) -> Option<Write> {
        if self.busy.is_some() {
            return None;
        }
        let write = if self.write_at.take_if(|at| *at <= now).is_some() {
            Write::Identity(self.issued.clone())
        } else if self.clock_at <= now {
            self.clock_at = now + CLOCK_EVERY;
            Write::Clock
        } else {
            return None;
        };
        self.busy = Some(write.clone());
        Some(write)
    }

    /// Notes how it went.
    pub(crate) fn ended(&mut self, is_written: bool, now: Instant) -> WriteNews {
        match self.busy.take() {
            // The next hour's will do.
            Some(Write::Clock) if !is_written => WriteNews::Failed(CLOCK_EVERY),
            Some(Write::Clock) | None => WriteNews::Nothing,
            Some(Write::Identity(written)) if is_written => {
                // Unless one has come since.
                self.issued.take_if(|issued| written.is_some_and(|written| Arc::ptr_eq(issued, &written)));
                if std::mem::take(&mut self.failed) { WriteNews::Mended } else { WriteNews::Nothing }
            }
            Some(Write::Identity(_)) => {
                self.failed = true;
                self.write_at = Some(now + WRITE_EVERY);
                WriteNews::Failed(WRITE_EVERY)
            }
        }
    }

    /// When something is to be written.
    pub(crate) fn next_wake(&self) -> Option<Instant> {
        if self.busy.is_some() {
            return None;
        }
        self.write_at.into_iter().chain([self.clock_at]).min()
    }
}

impl Write {
    /// Writes it.
    pub(crate) async fn to(
        self,
        store: Arc<dyn Store>,
        present: Arc<Identity>,
        clock: Clock,
        files: FileWorker,
    ) -> Result<(), FileWorkError> {
        let write = move || match self {
            Self::Identity(issued) => {
                save(&*store, issued.as_deref(), &present).map_err(|error| error.to_string())
            }
            Self::Clock => store.keep_time(&clock, present.not_after()).map_err(|error| error.to_string()),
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
    fn saving() -> (Saving, Instant) {
        let start = Instant::now();
        let mut saving = Saving::new(start);
        assert!(saving.next(start).is_none(), "a clock that was just read is not believed yet");
        let now = start + CLOCK_FIRST;
        assert!(matches!(saving.next(now), Some(Write::Clock)));
        assert_eq!(saving.ended(true, now), WriteNews::Nothing);
        (saving, now)
    }

    #[test]
    fn what_cannot_be_written_is_tried_again_with_its_certificate() {
        let (mut saving, now) = saving();
        saving.changed(Some(certificate()), now);
        assert!(matches!(saving.next(now), Some(Write::Identity(Some(_)))));
        assert_eq!(saving.ended(false, now), WriteNews::Failed(WRITE_EVERY));
        assert!(saving.next(now).is_none());
        // A trust list comes meanwhile: the certificate goes with it.
        let later = now + Duration::from_secs(1);
        saving.changed(None, later);
        assert!(matches!(saving.next(later), Some(Write::Identity(Some(_)))));
        assert_eq!(saving.ended(true, later), WriteNews::Mended);
        assert_eq!(saving.next_wake(), Some(now + CLOCK_EVERY));
    }

    #[test]
    fn a_disk_that_hangs_has_one_thread_wait_and_what_came_since_is_written_after() {
        let (mut saving, now) = saving();
        saving.changed(Some(certificate()), now);
        assert!(saving.next(now).is_some());
        saving.changed(Some(certificate()), now);
        let later = now + 2 * CLOCK_EVERY;
        assert!(saving.next(later).is_none() && saving.next_wake().is_none());
        assert_eq!(saving.ended(true, later), WriteNews::Nothing);
        assert!(matches!(saving.next(later), Some(Write::Identity(Some(_)))), "the second certificate");
        saving.ended(true, later);
        assert!(matches!(saving.next(later), Some(Write::Clock)));
        saving.ended(false, later);
        assert!(saving.next(later).is_none());
    }

    #[test]
    fn a_trust_list_alone_is_written_without_a_certificate() {
        let (mut saving, now) = saving();
        saving.changed(None, now);
        assert!(matches!(saving.next(now), Some(Write::Identity(None))));
    }
}
