//! The database threads, one writer and one reader, which execute queued operations.

use std::thread::{self, JoinHandle};

use tokio::sync::{mpsc, oneshot};

use super::table::Table;
use crate::StoreError;

/// The capacity of a thread's queue. When it is full, callers wait.
const QUEUE_CAPACITY: usize = 1024;

/// The maximum number of operations per transaction, so that the first does not wait long for the last.
const GROUP_MAX: usize = 512;

/// The failure that an acknowledged operation must survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Durability {
    /// A crash of this process.
    Crash,
    /// A power loss, which requires a flush.
    PowerLoss,
}

/// Runs an operation, or takes the error that prevents it. Returns the callback that replies after the commit.
type Work = Box<dyn FnOnce(Result<&mut Table, StoreError>) -> Reply + Send>;
type Reply = Box<dyn FnOnce(Option<&StoreError>)>;

struct Operation {
    durability: Durability,
    work: Work,
}

#[derive(Debug)]
pub(super) struct Worker {
    /// `None` only during drop.
    queue: Option<mpsc::Sender<Operation>>,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    /// Starts the writer thread.
    pub(super) fn start(table: Table) -> Result<Self, StoreError> {
        Self::run("lineside-jobs", table, run)
    }

    /// Starts the reader thread, which never waits for a flush.
    pub(super) fn start_reader(table: Table) -> Result<Self, StoreError> {
        Self::run("lineside-jobs-read", table, read)
    }

    fn run(name: &str, table: Table, run: fn(Table, mpsc::Receiver<Operation>)) -> Result<Self, StoreError> {
        let (queue, inbox) = mpsc::channel(QUEUE_CAPACITY);
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || run(table, inbox));
        let thread = thread.map_err(|error| StoreError::Broken(format!("no thread: {error}")))?;
        Ok(Self { queue: Some(queue), thread: Some(thread) })
    }

    pub(super) async fn call<T: Send + 'static>(
        &self,
        durability: Durability,
        work: impl FnOnce(&mut Table) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let ended = || StoreError::Broken("its thread has ended".to_owned());
        let (reply, response) = oneshot::channel();
        let work: Work = Box::new(move |table| {
            let outcome = table.and_then(work);
            Box::new(move |failed| {
                // The caller may have stopped waiting.
                let _ = reply.send(failed.map_or(outcome, |error| Err(error.clone())));
            })
        });
        self.queue
            .as_ref()
            .ok_or_else(ended)?
            .send(Operation { durability, work })
            .await
            .map_err(|_| ended())?;
        response.await.map_err(|_| ended())?
    }
}

impl Drop for Worker {
    /// Waits for the queued operations, about one flush, so that the next process finds the file closed.
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Runs each operation separately, so that it sees the latest commit.
fn read(mut table: Table, mut inbox: mpsc::Receiver<Operation>) {
    while let Some(operation) = inbox.blocking_recv() {
        (operation.work)(Ok(&mut table))(None);
    }
}

fn run(mut table: Table, mut inbox: mpsc::Receiver<Operation>) {
    let mut deferred = None;
    while let Some(first) = deferred.take().or_else(|| inbox.blocking_recv()) {
        let durability = first.durability;
        let mut first = Some(first);
        let mut replies = Vec::new();
        let done = table.group(durability, &mut |table| {
            if replies.len() == GROUP_MAX {
                return false;
            }
            let Some(operation) = first.take().or_else(|| inbox.try_recv().ok()) else { return false };
            // Operations that need no flush should not wait for one.
            if durability == Durability::Crash && operation.durability == Durability::PowerLoss {
                deferred = Some(operation);
                return false;
            }
            replies.push((operation.work)(Ok(table)));
            true
        });
        let failed = done.err();
        if let Some((operation, error)) = first.zip(failed.clone()) {
            replies.push((operation.work)(Err(error)));
        }
        for reply in replies {
            reply(failed.as_ref());
        }
    }
}
