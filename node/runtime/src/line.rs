//! Gives the inspection of a part priority on a node's cores. Other work pauses between two of its runs, chunks or
//! steps, and a generation's step is preempted.
//!
//! Nice values cannot do this, since a session serves both kinds of work and its thread cannot regain a higher
//! priority.

use std::{
    cell::Cell,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::time::Instant;

use crate::backend::{RunError, Stopper};

/// The longest pause of other work. It is below the 250 ms after which a gateway may consider a model stalled.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// How long other work runs after a pause of [`PAUSE_MAX`], so that it gets about a tenth of the time on a line without
/// gaps.
const RESUME_FOR: Duration = Duration::from_millis(20);

/// The maximum number of preemptions of one run. It then runs to completion, since a run that is longer than the line's
/// gaps would otherwise never finish.
const PREEMPTIONS_MAX: usize = 2;

/// The minimum time after a part during which the next one is expected. Short steps cost throughput, so they are used
/// only while the line runs.
const EXPECTED_FOR_MIN: Duration = Duration::from_secs(5);

/// The longest gap between two parts on a running line. After a longer one, the cycle estimate is reset.
const CYCLE_MAX: Duration = Duration::from_secs(60);

thread_local! {
    /// Until when this thread runs alongside inspections, after its last pause of the maximum length.
    static RESUMED_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Counts the cores that inspections have reserved. While there is no reservation, other work pays a single atomic
/// load.
pub struct LineGate {
    /// Changes only under the lock of `state`. It may exceed the node's cores.
    reserved: AtomicUsize,
    created_at: Instant,
    /// When the last reservation ended, in microseconds after `created_at`; 0 before the first.
    ended_us: AtomicU64,
    /// For how many microseconds after that the next part is expected.
    expected_for_us: AtomicU64,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// The number of times that the last reservation has been released.
    gaps: u64,
    paused: usize,
    pause_max: Duration,
    /// The runs that the next inspection stops: at most one for each language model.
    preemptible: Vec<Arc<dyn Stopper>>,
}

/// A reservation of cores, which is released on drop.
#[must_use]
pub struct LinePermit<'a> {
    gate: &'a LineGate,
    cores: usize,
}

impl Default for LineGate {
    fn default() -> Self {
        let created_at = Instant::now();
        Self {
            reserved: AtomicUsize::new(0),
            created_at,
            ended_us: AtomicU64::new(0),
            expected_for_us: AtomicU64::new(0),
            state: Mutex::new(State { gaps: 0, paused: 0, pause_max: PAUSE_MAX, preemptible: Vec::new() }),
            changed: Condvar::new(),
        }
    }
}

impl fmt::Debug for LineGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LineGate").field("reserved", &self.reserved()).finish_non_exhaustive()
    }
}

