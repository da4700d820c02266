//! Tests that a stop aborts only its own run, and that no deadline is missed.

use std::sync::atomic::{AtomicBool, AtomicUsize};

use lineside_testing::{PATIENCE, eventually, eventually_blocking};

use super::*;

/// An injected clock for the tests of a whole node, whose threads do not follow tokio's paused one.
impl Canceller {
    /// Does what the thread would do at `now`.
    pub(crate) async fn poll_at(&self, now: Instant) {
        let locked = Next::At(now + POLL_INTERVAL_MIN);
        let poll = async || self.shared.versions.load().iter().all(|version| version.poll(now) != locked);
        eventually("a sweep of every queue", poll).await;
    }

    /// When the thread's timer fires, if it is set.
    pub(crate) fn next_wake(&self) -> Option<Instant> {
        let wake = self.shared.next_wake.load(Ordering::Relaxed);
        (wake != NEVER).then(|| self.shared.began + Duration::from_nanos(wake))
    }

    /// Whether any session has a run that can be stopped.
    pub(crate) fn has_run(&self) -> bool {
        let versions = self.shared.versions.load();
        let slots = versions.iter().flat_map(|version| &version.slots);
        slots.filter_map(Weak::upgrade).any(|slot| !slot.lock().running.is_empty())
    }
}

/// Records whether and how often the session was stopped.
#[derive(Default)]
struct TestStopper {
    on: AtomicBool,
    stops: AtomicUsize,
}

impl Stopper for TestStopper {
    fn stop(&self) {
        self.on.store(true, Ordering::SeqCst);
        self.stops.fetch_add(1, Ordering::SeqCst);
    }

    fn reset(&self) {
        self.on.store(false, Ordering::SeqCst);
    }
}

fn slot() -> (Arc<TestStopper>, Slot) {
    let stopper = Arc::new(TestStopper::default());
    (Arc::clone(&stopper), Slot::new(Arc::clone(&stopper) as _))
}

fn one(deadline: Instant) -> RunningCall {
    RunningCall { cancelled: Cancelled::default(), deadline }
}

fn running(deadline: Instant) -> [RunningCall; 1] {
    [one(deadline)]
}

