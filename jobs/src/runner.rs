//! Claims and runs jobs while there is spare capacity.

mod scheduler;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc,
    },
    thread::JoinHandle,
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{broadcast::error::RecvError, watch},
    task::{AbortHandle, JoinSet},
};
use tracing::{debug, warn};

use self::scheduler::Scheduler;
use crate::{
    Claim, Clock, Ended, Job, JobId, JobStore, Outcome, Request, Status, StoreError, Ticket, UnixMs, now,
    retry,
};

/// How long an attempt's lease lasts without renewal.
const LEASE: Duration = Duration::from_secs(30);

const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// How often capacity is polled while jobs wait, since there is no notification when a session becomes free.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The retry delay after a store error, such as a full disk.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The maximum number of attempts to store a result. Failures due to a full disk do not count.
const STORE_ATTEMPTS_MAX: u32 = 5;

/// The longest interval between checks for due work.
const TIDY_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The maximum number of jobs started before the runner handles those that ended or are due.
const STARTS_MAX: usize = 64;

/// Executes jobs for the [`Runner`].
pub trait Work: Send + Sync + 'static {
    /// Returns how many jobs of a model may start now. The last free session is reserved for live requests.
    fn room(&self, model: &str) -> usize;

    /// The nodes that serve a model, one bit each. Models with a bit in common compete for sessions.
    fn nodes(&self, model: &str) -> u64;

    /// Executes the job's request. Dropping the future cancels it.
    fn run(&self, job: &Job, request: Request) -> BoxFuture<'static, Outcome>;
}

/// Runs the jobs of one store.
pub struct Runner {
    store: Arc<dyn JobStore>,
    work: Arc<dyn Work>,
    leases: Leases,
    tasks: JoinSet<Ticket>,
    /// The task and model of each running attempt.
    running: BTreeMap<Ticket, (AbortHandle, String)>,
    scheduler: Scheduler,
    clock: Clock,
}

impl Runner {
    /// # Errors
    /// The thread that renews leases cannot be started.
    pub fn new(store: Arc<dyn JobStore>, work: Arc<dyn Work>, clock: Clock) -> std::io::Result<Self> {
        let leases = Leases::start(Arc::clone(&store))?;
        Ok(Self {
            store,
            work,
            leases,
            tasks: JoinSet::new(),
            running: BTreeMap::new(),
            scheduler: Scheduler::default(),
            clock,
        })
    }

