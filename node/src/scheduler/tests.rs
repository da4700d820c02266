//! Tests of the scheduler, with threads as sessions.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc,
    },
    thread,
};

use lineside_testing::PATIENCE;

use super::*;

fn waiting(job: u32, sequence: Option<&str>) -> WaitingRequest<u32> {
    let arrived = Instant::now().into_std();
    let meta = RequestMeta {
        rows: 1,
        shape: Some([7].into()),
        priority: 0.into(),
        is_line: false,
        arrived,
        deadline: arrived + 10 * PATIENCE,
        sequence: sequence.map(SequenceId::named),
    };
    WaitingRequest { job, meta }
}

/// Threads that report each batch they take, and then block until the test releases them.
struct Sessions {
    scheduler: Arc<Scheduler<u32>>,
    took: mpsc::Receiver<(mpsc::SyncSender<()>, Vec<u32>)>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl Sessions {
    fn at(scheduler: Scheduler<u32>, count: usize) -> Self {
        let scheduler = Arc::new(scheduler);
        let (sender, took) = mpsc::sync_channel(64);
        let session = |_| {
            let scheduler = Arc::clone(&scheduler);
            let sender = sender.clone();
            thread::spawn(move || {
                let (go, on) = mpsc::sync_channel(1);
                while let Some(batch) = scheduler.next() {
                    let jobs = batch.into_iter().map(|waiting| waiting.job).collect();
                    sender.send((go.clone(), jobs)).unwrap();
                    on.recv().unwrap();
                }
            })
        };
        let threads = (0..count).map(session).collect();
        Self { scheduler, took, threads }
    }

    fn next(&self) -> (mpsc::SyncSender<()>, Vec<u32>) {
        self.took.recv_timeout(PATIENCE).expect("a session takes something")
    }

    fn end(self) {
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        assert!(self.took.try_recv().is_err());
    }
}

fn rules(max_size: u64, max_delay: Duration) -> BatchRules {
    BatchRules { max_size, max_delay, ..BatchRules::default() }
}

#[test]
fn a_parked_call_holds_no_session_and_is_next_once_it_is_ready() {
    static IS_READY: AtomicBool = AtomicBool::new(false);
    let (push, scheduler) = Scheduler::new(rules(1, Duration::ZERO), 64);
    scheduler.park(waiting(0, None), |_| IS_READY.load(Relaxed));
    (1..3).for_each(|job| push.try_send(waiting(job, None)).unwrap());
    let sessions = Sessions::at(scheduler, 1);
    for expected in [1, 0, 2] {
        let (go, jobs) = sessions.next();
        assert_eq!(jobs, [expected]);
        IS_READY.store(true, Relaxed);
        go.send(()).unwrap();
    }
    drop(push);
    sessions.end();
}

#[test]
fn an_idle_session_takes_a_lone_call_at_once_and_what_comes_meanwhile_together() {
    let (push, scheduler) = Scheduler::new(rules(8, Duration::ZERO), 64);
    let sessions = Sessions::at(scheduler, 1);
    push.try_send(waiting(0, None)).unwrap();
    let (go, first) = sessions.next();
    (1..4).for_each(|job| push.try_send(waiting(job, None)).unwrap());
    go.send(()).unwrap();
    let (go, second) = sessions.next();
    assert_eq!((first, second), (vec![0], vec![1, 2, 3]));
    drop(push);
    go.send(()).unwrap();
    sessions.end();
}

#[test]
fn with_a_delay_one_session_waits_for_others_and_a_full_run_does_not() {
    let (push, scheduler) = Scheduler::new(rules(3, 10 * PATIENCE), 64);
    let sessions = Sessions::at(scheduler, 2);
    (0..3).for_each(|job| push.try_send(waiting(job, None)).unwrap());
    let (go, full) = sessions.next();
    push.try_send(waiting(3, None)).unwrap();
    assert_eq!(full, [0, 1, 2]);
    // Closing the scheduler ends the batch delay.
    drop(push);
    let (also, rest) = sessions.next();
    assert_eq!(rest, [3]);
    [go, also].iter().for_each(|go| go.send(()).unwrap());
    sessions.end();
}

#[test]
fn a_delay_ends_by_itself() {
    let (push, scheduler) = Scheduler::new(rules(3, Duration::from_millis(5)), 64);
    let sessions = Sessions::at(scheduler, 2);
    let begun = Instant::now();
    push.try_send(waiting(0, None)).unwrap();
    let (go, alone) = sessions.next();
    assert_eq!(alone, [0]);
    assert!(Duration::from_millis(5) <= begun.elapsed());
    drop(push);
    go.send(()).unwrap();
    sessions.end();
}

#[test]
fn the_end_of_a_sequences_run_wakes_a_session_that_is_idle() {
    let (push, scheduler) = Scheduler::new(rules(8, Duration::ZERO), 64);
    let sessions = Sessions::at(scheduler, 2);
    (0..3).for_each(|job| push.try_send(waiting(job, Some("a"))).unwrap());
    let (go, first) = sessions.next();
    assert_eq!(first, [0]);
    sessions.scheduler.advance_sequence(&SequenceId::named("a"));
    let (also, second) = sessions.next();
    assert_eq!(second, [1]);
    go.send(()).unwrap();
    drop(push);
    // A closed scheduler still drains.
    sessions.scheduler.advance_sequence(&SequenceId::named("a"));
    let (go, third) = sessions.next();
    assert_eq!(third, [2]);
    [go, also].iter().for_each(|go| go.send(()).unwrap());
    sessions.scheduler.advance_sequence(&SequenceId::named("a"));
    sessions.end();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_session_that_waits_for_a_sequence_does_not_compute() {
    use crate::tests::idle::until_idle;

    let (push, scheduler) = Scheduler::new(rules(8, Duration::ZERO), 64);
    let scheduler = Arc::new(scheduler);
    (0..2).for_each(|job| push.try_send(waiting(job, Some("a"))).unwrap());
    assert_eq!(scheduler.next().unwrap()[0].job, 0);
    let own = Arc::clone(&scheduler);
    let next = move || own.next().unwrap()[0].job;
    let other = thread::Builder::new().name("line-waits".to_owned()).spawn(next).unwrap();
    until_idle("line-waits", 1).await;
    // A closed channel is always ready, so waiting on it would spin.
    drop(push);
    until_idle("line-waits", 1).await;
    scheduler.advance_sequence(&SequenceId::named("a"));
    assert_eq!(other.join().unwrap(), 1);
}

#[test]
fn what_nobody_wants_is_taken_out_wherever_it_is() {
    let (push, scheduler) = Scheduler::new(rules(2, Duration::ZERO), 64);
    (0..6).for_each(|job| push.try_send(waiting(job, None)).unwrap());
    let jobs =
        |batch: Vec<WaitingRequest<u32>>| batch.into_iter().map(|waiting| waiting.job).collect::<Vec<_>>();
    let swept = scheduler.remove_where(|job, _| job % 2 == 1);
    assert_eq!((jobs(swept.removed), swept.again, swept.next.is_some()), (vec![1, 3, 5], false, true));
    assert_eq!(jobs(scheduler.next().unwrap()), [0, 2]);
    push.try_send(waiting(7, None)).unwrap();
    let held = scheduler.batcher.lock();
    assert!(scheduler.remove_where(|_, _| true).again, "a session that takes its batch is not waited for");
    drop(held);
    assert_eq!(jobs(scheduler.remove_where(|_, _| true).removed), [4, 7]);
}

#[test]
fn no_call_waits_while_a_session_is_idle() {
    let (push, scheduler) = Scheduler::new(rules(1, Duration::ZERO), 64);
    let sessions = Sessions::at(scheduler, 3);
    for round in 0..500 {
        let count = round % 3 + 1;
        (0..count).for_each(|job| push.try_send(waiting(job, None)).unwrap());
        // A sweep moves calls out of the channel, and must not hide them from a session that is about to sleep.
        assert!(sessions.scheduler.remove_where(|_, _| false).removed.is_empty());
        let running: Vec<_> = (0..count).map(|_| sessions.next()).collect();
        running.into_iter().for_each(|(go, _)| go.send(()).unwrap());
    }
    drop(push);
    sessions.end();
}

#[test]
fn every_request_is_taken_once_whoever_comes_and_looks() {
    const JOBS: u32 = 2_000;
    let (push, scheduler) = Scheduler::new(rules(4, Duration::from_micros(50)), JOBS as usize);
    let scheduler = Arc::new(scheduler);
    let session = |_| {
        let scheduler = Arc::clone(&scheduler);
        thread::spawn(move || {
            let mut took = Vec::new();
            while let Some(batch) = scheduler.next() {
                for WaitingRequest { job, meta } in batch {
                    took.push(job);
                    if let Some(sequence) = meta.sequence {
                        scheduler.advance_sequence(&sequence);
                    }
                }
            }
            took
        })
    };
    let sessions: Vec<_> = (0..3).map(session).collect();
    let mut swept = Vec::new();
    for job in 0..JOBS {
        let sequence = (job % 5 == 0).then(|| (job % 3).to_string());
        push.try_send(waiting(job, sequence.as_deref())).unwrap();
        if job % 7 == 0 {
            swept.extend(
                scheduler.remove_where(|job, _| job % 11 == 0).removed.into_iter().map(|waiting| waiting.job),
            );
        }
    }
    drop(push);
    let mut all: Vec<u32> = sessions.into_iter().flat_map(|session| session.join().unwrap()).collect();
    all.extend(swept);
    all.sort_unstable();
    assert!(all.into_iter().eq(0..JOBS));
}
