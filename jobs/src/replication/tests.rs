//! Tests members that share an in-memory replica store: machine loss, recovery, and lost replicas.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use lineside_testing::eventually;
use lineside_wire::NodeId;

use super::{Elsewhere, Record, ReplicaStore, ReplicationError, ReplicationStatus, Replicator, Reply};
use crate::{
    Answer, Ended, Job, JobId, JobStore as _, Limits, NewJob, Page, Request, SqliteStore, Status, StoreError,
    UnixMs,
};

/// A member's jobs are taken over after this long without a heartbeat.
const TAKEOVER: Duration = Duration::from_secs(60);

const HOUR: UnixMs = 3_600_000;

const DAY: UnixMs = 24 * HOUR;

/// A fake of three servers, with fault injection.
#[derive(Default)]
struct Servers {
    records: Mutex<BTreeMap<String, Record>>,
    /// The remaining TTL of each expiring record.
    ttls: Mutex<BTreeMap<String, Duration>>,
    latest: AtomicU64,
    /// Incremented when all servers are replaced.
    epoch: AtomicU64,
    are_down: AtomicBool,
    /// Makes the member listing return a stale, empty result.
    has_stale_list: AtomicBool,
}

impl Servers {
    fn access<T: Send>(
        &self,
        operation: impl FnOnce(&mut BTreeMap<String, Record>) -> T,
    ) -> Result<T, ReplicationError> {
        if self.are_down.load(Relaxed) {
            return Err(ReplicationError::Unavailable("they are off".to_owned()));
        }
        Ok(operation(&mut self.records.lock().unwrap()))
    }

    /// Simulates data loss by deleting the keys that start with `prefix`.
    fn lose(&self, prefix: &str) {
        self.records.lock().unwrap().retain(|key, _| !key.starts_with(prefix));
    }

    /// Advances the time, which expires records.
    fn advance(&self, time: Duration) {
        let mut ttls = self.ttls.lock().unwrap();
        ttls.values_mut().for_each(|left| *left = left.saturating_sub(time));
        let mut records = self.records.lock().unwrap();
        records.retain(|key, _| ttls.get(key).is_none_or(|left| !left.is_zero()));
    }

    fn count(&self, prefix: &str) -> usize {
        self.records.lock().unwrap().keys().filter(|key| key.starts_with(prefix)).count()
    }
}

impl ReplicaStore for Servers {
    fn read(&self, key: String) -> Reply<'_, Option<Record>> {
        Box::pin(async move { self.access(|records| records.get(&key).cloned()) })
    }

    fn write(
        &self,
        key: String,
        value: Bytes,
        expected: Option<u64>,
        keep_for: Option<Duration>,
    ) -> Reply<'_, u64> {
        Box::pin(async move {
            self.access(|records| {
                let before = records.get(&key).map_or(0, |record| record.revision);
                if expected.is_some_and(|expected| expected != before) {
                    return Err(ReplicationError::Conflict);
                }
                let mut ttls = self.ttls.lock().unwrap();
                match keep_for {
                    Some(keep_for) => ttls.insert(key.clone(), keep_for),
                    None => ttls.remove(&key),
                };
                let revision = self.latest.fetch_add(1, Relaxed) + 1;
                records.insert(key, Record { value, revision });
                Ok(revision)
            })?
        })
    }

    fn remove(&self, prefix: String) -> Reply<'_, ()> {
        Box::pin(async move {
            self.access(|records| records.retain(|key, _| !key.starts_with(&format!("{prefix}."))))
        })
    }

    fn keys(&self, filter: String) -> Reply<'_, Vec<String>> {
        let is_old = filter.starts_with("member.") && self.has_stale_list.load(Relaxed);
        let fits = move |key: &String| {
            let (words, wanted): (Vec<_>, Vec<_>) = (key.split('.').collect(), filter.split('.').collect());
            !is_old
                && words.len() == wanted.len()
                && words.iter().zip(wanted).all(|(word, one)| one == "*" || one == *word)
        };
        Box::pin(
            async move { self.access(|records| records.keys().filter(|key| fits(key)).cloned().collect()) },
        )
    }

    fn check_available(&self) -> Result<(), ReplicationError> {
        Ok(())
    }

    fn epoch(&self) -> Option<i128> {
        Some(self.epoch.load(Relaxed).into())
    }

    fn status(&self) -> ReplicationStatus {
        ReplicationStatus { copies: 3, is_up: !self.are_down.load(Relaxed), ..ReplicationStatus::default() }
    }
}

