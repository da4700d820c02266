//! The threads that have the database, one to write and one to read, and do what others ask of them.

use std::thread::{self, JoinHandle};

use tokio::sync::{mpsc, oneshot};

use super::table::Table;
use crate::StoreError;

/// Orders that wait for the thread before their callers wait, too.
const ORDERS_MAX: usize = 1024;

/// Orders that are done together at most: the first of them should not wait long for the last.
const GROUP_MAX: usize = 512;

/// What must not undo an order that its caller was told of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    /// The end of this process.
    OverCrash,
    /// A power cut: it takes a flush.
    OverPowerCut,
}

/// Does the work, or is told why it cannot be done, and leaves what tells the caller.
type Work = Box<dyn FnOnce(Result<&mut Table, StoreError>) -> Reply + Send>;
type Reply = Box<dyn FnOnce(Option<&StoreError>)>;

struct Order {
    keep: Keep,
    work: Work,
}

#[derive(Debug)]
pub(super) struct Worker {
    /// `None` once it ends.
    orders: Option<mpsc::Sender<Order>>,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    /// One that writes.
    pub(super) fn start(table: Table) -> Result<Self, StoreError> {
        Self::run("lineside-jobs", table, run)
    }

    /// One that only reads, and waits for no flush.
    pub(super) fn start_to_read(table: Table) -> Result<Self, StoreError> {
        Self::run("lineside-jobs-read", table, read)
    }

    fn run(name: &str, table: Table, run: fn(Table, mpsc::Receiver<Order>)) -> Result<Self, StoreError> {
        let (orders, inbox) = mpsc::channel(ORDERS_MAX);
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || run(table, inbox));
        let thread = thread.map_err(|error| StoreError::Broken(format!("no thread: {error}")))?;
        Ok(Self { orders: Some(orders), thread: Some(thread) })
    }

    pub(super) async fn ask<T: Send + 'static>(
        &self,
        keep: Keep,
        work: impl FnOnce(&mut Table) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let ended = || StoreError::Broken("its thread has ended".to_owned());
        let (reply, answer) = oneshot::channel();
        let work: Work = Box::new(move |table| {
            let outcome = table.and_then(work);
            Box::new(move |failed| {
                // Whoever has stopped waiting needs no answer.
                let _ = reply.send(failed.map_or(outcome, |error| Err(error.clone())));
            })
        });
        self.orders.as_ref().ok_or_else(ended)?.send(Order { keep, work }).await.map_err(|_| ended())?;
        answer.await.map_err(|_| ended())?
    }
}

impl Drop for Worker {
    /// Waits for what was ordered, a flush at most, so that the next process finds a closed file.
    fn drop(&mut self) {
        self.orders = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Each order by itself sees what is on the disk by then.
fn read(mut table: Table, mut inbox: mpsc::Receiver<Order>) {
    while let Some(order) = inbox.blocking_recv() {
        (order.work)(Ok(&mut table))(None);
    }
}

fn run(mut table: Table, mut inbox: mpsc::Receiver<Order>) {
    let mut left = None;
    while let Some(first) = left.take().or_else(|| inbox.blocking_recv()) {
        let keep = first.keep;
        let mut first = Some(first);
        let mut replies = Vec::new();
        let done = table.group(keep, &mut |table| {
            if replies.len() == GROUP_MAX {
                return false;
            }
            let Some(order) = first.take().or_else(|| inbox.try_recv().ok()) else { return false };
            // What needs no flush does not wait for one.
            if keep == Keep::OverCrash && order.keep == Keep::OverPowerCut {
                left = Some(order);
                return false;
            }
            replies.push((order.work)(Ok(table)));
            true
        });
        let failed = done.err();
        if let Some((order, error)) = first.zip(failed.clone()) {
            replies.push((order.work)(Err(error)));
        }
        for reply in replies {
            reply(failed.as_ref());
        }
    }
}