#[test]
fn a_run_is_stopped_once_and_its_session_can_be_used_again() {
    let (stopper, slot) = slot();
    let (now, later) = (Instant::now(), Instant::now() + PATIENCE);
    assert_eq!(slot.poll(now), None, "an idle session is left alone");

    slot.begin(running(later));
    assert_eq!(slot.poll(now), Some(later));
    assert!(!slot.end());

    let wanted = one(later);
    slot.begin([wanted.clone()]);
    wanted.cancelled.set();
    assert_eq!([slot.poll(now), slot.poll(now)], [None; 2]);
    assert_eq!((stopper.on.load(Ordering::SeqCst), stopper.stops.load(Ordering::SeqCst)), (true, 1));
    assert!(slot.end());
    assert!(!stopper.on.load(Ordering::SeqCst));
    assert_eq!(slot.poll(now), None, "what has ended is not stopped");

    slot.begin(running(now));
    assert_eq!(slot.poll(now), None, "at its deadline, a run is too late");
    slot.renew(Arc::new(TestStopper::default()));
    assert!(!slot.end(), "the session was replaced");
    assert_eq!(stopper.stops.load(Ordering::SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn a_session_is_busy_while_its_run_lasts_also_if_that_is_stopped() {
    let ((_, slot), second) = (slot(), Duration::from_secs(1));
    slot.begin(running(Instant::now()));
    tokio::time::advance(second).await;
    assert_eq!(slot.busy(), second);
    slot.poll(Instant::now());
    assert!(slot.end());
    tokio::time::advance(second).await;
    assert_eq!(slot.busy(), second);
}

#[test]
fn a_joined_run_is_stopped_when_the_last_of_its_callers_is_gone() {
    let (stopper, slot) = slot();
    let now = Instant::now();
    let [soon, later] = [1, 2].map(|times| now + times * PATIENCE);
    let all = [one(soon), one(later), one(later)];
    slot.begin(all.clone());
    assert_eq!(slot.poll(now), Some(later));
    all[1].cancelled.set();
    assert_eq!(slot.poll(soon), Some(later), "one of two is late, and one waits");
    all[2].cancelled.set();
    assert_eq!(slot.poll(now), Some(soon), "the last that waits decides");
    assert_eq!(slot.poll(soon), None);
    assert!(slot.end());
    slot.begin(running(later));
    assert_eq!(slot.poll(soon), Some(later), "of those before, none is left");
    assert!(!slot.end());
    assert_eq!(stopper.stops.load(Ordering::SeqCst), 1);
}

#[test]
fn a_stop_never_hits_the_next_run() {
    let (stopper, slot) = slot();
    let slot = Arc::new(slot);
    let ends = Arc::new(AtomicBool::new(false));
    let poller = {
        let slot = Arc::clone(&slot);
        let ends = Arc::clone(&ends);
        thread::spawn(move || {
            while !ends.load(Ordering::Acquire) {
                slot.poll(Instant::now());
            }
        })
    };
    let (now, later) = (Instant::now(), Instant::now() + Duration::from_secs(3600));
    let mut stopped = 0;
    for round in 0..20_000 {
        // Every other run has a distant deadline, and must never see the stop flag set.
        let wanted = round % 2 == 0;
        slot.begin(running(if wanted { later } else { now }));
        if wanted {
            assert!(!stopper.on.load(Ordering::SeqCst));
        }
        let was_stopped = slot.end();
        assert!(!(wanted && was_stopped));
        stopped += usize::from(was_stopped);
        assert!(!stopper.on.load(Ordering::SeqCst));
    }
    ends.store(true, Ordering::Release);
    poller.join().unwrap();
    assert_eq!(stopper.stops.load(Ordering::SeqCst), stopped);
}

/// A canceller that monitors a version with one session.
struct Fixture {
    canceller: Arc<Canceller>,
    scheduler: Arc<Scheduler>,
    slot: Arc<Slot>,
    stopper: Arc<TestStopper>,
}

impl Fixture {
    fn new() -> (Self, crate::thread_guard::ThreadsEnded) {
        let (alive, ended) = crate::thread_guard::ThreadsEnded::pair();
        let canceller = Canceller::start(alive).unwrap();
        let (_, scheduler) = Scheduler::new(crate::batcher::BatchRules::default(), 1);
        let scheduler = Arc::new(scheduler);
        let (stopper, slot) = slot();
        let slot = Arc::new(slot);
        canceller.add(WatchedVersion {
            node: NodeId::from_bytes([1; 16]),
            name: "press".parse().unwrap(),
            counters: Arc::default(),
            queue: Arc::new(ModelQueue::new(1, 1, crate::batcher::BatchRules::default())),
            scheduler: Arc::downgrade(&scheduler),
            slots: vec![Arc::downgrade(&slot)],
            sequences: None,
        });
        (Self { canceller, scheduler, slot, stopper }, ended)
    }

    /// Spins, so that the next run begins while the thread is still in the poll that stopped this one.
    fn until_stopped(&self) {
        let late = Instant::now() + PATIENCE;
        while !self.stopper.on.load(Ordering::SeqCst) {
            assert!(Instant::now() < late, "a deadline was slept through");
            thread::yield_now();
        }
        assert!(self.slot.end());
    }
}

#[test]
fn no_deadline_is_slept_through_however_runs_and_looks_meet() {
    let (fixture, ended) = Fixture::new();
    for round in 0..2_000 {
        // Deadlines arrive both while the thread polls and while it sleeps until a much later one.
        let far = Instant::now() + Duration::from_secs(3600);
        fixture.canceller.wake_by(far);
        (0..round % 64).for_each(|_| std::hint::spin_loop());
        let deadline = Instant::now() + Duration::from_micros(round % 7 * 50);
        fixture.slot.begin(running(deadline));
        fixture.canceller.wake_by(deadline);
        fixture.until_stopped();
    }
    drop(fixture);
    assert!(ended.within(PATIENCE), "the thread ends with those who can tell it");
}

#[test]
fn a_version_that_is_gone_is_forgotten() {
    let (fixture, _ended) = Fixture::new();
    let Fixture { canceller, scheduler, slot, .. } = fixture;
    drop((scheduler, slot));
    canceller.wake();
    eventually_blocking("no watched version", || canceller.shared.versions.load().is_empty());
}
