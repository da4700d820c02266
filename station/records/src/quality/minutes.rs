//! The parts of each minute of the last hour, by verdict. Pure.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use crate::quality::{COUNTED, Verdict};

/// Minutes that are kept, the present one included.
pub(crate) const MINUTES: u64 = 60;

const MINUTE: Duration = Duration::from_secs(60);

/// The minutes that had parts, by their number since the monitor's first use, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Minutes(VecDeque<(u64, [u32; COUNTED.len()])>);

/// The number of the minute that `now` lies in.
pub(crate) fn number(start: Instant, now: Instant) -> u64 {
    (now - start).as_secs() / MINUTE.as_secs()
}

impl Minutes {
    pub(crate) fn add(&mut self, verdict: Verdict, minute: u64) {
        // A thread may bring an earlier time than the one before it.
        if self.0.back().is_none_or(|(last, _)| *last < minute) {
            self.0.retain(|(old, _)| minute - old < MINUTES);
            self.0.push_back((minute, Default::default()));
        }
        if let Some((_, counts)) = self.0.back_mut() {
            counts[verdict as usize] = counts[verdict as usize].saturating_add(1);
        }
    }

    /// The counts of one verdict, with that of the minute `present` last.
    pub(crate) fn row(&self, verdict: Verdict, present: u64) -> Vec<u32> {
        let mut row = vec![0; MINUTES as usize];
        for (minute, counts) in &self.0 {
            if let Some(at) = (MINUTES - 1).checked_sub(present.saturating_sub(*minute)) {
                row[at as usize] += counts[verdict as usize];
            }
        }
        row
    }
}
