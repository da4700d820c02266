//! Schedules certificate renewal and expiry alarms. Does no I/O.
//!
//! [`Renewal`] defines the intervals; [`Schedule`] holds the state for one certificate.

use std::time::{Duration, SystemTime};

use lineside_certs::{Alarm, Renewal};
use rand::{RngExt, rngs::StdRng};

/// Maximum delay of an overdue renewal after a CA host becomes available.
const CA_RETURN_JITTER_MAX: Duration = Duration::from_secs(60);

/// Minimum interval between renewals. Prevents a busy loop if the CA issues certificates that are already due.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The renewal schedule of one certificate.
#[derive(Debug)]
pub(crate) struct Schedule {
    policy: Renewal,
    due: SystemTime,
    /// The newest CA generation that `due` accounts for.
    issuing: u32,
    last_alarm: Alarm,
}

impl Schedule {
    /// Creates the schedule for a certificate from CA `generation`. `issuing` is the generation that signs new ones.
    pub(crate) fn new(
        policy: Renewal,
        generation: u32,
        issuing: u32,
        now: SystemTime,
        rng: &mut StdRng,
    ) -> Self {
        let due = policy.due_at(rng.random());
        let mut schedule = Self { policy, due, issuing: generation, last_alarm: Alarm::None };
        schedule.clamp_to_clock(now);
        schedule.set_issuing_generation(issuing, now, rng);
        schedule
    }

    /// Brings the renewal forward if the CA was rotated, once per generation.
    pub(crate) fn set_issuing_generation(&mut self, issuing: u32, now: SystemTime, rng: &mut StdRng) {
        if self.issuing < issuing {
            self.issuing = issuing;
            self.due = self.due.min(now + self.policy.rotation_after(rng.random()));
        }
    }

    /// Defers the renewal of a certificate that was just installed to at least [`RENEWAL_INTERVAL_MIN`] from now.
    pub(crate) fn with_min_interval(mut self, now: SystemTime) -> Self {
        self.due = self.due.max(now + RENEWAL_INTERVAL_MIN);
        self
    }

    /// Limits the wait to half of the certificate's lifetime, which always leaves time to renew.
    ///
    /// The due time can be later than that if the CA's clock was ahead, or if the local clock was set back.
    pub(crate) fn clamp_to_clock(&mut self, now: SystemTime) {
        self.due = self.due.min(now + self.policy.validity() / 2);
    }

    pub(crate) fn is_due(&self, now: SystemTime) -> bool {
        self.due <= now
    }

    /// Returns the time of the next attempt.
    pub(crate) const fn due(&self) -> SystemTime {
        self.due
    }

    /// Schedules a retry.
    pub(crate) fn on_failure(&mut self, now: SystemTime, rng: &mut StdRng) {
        self.due = now + self.policy.retry_after(rng.random());
    }

    /// Brings the retry, which may be an hour away, forward because a CA host has appeared. Adds jitter, since the
    /// whole cluster may be waiting.
    pub(crate) fn on_ca_available(&mut self, now: SystemTime, rng: &mut StdRng) {
        let window = self.policy.retry_after(0.0).min(CA_RETURN_JITTER_MAX);
        self.due = self.due.min(now + window.mul_f64(rng.random()));
    }