/// A member with a disk of its own.
struct Member {
    replicator: Replicator,
    disk: Arc<tempfile::TempDir>,
}

impl Member {
    fn new(number: u8, servers: &Arc<Servers>) -> Self {
        Self::on(Arc::new(tempfile::tempdir().unwrap()), number, servers)
    }

    fn on(disk: Arc<tempfile::TempDir>, number: u8, servers: &Arc<Servers>) -> Self {
        Self::at(crate::now(), disk, number, servers)
    }

    /// Starts a replicating member at the time `now`.
    fn at(now: UnixMs, disk: Arc<tempfile::TempDir>, number: u8, servers: &Arc<Servers>) -> Self {
        let member = Self::without_copies(now, disk, number, servers);
        member.replicator.begin();
        member
    }

    /// Starts a member with replication not yet enabled.
    fn without_copies(now: UnixMs, disk: Arc<tempfile::TempDir>, number: u8, servers: &Arc<Servers>) -> Self {
        let limits = Limits { free_percent: 0, ..Limits::default() };
        let id = NodeId::from_bytes([number; 16]);
        let store = SqliteStore::open(disk.path(), id, limits, now).unwrap();
        let replicator =
            Replicator::with(Arc::new(store), Arc::clone(servers) as Arc<dyn ReplicaStore>, true, TAKEOVER);
        Self { replicator, disk }
    }

    async fn submit(&self, body: Vec<u8>) -> Result<Job, StoreError> {
        self.replicator.store().submit(job(body), crate::now()).await
    }

    /// A job that does not run within the next hour.
    async fn submit_for_later(&self) -> JobId {
        let now = crate::now();
        let job = NewJob { scheduled_at: Some(now + HOUR), ..job(vec![1]) };
        self.replicator.store().submit(job, now).await.unwrap().id
    }

    /// Restarts the member, without reconciling its jobs.
    fn restart(self, number: u8, servers: &Arc<Servers>) -> Self {
        let disk = Arc::clone(&self.disk);
        drop(self);
        Self::on(disk, number, servers)
    }

    /// Runs the next job, and returns its request body.
    async fn run_one(&self) -> Option<Bytes> {
        let now = crate::now();
        let claim = self.replicator.store().claim("press".to_owned(), now, now + 30_000).await.unwrap()?;
        let answer = Answer { status: 200, headers: Vec::new(), body: claim.request.body.clone() };
        self.replicator.store().end(claim.ticket, Ended::Succeeded(answer), now).await.unwrap();
        Some(claim.request.body)
    }

    /// Synchronises until no work is left.
    async fn settle(&self) {
        while self.replicator.settle(&mut None).await.unwrap() {}
    }

    async fn state(&self, id: JobId) -> Option<(Status, Option<Bytes>)> {
        match self.replicator.elsewhere(id).await.unwrap()? {
            Elsewhere::Here(here) => {
                let job = self.replicator.store().get(here).await.unwrap()?;
                let answer = self.replicator.store().answer(here).await.unwrap();
                Some((job.status, answer.map(|answer| answer.body)))
            }
            Elsewhere::Replica(job, answer) => Some((job.status, answer.map(|answer| answer.body))),
            Elsewhere::At(_) => None,
        }
    }
}

fn job(body: Vec<u8>) -> NewJob {
    let request = Request {
        method: "POST".to_owned(),
        target: "/x".to_owned(),
        headers: Vec::new(),
        body: body.into(),
    };
    NewJob { model: "press".to_owned(), request, ..NewJob::default() }
}

