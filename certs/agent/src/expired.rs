//! A certificate that opens no connection any more: a new one is had on the joiners' connection, for a proof of its
//! key.
//!
//! That is so after company holidays, when its time was over before anybody could renew it; and when a member with the
//! authority's key refuses it, because its clock is ahead. Whoever was revoked learns it in the same way: all others
//! refuse it before it could ask them for the list.
//!
//! Nobody can be asked who has the key. But whoever refused this process, or was refused here for the same reason,
//! lives at an address of this cluster; those are asked.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::{StreamExt as _, future::BoxFuture, stream};
use lineside_certs::{CertificateRequest, Identity, Issued, Refusal};
use lineside_mesh::{DialError, Refuser, RenewExpiredError};
use lineside_wire::SignedTrust;
use rand::{RngExt, rngs::StdRng, seq::SliceRandom as _};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

/// Addresses that are remembered, and asked in one go: as many as a cluster has members.
const ADDRESSES_MAX: usize = 256;

/// Addresses that are asked at one time. Most do not have the key, and say so at once.
const AT_ONCE_MAX: usize = 8;

/// Longest time for all addresses together.
const ASK_WITHIN: Duration = Duration::from_secs(30);

/// Between two tries: it doubles from the first to the longest. A plant that is switched on waits for its machine with
/// the key, which may be the last to start; and that one lets each address ask five times a minute.
const AGAIN_FIRST: Duration = Duration::from_secs(2);
const AGAIN_MAX: Duration = Duration::from_secs(60);

/// After an answer that settles the matter, and whoever refuses goes on doing so.
const SETTLED_FOR: Duration = Duration::from_secs(3600);

/// Where certificates were refused, with this process on either side. Cheap to clone: whoever dials notes it, the agent
/// looks.
#[derive(Clone, Debug, Default)]
pub struct Refusals(Arc<RefusalLog>);

#[derive(Debug, Default)]
struct RefusalLog {
    /// By the address that was dialled: whether it was the other side that refused. The lock is held for a look-up.
    addresses: Mutex<BTreeMap<SocketAddr, bool>>,
    /// Whether an address came that was not there when this was last asked.
    has_news: AtomicBool,
    rings: Notify,
}

impl Refusals {
    /// Notes why a dial failed, if it says something about this process's certificate or one of its cluster.
    pub fn note(&self, error: &DialError) {
        let DialError::Refused { address, by, refusal: Refusal::Expired | Refusal::Revoked } = error else {
            return;
        };
        let mut addresses = self.0.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        let is_known = addresses.contains_key(address);
        if is_known || addresses.len() < ADDRESSES_MAX {
            *addresses.entry(*address).or_default() |= *by == Refuser::Peer;
            self.0.has_news.fetch_or(!is_known, Ordering::Relaxed);
            self.0.rings.notify_one();
        }
    }

    /// Whether there is an address that was not there when this was last asked: the machine with the key may just have
    /// been switched on.
    pub(crate) fn has_news(&self) -> bool {
        self.0.has_news.swap(false, Ordering::Relaxed)
    }

    /// Waits for the next one.
    pub(crate) async fn noted(&self) {
        self.0.rings.notified().await;
    }

    /// Whom to ask for a new certificate. One that is good is asked for where it was refused alone: only a member with
    /// the key can mend that, and by refusing has it said that it should.
    pub(crate) fn to_ask(&self, is_over: bool) -> Vec<SocketAddr> {
        let addresses = self.0.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        addresses.iter().filter(|(_, by_peer)| is_over || **by_peer).map(|(address, _)| *address).collect()
    }

    /// Forgets them: there is another certificate.
    pub(crate) fn forget(&self) {
        self.0.addresses.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Forgets those that were asked. Others came meanwhile, one of which may have the key, and is not dialled again for
    /// a while.
    pub(crate) fn forget_asked(&self, asked: &[SocketAddr]) {
        let mut addresses = self.0.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        addresses.retain(|address, _| !asked.contains(address));
    }
}

/// When to ask again. Pure.
#[derive(Debug)]
pub(crate) struct Retry {
    next: Instant,
    pause: Duration,
}

impl Retry {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { next: now, pause: AGAIN_FIRST }
    }

    pub(crate) const fn next(&self) -> Instant {
        self.next
    }

    /// It failed, and whoever was asked takes nothing before `at_least` is over. Machines that were switched on
    /// together do not come back together.
    pub(crate) fn failed(&mut self, at_least: Duration, now: Instant, rng: &mut StdRng) {
        self.next = now + self.pause.max(at_least).mul_f64(rng.random_range(1.0..1.5));
        self.pause = AGAIN_MAX.min(2 * self.pause);
    }

    /// There is somebody whom nobody has asked yet.
    pub(crate) fn has_news(&mut self, now: Instant) {
        self.next = self.next.min(now + AGAIN_FIRST);
    }

