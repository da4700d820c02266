//! Recovery from a certificate that peers no longer accept.
//!
//! The certificate may have expired while the machine was off, or appear expired to a CA host whose clock is ahead.
//! Mutual TLS then fails, so the process connects as a joining machine does, and proves possession of its old key. A
//! revoked member learns of its revocation in the same way, since it can no longer fetch the trust list.
//!
//! Without a connection there is no member list to find the CA hosts in. The candidates are instead the addresses at
//! which a handshake failed on an expired or revoked certificate, since those belong to this cluster.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::{StreamExt as _, future::BoxFuture, stream};
use lineside_certs::{CertificateRequest, Identity, Issued, Refusal};
use lineside_mesh::{DialError, Refuser, RenewExpiredError};
use lineside_wire::{SignedTrust, backoff};
use parking_lot::Mutex;
use rand::{RngExt, rngs::StdRng};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

/// Maximum number of addresses that are recorded, or tried in one round: the size of the largest cluster.
const ADDRESSES_MAX: usize = 256;

/// Maximum number of concurrent requests. Most members are not CA hosts, and decline at once.
const IN_FLIGHT_MAX: usize = 8;

/// Timeout for one round over all addresses.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// Initial backoff between rounds. It is short because the CA host may simply be the last machine to boot.
const BACKOFF_MIN: Duration = Duration::from_secs(2);

/// Maximum backoff between rounds. A CA host allows only five requests per minute from each address.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Delay after a definitive response, since the peers that reject the certificate are likely to keep doing so.
const COOLDOWN: Duration = Duration::from_secs(3600);

/// The addresses at which either side rejected the other's certificate.
///
/// The code that dials records them, and the agent reads them. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Refusals(Arc<RefusalLog>);

#[derive(Debug, Default)]
struct RefusalLog {
    /// Maps each dialled address to whether the peer was the rejecting side. Locked only briefly.
    addresses: Mutex<BTreeMap<SocketAddr, bool>>,
    has_new_address: AtomicBool,
    changed: Notify,
}

impl Refusals {
    /// Records a dial that failed on an expired or revoked certificate. Ignores other errors.
    pub fn note(&self, error: &DialError) {
        let DialError::Refused { address, by, refusal: Refusal::Expired | Refusal::Revoked } = error else {
            return;
        };
        let mut addresses = self.0.addresses.lock();
        let is_known = addresses.contains_key(address);
        if is_known || addresses.len() < ADDRESSES_MAX {
            *addresses.entry(*address).or_default() |= *by == Refuser::Peer;
            self.0.has_new_address.fetch_or(!is_known, Ordering::Relaxed);
            self.0.changed.notify_one();
        }
    }

    /// Returns whether an address was added since the last call. It may belong to a CA host that has just started.
    pub(crate) fn take_new_address_flag(&self) -> bool {
        self.0.has_new_address.swap(false, Ordering::Relaxed)
    }

    /// Waits until a rejection is recorded.
    pub(crate) async fn changed(&self) {
        self.0.changed.notified().await;
    }

    /// Returns the addresses to request a new certificate from.
    ///
    /// While the certificate is valid by the local clock, these are only the peers that rejected it: renewal helps only
    /// if a CA host itself rejects it.
    pub(crate) fn candidates(&self, is_expired: bool) -> Vec<SocketAddr> {
        let addresses = self.0.addresses.lock();
        addresses.iter().filter(|(_, by_peer)| is_expired || **by_peer).map(|(address, _)| *address).collect()
    }

    /// Removes all addresses.
    pub(crate) fn clear(&self) {
        self.0.addresses.lock().clear();
    }

    /// Removes only the addresses in `tried`. One that was added meanwhile may belong to a CA host, and will not be
    /// dialled again soon.
    pub(crate) fn remove(&self, tried: &[SocketAddr]) {
        self.0.addresses.lock().retain(|address, _| !tried.contains(address));
    }
}

/// The backoff between recovery attempts.
#[derive(Debug)]
pub(crate) struct Backoff {
    due: Instant,
    delays: backoff::Backoff,
}

impl Backoff {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { due: now, delays: backoff::Backoff::new(BACKOFF_MIN, BACKOFF_MAX) }
    }

    pub(crate) const fn due(&self) -> Instant {
        self.due
    }

    /// Backs off for at least `retry_after`, with jitter so that machines that booted together do not retry together.
    pub(crate) fn on_failure(&mut self, retry_after: Duration, now: Instant, rng: &mut StdRng) {
        self.due = now + self.delays.after_failure().max(retry_after).mul_f64(rng.random_range(1.0..1.5));
    }

    /// Shortens the wait, because there is an untried address.
    pub(crate) fn on_new_address(&mut self, now: Instant) {
        self.due = self.due.min(now + BACKOFF_MIN);
    }

    /// Resets the backoff after the CA has responded.
    pub(crate) fn on_response(&mut self, was_expired: bool, now: Instant) {
        // Clocks are often set shortly after boot, so the new certificate may expire soon too. Still wait, because
        // dials that began with the old certificate are yet to be rejected.
        *self = Self::new(now + if was_expired { BACKOFF_MAX } else { COOLDOWN });
    }
}

/// The CA's response to [`renew_expired`].
pub enum ExpiredAnswer {
    /// The CA issued a new certificate.
    Renewed {
        /// The certificate and its key.
        issued: Issued,
        /// The time on the CA host.
        now: SystemTime,
    },
    /// This member was revoked, according to the given trust list, which is not verified yet.
    Revoked(SignedTrust),
}

