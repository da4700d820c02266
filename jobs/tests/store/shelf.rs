//! Test fixtures: a store in a temporary directory, and sample jobs.

use bytes::Bytes;
use lineside_jobs::{
    Answer, Claim, Ended, Job, JobId, JobStore, Kind, Limits, NewDocument, NewJob, Notice, Owner, Page,
    Request, SqliteStore, StoreError, UnixMs,
};
use lineside_wire::NodeId;

pub(crate) struct Shelf {
    pub(crate) store: Box<dyn JobStore>,
    pub(crate) directory: tempfile::TempDir,
    limits: Limits,
}

impl Shelf {
    pub(crate) fn new() -> Self {
        Self::with_capacity(1000)
    }

    pub(crate) fn with_capacity(jobs_max: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        // Tests must not depend on the host's free disk space.
        let limits = Limits { jobs_max, free_percent: 0, ..Limits::default() };
        let store = open(&directory, limits, 0);
        Self { store, directory, limits }
    }

    /// Closes the store, as at process exit.
    pub(crate) fn close(&mut self) {
        let empty = tempfile::tempdir().unwrap();
        drop(std::mem::replace(&mut self.store, open(&empty, self.limits, 0)));
    }

    /// Simulates a restart with the same directory.
    pub(crate) fn reopen(&mut self, now: UnixMs) {
        self.close();
        self.store = open(&self.directory, self.limits, now);
    }

    /// Reopens the store after converting its file to an earlier `format` with the SQL in `downgrade`.
    pub(crate) fn reopen_after(&mut self, format: u32, downgrade: &str) {
        self.close();
        let file = rusqlite::Connection::open(self.directory.path().join("jobs.db")).unwrap();
        file.execute_batch(&format!("{downgrade}; PRAGMA user_version = {format}")).unwrap();
        drop(file);
        self.store = open(&self.directory, self.limits, 0);
    }

    pub(crate) async fn submit(&self, job: NewJob) -> Job {
        self.store.submit(job, 0).await.unwrap()
    }

    pub(crate) async fn get(&self, id: JobId) -> Job {
        self.store.get(id).await.unwrap().expect("it is there")
    }

    pub(crate) async fn claim(&self, model: &str, now: UnixMs) -> Option<Claim> {
        self.store.claim(model.to_owned(), now, now + 30_000).await.unwrap()
    }

    pub(crate) async fn end(&self, claim: &Claim, ended: Ended, now: UnixMs) -> Result<Job, StoreError> {
        self.store.end(claim.ticket, ended, now).await
    }

    /// Claims the due HTTP notices, with redelivery after one second.
    pub(crate) async fn notices(&self, now: UnixMs) -> (Vec<Notice>, Option<UnixMs>) {
        self.store.notices(None, now, now + 1000, Vec::new()).await.unwrap()
    }

    pub(crate) async fn list(&self, page: Page) -> Vec<JobId> {
        self.store.list(page).await.unwrap().iter().map(|job| job.id).collect()
    }

    pub(crate) fn files(&self) -> usize {
        std::fs::read_dir(self.directory.path().join("payloads")).unwrap().count()
    }
}

fn open(directory: &tempfile::TempDir, limits: Limits, now: UnixMs) -> Box<dyn JobStore> {
    Box::new(SqliteStore::open(directory.path(), NodeId::from_bytes([1; 16]), limits, now).unwrap())
}

pub(crate) fn job(model: &str) -> NewJob {
    let request = Request {
        method: "POST".to_owned(),
        target: format!("/v2/models/{model}/infer"),
        headers: vec![("content-type".to_owned(), "application/json".to_owned())],
        body: Bytes::from_static(b"{}"),
    };
    NewJob { model: model.to_owned(), request, ..NewJob::default() }
}

/// Returns the sample job's request with a different body.
pub(crate) fn request(body: Vec<u8>) -> Request {
    Request { body: body.into(), ..job("press").request }
}

pub(crate) fn document(kind: Kind, owner: Owner, body: Vec<u8>) -> NewDocument {
    NewDocument { kind, owner, head: String::new(), body: body.into(), expires_at: u64::MAX, number: None }
}

pub(crate) fn answer(body: &[u8]) -> Answer {
    Answer { status: 200, headers: vec![("x-of".to_owned(), "press".to_owned())], body: body.to_vec().into() }
}
