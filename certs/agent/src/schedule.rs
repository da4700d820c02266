//! When the certificate is renewed next, and when people are told that it was not. Pure.
//!
//! How much of a certificate's life goes by until then is [`Renewal`]'s to say; here is what happened so far.

use std::time::{Duration, SystemTime};

use lineside_certs::{Alarm, Renewal};
use rand::{RngExt, rngs::StdRng};

/// When the authority's key is there again, those that waited for it renew within this.
const FOUND_WITHIN_MAX: Duration = Duration::from_secs(60);

/// Shortest time between one certificate and the next: an authority that gives certificates without time in them is not
/// asked without pause.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// When to renew one certificate.
#[derive(Debug)]
pub(crate) struct Schedule {
    life: Renewal,
    due: SystemTime,
    /// The generation for which `due` was moved forward already.
    issuing: u32,
    told: Alarm,
}

impl Schedule {
    /// For a certificate that the authority of `generation` signed, while that of `issuing` signs new ones.
    pub(crate) fn new(
        life: Renewal,
        generation: u32,
        issuing: u32,
        now: SystemTime,
        rng: &mut StdRng,
    ) -> Self {
        let due = life.due_at(rng.random());
        let mut schedule = Self { life, due, issuing: generation, told: Alarm::None };
        schedule.look(now);
        schedule.issues(issuing, now, rng);
        schedule
    }

    /// The authority of this generation signs now: a certificate of one before it is renewed soon.
    pub(crate) fn issues(&mut self, issuing: u32, now: SystemTime, rng: &mut StdRng) {
        if self.issuing < issuing {
            self.issuing = issuing;
            self.due = self.due.min(now + self.life.rotation_after(rng.random()));
        }
    }

    /// The same, of a certificate that has just taken the place of another.
    pub(crate) fn after_another(mut self, now: SystemTime) -> Self {
        self.due = self.due.max(now + PAUSE_MIN);
        self
    }

    /// Looks at the clock, which may have been set since. A certificate that begins in the future was signed by a clock
    /// that was ahead, or this one was: half of its life from now is always time enough to renew it.
    pub(crate) fn look(&mut self, now: SystemTime) {
        self.due = self.due.min(now + self.life.validity() / 2);
    }

    /// Whether to try now.
    pub(crate) fn is_due(&self, now: SystemTime) -> bool {
        self.due <= now
    }

    /// When to try next.
    pub(crate) const fn due(&self) -> SystemTime {
        self.due
    }

    /// A try failed.
    pub(crate) fn failed(&mut self, now: SystemTime, rng: &mut StdRng) {
        self.due = now + self.life.retry_after(rng.random());
    }

    /// Somebody with the authority's key is there, after a try that found nobody: it is not left to wait for an hour.
    /// Not at once either, because the whole cluster has waited.
    pub(crate) fn found(&mut self, now: SystemTime, rng: &mut StdRng) {
        let within = self.life.retry_after(0.0).min(FOUND_WITHIN_MAX);
        self.due = self.due.min(now + within.mul_f64(rng.random()));
    }

    /// How near the end is, when it is nearer than was told before.
    pub(crate) fn alarm(&mut self, now: SystemTime) -> Option<Alarm> {
        let alarm = self.life.alarm(now);
        let nearer = self.told < alarm;
        self.told = self.told.max(alarm);
        nearer.then_some(alarm)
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
        let life = Renewal { not_before: day(0.0), not_after: day(14.0) };
        Schedule::new(life, 1, 1, day(0.0), rng)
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
        schedule.failed(now, &mut rng);
        assert!(!schedule.is_due(now) && schedule.is_due(now + DAY / 12));
    }

    #[test]
    fn those_who_waited_for_the_authority_renew_within_a_minute_of_its_return() {
        let mut rng = rng();
        let now = day(7.1);
        let mut schedule = schedule(&mut rng);
        schedule.failed(now, &mut rng);
        schedule.found(now, &mut rng);
        assert!(schedule.is_due(now + FOUND_WITHIN_MAX));
    }

    #[test]
    fn a_rotation_brings_renewal_forward_once() {
        let mut rng = rng();
        let mut schedule = schedule(&mut rng);
        schedule.issues(2, day(1.0), &mut rng);
        let due = schedule.due();
        assert!((day(1.0)..day(1.1)).contains(&due), "{due:?}");
        schedule.issues(2, day(1.01), &mut rng);
        assert_eq!(schedule.due(), due);
        let late = Schedule::new(schedule.life, 1, 2, day(2.0), &mut rng);
        assert!(late.due() < day(2.1), "it learns of the rotation at its start");
        let renewed = Schedule::new(schedule.life, 2, 2, day(1.0), &mut rng);
        assert!(day(5.0) < renewed.due());
    }

    #[test]
    fn a_certificate_from_a_clock_that_was_ahead_is_replaced_within_half_of_its_life() {
        let mut rng = rng();
        let life = Renewal { not_before: day(30.0), not_after: day(44.0) };
        // Taken by a member whose clock is right, and by the authority itself, whose clock is set right then.
        let mut right = Schedule::new(life, 1, 1, day(0.0), &mut rng);
        let mut ahead = Schedule::new(life, 1, 1, day(30.0), &mut rng);
        assert!(day(35.0) < ahead.due());
        for schedule in [&mut right, &mut ahead] {
            schedule.look(day(0.0));
            schedule.look(day(1.0));
            assert_eq!(schedule.due(), day(7.0), "looking again does not put it off");
        }
    }

    #[test]
    fn in_sixty_days_no_member_renews_more_than_twelve_times_wherever_the_clock_was_at_first() {
        for ahead in [0.0, 0.1, 7.0, 30.0] {
            for seed in 0..200 {
                let mut rng = StdRng::seed_from_u64(seed);
                // As the authority signs: a day back, for two weeks.
                let issued = |at: f64| Renewal { not_before: day(at) - DAY, not_after: day(at + 14.0) };
                let mut hour = 0;
                let mut renewals = 1;
                let mut schedule = Schedule::new(issued(ahead), 1, 1, day(ahead), &mut rng);
                while hour < 60 * 24 {
                    let now = day(f64::from(hour) / 24.0);
                    schedule.look(now);
                    if schedule.is_due(now) {
                        let next = Schedule::new(issued(f64::from(hour) / 24.0), 1, 1, now, &mut rng);
                        schedule = next.after_another(now);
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
        let told: Vec<_> = (0..60).filter_map(|n| schedule.alarm(day(f64::from(n) / 4.0))).collect();
        assert_eq!(told, [Alarm::Warn, Alarm::Error, Alarm::Expired]);
    }
}