/// The error of [`renew_expired`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotRenewed {
    /// The failure at each address, except those that are known not to be CA hosts.
    pub reason: String,
    /// The longest retry delay that a CA host requested.
    pub retry_after: Duration,
    /// Whether a CA host rejected the request, so that a retry is unlikely to help.
    pub is_refused: bool,
}

/// Requests a replacement for an expired or rejected certificate from `addresses`, a few at a time. Stores nothing.
///
/// # Errors
/// No address returned a certificate or a revocation in time.
pub fn renew_expired<'a>(
    current: &'a Identity,
    addresses: &'a [SocketAddr],
) -> BoxFuture<'a, Result<ExpiredAnswer, NotRenewed>> {
    Box::pin(async move {
        let mut reasons = Vec::new();
        let mut retry_after = Duration::ZERO;
        let mut is_refused = false;
        let round = async {
            let request = CertificateRequest::new();
            let responses = stream::iter(addresses.iter().take(ADDRESSES_MAX).copied()).map(|address| {
                let response = lineside_mesh::renew_expired(address, current, &request);
                async move { (address, response.await) }
            });
            let mut responses = responses.buffer_unordered(IN_FLIGHT_MAX);
            while let Some((address, response)) = responses.next().await {
                let response = match response {
                    Ok(response) => response,
                    Err(RenewExpiredError::NotAHolder { .. }) => continue,
                    Err(error) => {
                        if let RenewExpiredError::Busy { retry_after: after, .. } = error {
                            retry_after = retry_after.max(after);
                        }
                        is_refused |= matches!(error, RenewExpiredError::Refused { .. });
                        reasons.push(error.to_string());
                        continue;
                    }
                };
                if response.certificates.is_empty() {
                    return Some(ExpiredAnswer::Revoked(response.trust));
                }
                match request.renew(current, &response) {
                    Ok(issued) => {
                        let now = UNIX_EPOCH + Duration::from_secs(response.now);
                        return Some(ExpiredAnswer::Renewed { issued, now });
                    }
                    Err(error) => reasons.push(format!("{address}: {error}")),
                }
            }
            None
        };
        if let Ok(Some(response)) = timeout(ROUND_TIMEOUT, round).await {
            return Ok(response);
        }
        if reasons.is_empty() {
            reasons.push("no CA host was reached".to_owned());
        }
        Err(NotRenewed { reason: reasons.join("; "), retry_after, is_refused })
    })
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    fn refused(last: u8, by: Refuser, refusal: Refusal) -> DialError {
        DialError::Refused { address: at(last), by, refusal }
    }

    fn at(last: u8) -> SocketAddr {
        ([10, 0, 0, last], 7443).into()
    }

    #[test]
    fn those_are_asked_who_refused_us_and_once_our_time_is_over_those_too_whom_we_refused() {
        let refusals = Refusals::default();
        refusals.note(&refused(1, Refuser::Us, Refusal::Expired));
        refusals.note(&refused(2, Refuser::Peer, Refusal::Expired));
        refusals.note(&refused(3, Refuser::Peer, Refusal::Revoked));
        refusals.note(&refused(4, Refuser::Peer, Refusal::UnknownAuthority));
        refusals.note(&DialError::Timeout { address: at(5), within: BACKOFF_MIN });
        assert!(refusals.take_new_address_flag() && !refusals.take_new_address_flag());
        refusals.note(&refused(2, Refuser::Peer, Refusal::Expired));
        assert!(!refusals.take_new_address_flag(), "it was there before");
        assert_eq!(refusals.candidates(false), [at(2), at(3)]);
        assert_eq!(refusals.candidates(true), [at(1), at(2), at(3)]);
        refusals.remove(&[at(2)]);
        assert_eq!(refusals.candidates(false), [at(3)], "nobody has asked it yet");
        refusals.clear();
        assert!(refusals.candidates(true).is_empty());
    }

    #[test]
    fn addresses_without_end_are_not_remembered_without_end() {
        let refusals = Refusals::default();
        for port in 1..=2_000 {
            let address = ([10, 0, 0, 1], port).into();
            refusals.note(&DialError::Refused { address, by: Refuser::Peer, refusal: Refusal::Expired });
        }
        assert_eq!(refusals.candidates(true).len(), ADDRESSES_MAX);
    }

    #[test]
    fn a_machine_with_the_key_that_starts_last_is_asked_soon_and_not_without_pause() {
        let mut rng = StdRng::seed_from_u64(3);
        let start = Instant::now();
        let mut backoff = Backoff::new(start);
        let mut tries = Vec::new();
        while backoff.due() < start + Duration::from_secs(600) {
            tries.push((backoff.due() - start).as_secs());
            backoff.on_failure(Duration::ZERO, backoff.due(), &mut rng);
        }
        let within = |seconds| tries.iter().filter(|at| **at < seconds).count();
        assert!((4..=5).contains(&within(60)) && within(600) < 16, "{tries:?}");
        backoff.on_failure(Duration::from_secs(300), start, &mut rng);
        assert!(start + Duration::from_secs(300) <= backoff.due(), "whoever is busy says when");
        backoff.on_new_address(start);
        assert_eq!(backoff.due(), start + BACKOFF_MIN);
        backoff.on_response(false, start);
        assert_eq!(backoff.due(), start + COOLDOWN);
    }
}