/// Removes a member's heartbeat for long enough that the members in `left` take over its jobs.
async fn lose(servers: &Servers, gone: u8, left: &[&Member]) {
    let start = tokio::time::Instant::now().into_std();
    let mut watches: Vec<_> = left.iter().map(|member| member.replicator.watch()).collect();
    for seconds in [0, 1, 2, 60] {
        for (member, watch) in left.iter().zip(&mut watches) {
            member.replicator.heartbeat(&mut None, start).await.unwrap();
            member.replicator.scan(watch, start + Duration::from_secs(seconds)).await.unwrap();
        }
        servers.lose(&format!("member.{}", NodeId::from_bytes([gone; 16])));
    }
}

#[tokio::test]
async fn the_jobs_of_a_burnt_machine_end_once_and_every_member_has_their_results() {
    let servers = Arc::new(Servers::default());
    let [burnt, weld, paint] = [1, 2, 3].map(|number| Member::new(number, &servers));
    let mut jobs = Vec::new();
    for number in 0..20_u8 {
        // Some are too long for one record.
        let length = if number % 10 == 0 { 1_300_000 } else { 10 };
        jobs.push((burnt.submit(vec![number; length]).await.unwrap(), vec![number; length]));
    }
    assert!(jobs.iter().all(|(job, _)| job.copies == 3));
    drop(burnt);
    assert_eq!(weld.state(jobs[0].0.id).await, Some((Status::Waiting, None)));

    lose(&servers, 1, &[&weld, &paint]).await;
    let mut ran = 0;
    for member in [&weld, &paint] {
        while member.run_one().await.is_some() {
            ran += 1;
        }
        member.settle().await;
    }
    assert_eq!((ran, servers.count("open.")), (20, 0));
    for (job, body) in jobs {
        for member in [&weld, &paint] {
            assert_eq!(member.state(job.id).await, Some((Status::Succeeded, Some(body.clone().into()))));
        }
    }
}

#[tokio::test]
async fn a_member_that_comes_back_runs_nothing_that_others_did() {
    let servers = Arc::new(Servers::default());
    let [press, weld] = [1, 2].map(|number| Member::new(number, &servers));
    let jobs = [press.submit(vec![1]).await.unwrap().id, press.submit(vec![2]).await.unwrap().id];
    let disk = Arc::clone(&press.disk);
    drop(press);
    lose(&servers, 1, &[&weld]).await;
    let first = weld.run_one().await.unwrap();
    weld.settle().await;

    let press = Member::on(disk, 1, &servers);
    press.replicator.hold().await.unwrap();
    assert_eq!(press.run_one().await, None, "nothing runs before the servers were asked");
    press.settle().await;
    assert_eq!(press.run_one().await, None);
    let [done, begun] = if first == vec![1] { jobs } else { [jobs[1], jobs[0]] };
    assert_eq!(press.state(done).await, Some((Status::Succeeded, Some(first))));
    assert_eq!(press.state(begun).await, Some((Status::Delayed, None)));

    let second = weld.run_one().await.unwrap();
    weld.settle().await;
    press.settle().await;
    assert_eq!(press.state(begun).await, Some((Status::Succeeded, Some(second))));
}

#[tokio::test]
async fn what_the_servers_lost_is_handed_in_again() {
    let servers = Arc::new(Servers::default());
    let press = Member::new(1, &servers);
    let job = press.submit(vec![1]).await.unwrap();
    let disk = Arc::clone(&press.disk);
    drop(press);
    servers.lose("");
    let press = Member::on(disk, 1, &servers);
    press.replicator.hold().await.unwrap();
    press.settle().await;
    press.settle().await;
    assert_eq!(servers.count(&format!("open.{}", job.id)), 1);
    assert!(press.run_one().await.is_some());
}

#[tokio::test]
async fn servers_that_are_all_new_are_given_what_waits() {
    for was_checked in [true, false] {
        let servers = Arc::new(Servers::default());
        let press = Member::new(1, &servers);
        let job = press.submit(vec![1]).await.unwrap();
        let mut epoch = None;
        if was_checked {
            press.replicator.detect_reset(&mut epoch).await.unwrap();
        }
        servers.lose("");
        servers.epoch.fetch_add(1, Relaxed);
        press.replicator.detect_reset(&mut epoch).await.unwrap();
        press.settle().await;
        press.settle().await;
        assert_eq!(servers.count(&format!("open.{}", job.id)), 1, "{was_checked}");
        assert!(press.run_one().await.is_some());
    }
}

