//! Jobs are run while there is room, by something that takes a moment.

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

/// A line with two machines for jobs. Each part takes until it is let go.
#[derive(Default)]
struct Line {
    running: Arc<AtomicUsize>,
    most: AtomicUsize,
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

const MACHINES: usize = 2;

/// Counts a run for as long as it lasts, also when it is stopped.
struct Run(Arc<AtomicUsize>);

impl Drop for Run {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Work for Line {
    fn room(&self, _: &str) -> usize {
        MACHINES.saturating_sub(self.running.load(Ordering::SeqCst))
    }

    fn nodes(&self, _: &str) -> u64 {
        1
    }

    fn run(&self, job: &Job, request: Request) -> BoxFuture<'static, Outcome> {
        self.started.lock().unwrap().push(job.model.clone());
        let running = self.running.fetch_add(1, Ordering::SeqCst) + 1;
        self.most.fetch_max(running, Ordering::SeqCst);
        let run = Run(Arc::clone(&self.running));
        let done = Arc::clone(&self.done);
        Box::pin(async move {
            let _run = run;
            done.0.acquire().await.unwrap().forget();
            Outcome::Answered(Answer { status: 200, headers: Vec::new(), body: request.body })
        })
    }
}

struct Shop {
    store: Arc<dyn JobStore>,
    line: Arc<Line>,
    stop: watch::Sender<bool>,
    runner: tokio::task::JoinSet<()>,
    _directory: tempfile::TempDir,
}

impl Shop {
    fn open() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let limits = Limits { free_percent: 0, ..Limits::default() };
        let store = SqliteStore::open(directory.path(), NodeId::from_bytes([1; 16]), limits, now()).unwrap();
        let store: Arc<dyn JobStore> = Arc::new(store);
        let line = Arc::new(Line::default());
        let (stop, stopped) = watch::channel(false);
        let runner = Runner::new(
            Arc::clone(&store),
            Arc::clone(&line) as Arc<dyn Work>,
            Clock::open(directory.path()),
        )
        .unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(runner.run(stopped));
        Self { store, line, stop, runner: tasks, _directory: directory }
    }

    async fn submit(&self, part: &'static str) -> Job {
        let request =
            Request { method: "POST".into(), target: "/".into(), headers: Vec::new(), body: part.into() };
        let job = NewJob { model: "press".into(), request, ..NewJob::default() };
        self.store.submit(job, now()).await.unwrap()
    }

    async fn until(&self, job: &Job, status: Status) {
        let has_status = async || self.store.get(job.id).await.unwrap().unwrap().status == status;
        // The runner tidies once a minute, which would hide a missed wake-up.
        let reached = tokio::time::timeout(PATIENCE / 2, eventually("the status", has_status)).await;
        assert!(reached.is_ok(), "the job is not {status:?}");
    }
}

#[tokio::test]
async fn as_many_run_as_there_is_room_for_and_all_end() {
    let shop = Shop::open();
    let jobs = [shop.submit("a").await, shop.submit("b").await, shop.submit("c").await];
    shop.until(&jobs[1], Status::Running).await;
    // The store says so before its run has begun.
    eventually("all machines run", async || shop.line.running.load(Ordering::SeqCst) >= MACHINES).await;
    assert_eq!(shop.store.get(jobs[2].id).await.unwrap().unwrap().status, Status::Waiting);
    shop.line.done.0.add_permits(3);
    for job in &jobs {
        shop.until(job, Status::Succeeded).await;
    }
    assert_eq!(shop.line.most.load(Ordering::SeqCst), MACHINES);
    assert_eq!(shop.store.answer(jobs[2].id).await.unwrap().unwrap().body, "c");
}

#[tokio::test]
async fn a_cancelled_job_stops_and_makes_room() {
    let shop = Shop::open();
    let [one, _two, three] = [shop.submit("a").await, shop.submit("b").await, shop.submit("c").await];
    shop.until(&one, Status::Running).await;
    shop.store.cancel(one.id, now()).await.unwrap();
    shop.until(&three, Status::Running).await;
}

#[tokio::test]
async fn who_stops_finishes_what_runs() {
    let mut shop = Shop::open();
    let running = shop.submit("a").await;
    shop.until(&running, Status::Running).await;
    shop.stop.send_replace(true);
    shop.line.done.0.add_permits(1);
    shop.runner.join_next().await.unwrap().unwrap();
    assert_eq!(shop.store.get(running.id).await.unwrap().unwrap().status, Status::Succeeded);
}

#[tokio::test]
async fn a_job_that_is_cancelled_and_run_again_at_once_runs_again() {
    let shop = Shop::open();
    let job = shop.submit("a").await;
    shop.until(&job, Status::Running).await;
    shop.store.cancel(job.id, now()).await.unwrap();
    shop.store.retry(job.id, now()).await.unwrap();
    // The second run alone is let go: the first was stopped before.
    eventually("one run is left", async || {
        shop.store.get(job.id).await.unwrap().unwrap().attempt == 2
            && shop.line.started.lock().unwrap().len() == 2
            && shop.line.running.load(Ordering::SeqCst) == 1
    })
    .await;
    shop.line.done.0.add_permits(1);
    shop.until(&job, Status::Succeeded).await;
}

#[tokio::test]
async fn behind_a_long_queue_a_job_of_another_model_starts_after_one_run() {
    let queued = std::env::var("LINESIDE_QUEUED_JOBS").map_or(500, |count| count.parse().unwrap());
    let shop = Shop::open();
    let submit = |model: &str| shop.store.submit(NewJob { model: model.into(), ..NewJob::default() }, now());
    for _ in 0..queued / 500 {
        try_join_all((0..500).map(|_| submit("press"))).await.unwrap();
    }
    let started = async |count: usize| {
        eventually("the runs start", async || shop.line.started.lock().unwrap().len() >= count).await;
    };
    started(MACHINES).await;
    submit("weld").await.unwrap();
    for ended in 1..=2 {
        shop.line.done.0.add_permits(1);
        started(MACHINES + ended).await;
    }
    assert!(shop.line.started.lock().unwrap().contains(&"weld".to_owned()));
}