impl LineGate {
    /// Reserves cores for a running inspection. A queued one must not reserve, since it may be waiting for paused work.
    pub fn reserve(&self, cores: usize) -> LinePermit<'_> {
        let mut state = self.lock();
        // Stop under the lock, so that a stop cannot arrive after its reset.
        state.preemptible.drain(..).for_each(|stopper| stopper.stop());
        if self.reserved.fetch_add(cores, Ordering::AcqRel) == 0 {
            let gap = self.last_release().map(|last_release| last_release.elapsed());
            let expected_for = next_expected_for(self.expected_for(), gap);
            self.expected_for_us.store(expected_for.as_micros() as u64, Ordering::Release);
        }
        LinePermit { gate: self, cores }
    }

    #[inline]
    pub fn reserved(&self) -> usize {
        self.reserved.load(Ordering::Acquire)
    }

    /// Pauses the calling thread while cores are reserved, unless `may_resume` returns `true` for their number. Returns
    /// the length of the pause.
    ///
    /// `may_resume` runs under the gate's lock. Code that changes its result must call [`Self::wake`].
    pub fn give_way(&self, mut may_resume: impl FnMut(usize) -> bool) -> Duration {
        if self.reserved() == 0 || RESUMED_UNTIL.get().is_some_and(|until| Instant::now() < until) {
            return Duration::ZERO;
        }
        let (paused_at, mut state) = (Instant::now(), self.lock());
        // A gap between inspections ends the pause, even if it is over before this thread wakes.
        let gaps = state.gaps;
        state.paused += 1;
        while self.reserved() > 0 && state.gaps == gaps && !may_resume(self.reserved()) {
            // The limit counts from the start of the pause, not of the reservation. Otherwise a part that this thread's
            // last step delayed would be the first to compete with its next step.
            let remaining = state.pause_max.saturating_sub(paused_at.elapsed());
            if self.changed.wait_for(&mut state, remaining).timed_out() {
                RESUMED_UNTIL.set(Some(Instant::now() + RESUME_FOR));
                break;
            }
        }
        state.paused -= 1;
        paused_at.elapsed()
    }

    /// Calls `run`, which must be safe to repeat. An inspection that begins meanwhile stops it, and it restarts after a
    /// pause.
    ///
    /// A restart resets the stopper. If other code uses the stopper too, `run` must first check whether that code has
    /// requested a stop.
    ///
    /// # Errors
    /// Same as `run`.
    pub fn run_preemptible<T>(
        &self,
        stopper: &Arc<dyn Stopper>,
        mut run: impl FnMut() -> Result<T, RunError>,
    ) -> Result<T, RunError> {
        for _ in 0..PREEMPTIONS_MAX {
            self.lock().preemptible.push(Arc::clone(stopper));
            let result = run();
            let is_preempted =
                self.lock().preemptible.extract_if(.., |other| Arc::ptr_eq(other, stopper)).count() == 0;
            if !is_preempted {
                return result;
            }
            stopper.reset();
            // The stop may have come after the last operator.
            if !matches!(result, Err(RunError::Stopped)) {
                return result;
            }
            self.give_way(|_| false);
        }
        run()
    }

    /// Wakes paused work, so that it checks again whether it may resume.
    pub fn wake(&self) {
        if self.lock().paused > 0 {
            self.changed.notify_all();
        }
    }

    /// Returns whether cores were reserved at any time since `then`.
    #[inline]
    pub fn was_reserved_since(&self, then: Instant) -> bool {
        self.reserved() > 0 || self.last_release().is_some_and(|last_release| then <= last_release)
    }

    /// Returns whether the line is running, in which case other work should take short steps.
    pub fn expects_part(&self) -> bool {
        self.reserved() > 0
            || self.last_release().is_some_and(|last_release| last_release.elapsed() < self.expected_for())
    }

    /// Returns the number of paused threads, for tests.
    #[doc(hidden)]
    pub fn paused(&self) -> usize {
        self.lock().paused
    }

    /// Sets the longest pause, for tests whose order of events must not depend on timing.
    #[doc(hidden)]
    pub fn set_pause_max(&self, pause_max: Duration) {
        self.lock().pause_max = pause_max;
    }

    #[inline]
    fn last_release(&self) -> Option<Instant> {
        let ended_us = self.ended_us.load(Ordering::Acquire);
        (ended_us != 0).then(|| self.created_at + Duration::from_micros(ended_us))
    }

    fn expected_for(&self) -> Duration {
        Duration::from_micros(self.expected_for_us.load(Ordering::Acquire))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Drop for LinePermit<'_> {
    fn drop(&mut self) {
        let gate = self.gate;
        let mut state = gate.lock();
        gate.ended_us.store(gate.created_at.elapsed().as_micros() as u64 + 1, Ordering::Release);
        if gate.reserved.fetch_sub(self.cores, Ordering::AcqRel) == self.cores {
            state.gaps += 1;
        }
        drop(state);
        gate.changed.notify_all();
    }
}

