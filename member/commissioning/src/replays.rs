//! Runs the replays of reviews, one at a time, and keeps the last of each draft, and the last tests of cameras.

use std::{sync::Arc, time::Duration};

use lineside_member_serving::stations::Directory;
use lineside_teach_driver::replay::{Order, Pair, Replay};
use parking_lot::Mutex;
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

/// Most drafts whose replays wait or are kept.
const JOBS_MAX: usize = 16;

/// Most tests of cameras that are kept, and for how long.
const CAMERA_TESTS_MAX: usize = 32;
const CAMERA_TEST_LIFETIME: Duration = Duration::from_secs(300);

/// One for each pair, or why there is none.
pub(super) type Outcome = Arc<Result<Vec<Replay>, String>>;

pub(super) struct Replays {
    /// One for each draft. The one that was asked for last is at the end.
    jobs: Mutex<Vec<Job>>,
    started: Notify,
    /// Oldest first, each with a hash of the camera's settings and secrets.
    camera_tests: Mutex<Vec<(String, Instant, Value)>>,
    /// One child at a time makes a heat map.
    pub(super) heatmaps: Semaphore,
}

struct Job {
    station: String,
    pairs: Vec<Pair>,
    since: Instant,
    state: Result<Outcome, Progress>,
    cancel: CancellationToken,
}

impl Job {
    fn is_of(&self, station: &str, pairs: &[Pair]) -> bool {
        self.station == station && self.pairs == pairs
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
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
        let mut jobs = self.jobs.lock();
        let at = jobs.iter().position(|job| job.is_of(station, pairs) && job.since.elapsed() < LIFETIME)?;
        jobs[at..].rotate_left(1);
        jobs.last().map(|job| job.state.clone())
    }

    /// Begins a replay in place of the draft's last one, unless that is still under way.
    pub(super) fn start(&self, station: &str, pairs: &[Pair]) {
        let mut jobs = self.jobs.lock();
        jobs.retain(|job| {
            job.since.elapsed() < LIFETIME && !(job.is_of(station, pairs) && job.state.is_ok())
        });
        if jobs.iter().any(|job| job.is_of(station, pairs)) {
            return;
        }
        if jobs.len() == JOBS_MAX {
            jobs.remove(0);
        }
        let (state, cancel) = (Err(Progress::default()), CancellationToken::new());
        jobs.push(Job {
            station: station.to_owned(),
            pairs: pairs.to_vec(),
            since: Instant::now(),
            state,
            cancel,
        });
        self.started.notify_one();
    }

    pub(super) fn camera_test(&self, id: &str) -> Option<Value> {
        let tests = self.camera_tests.lock();
        let (.., result) =
            tests.iter().rfind(|(own, at, _)| own == id && at.elapsed() < CAMERA_TEST_LIFETIME)?;
        Some(result.clone())
    }

    pub(super) fn keep_camera_test(&self, id: String, result: Value) {
        let mut tests = self.camera_tests.lock();
        if tests.len() == CAMERA_TESTS_MAX {
            tests.remove(0);
        }
        tests.push((id, Instant::now(), result));
    }

    pub(super) fn forget_camera_test(&self, id: &str) {
        self.camera_tests.lock().retain(|(own, ..)| own != id);
    }

    /// Never returns.
    pub(super) async fn run(&self, directory: &Directory) -> &'static str {
        loop {
            let Some((station, pairs, cancel)) = self.next() else {
                self.started.notified().await;
                continue;
            };
            let (order, config) =
                (Order::Compare { station: station.clone(), pairs: pairs.clone() }, directory.config());
            let set = |state: Result<Outcome, Progress>| {
                if let Some(job) = self
                    .jobs
                    .lock()
                    .iter_mut()
                    .find(|job| job.is_of(&station, &pairs) && !cancel.is_cancelled())
                {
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
        let jobs = self.jobs.lock();
        // A draft that was left goes behind those that somebody waits for.
        let job = jobs.iter().rfind(|job| job.state.is_err())?;
        Some((job.station.clone(), job.pairs.clone(), job.cancel.clone()))
    }
}

#[cfg(test)]
mod tests {
    use lineside_teach_driver::replay::Setup;

    use super::*;

    fn draft(version: usize) -> [Pair; 1] {
        let setup =
            || Setup { model: "m".to_owned(), version: Some(version as u64), taught: None, region: None };
        [Pair { numbers: [0, 0], setups: [setup(), setup()] }]
    }

    #[test]
    fn drafts_of_one_station_keep_their_replays_up_to_the_limit() {
        let replays = Replays::default();
        replays.start("s", &draft(0));
        let (.., first) = replays.next().unwrap();
        for version in 0..=JOBS_MAX {
            replays.start("s", &draft(version));
            assert!(replays.find("s", &draft(0)).is_some());
        }
        assert!(!first.is_cancelled());
        assert_eq!([1, 2].map(|version| replays.find("s", &draft(version)).is_some()), [false, true]);
    }
}
