//! Ends a connection when its peer is no longer trusted, or when the earlier of its two certificates expires.
//!
//! ```text
//!  established ─────────── retired ─────────────── expiry ──────────────── closed
//!              takes calls         new calls redial       grace period for
//!                                                         calls in flight
//! ```

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use lineside_certs::{Credentials, PeerIdentity, Refusal};
use rustls::pki_types::CertificateDer;
use tokio::{sync::watch, time::sleep};

/// A connection is retired for the last twentieth of its lifetime, but for no longer than this.
const RETIRE_MARGIN_MAX: Duration = Duration::from_secs(60);

/// Maximum sleep between checks, because the wall clock can be stepped.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// What the driver must do with its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrustAction {
    /// Stop using the connection for new calls.
    Retire,
    /// Close the connection now.
    Close(Refusal),
}

/// When to retire and when to close a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Deadlines {
    retire: SystemTime,
    close: SystemTime,
}

impl Deadlines {
    /// Computes the deadlines of a new connection whose earlier certificate expires at `not_after`.
    fn new(not_after: SystemTime, now: SystemTime, grace: Duration) -> Self {
        match not_after.duration_since(now) {
            Ok(left) => {
                Self { retire: not_after - (left / 20).min(RETIRE_MARGIN_MAX), close: not_after + grace }
            }
            // Either the clocks differ, or the peer is about to reject the certificate. Give the peer time to decide.
            Err(_) => Self { retire: now + grace, close: now + grace },
        }
    }
}

/// Watches the trust list and certificate expiry for one connection.
pub(crate) struct TrustWatch {
    credentials: Credentials,
    changes: watch::Receiver<u64>,
    peer: Arc<PeerIdentity>,
    chain: Vec<CertificateDer<'static>>,
    deadlines: Deadlines,
    retired: bool,
}

impl TrustWatch {
    /// Starts watching a new connection. `chain` is the peer's certificate chain, `own_not_after` the expiry of the
    /// local certificate, and `grace` how long the connection stays open after expiry.
    pub(crate) fn new(
        credentials: &Credentials,
        peer: &Arc<PeerIdentity>,
        chain: Vec<CertificateDer<'static>>,
        own_not_after: SystemTime,
        grace: Duration,
    ) -> Self {
        let changes = credentials.changes();
        let deadlines = Deadlines::new(own_not_after.min(peer.not_after), credentials.clock().now(), grace);
        let credentials = credentials.clone();
        let peer = Arc::clone(peer);
        Self { credentials, changes, peer, chain, deadlines, retired: false }
    }

    /// Waits until the connection must be retired or closed. Cancel-safe.
    pub(crate) async fn next_action(&mut self) -> TrustAction {
        loop {
            let decision = self.credentials.identity().trust().judge_shown(&self.peer, &self.chain);
            if let Some(refusal) = decision.refusal() {
                return TrustAction::Close(refusal);
            }
            let now = self.credentials.clock().now();
            let until = |at: SystemTime| at.duration_since(now).unwrap_or_default();
            let wait = match (self.retired, until(self.deadlines.retire), until(self.deadlines.close)) {
                (_, _, Duration::ZERO) => return TrustAction::Close(Refusal::Expired),
                (false, Duration::ZERO, _) => {
                    self.retired = true;
                    return TrustAction::Retire;
                }
                (false, retire, _) => retire,
                (true, _, close) => close,
            };
            tokio::select! {
                // Cannot fail, because `self.credentials` holds the sender.
                _ = self.changes.changed() => {}
                () = sleep(wait.min(SLEEP_MAX)) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_connection_is_retired_shortly_before_a_certificate_ends_and_closed_after() {
        let now = SystemTime::UNIX_EPOCH + s(1_795_514_820);
        let retires = |left| Deadlines::new(now + left, now, s(30)).retire.duration_since(now).unwrap();
        let fortnight = s(14 * 24 * 3600);
        assert_eq!(retires(fortnight), fortnight - s(60));
        assert_eq!(retires(s(1200)), s(1140));
        assert_eq!(retires(s(20)), s(19));
        assert_eq!(retires(s(0)), s(0));
        assert_eq!(Deadlines::new(now + s(20), now, s(30)).close, now + s(50));
    }

    #[test]
    fn a_certificate_that_ended_before_leaves_the_peer_time_to_say_so() {
        let now = SystemTime::UNIX_EPOCH + s(1_795_514_820);
        let deadlines = Deadlines::new(now - s(10), now, s(30));
        assert_eq!((deadlines.retire, deadlines.close), (now + s(30), now + s(30)));
    }
}
