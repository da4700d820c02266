//! Downloads from other members, and their retries.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use lineside_balancer::Roster;
use lineside_distribution::{StoredCopy, Wanted};
use lineside_wire::{COPIES_MAX, ContentHash, ModelCopy, NodeId, PIECE_BYTES, SharedModels, backoff};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::fetcher::{FetchError, Fetcher, Holders};

/// Bounds of the exponential backoff after a failed fetch.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// Smaller downloads are not announced, because they finish before peers could use their pieces.
const ANNOUNCE_BYTES_MIN: u64 = 8 * PIECE_BYTES as u64;

/// The download queue, which fetches one version at a time.
pub(super) struct Fetches {
    fetcher: Fetcher,
    running: Option<ActiveFetch>,
    /// The versions that remain to be fetched under the last plan, including the running one.
    wanted: Vec<Wanted>,
    addresses: BTreeMap<NodeId, SocketAddr>,
    /// Failed fetches of versions that are still wanted.
    failures: BTreeMap<ContentHash, Failure>,
}

/// The version that is being fetched.
struct ActiveFetch {
    copy: ModelCopy,
    holders: watch::Sender<Holders>,
    task: JoinSet<Result<StoredCopy, FetchError>>,
}

/// The backoff state and last error of a failed fetch.
struct Failure {
    attempts: u32,
    retry_at: Instant,
    reason: String,
}

impl Fetches {
    pub(super) const fn new(fetcher: Fetcher) -> Self {
        Self {
            fetcher,
            running: None,
            wanted: Vec::new(),
            addresses: BTreeMap::new(),
            failures: BTreeMap::new(),
        }
    }

    /// Applies a new plan.
    pub(super) fn follow(&mut self, wanted: Vec<Wanted>, roster: &Roster) {
        self.failures.retain(|manifest, _| wanted.iter().any(|wanted| wanted.copy.manifest == *manifest));
        self.addresses = roster.rows().iter().map(|row| (row.node, row.address)).collect();
        self.wanted = wanted;
        self.start_next();
    }

    /// Fetches one version after another into `arrived`. Returns when the first of them has waited for `pause`, when
    /// none is left, or when one has failed; never while there is nothing to fetch. Cancel safe.
    pub(super) async fn run(&mut self, arrived: &mut Vec<StoredCopy>, pause: Duration) {
        let mut ended = self.join_running().await;
        let until = Instant::now() + pause;
        while let Some(stored) = ended {
            self.wanted.retain(|wanted| !is_same(&wanted.copy, &stored.copy));
            arrived.push(stored);
            self.start_next();
            if self.running.is_none() {
                return;
            }
            ended = timeout_at(until, self.join_running()).await.ok().flatten();
        }
    }

    /// Starts fetching the first version that is due, unless the running fetch is still wanted.
    fn start_next(&mut self) {
        let (fetch, addresses) = (&self.wanted, &self.addresses);
        let holders = |wanted: &Wanted| Holders {
            whole: wanted.whole.clone(),
            fetching: wanted.fetching.clone(),
            addresses: addresses.clone(),
        };
        if let Some(now) = &self.running {
            if let Some(wanted) = fetch.iter().find(|wanted| is_same(&wanted.copy, &now.copy)) {
                now.holders.send_if_modified(|known| {
                    let holders = holders(wanted);
                    let is_new = *known != holders;
                    *known = holders;
                    is_new
                });
                return;
            }
            // The partial download stays on disk, because its holder may return shortly.
            self.running = None;
        }
        let now = Instant::now();
        let is_due = |wanted: &&Wanted| {
            self.failures.get(&wanted.copy.manifest).is_none_or(|failure| failure.retry_at <= now)
        };
        let Some(wanted) = fetch.iter().find(is_due) else { return self.fetcher.server.set_fetching(None) };
        let (sender, receiver) = watch::channel(holders(wanted));
        let mut task = JoinSet::new();
        task.spawn(Box::pin(self.fetcher.clone().fetch(wanted.clone(), receiver)));
        self.running = Some(ActiveFetch { copy: wanted.copy.clone(), holders: sender, task });
    }

    /// Adds the running download to `shared`, if it is large enough for peers to use its pieces.
    pub(super) fn announce_partial(&self, shared: &mut SharedModels) {
        let large = self.running.as_ref().filter(|running| ANNOUNCE_BYTES_MIN <= running.copy.bytes);
        shared.copies.extend(large.map(|running| running.copy.clone()));
        shared.copies.sort_by(|a, b| (&a.name, a.version, a.manifest).cmp(&(&b.name, b.version, b.manifest)));
        shared.copies.truncate(COPIES_MAX);
    }

    /// Returns the error of the fetch that has failed most often.
    pub(super) fn problem(&self) -> Option<String> {
        let failure = self.failures.values().max_by_key(|failure| failure.attempts)?;
        Some(failure.reason.clone())
    }

    /// Returns the time until the next retry. No retry is due while a fetch is running.
    pub(super) fn wait(&self) -> Duration {
        let due = self.failures.values().filter(|_| self.running.is_none()).map(|failure| failure.retry_at);
        due.min().map_or(Duration::MAX, |next| next.saturating_duration_since(Instant::now()))
    }

    /// Waits for the running fetch, and returns the replica on success. Never returns if none is running. Cancel-safe.
    async fn join_running(&mut self) -> Option<StoredCopy> {
        let Some(ActiveFetch { copy, task, .. }) = &mut self.running else {
            return std::future::pending().await;
        };
        let fetched = match task.join_next().await {
            Some(Ok(fetched)) => fetched,
            Some(Err(_)) | None => Err(FetchError::NoHolder),
        };
        let copy = copy.clone();
        self.running = None;
        match fetched {
            Ok(stored) => {
                let ModelCopy { name, version, bytes, .. } = &copy;
                tracing::info!(model = %name, %version, bytes, "copied from other members");
                self.failures.remove(&copy.manifest);
                Some(stored)
            }
            Err(error) => {
                self.record_failure(&copy, &error);
                None
            }
        }
    }

    fn record_failure(&mut self, copy: &ModelCopy, error: &FetchError) {
        let attempts = self.failures.get(&copy.manifest).map_or(0, |failure| failure.attempts);
        let wait = backoff::exponential(BACKOFF_MIN, attempts, BACKOFF_MAX);
        let ModelCopy { name, version, .. } = copy;
        let reason = format!("{name} version {version} cannot be replicated here: {error}; retrying");
        if attempts == 0 {
            tracing::warn!(model = %name, %version, %error, "a model cannot be replicated here: retrying");
        }
        let retry_at = Instant::now() + wait;
        self.failures.insert(copy.manifest, Failure { attempts: attempts + 1, retry_at, reason });
    }
}

/// Compares name and version as well as content, which different models or versions may share.
fn is_same(a: &ModelCopy, b: &ModelCopy) -> bool {
    (&a.name, a.version, a.manifest) == (&b.name, b.version, b.manifest)
}
