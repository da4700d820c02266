//! Tests the runner against a fake executor with limited capacity.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicUsize, Ordering},
};

use futures_util::future::{BoxFuture, try_join_all};
use lineside_jobs::{
    Answer, Clock, Job, JobStore, Limits, NewJob, Outcome, Request, Runner, SqliteStore, Status, Work, now,
};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::NodeId;
use tokio::sync::{Semaphore, watch};

/// A fake executor with two slots. Each run blocks until the test releases it.
#[derive(Default)]
struct Executor {
    running: Arc<AtomicUsize>,
    peak: AtomicUsize,
    /// The model of each run.
    started: Mutex<Vec<String>>,
    done: Arc<Gate>,
}

struct Gate(Semaphore);

impl Default for Gate {
    fn default() -> Self {
        Self(Semaphore::new(0))
    }
}

const SLOTS: usize = 2;

/// Counts a run for as long as it lasts, even if it is aborted.
struct Run(Arc<AtomicUsize>);

impl Drop for Run {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Work for Executor {
    fn room(&self, _: &str) -> usize {
        SLOTS.saturating_sub(self.running.load(Ordering::SeqCst))
    }

    fn nodes(&self, _: &str) -> u64 {
        1
    }

    fn run(&self, job: &Job, request: Request) -> BoxFuture<'static, Outcome> {
        self.started.lock().unwrap().push(job.model.clone());
        let running = self.running.fetch_add(1, Ordering::SeqCst) + 1;
        self.peak.fetch_max(running, Ordering::SeqCst);
        let run = Run(Arc::clone(&self.running));
        let done = Arc::clone(&self.done);
        Box::pin(async move {
            let _run = run;
            done.0.acquire().await.unwrap().forget();
            Outcome::Answered(Answer { status: 200, headers: Vec::new(), body: request.body })
        })
    }
}

struct Fixture {
    store: Arc<dyn JobStore>,
    executor: Arc<Executor>,
    stop: watch::Sender<bool>,
    runner: tokio::task::JoinSet<()>,
    _directory: tempfile::TempDir,
}

impl Fixture {
    fn open() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let limits = Limits { free_percent: 0, ..Limits::default() };
        let store = SqliteStore::open(directory.path(), NodeId::from_bytes([1; 16]), limits, now()).unwrap();
        let store: Arc<dyn JobStore> = Arc::new(store);
        let executor = Arc::new(Executor::default());
        let (stop, stopped) = watch::channel(false);
        let runner = Runner::new(
            Arc::clone(&store),
            Arc::clone(&executor) as Arc<dyn Work>,
            Clock::open(directory.path()),
        )
        .unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(runner.run(stopped));
        Self { store, executor, stop, runner: tasks, _directory: directory }
    }

    async fn submit(&self, part: &'static str) -> Job {
        let request =
            Request { method: "POST".into(), target: "/".into(), headers: Vec::new(), body: part.into() };
        let job = NewJob { model: "press".into(), request, ..NewJob::default() };
        self.store.submit(job, now()).await.unwrap()
    }

    async fn wait_for(&self, job: &Job, status: Status) {
        let has_status = async || self.store.get(job.id).await.unwrap().unwrap().status == status;
        // The runner tidies once a minute, which would hide a missed wake-up.
        let reached = tokio::time::timeout(PATIENCE / 2, eventually("the status", has_status)).await;
        assert!(reached.is_ok(), "the job is not {status:?}");
    }
}

#[tokio::test]
async fn as_many_run_as_there_is_room_for_and_all_end() {
    let fixture = Fixture::open();
    let jobs = [fixture.submit("a").await, fixture.submit("b").await, fixture.submit("c").await];
    fixture.wait_for(&jobs[1], Status::Running).await;
    // The store reports a job as running before its execution starts.
    eventually("all machines run", async || fixture.executor.running.load(Ordering::SeqCst) >= SLOTS).await;
    assert_eq!(fixture.store.get(jobs[2].id).await.unwrap().unwrap().status, Status::Waiting);
    fixture.executor.done.0.add_permits(3);
    for job in &jobs {
        fixture.wait_for(job, Status::Succeeded).await;
    }
    assert_eq!(fixture.executor.peak.load(Ordering::SeqCst), SLOTS);
    assert_eq!(fixture.store.answer(jobs[2].id).await.unwrap().unwrap().body, "c");
}

#[tokio::test]
async fn a_cancelled_job_stops_and_makes_room() {
    let fixture = Fixture::open();
    let [one, _two, three] =
        [fixture.submit("a").await, fixture.submit("b").await, fixture.submit("c").await];
    fixture.wait_for(&one, Status::Running).await;
    fixture.store.cancel(one.id, now()).await.unwrap();
    fixture.wait_for(&three, Status::Running).await;
}

#[tokio::test]
async fn who_stops_finishes_what_runs() {
    let mut fixture = Fixture::open();
    let running = fixture.submit("a").await;
    fixture.wait_for(&running, Status::Running).await;
    fixture.stop.send_replace(true);
    fixture.executor.done.0.add_permits(1);
    fixture.runner.join_next().await.unwrap().unwrap();
    assert_eq!(fixture.store.get(running.id).await.unwrap().unwrap().status, Status::Succeeded);
}

#[tokio::test]
async fn a_job_that_is_cancelled_and_run_again_at_once_runs_again() {
    let fixture = Fixture::open();
    let job = fixture.submit("a").await;
    fixture.wait_for(&job, Status::Running).await;
    fixture.store.cancel(job.id, now()).await.unwrap();
    fixture.store.retry(job.id, now()).await.unwrap();
    // Wait until the first run is aborted, so that the permit releases the second.
    eventually("one run is left", async || {
        fixture.store.get(job.id).await.unwrap().unwrap().attempt == 2
            && fixture.executor.started.lock().unwrap().len() == 2
            && fixture.executor.running.load(Ordering::SeqCst) == 1
    })
    .await;
    fixture.executor.done.0.add_permits(1);
    fixture.wait_for(&job, Status::Succeeded).await;
}

#[tokio::test]
async fn behind_a_long_queue_a_job_of_another_model_starts_after_one_run() {
    let queued = std::env::var("LINESIDE_QUEUED_JOBS").map_or(500, |count| count.parse().unwrap());
    let fixture = Fixture::open();
    let submit =
        |model: &str| fixture.store.submit(NewJob { model: model.into(), ..NewJob::default() }, now());
    for _ in 0..queued / 500 {
        try_join_all((0..500).map(|_| submit("press"))).await.unwrap();
    }
    let started = async |count: usize| {
        eventually("the runs start", async || fixture.executor.started.lock().unwrap().len() >= count).await;
    };
    started(SLOTS).await;
    submit("weld").await.unwrap();
    for ended in 1..=2 {
        fixture.executor.done.0.add_permits(1);
        started(SLOTS + ended).await;
    }
    assert!(fixture.executor.started.lock().unwrap().contains(&"weld".to_owned()));
}