    /// There was an answer. After a certificate for one that was over the next may be needed soon, because clocks are
    /// set when machines start; dials that began before it are refused for the old one, and are no reason.
    pub(crate) fn answered(&mut self, was_over: bool, now: Instant) {
        *self = Self::new(now + if was_over { AGAIN_MAX } else { SETTLED_FOR });
    }
}

/// What the authority says to a proof of the old key.
pub enum ExpiredAnswer {
    /// A new certificate.
    Renewed {
        /// With its key.
        issued: Issued,
        /// What the authority's clock says.
        now: SystemTime,
    },
    /// None: this member was revoked, by this list.
    Revoked(SignedTrust),
}

/// Why there is no new certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotRenewed {
    /// What each address said that has the authority's key, or might have.
    pub reason: String,
    /// Whoever was asked takes nothing before this time is over.
    pub retry_after: Duration,
    /// Whether a member with the key said no: more tries will hardly help.
    pub is_refused: bool,
}

/// Asks the members at these addresses, a few at a time, for a new certificate in the place of `present`, which is over
/// or refused by others. Nothing is stored.
///
/// # Errors
/// None of them gave one.
pub fn renew_expired<'a>(
    present: &'a Identity,
    addresses: &'a [SocketAddr],
) -> BoxFuture<'a, Result<ExpiredAnswer, NotRenewed>> {
    Box::pin(async move {
        let mut reasons = Vec::new();
        let mut retry_after = Duration::ZERO;
        let mut is_refused = false;
        let asking = async {
            let request = CertificateRequest::new();
            let answers = stream::iter(addresses.iter().take(ADDRESSES_MAX).copied()).map(|address| {
                let answer = lineside_mesh::renew_expired(address, present, &request);
                async move { (address, answer.await) }
            });
            let mut answers = answers.buffer_unordered(AT_ONCE_MAX);
            while let Some((address, answer)) = answers.next().await {
                let answer = match answer {
                    Ok(answer) => answer,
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
                if answer.certificates.is_empty() {
                    return Some(ExpiredAnswer::Revoked(answer.trust));
                }
                match request.renew(present, &answer) {
                    Ok(issued) => {
                        let now = UNIX_EPOCH + Duration::from_secs(answer.now);
                        return Some(ExpiredAnswer::Renewed { issued, now });
                    }
                    Err(error) => reasons.push(format!("{address}: {error}")),
                }
            }
            None
        };
        if let Ok(Some(answer)) = timeout(ASK_WITHIN, asking).await {
            return Ok(answer);
        }
        if reasons.is_empty() {
            reasons.push("no CA host was reached".to_owned());
        }
        Err(NotRenewed { reason: reasons.join("; "), retry_after, is_refused })
    })
}

/// The same addresses in any order: members that come back together do not all ask the same one first.
pub(crate) fn shuffled(mut addresses: Vec<SocketAddr>, rng: &mut StdRng) -> Vec<SocketAddr> {
    addresses.shuffle(rng);
    addresses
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
        refusals.note(&DialError::Timeout { address: at(5), within: AGAIN_FIRST });
        assert!(refusals.has_news() && !refusals.has_news());
        refusals.note(&refused(2, Refuser::Peer, Refusal::Expired));
        assert!(!refusals.has_news(), "it was there before");
        assert_eq!(refusals.to_ask(false), [at(2), at(3)]);
        assert_eq!(refusals.to_ask(true), [at(1), at(2), at(3)]);
        refusals.forget_asked(&[at(2)]);
        assert_eq!(refusals.to_ask(false), [at(3)], "nobody has asked it yet");
        refusals.forget();
        assert!(refusals.to_ask(true).is_empty());
    }

    #[test]
    fn addresses_without_end_are_not_remembered_without_end() {
        let refusals = Refusals::default();
        for port in 1..=2_000 {
            let address = ([10, 0, 0, 1], port).into();
            refusals.note(&DialError::Refused { address, by: Refuser::Peer, refusal: Refusal::Expired });
        }
        assert_eq!(refusals.to_ask(true).len(), ADDRESSES_MAX);
    }

    #[test]
    fn a_machine_with_the_key_that_starts_last_is_asked_soon_and_not_without_pause() {
        let mut rng = StdRng::seed_from_u64(3);
        let start = Instant::now();
        let mut retry = Retry::new(start);
        let mut tries = Vec::new();
        while retry.next() < start + Duration::from_secs(600) {
            tries.push((retry.next() - start).as_secs());
            retry.failed(Duration::ZERO, retry.next(), &mut rng);
        }
        let within = |seconds| tries.iter().filter(|at| **at < seconds).count();
        assert!((4..=5).contains(&within(60)) && within(600) < 16, "{tries:?}");
        retry.failed(Duration::from_secs(300), start, &mut rng);
        assert!(start + Duration::from_secs(300) <= retry.next(), "whoever is busy says when");
        retry.has_news(start);
        assert_eq!(retry.next(), start + AGAIN_FIRST);
        retry.answered(false, start);
        assert_eq!(retry.next(), start + SETTLED_FOR);
    }
}