#[tokio::test]
async fn without_servers_nothing_is_taken_and_what_runs_goes_on() {
    let servers = Arc::new(Servers::default());
    let press = Member::new(1, &servers);
    let job = press.submit(vec![1]).await.unwrap();
    servers.are_down.store(true, Relaxed);
    assert!(matches!(press.submit(vec![2]).await, Err(StoreError::Unavailable(_))));
    assert_eq!(press.run_one().await, Some(vec![1].into()));
    assert_eq!(press.run_one().await, None);

    servers.are_down.store(false, Relaxed);
    press.settle().await;
    assert_eq!((servers.count("open."), servers.count(&format!("end.{}", job.id))), (0, 1));
}

#[tokio::test]
async fn a_failed_job_can_run_again_and_its_second_end_counts() {
    let servers = Arc::new(Servers::default());
    let press = Member::new(1, &servers);
    let job = press.submit(vec![1]).await.unwrap();
    press.replicator.store().cancel(job.id, crate::now()).await.unwrap();
    press.settle().await;
    press.replicator.store().retry(job.id, crate::now()).await.unwrap();
    press.settle().await;
    assert!(press.run_one().await.is_some());
    press.settle().await;
    let other = Member::new(2, &servers);
    assert_eq!(other.state(job.id).await, Some((Status::Succeeded, Some(vec![1].into()))));
}

#[tokio::test]
async fn a_job_that_ends_at_once_when_it_runs_again_keeps_its_new_answer() {
    let servers = Arc::new(Servers::default());
    let press = Member::new(1, &servers);
    let job = press.submit(vec![1]).await.unwrap();
    press.replicator.store().cancel(job.id, crate::now()).await.unwrap();
    press.settle().await;
    press.replicator.store().retry(job.id, crate::now()).await.unwrap();
    assert!(press.run_one().await.is_some());
    press.settle().await;
    for member in [&press, &Member::new(2, &servers)] {
        assert_eq!(member.state(job.id).await, Some((Status::Succeeded, Some(vec![1].into()))));
    }
}

#[tokio::test]
async fn an_end_that_cannot_be_told_holds_up_no_other_job() {
    let servers = Arc::new(Servers::default());
    let press = Member::new(1, &servers);
    for body in [vec![1; 100_000], vec![2]] {
        press.submit(body).await.unwrap();
    }
    press.run_one().await.unwrap();
    for file in std::fs::read_dir(press.disk.path().join("payloads")).unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    let press = press.restart(1, &servers);
    press.replicator.hold().await.unwrap();
    assert_eq!(press.run_one().await, None);
    assert!(press.replicator.settle(&mut None).await.is_err());
    assert_eq!(press.run_one().await, Some(vec![2].into()));
}

#[tokio::test]
async fn what_ended_elsewhere_is_not_ended_by_the_clock_of_a_member_that_comes_back() {
    let servers = Arc::new(Servers::default());
    let [press, weld] = [1, 2].map(|number| Member::new(number, &servers));
    let now = crate::now();
    let ran = press.submit(vec![1]).await.unwrap().id;
    let begun = now - 48 * HOUR;
    press.replicator.store().claim("press".to_owned(), begun, begun + 30_000).await.unwrap().unwrap();
    let urgent = NewJob { cancel_at: Some(now + HOUR), ..job(vec![2]) };
    let urgent = press.replicator.store().submit(urgent, now).await.unwrap().id;
    lose(&servers, 1, &[&weld]).await;
    while weld.run_one().await.is_some() {}
    weld.settle().await;

    let press = press.restart(1, &servers);
    press.replicator.hold().await.unwrap();
    let next = press.replicator.store().tidy(now + 2 * HOUR).await.unwrap();
    assert!(next.is_none_or(|next| next > now + 2 * HOUR), "what is held is not due");
    for job in [ran, urgent] {
        assert_eq!(press.state(job).await, Some((Status::Delayed, None)));
    }
    press.settle().await;
    for (job, body) in [(ran, vec![1]), (urgent, vec![2])] {
        assert_eq!(press.state(job).await, Some((Status::Succeeded, Some(body.into()))));
    }
}

