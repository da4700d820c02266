//! The identity of a running process, which can change while connections are open.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{Clock, Identity};

/// A handle to the current identity, cheap to clone. Meshes that were created with it follow every change.
#[derive(Clone)]
pub struct Credentials(Arc<Inner>);

struct Inner {
    identity: ArcSwap<Identity>,
    clock: Clock,
    changed: watch::Sender<u64>,
    /// Serialises changes, so that no concurrent update is lost.
    changing: Mutex<()>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("identity", &self.identity()).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Creates a handle to `identity`, and passes the start of its validity to [`Clock::learn`].
    #[must_use]
    pub fn new(identity: Arc<Identity>, clock: Clock) -> Self {
        clock.learn(identity.not_before());
        let changed = watch::Sender::new(0);
        let identity = ArcSwap::new(identity);
        let changing = Mutex::new(());
        Self(Arc::new(Inner { identity, clock, changed, changing }))
    }

    /// The current identity.
    #[must_use]
    pub fn identity(&self) -> Arc<Identity> {
        self.0.identity.load_full()
    }

    /// The clock for certificate validation.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        &self.0.clock
    }

    /// Applies a renewed certificate or a newer trust list. New connections use it at once, and connections to peers
    /// that are no longer trusted are closed.
    ///
    /// # Panics
    /// The new identity belongs to another member.
    pub fn replace(&self, identity: Arc<Identity>) {
        self.change(|_| Some(identity));
    }

    /// Atomically replaces the identity with the result of `make`, unless that is `None`.
    ///
    /// Unlike with [`Credentials::replace`], a concurrent renewal and trust list update are both preserved. `make` runs
    /// under a lock, and must not change these credentials itself.
    ///
    /// # Panics
    /// The new identity belongs to another member.
    pub fn change(&self, make: impl FnOnce(&Identity) -> Option<Arc<Identity>>) {
        let _guard = self.0.changing.lock();
        let current = self.identity();
        let Some(identity) = make(&current) else { return };
        assert_eq!(
            (current.cluster(), current.node()),
            (identity.cluster(), identity.node()),
            "the same member"
        );
        self.0.clock.learn(identity.not_before());
        self.0.identity.store(identity);
        self.0.changed.send_modify(|count| *count += 1);
    }

    /// Subscribes to identity changes. The value counts them.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changed.subscribe()
    }
}

impl From<Arc<Identity>> for Credentials {
    fn from(identity: Arc<Identity>) -> Self {
        Self::new(identity, Clock::system())
    }
}

impl From<Identity> for Credentials {
    fn from(identity: Identity) -> Self {
        Arc::new(identity).into()
    }
}
