//! Gives a node's cores to the inspection of a part: other work pauses between two of its runs, parts or steps, and a
//! generation's step is preempted.
//!
//! Nice values cannot do this, since a session serves both kinds of work and its thread cannot take one back.

use std::{
    cell::Cell,
    fmt,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use crate::backend::{RunError, Stopper};

/// Longest pause of other work. Below the 250 ms after which a gateway may take a model for stuck.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// How long other work goes on after such a pause, so that a line without gaps leaves it about a tenth of the time.
const RESUME_FOR: Duration = Duration::from_millis(20);

/// How often one run is preempted. It then runs to its end, or one that is longer than the line's gaps would never finish.
const PREEMPTIONS_MAX: usize = 2;

/// The least time after a part for which the next one is expected. Short steps cost throughput, so they end with the line.
const EXPECTED_FOR_MIN: Duration = Duration::from_secs(5);

/// The longest gap between two parts of a line that runs. After a longer one it starts anew.
const CYCLE_MAX: Duration = Duration::from_secs(60);

thread_local! {
    /// Until when this thread goes on beside inspections, after its last pause of the full length.
    static RESUMED_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Counts the cores that inspections have reserved. Without one, other work pays a single atomic load.
pub struct LineGate {
    /// Changes only under the lock of `state`. It may exceed the node's cores.
    reserved: AtomicUsize,
    began: Instant,
    /// When the last reservation ended, in microseconds after `began`; 0 before the first.
    ended_us: AtomicU64,
    /// For how many microseconds after that the next part is expected.
    expected_for_us: AtomicU64,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// Gaps so far.
    gaps: u64,
    paused: usize,
    pause_max: Duration,
    /// The runs that the next inspection stops: at most one for each language model.
    preemptible: Vec<Arc<dyn Stopper>>,
}

/// Keeps cores from other work until it is dropped.
#[must_use]
pub struct LinePermit<'a> {
    gate: &'a LineGate,
    cores: usize,
}

impl Default for LineGate {
    fn default() -> Self {
        let began = Instant::now();
        Self {
            reserved: AtomicUsize::new(0),
            began,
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
    /// Reserves cores for an inspection that runs. One that is queued must not: it may wait for paused work.
    pub fn reserve(&self, cores: usize) -> LinePermit<'_> {
        let mut state = self.lock();
        // Under the lock, so that no stop comes after its reset.
        state.preemptible.drain(..).for_each(|stopper| stopper.stop());
        if self.reserved.fetch_add(cores, Ordering::AcqRel) == 0 {
            let gap = self.ended().map(|ended| ended.elapsed());
            let expected_for = next_expected_for(self.expected_for(), gap);
            self.expected_for_us.store(expected_for.as_micros() as u64, Ordering::Release);
        }
        LinePermit { gate: self, cores }
    }

    #[inline]
    pub fn reserved(&self) -> usize {
        self.reserved.load(Ordering::Acquire)
    }

    /// Pauses other work while cores are reserved, unless `may_resume`, which gets their number. Returns the pause.
    ///
    /// `may_resume` runs under the gate's lock. Whoever changes its result calls [`Self::wake`].
    pub fn give_way(&self, mut may_resume: impl FnMut(usize) -> bool) -> Duration {
        if self.reserved() == 0 || RESUMED_UNTIL.get().is_some_and(|until| Instant::now() < until) {
            return Duration::ZERO;
        }
        let (begun, mut state) = (Instant::now(), self.lock());
        // A gap ends the pause, also one that is over before this thread wakes.
        let gaps = state.gaps;
        state.paused += 1;
        while self.reserved() > 0 && state.gaps == gaps && !may_resume(self.reserved()) {
            // Counted from the pause, not from the reservation: a part that this thread's last step has held up would
            // otherwise be the first to meet its next one.
            let left = state.pause_max.saturating_sub(begun.elapsed());
            let (next, wait) = self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner);
            state = next;
            if wait.timed_out() {
                RESUMED_UNTIL.set(Some(Instant::now() + RESUME_FOR));
                break;
            }
        }
        state.paused -= 1;
        begun.elapsed()
    }

    /// Does a run that is safe to repeat. An inspection that begins meanwhile stops it, and it restarts after a pause.
    ///
    /// That resets the stopper. So if others stop it too, `run` must first check whether they have.
    ///
    /// # Errors
    /// Those of `run`.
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

    /// Has paused work look again whether it may resume.
    pub fn wake(&self) {
        if self.lock().paused > 0 {
            self.changed.notify_all();
        }
    }

    /// Whether cores were reserved at any time since then.
    #[inline]
    pub fn was_reserved_since(&self, then: Instant) -> bool {
        self.reserved() > 0 || self.ended().is_some_and(|ended| then <= ended)
    }

    /// Whether the line runs, so that other work should take short steps.
    pub fn expects_part(&self) -> bool {
        self.reserved() > 0 || self.ended().is_some_and(|ended| ended.elapsed() < self.expected_for())
    }

    /// For tests: the threads that are paused.
    #[doc(hidden)]
    pub fn paused(&self) -> usize {
        self.lock().paused
    }

    /// For tests, whose order must not depend on time.
    #[doc(hidden)]
    pub fn set_pause_max(&self, pause_max: Duration) {
        self.lock().pause_max = pause_max;
    }

    #[inline]
    fn ended(&self) -> Option<Instant> {
        let ended_us = self.ended_us.load(Ordering::Acquire);
        (ended_us != 0).then(|| self.began + Duration::from_micros(ended_us))
    }

    fn expected_for(&self) -> Duration {
        Duration::from_micros(self.expected_for_us.load(Ordering::Acquire))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for LinePermit<'_> {
    fn drop(&mut self) {
        let gate = self.gate;
        let mut state = gate.lock();
        gate.ended_us.store(gate.began.elapsed().as_micros() as u64 + 1, Ordering::Release);
        if gate.reserved.fetch_sub(self.cores, Ordering::AcqRel) == self.cores {
            state.gaps += 1;
        }
        drop(state);
        gate.changed.notify_all();
    }
}

/// For how long the next part is expected, after a `gap` since the last one: for two of the line's cycles.
fn next_expected_for(before: Duration, gap: Option<Duration>) -> Duration {
    let cycle = gap.filter(|gap| *gap <= CYCLE_MAX);
    // A long gap fades slowly, since two stations of one line make a short and a long one in turn.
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

    /// Whether the run succeeds, after how many attempts, and whether its stopper is usable after a later part.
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
    fn a_run_that_always_meets_a_part_finishes_at_its_third_attempt() {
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
    async fn a_line_without_gaps_leaves_other_work_a_turn_after_each_pause() {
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