#[tokio::test]
async fn a_job_waits_for_its_time_also_where_the_settings_name_no_servers_any_more() {
    let servers = Arc::new(Servers::default());
    let press = Member::new(1, &servers);
    press.submit_for_later().await;
    press.replicator.hold().await.unwrap();
    let press = press.restart(1, &servers);
    assert_eq!(press.run_one().await, None);
}

#[tokio::test]
async fn a_member_that_comes_back_knows_who_runs_its_jobs() {
    let servers = Arc::new(Servers::default());
    let [press, weld] = [1, 2].map(|number| Member::new(number, &servers));
    let id = press.submit_for_later().await;
    let job = press.replicator.store().get(id).await.unwrap().unwrap();
    assert_eq!(press.replicator.holder(&job).await, None);
    lose(&servers, 1, &[&weld]).await;
    let press = press.restart(1, &servers);
    press.replicator.hold().await.unwrap();
    let job = press.replicator.store().get(id).await.unwrap().unwrap();
    assert_eq!(press.replicator.holder(&job).await, Some(NodeId::from_bytes([2; 16])));
}

#[tokio::test]
async fn a_job_that_failed_elsewhere_and_was_run_again_is_taken_over_once_more() {
    let servers = Arc::new(Servers::default());
    let [press, weld] = [1, 2].map(|number| Member::new(number, &servers));
    let job = press.submit(vec![1]).await.unwrap();
    lose(&servers, 1, &[&weld]).await;
    let now = crate::now();
    let claim = weld.replicator.store().claim("press".to_owned(), now, now + 30_000).await.unwrap().unwrap();
    let failed = Ended::Failed { reason: "no input".to_owned(), answer: None };
    weld.replicator.store().end(claim.ticket, failed, now).await.unwrap();
    weld.settle().await;

    let press = press.restart(1, &servers);
    press.replicator.hold().await.unwrap();
    press.settle().await;
    let again = press.replicator.store().retry(job.id, now).await.unwrap().unwrap();
    assert_eq!(again.status, Status::Waiting);
    press.settle().await;
    lose(&servers, 1, &[&weld]).await;
    assert_eq!(weld.run_one().await, Some(vec![1].into()));
    weld.settle().await;
    assert_eq!(weld.state(job.id).await, Some((Status::Succeeded, Some(vec![1].into()))));
}

#[tokio::test]
async fn a_job_whose_caller_left_while_it_was_stored_is_copied_all_the_same() {
    let servers = Arc::new(Servers::default());
    let press = Member::new(1, &servers);
    drop(press.submit(vec![1]).now_or_never());
    press.settle().await;
    let jobs = press.replicator.store().list(Page { count: 9, ..Page::default() }).await.unwrap();
    assert_eq!(jobs.iter().map(|job| job.copies).collect::<Vec<_>>(), [3]);
    assert_eq!(servers.count("open."), 1);
}

#[tokio::test]
async fn a_takeover_keeps_what_names_the_end_of_a_job_and_a_manual_retry_changes_it() {
    let servers = Arc::new(Servers::default());
    let [press, weld] = [1, 2].map(|number| Member::new(number, &servers));
    let last_end = async |member: &Member| {
        let store = member.replicator.store();
        let notice = store.begin_notice(store.webhooks(0).await.unwrap().1).await.unwrap().unwrap();
        (notice.job.name(), notice.retried_at)
    };
    let webhook = Some(crate::Webhook { at_end: true, ..crate::Webhook::default() });
    let store = press.replicator.store();
    let id = store.submit(NewJob { webhook, ..job(vec![1]) }, crate::now()).await.unwrap().id;
    store.cancel(id, crate::now()).await.unwrap();
    let cancelled = last_end(&press).await;
    press.settle().await;
    store.retry(id, crate::now()).await.unwrap();
    press.settle().await;
    press.run_one().await.unwrap();
    lose(&servers, 1, &[&weld]).await;
    weld.run_one().await.unwrap();
    assert_eq!(last_end(&weld).await, last_end(&press).await);
    assert_ne!(last_end(&weld).await, cancelled);
}