    /// Runs jobs until `stop` is true, and then waits for those that run.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>) {
        let mut changes = self.store.changes();
        let mut tidy_at = 0;
        let mut has_missed = false;
        'running: loop {
            if std::mem::take(&mut has_missed) {
                self.stop_cancelled().await;
                tidy_at = 0;
            }
            let followed = self.clock.follow(&*self.store).await;
            let now = now();
            match followed {
                Ok(has_shifted) if has_shifted || tidy_at <= now => tidy_at = self.tidy(now).await,
                Ok(_) => {}
                Err(error) => {
                    warn!(%error, "scheduled jobs are delayed: the job store is failing");
                    tidy_at = now + u64::try_from(STORE_RETRY_DELAY.as_millis()).expect("seconds");
                }
            }
            let due = Duration::from_millis(tidy_at.saturating_sub(now));
            let delay = match self.start().await {
                Ok(true) => POLL_INTERVAL.min(due),
                Ok(false) => due,
                Err(error) => {
                    warn!(%error, "jobs are delayed: the job store is failing");
                    STORE_RETRY_DELAY
                }
            };
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => break,
                Some(ended) = self.tasks.join_next() => self.ended(ended.ok()),
                changed = changes.recv() => {
                    // Handle a burst of changes together, so that the store is queried only once.
                    let mut next = Some(changed);
                    while let Some(changed) = next {
                        match changed {
                            Ok(job) => {
                                self.changed(&job);
                                // The job's start time, deadline or expiry may be the next one due.
                                let scheduled_at = job.scheduled_at.filter(|_| job.status == Status::Delayed);
                                let cancel_at = job.cancel_at.filter(|_| !job.status.is_final());
                                let due = [scheduled_at, cancel_at, job.expires_at];
                                tidy_at = due.into_iter().flatten().fold(tidy_at, UnixMs::min);
                            }
                            Err(RecvError::Lagged(_)) => has_missed = true,
                            Err(RecvError::Closed) => break 'running,
                        }
                        next = changes.recv().now_or_never();
                    }
                }
                () = tokio::time::sleep(delay) => {}
            }
        }
        while let Some(ended) = self.tasks.join_next().await {
            self.ended(ended.ok());
        }
    }

    async fn tidy(&self, now: UnixMs) -> UnixMs {
        // Renew first: after a suspend or a stalled store, running jobs would otherwise appear lost.
        if self.leases.may_have_expired(now) {
            renew(&*self.store, &self.leases.held, now).await;
        }
        let latest = now + u64::try_from(TIDY_INTERVAL_MAX.as_millis()).expect("a minute");
        match self.store.tidy(now).await {
            Ok(next) => next.map_or(latest, |next| next.clamp(now + 1, latest)),
            Err(error) => {
                warn!(%error, "scheduled jobs are delayed: the job store does not respond");
                latest
            }
        }
    }

    /// Starts as many jobs as capacity allows. Returns whether more may be waiting.
    async fn start(&mut self) -> Result<bool, StoreError> {
        let mut waiting = self.store.models().await?;
        for started in 0..STARTS_MAX {
            // A job that arrived during the last start may go first. Skip the query if there is no capacity.
            if started > 0 {
                if waiting.iter().all(|(model, _)| self.work.room(model) == 0) {
                    break;
                }
                waiting = self.store.models().await?;
            }
            let mut running = BTreeMap::new();
            for (_, model) in self.running.values() {
                *running.entry(model.as_str()).or_default() += 1;
            }
            let now = now();
            let Some(model) = self.scheduler.next(&waiting, &running, &*self.work, now) else { break };
            if let Some(claim) = self.store.claim(model.to_owned(), now, lease_from(now)).await? {
                self.spawn(claim);
            }
        }
        Ok(!waiting.is_empty())
    }

    fn spawn(&mut self, claim: Claim) {
        let Claim { ticket, job, request } = claim;
        debug!(job = %job.id, model = job.model, attempt = ticket.attempt, "job started");
        let store = Arc::clone(&self.store);
        let running = self.work.run(&job, request);
        let lease = self.leases.hold(ticket);
        let tries = job.tries;
        let task = self.tasks.spawn(async move {
            let outcome = running.await;
            let ended = retry::decide(outcome, tries, rand::random(), now());
            record(&*store, ticket, ended).await;
            drop(lease);
            ticket
        });
        self.scheduler.started(&job.model);
        self.running.insert(ticket, (task, job.model));
    }

    fn ended(&mut self, ticket: Option<Ticket>) {
        match ticket {
            Some(ticket) => drop(self.running.remove(&ticket)),
            // The task was aborted.
            None => self.running.retain(|_, (task, _)| !task.is_finished()),
        }
    }

    fn changed(&mut self, job: &Job) {
        // Match the attempt too: after a manual retry, a newer one may already be running.
        if job.status == Status::Canceled
            && let Some((task, _)) = self.running.remove(&Ticket { id: job.id, attempt: job.attempt })
        {
            task.abort();
        }
    }

    /// Aborts all cancelled jobs, after change notifications were missed.
    async fn stop_cancelled(&mut self) {
        let running: Vec<JobId> = self.running.keys().map(|ticket| ticket.id).collect();
        for id in running {
            // If the lookup fails, a cancelled job runs to completion and its result is discarded.
            if let Ok(Some(job)) = self.store.get(id).await {
                self.changed(&job);
            }
        }
    }
}

/// Stores an attempt's outcome. A full disk is retried indefinitely rather than discard a computed result.
async fn record(store: &dyn JobStore, ticket: Ticket, ended: Ended) {
    let id = ticket.id;
    let mut failures = 0;
    while failures < STORE_ATTEMPTS_MAX {
        match store.end(ticket, ended.clone(), now()).await {
            Ok(_) => return,
            // The attempt was cancelled or superseded, and the store has already notified its watchers.
            Err(StoreError::Stale { .. }) => return debug!(job = %id, "late result discarded"),
            Err(error) => {
                warn!(job = %id, %error, "cannot store a job's result yet: the job store is failing");
                failures += u32::from(!matches!(error, StoreError::Full(_)));
            }
        }
        tokio::time::sleep(STORE_RETRY_DELAY).await;
    }
    warn!(job = %id, "the result of a job is not stored: it will run again");
}