/// Returns how long the next part is expected, given the `gap` since the last one: two of the line's cycles.
fn next_expected_for(before: Duration, gap: Option<Duration>) -> Duration {
    let cycle = gap.filter(|gap| *gap <= CYCLE_MAX);
    // A long gap decays slowly, since two stations on one line produce alternating short and long gaps.
    cycle.map_or(Duration::ZERO, |cycle| (cycle * 2).max(before * 7 / 8)).max(EXPECTED_FOR_MIN)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;

    #[derive(Default)]
    struct StopFlag(AtomicBool);

    impl Stopper for StopFlag {
        fn stop(&self) {
            self.0.store(true, Ordering::Release);
        }

        fn reset(&self) {
            self.0.store(false, Ordering::Release);
        }
    }

    impl StopFlag {
        fn check(&self) -> Result<(), RunError> {
            if self.0.load(Ordering::Acquire) { Err(RunError::Stopped) } else { Ok(()) }
        }
    }

    /// Returns whether the run succeeds, the number of attempts, and whether its stopper is usable after a later part.
    fn preemptible(run: impl Fn(&LineGate, &StopFlag) -> Result<(), RunError>) -> (bool, usize, bool) {
        let (gate, flag, mut attempts) = (LineGate::default(), Arc::new(StopFlag::default()), 0);
        let result = gate.run_preemptible(&(Arc::clone(&flag) as _), || {
            attempts += 1;
            run(&gate, &flag)
        });
        drop(gate.reserve(1));
        (result.is_ok(), attempts, flag.check().is_ok())
    }

    #[test]
    fn a_run_that_is_always_preempted_finishes_at_its_third_attempt() {
        let outcome = preemptible(|gate, flag| {
            drop(gate.reserve(1));
            flag.check()
        });
        assert_eq!(outcome, (true, 3, true));
    }

    #[test]
    fn a_finished_run_is_not_repeated() {
        assert_eq!(preemptible(|_, flag| flag.check()), (true, 1, true));
        let stopped_too_late = preemptible(|gate, _| {
            drop(gate.reserve(1));
            Ok(())
        });
        assert_eq!(stopped_too_late, (true, 1, true));
    }

    #[test]
    fn a_run_that_its_owner_stops_stays_stopped() {
        let outcome = preemptible(|_, flag| {
            flag.stop();
            flag.check()
        });
        assert_eq!(outcome, (false, 1, false));
    }

    #[tokio::test(start_paused = true)]
    async fn other_work_runs_after_each_pause_on_a_line_without_gaps() {
        let gate = LineGate::default();
        gate.set_pause_max(Duration::from_millis(1));
        let _permit = gate.reserve(2);
        let pauses = || {
            let mut has_paused = false;
            gate.give_way(|_| {
                has_paused = true;
                false
            });
            has_paused
        };
        assert_eq!([pauses(), pauses()], [true, false]);
        tokio::time::advance(RESUME_FOR).await;
        assert_eq!([pauses(), pauses()], [true, false]);
    }

    #[test]
    fn the_next_part_is_expected_for_two_cycles() {
        let after = |before, gap: Option<u64>| {
            next_expected_for(Duration::from_secs(before), gap.map(Duration::from_secs)).as_secs()
        };
        assert_eq!([after(0, None), after(5, Some(1)), after(5, Some(20))], [5, 5, 40]);
        assert_eq!([after(40, Some(0)), after(40, Some(61))], [35, 5]);
    }

    #[test]
    fn a_pause_ends_though_the_inspection_does_not() {
        let (gate, before) = (LineGate::default(), Instant::now());
        assert!(!gate.expects_part() && gate.give_way(|_| false).is_zero());
        let permit = gate.reserve(2);
        gate.give_way(|_| false);
        assert!(PAUSE_MAX <= before.elapsed());
        drop(permit);
        assert!(gate.was_reserved_since(before) && gate.expected_for() == EXPECTED_FOR_MIN);
        assert!(!gate.was_reserved_since(Instant::now() + PAUSE_MAX));
    }
}
