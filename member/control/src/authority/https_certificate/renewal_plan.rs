//! Decides when to request an HTTPS certificate from the cluster's CA. Pure.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use lineside_certs::{Renewal, WebName};
use tokio::time::Instant;

/// Bounds of the exponential backoff after a failed attempt. A CA host that comes back is used soon, and a day of
/// retries costs it little.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A new certificate is kept for a quarter of its lifetime, up to this limit, even if it is already due. Otherwise a
/// gateway whose clock is days ahead would renew in a loop.
const COOLDOWN_MAX: Duration = Duration::from_secs(3600);

/// The cooldown for a certificate that is not yet valid, because the CA's clock was ahead. HTTPS clients reject such a
/// certificate until it is replaced.
const EARLY_COOLDOWN: Duration = Duration::from_secs(600);

/// Time after startup to find a CA host, during which failures cause no warning.
const START_GRACE: Duration = Duration::from_secs(10);

/// The current certificate, and the state of the attempts to renew it.
#[derive(Debug)]
pub(super) struct RenewalPlan {
    current: Option<CurrentCertificate>,
    /// The names in the current or last request.
    requested: BTreeSet<WebName>,
    not_before: Instant,
    backoff: Duration,
    started: Instant,
    /// Whether the current series of failures has been logged.
    warned: bool,
}

#[derive(Debug)]
struct CurrentCertificate {
    /// The requested names, which may be more than the CA granted.
    names: BTreeSet<WebName>,
    valid_from: SystemTime,
    due: SystemTime,
    /// The earliest time to renew because of age.
    cooldown_until: Instant,
    /// The earliest time to renew because the certificate is not yet valid.
    early_cooldown_until: Instant,
    /// Whether the certificate chains to the CA that currently signs.
    is_issuer_current: bool,
}

impl RenewalPlan {
    /// Starts from the stored certificate, if any.
    pub(super) fn new(stored: Option<(BTreeSet<WebName>, Renewal)>, jitter: f64, at: Instant) -> Self {
        let current = stored.map(|(names, life)| CurrentCertificate {
            names,
            valid_from: life.not_before,
            due: life.due_at(jitter),
            cooldown_until: at,
            early_cooldown_until: at,
            is_issuer_current: true,
        });
        Self {
            current,
            requested: BTreeSet::new(),
            not_before: at,
            backoff: BACKOFF_MIN,
            started: at,
            warned: false,
        }
    }

    /// Whether to request a certificate for `names` now: there is none, half its lifetime has passed, or the names or
    /// the CA have changed.
    pub(super) fn is_due(&self, names: &BTreeSet<WebName>, now: SystemTime, at: Instant) -> bool {
        let is_young = |current: &CurrentCertificate| now < current.due || at < current.cooldown_until;
        let has_begun =
            |current: &CurrentCertificate| current.valid_from <= now || at < current.early_cooldown_until;
        let is_good = |current: &CurrentCertificate| {
            is_young(current) && has_begun(current) && current.is_issuer_current && current.names == *names
        };
        self.not_before <= at && !names.is_empty() && !self.current.as_ref().is_some_and(is_good)
    }

    /// Records whether the certificate's issuer is still current under a new trust list.
    pub(super) fn set_issuer_current(&mut self, is_issuer_current: bool) {
        if let Some(current) = &mut self.current {
            current.is_issuer_current = is_issuer_current;
        }
    }

    pub(super) fn set_requested(&mut self, names: BTreeSet<WebName>) {
        self.requested = names;
    }

    /// Records an issued certificate. Returns the requested names that it lacks.
    pub(super) fn issued(
        &mut self,
        names: &[WebName],
        life: Renewal,
        jitter: f64,
        at: Instant,
    ) -> Vec<WebName> {
        let missing = self.requested.iter().filter(|name| !names.contains(name)).cloned().collect();
        self.current = Some(CurrentCertificate {
            names: std::mem::take(&mut self.requested),
            valid_from: life.not_before,
            due: life.due_at(jitter),
            cooldown_until: at + COOLDOWN_MAX.min(life.validity() / 4),
            early_cooldown_until: at + EARLY_COOLDOWN,
            is_issuer_current: true,
        });
        self.backoff = BACKOFF_MIN;
        self.warned = false;
        missing
    }

    /// Schedules a retry after a failure, or when no CA host is available. Returns whether to log a warning.
    pub(super) fn failed(&mut self, at: Instant) -> bool {
        self.not_before = at + self.backoff;
        self.backoff = BACKOFF_MAX.min(2 * self.backoff);
        let in_grace = at < self.started + START_GRACE;
        !in_grace && !std::mem::replace(&mut self.warned, true)
    }