/// Renews the leases of running attempts on a dedicated thread, so that a busy runtime cannot let them expire.
struct Leases {
    held: Arc<LeaseSet>,
    /// Dropping this stops the thread.
    shutdown: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// Keeps an attempt's lease renewed until dropped.
struct Lease {
    ticket: Ticket,
    held: Arc<LeaseSet>,
}

/// The leases of the running attempts.
struct LeaseSet {
    tickets: Mutex<BTreeSet<Ticket>>,
    /// The earliest time at which a lease can expire.
    until: AtomicU64,
}

/// Renews the leases of all running attempts.
async fn renew(store: &dyn JobStore, held: &LeaseSet, now: UnixMs) {
    let until = lease_from(now);
    let tickets: Vec<Ticket> = locked(&held.tickets).iter().copied().collect();
    for ticket in tickets {
        if let Err(error) = store.renew(ticket, until).await {
            warn!(job = %ticket.id, %error, "cannot renew a job's lease");
        }
    }
    held.until.store(until, Relaxed);
}

fn lease_from(now: UnixMs) -> UnixMs {
    now + u64::try_from(LEASE.as_millis()).expect("seconds")
}

impl Leases {
    fn start(store: Arc<dyn JobStore>) -> std::io::Result<Self> {
        let until = AtomicU64::new(lease_from(now()));
        let held = Arc::new(LeaseSet { tickets: Mutex::default(), until });
        let renewed = Arc::clone(&held);
        let (shutdown, ended) = mpsc::channel::<()>();
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let run = move || {
            while ended.recv_timeout(RENEW_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                runtime.block_on(renew(&*store, &renewed, now()));
            }
        };
        let thread = std::thread::Builder::new().name("lineside-leases".to_owned()).spawn(run)?;
        Ok(Self { held, shutdown: Some(shutdown), thread: Some(thread) })
    }

    fn hold(&self, ticket: Ticket) -> Lease {
        locked(&self.held.tickets).insert(ticket);
        Lease { ticket, held: Arc::clone(&self.held) }
    }

    fn may_have_expired(&self, now: UnixMs) -> bool {
        self.held.until.load(Relaxed) <= now
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        self.shutdown = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        locked(&self.held.tickets).remove(&self.ticket);
    }
}

fn locked(held: &Mutex<BTreeSet<Ticket>>) -> MutexGuard<'_, BTreeSet<Ticket>> {
    held.lock()
}

#[cfg(test)]
mod tests {
    use lineside_wire::NodeId;

    use super::*;
    use crate::{Limits, NewJob, SqliteStore};

    struct Endless;

    impl Work for Endless {
        fn room(&self, _: &str) -> usize {
            1
        }

        fn nodes(&self, _: &str) -> u64 {
            1
        }

        fn run(&self, _: &Job, _: Request) -> BoxFuture<'static, Outcome> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test]
    async fn what_runs_is_not_taken_for_lost_when_the_clock_jumps() {
        let directory = tempfile::tempdir().unwrap();
        let limits = Limits { free_percent: 0, ..Limits::default() };
        let store = SqliteStore::open(directory.path(), NodeId::from_bytes([1; 16]), limits, now()).unwrap();
        let store: Arc<dyn JobStore> = Arc::new(store);
        let job = NewJob { model: "press".into(), ..NewJob::default() };
        let job = store.submit(job, now()).await.unwrap();
        let mut runner =
            Runner::new(Arc::clone(&store), Arc::new(Endless), Clock::open(directory.path())).unwrap();
        runner.start().await.unwrap();
        runner.tidy(now() + 3_600_000).await;
        let job = store.get(job.id).await.unwrap().unwrap();
        assert_eq!((job.status, job.attempts.len()), (Status::Running, 0));
    }
}