#[tokio::test]
async fn a_member_that_comes_back_while_its_jobs_are_taken_over_keeps_the_others() {
    let servers = Arc::new(Servers::default());
    let [press, weld] = [1, 2].map(|number| Member::new(number, &servers));
    press.submit(vec![1]).await.unwrap();
    let start = tokio::time::Instant::now().into_std();
    press.replicator.heartbeat(&mut None, start).await.unwrap();
    servers.has_stale_list.store(true, Relaxed);
    let mut watch = weld.replicator.watch();
    for seconds in [0, 60] {
        weld.replicator.scan(&mut watch, start + Duration::from_secs(seconds)).await.unwrap();
    }
    assert_eq!(weld.run_one().await, None);

    // Once the member is really gone, the next scan takes over its job.
    servers.lose("member.");
    weld.replicator.scan(&mut watch, start + Duration::from_secs(2 * 3600)).await.unwrap();
    assert_eq!(weld.run_one().await, Some(vec![1].into()));
}

#[tokio::test]
async fn what_was_taken_before_there_were_servers_is_copied_once_there_are() {
    let servers = Arc::new(Servers::default());
    let disk = Arc::new(tempfile::tempdir().unwrap());
    let press = Member::without_copies(crate::now(), disk, 1, &servers);
    let jobs = [press.submit(vec![1]).await.unwrap(), press.submit(vec![2]).await.unwrap()];
    assert_eq!((jobs[0].copies, servers.count("")), (0, 0));
    assert_eq!(press.run_one().await, Some(vec![1].into()));
    assert!(!press.replicator.store().was_replicated());

    press.replicator.begin();
    assert_eq!(press.replicator.store().backfill(9).await.unwrap(), 1, "one has ended");
    assert_eq!(press.replicator.store().backfill(9).await.unwrap(), 0);
    press.settle().await;
    assert_eq!(press.submit(vec![3]).await.unwrap().copies, 3);

    let weld = Member::new(2, &servers);
    drop(press);
    lose(&servers, 1, &[&weld]).await;
    let mut ran = [weld.run_one().await.unwrap(), weld.run_one().await.unwrap()];
    ran.sort();
    assert_eq!(ran, [vec![2], vec![3]]);
}

#[tokio::test]
async fn a_job_that_is_being_taken_when_copying_begins_is_copied() {
    let servers = Arc::new(Servers::default());
    let disk = Arc::new(tempfile::tempdir().unwrap());
    let press = Member::without_copies(crate::now(), disk, 1, &servers);
    // The large body takes a while to write.
    let mut taken = Box::pin(press.submit(vec![1; 1_300_000]));
    assert!((&mut taken).now_or_never().is_none());
    press.replicator.backfill_step().await.unwrap();
    let job = taken.await.unwrap();
    press.settle().await;
    assert_eq!(servers.count(&format!("open.{}.head", job.id)), 1);
}

#[tokio::test]
async fn jobs_that_earlier_servers_had_are_given_to_new_ones() {
    let [earlier, servers] = [(); 2].map(|()| Arc::new(Servers::default()));
    let press = Member::new(1, &earlier);
    let job = press.submit(vec![1]).await.unwrap();
    let disk = Arc::clone(&press.disk);
    drop(press);
    // Replication was disabled in between.
    let press = Member::without_copies(crate::now(), disk, 1, &servers);
    assert!(press.replicator.store().was_replicated());
    press.replicator.backfill_step().await.unwrap();
    press.settle().await;
    press.settle().await;
    assert_eq!(servers.count(&format!("open.{}", job.id)), 1);
    assert!(press.run_one().await.is_some());
}

