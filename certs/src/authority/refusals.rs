//! Rate-limits the rejections in the audit log, without I/O.
//!
//! Any peer can cause any number of rejections. If each were logged, an unauthenticated peer could push all other
//! entries out of the log within minutes.

/// The maximum number of logged rejections per kind and [`WINDOW`]. Normal operation stays below it, and at this rate
/// the log covers two months.
const LOGGED_MAX: u32 = 60;

/// The window of the rate limit, in seconds.
const WINDOW: u64 = 3600;

/// The kind of rejected peer. Each has its own limit, so that guessing cannot hide an attempt with a real token.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// A peer without a valid proof.
    Unauthenticated,
    /// A peer that has the secret of a token.
    Joiner,
    /// An authenticated peer that requests a certificate.
    Member,
}

/// The rejection counts of the current window, per kind.
#[derive(Debug, Default)]
pub(super) struct Refusals([Count; 3]);

#[derive(Debug, Default)]
struct Count {
    window_start: u64,
    logged: u32,
    suppressed: u64,
}

impl Refusals {
    /// Counts a rejection. If it should be logged, returns how many were suppressed before it.
    pub(super) fn count(&mut self, kind: Kind, now: u64) -> Option<u64> {
        let Self(counts) = self;
        let count = &mut counts[kind as usize];
        if !(count.window_start..count.window_start.saturating_add(WINDOW)).contains(&now) {
            (count.window_start, count.logged) = (now, 0);
        }
        if count.logged >= LOGGED_MAX {
            count.suppressed += 1;
            return None;
        }
        count.logged += 1;
        Some(std::mem::take(&mut count.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_kind_is_told_in_part_and_hides_no_other() {
        let mut refusals = Refusals::default();
        let now = 1_795_514_820;
        let logged: Vec<_> =
            (0..1000).filter_map(|n| refusals.count(Kind::Unauthenticated, now + n)).collect();
        assert_eq!(logged, [0; LOGGED_MAX as usize]);
        assert_eq!(refusals.count(Kind::Joiner, now), Some(0));
        assert_eq!(refusals.count(Kind::Member, now), Some(0));
        assert_eq!(refusals.count(Kind::Unauthenticated, now + WINDOW - 1), None);
        assert_eq!(
            refusals.count(Kind::Unauthenticated, now + WINDOW),
            Some(941),
            "the next hour says how many"
        );
        assert_eq!(refusals.count(Kind::Unauthenticated, now + WINDOW), Some(0));
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_silence_the_diary() {
        let mut refusals = Refusals::default();
        for _ in 0..=LOGGED_MAX {
            refusals.count(Kind::Unauthenticated, 10 * WINDOW);
        }
        assert_eq!(refusals.count(Kind::Unauthenticated, WINDOW), Some(1));
    }
}