    /// Returns the expiry alarm if it is more severe than any returned before.
    pub(crate) fn alarm(&mut self, now: SystemTime) -> Option<Alarm> {
        let alarm = self.policy.alarm(now);
        let has_escalated = self.last_alarm < alarm;
        self.last_alarm = self.last_alarm.max(alarm);
        has_escalated.then_some(alarm)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn day(n: f64) -> SystemTime {
        SystemTime::UNIX_EPOCH + DAY * 20_000 + DAY.mul_f64(n)
    }

    /// Two weeks, of the first generation.
    fn schedule(rng: &mut StdRng) -> Schedule {
        let policy = Renewal { not_before: day(0.0), not_after: day(14.0) };
        Schedule::new(policy, 1, 1, day(0.0), rng)
    }

    fn rng() -> StdRng {
        StdRng::seed_from_u64(3)
    }

    #[test]
    fn a_cluster_that_was_made_in_one_afternoon_does_not_renew_in_one_minute() {
        let mut rng = rng();
        let dues: Vec<_> = (0..50).map(|_| schedule(&mut rng).due()).collect();
        assert!(dues.iter().all(|due| (day(5.5)..day(7.1)).contains(due)), "{dues:?}");
        assert!(DAY < dues.iter().max().unwrap().duration_since(*dues.iter().min().unwrap()).unwrap());
    }

    #[test]
    fn a_failed_renewal_waits_for_its_next_try() {
        let mut rng = rng();
        let now = day(7.1);
        let mut schedule = schedule(&mut rng);
        assert!(schedule.is_due(now));
        schedule.on_failure(now, &mut rng);
        assert!(!schedule.is_due(now) && schedule.is_due(now + DAY / 12));
    }

    #[test]
    fn those_who_waited_for_the_authority_renew_within_a_minute_of_its_return() {
        let mut rng = rng();
        let now = day(7.1);
        let mut schedule = schedule(&mut rng);
        schedule.on_failure(now, &mut rng);
        schedule.on_ca_available(now, &mut rng);
        assert!(schedule.is_due(now + CA_RETURN_JITTER_MAX));
    }

    #[test]
    fn a_rotation_brings_renewal_forward_once() {
        let mut rng = rng();
        let mut schedule = schedule(&mut rng);
        schedule.set_issuing_generation(2, day(1.0), &mut rng);
        let due = schedule.due();
        assert!((day(1.0)..day(1.1)).contains(&due), "{due:?}");
        schedule.set_issuing_generation(2, day(1.01), &mut rng);
        assert_eq!(schedule.due(), due);
        let late = Schedule::new(schedule.policy, 1, 2, day(2.0), &mut rng);
        assert!(late.due() < day(2.1), "it learns of the rotation at its start");
        let renewed = Schedule::new(schedule.policy, 2, 2, day(1.0), &mut rng);
        assert!(day(5.0) < renewed.due());
    }

    #[test]
    fn a_certificate_from_a_clock_that_was_ahead_is_replaced_within_half_of_its_life() {
        let mut rng = rng();
        let policy = Renewal { not_before: day(30.0), not_after: day(44.0) };
        // Taken by a member whose clock is right, and by the authority itself, whose clock is set right then.
        let mut right = Schedule::new(policy, 1, 1, day(0.0), &mut rng);
        let mut ahead = Schedule::new(policy, 1, 1, day(30.0), &mut rng);
        assert!(day(35.0) < ahead.due());
        for schedule in [&mut right, &mut ahead] {
            schedule.clamp_to_clock(day(0.0));
            schedule.clamp_to_clock(day(1.0));
            assert_eq!(schedule.due(), day(7.0), "looking again does not put it off");
        }
    }

    #[test]
    fn in_sixty_days_no_member_renews_more_than_twelve_times_wherever_the_clock_was_at_first() {
        for ahead in [0.0, 0.1, 7.0, 30.0] {
            for seed in lineside_testing::seeds(200) {
                let mut rng = StdRng::seed_from_u64(seed);
                // As the authority signs: a day back, for two weeks.
                let issued = |at: f64| Renewal { not_before: day(at) - DAY, not_after: day(at + 14.0) };
                let mut hour = 0;
                let mut renewals = 1;
                let mut schedule = Schedule::new(issued(ahead), 1, 1, day(ahead), &mut rng);
                while hour < 60 * 24 {
                    let now = day(f64::from(hour) / 24.0);
                    schedule.clamp_to_clock(now);
                    if schedule.is_due(now) {
                        let next = Schedule::new(issued(f64::from(hour) / 24.0), 1, 1, now, &mut rng);
                        schedule = next.with_min_interval(now);
                        renewals += 1;
                    }
                    hour += 1;
                }
                assert!(
                    (8..=12).contains(&renewals),
                    "{renewals} with a clock {ahead} days ahead, seed {seed}"
                );
            }
        }
    }

    #[test]
    fn people_are_told_of_each_step_towards_the_end_once() {
        let mut schedule = schedule(&mut rng());
        let alarms: Vec<_> = (0..60).filter_map(|n| schedule.alarm(day(f64::from(n) / 4.0))).collect();
        assert_eq!(alarms, [Alarm::Warn, Alarm::Error, Alarm::Expired]);
    }
}