#[tokio::test]
async fn what_waits_for_the_servers_runs_once_there_are_to_be_none() {
    let servers = Arc::new(Servers::default());
    let press = Member::new(1, &servers);
    press.submit(vec![1]).await.unwrap();
    let press = press.restart(1, &servers);
    servers.are_down.store(true, Relaxed);
    press.replicator.hold().await.unwrap();
    assert_eq!(press.run_one().await, None);
    press.replicator.let_go();
    let ran = eventually("the job runs", async || press.run_one().await);
    tokio::select! {
        () = press.replicator.run() => unreachable!("it never ends"),
        body = ran => assert_eq!(body, vec![1]),
    }
    assert_eq!(press.submit(vec![2]).await.unwrap().copies, 0);
}

#[tokio::test]
async fn a_member_that_was_off_for_a_month_or_more_runs_nothing_twice() {
    for (days, expected) in [(30, Status::Succeeded), (36, Status::Failed)] {
        let servers = Arc::new(Servers::default());
        let disk = Arc::new(tempfile::tempdir().unwrap());
        let now = crate::now();
        let then = now - days * DAY;
        let press = Member::at(then, Arc::clone(&disk), 1, &servers);
        let store = press.replicator.store();
        let waits = store.submit(job(vec![1]), then).await.unwrap().id;
        let runs = store.submit(NewJob { priority: 1, ..job(vec![2]) }, then).await.unwrap().id;
        store.claim("press".to_owned(), then, then + 30_000).await.unwrap().unwrap();
        drop(press);
        let weld = Member::new(2, &servers);
        lose(&servers, 1, &[&weld]).await;
        assert!(weld.run_one().await.is_some() && weld.run_one().await.is_some());
        weld.settle().await;
        servers.advance(Duration::from_millis(days * DAY));

        let press = Member::on(disk, 1, &servers);
        press.replicator.hold().await.unwrap();
        press.settle().await;
        press.settle().await;
        assert_eq!(press.run_one().await, None, "after {days} days");
        for id in [waits, runs] {
            let job = press.replicator.store().get(id).await.unwrap().unwrap();
            assert_eq!(job.status, expected, "after {days} days");
        }
    }
}

#[tokio::test]
async fn a_member_whose_store_was_damaged_takes_its_jobs_back_also_after_a_further_start() {
    let servers = Arc::new(Servers::default());
    let now = crate::now();
    let press = Member::at(now - HOUR, Arc::new(tempfile::tempdir().unwrap()), 1, &servers);
    let lost = press.replicator.store().submit(job(vec![1]), now - HOUR).await.unwrap().id;
    let disk = Arc::clone(&press.disk);
    drop(press);
    std::fs::write(disk.path().join("jobs.db"), "no database").unwrap();
    // The member accepts a job before the servers respond, and restarts.
    let press = Member::on(Arc::clone(&disk), 1, &servers);
    press.submit(vec![2]).await.unwrap();
    let press = press.restart(1, &servers);
    lose(&servers, 9, &[&press]).await;
    assert_eq!(press.state(lost).await, Some((Status::Waiting, None)));
    assert_eq!((press.run_one().await, press.run_one().await), (Some(vec![2].into()), Some(vec![1].into())));
}

#[tokio::test]
async fn what_has_expired_while_the_servers_were_off_is_forgotten_there() {
    let servers = Arc::new(Servers::default());
    let now = crate::now();
    let then = now - 3 * DAY;
    let press = Member::at(then - HOUR, Arc::new(tempfile::tempdir().unwrap()), 1, &servers);
    let store = press.replicator.store();
    store.submit(job(vec![1]), then).await.unwrap();
    let claim = store.claim("press".to_owned(), then, then + 30_000).await.unwrap().unwrap();
    let answer = Answer { status: 200, headers: Vec::new(), body: vec![1].into() };
    store.end(claim.ticket, Ended::Succeeded(answer), then).await.unwrap();
    // A delivered result is kept for a day.
    store.mark_delivered(crate::Delivered::Job(claim.job.id), then).await.unwrap();
    store.tidy(now).await.unwrap();
    assert_eq!(servers.count("open."), 1);
    press
        .replicator
        .scan(&mut press.replicator.watch(), tokio::time::Instant::now().into_std())
        .await
        .unwrap();
    assert_eq!(servers.count("open."), 0);
}