    pub(super) const fn has_certificate(&self) -> bool {
        self.current.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn names(texts: &[&str]) -> BTreeSet<WebName> {
        texts.iter().map(|text| text.parse().expect("a name")).collect()
    }

    fn day(n: u32) -> SystemTime {
        SystemTime::UNIX_EPOCH + n * DAY
    }

    /// A validity period of two weeks.
    fn life() -> Renewal {
        Renewal { not_before: day(100), not_after: day(114) }
    }

    #[test]
    fn one_is_asked_for_at_the_start_and_again_before_half_of_its_life_is_over() {
        let at = Instant::now();
        let wanted = names(&["press.local", "10.0.0.7"]);
        let mut plan = RenewalPlan::new(None, 1.0, at);
        assert!(plan.is_due(&wanted, day(100), at) && !plan.has_certificate());
        plan.set_requested(wanted.clone());
        let given: Vec<_> = wanted.iter().cloned().collect();
        assert_eq!(plan.issued(&given, life(), 1.0, at), []);
        assert!(!plan.is_due(&wanted, day(106), at) && plan.is_due(&wanted, day(107), at + COOLDOWN_MAX));
    }

    #[test]
    fn a_door_whose_clock_is_days_ahead_does_not_ask_for_one_after_the_other() {
        let at = Instant::now();
        let wanted = names(&["press.local"]);
        let mut plan = RenewalPlan::new(None, 1.0, at);
        plan.set_requested(wanted.clone());
        plan.issued(&wanted.iter().cloned().collect::<Vec<_>>(), life(), 1.0, at);
        assert!(
            !plan.is_due(&wanted, day(110), at + COOLDOWN_MAX / 2)
                && plan.is_due(&wanted, day(110), at + COOLDOWN_MAX)
        );
        assert!(plan.is_due(&names(&["weld.local"]), day(110), at), "another name is another reason");
    }

    #[test]
    fn one_that_has_not_begun_is_replaced_soon_and_not_without_pause() {
        let at = Instant::now();
        let wanted = names(&["press.local"]);
        let mut plan = RenewalPlan::new(None, 1.0, at);
        plan.set_requested(wanted.clone());
        plan.issued(&wanted.iter().cloned().collect::<Vec<_>>(), life(), 1.0, at);
        assert!(
            !plan.is_due(&wanted, day(70), at + EARLY_COOLDOWN / 2),
            "the authority's clock may still be ahead"
        );
        assert!(plan.is_due(&wanted, day(70), at + EARLY_COOLDOWN));
    }

    #[test]
    fn what_was_kept_is_good_after_a_restart() {
        let at = Instant::now();
        let wanted = names(&["press.local"]);
        let plan = RenewalPlan::new(Some((wanted.clone(), life())), 0.0, at);
        assert!(plan.has_certificate() && !plan.is_due(&wanted, day(104), at));
    }

    #[test]
    fn another_address_or_another_authority_is_a_reason_for_another_one() {
        let at = Instant::now();
        let wanted = names(&["10.0.0.7"]);
        let mut plan = RenewalPlan::new(Some((wanted.clone(), life())), 0.0, at);
        assert!(plan.is_due(&names(&["10.0.0.8"]), day(101), at));
        plan.set_issuer_current(false);
        assert!(plan.is_due(&wanted, day(101), at));
    }

    #[test]
    fn names_that_were_left_out_are_told_and_not_asked_for_without_end() {
        let at = Instant::now();
        let wanted = names(&["press.local", "10.0.0.7"]);
        let mut plan = RenewalPlan::new(None, 0.0, at);
        plan.set_requested(wanted.clone());
        let given: Vec<_> = names(&["10.0.0.7"]).into_iter().collect();
        let missing = plan.issued(&given, life(), 0.0, at);
        assert_eq!(missing, names(&["press.local"]).into_iter().collect::<Vec<_>>());
        assert!(!plan.is_due(&wanted, day(101), at));
    }

    #[test]
    fn a_try_that_failed_is_repeated_later_and_later_and_told_once() {
        let start = Instant::now();
        let wanted = names(&["press.local"]);
        let mut plan = RenewalPlan::new(None, 0.0, start);
        let mut at = start;
        let mut warned = 0;
        for _ in 0..10 {
            warned += u32::from(plan.failed(at));
            assert!(!plan.is_due(&wanted, day(101), at));
            while !plan.is_due(&wanted, day(101), at) {
                at += BACKOFF_MIN;
            }
        }
        assert_eq!(warned, 1);
        let waited = at - start;
        assert!(4 * BACKOFF_MAX < waited && waited < 8 * BACKOFF_MAX, "{waited:?}");
    }
}
