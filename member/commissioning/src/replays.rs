//! Runs the replays of reviews, one at a time, and keeps the last of each station, and the last tests of cameras.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use lineside_member_serving::stations::Directory;
use lineside_teach_engine::replay::{Order, Pair, Replay};
use serde_json::Value;
use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use super::child::{self, Progress};

/// Longest replay.
const TIMEOUT: Duration = Duration::from_secs(900);

/// How long one counts. The line goes on, and brings other parts.
const LIFETIME: Duration = Duration::from_secs(1800);

/// Most tests of cameras that are kept, and for how long.
const CAMERA_TESTS_MAX: usize = 32;
const CAMERA_TEST_LIFETIME: Duration = Duration::from_secs(300);

/// One for each pair, or why there is none.
pub(super) type Outcome = Arc<Result<Vec<Replay>, String>>;

pub(super) struct Replays {
    /// By station. Only one that exists has pairs.
    jobs: Mutex<BTreeMap<String, Job>>,
    started: Notify,
    /// Oldest first, each with a hash of the camera's settings and secrets.
    camera_tests: Mutex<Vec<(String, Instant, Value)>>,
    /// One child at a time makes a heat map.
    pub(super) heatmaps: Semaphore,
}

struct Job {
    pairs: Vec<Pair>,
    since: Instant,
    state: Result<Outcome, Progress>,
    cancel: CancellationToken,
}

impl Default for Replays {
    fn default() -> Self {
        Self {
            jobs: Mutex::default(),
            started: Notify::new(),
            camera_tests: Mutex::default(),
            heatmaps: Semaphore::new(1),
        }
    }
}

impl Replays {
    /// The outcome for these pairs, or how far it is. `None` if it was not asked for.
    pub(super) fn find(&self, station: &str, pairs: &[Pair]) -> Option<Result<Outcome, Progress>> {
        if pairs.is_empty() {
            return Some(Ok(Arc::new(Ok(Vec::new()))));
        }
        let jobs = self.jobs();
        let job = jobs.get(station).filter(|job| job.pairs == pairs && job.since.elapsed() < LIFETIME)?;
        Some(job.state.clone())
    }

    /// Begins a replay in place of the station's last one.
    pub(super) fn start(&self, station: &str, pairs: &[Pair]) {
        let mut jobs = self.jobs();
        jobs.retain(|_, job| job.since.elapsed() < LIFETIME);
        let (state, cancel) = (Err(Progress::default()), CancellationToken::new());
        let job = Job { pairs: pairs.to_vec(), since: Instant::now(), state, cancel };
        if let Some(earlier) = jobs.insert(station.to_owned(), job) {
            earlier.cancel.cancel();
        }
        self.started.notify_one();
    }

    pub(super) fn camera_test(&self, id: &str) -> Option<Value> {
        let tests = self.camera_tests();
        let (.., result) =
            tests.iter().rfind(|(own, at, _)| own == id && at.elapsed() < CAMERA_TEST_LIFETIME)?;
        Some(result.clone())
    }

    pub(super) fn keep_camera_test(&self, id: String, result: Value) {
        let mut tests = self.camera_tests();
        if tests.len() == CAMERA_TESTS_MAX {
            tests.remove(0);
        }
        tests.push((id, Instant::now(), result));
    }

    pub(super) fn forget_camera_tests(&self) {
        self.camera_tests().clear();
    }

    fn camera_tests(&self) -> MutexGuard<'_, Vec<(String, Instant, Value)>> {
        self.camera_tests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Never returns.
    pub(super) async fn run(&self, directory: &Directory) -> &'static str {
        loop {
            let Some((station, pairs, cancel)) = self.next() else {
                self.started.notified().await;
                continue;
            };
            let (order, config) = (Order::Compare { station: station.clone(), pairs }, directory.config());
            let set = |state: Result<Outcome, Progress>| {
                if let Some(job) = self.jobs().get_mut(&station).filter(|_| !cancel.is_cancelled()) {
                    job.state = state;
                }
            };
            let replay = timeout(
                TIMEOUT,
                child::replay::<Vec<Replay>>(&order, &config, |progress| set(Err(progress))),
            );
            let outcome = match cancel.run_until_cancelled(Box::pin(replay)).await {
                Some(Ok(outcome)) => outcome.map_err(|error| error.to_string()),
                Some(Err(_)) => Err(format!("the comparison took longer than {TIMEOUT:?}")),
                None => continue,
            };
            set(Ok(Arc::new(outcome)));
        }
    }

    fn next(&self) -> Option<(String, Vec<Pair>, CancellationToken)> {
        let jobs = self.jobs();
        let (station, job) =
            jobs.iter().filter(|(_, job)| job.state.is_err()).min_by_key(|(_, job)| job.since)?;
        Some((station.clone(), job.pairs.clone(), job.cancel.clone()))
    }

    fn jobs(&self) -> MutexGuard<'_, BTreeMap<String, Job>> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
