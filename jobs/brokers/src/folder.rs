//! A watched folder: people, cameras and machines put files into it, and each file soon gets a result file.
//!
//! ```text
//! events, scans ─► watch ─► claim, read, hash ─► job ─► result, if the file still has that hash
//! ```
//!
//! | file | job |
//! |---|---|
//! | `events` | reports changes on a local disk at once; scans find those of other machines |
//! | `watch` | decides which files are ready, and which is next |
//! | `completeness` | tells from its content whether a file can be moved |
//! | `claims` | divides the files among members |
//! | `source`, `files`, `results` | name files, read them, and write their results |
//! | `report` | shows which files get no result |
//! | `processor` | combines all these; the loops below call it on worker threads |

mod claims;
mod completeness;
mod events;
mod files;
mod processor;
mod report;
mod results;
mod source;
mod watch;

use std::{convert::Infallible, io, sync::Arc, time::Duration};

use lineside_disk::FileWorker;
use lineside_wire::display::printable;
use tokio::{
    sync::{
        Notify,
        mpsc::{self, Sender},
    },
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    BrokerConfig, Member,
    health::Health,
    session::{Acknowledgement, Connection, Delivery, Link, LinkError, Message, Response},
};
use claims::HEARTBEAT_INTERVAL;
use processor::Processor;
use source::Source;

/// The shortest time between two scans, unless an event requests one.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// The shortest time between two checks of recently moved files.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Each poll is followed by a pause this many times as long as it took: a scan of 100,000 remote files takes seconds.
const POLL_PAUSE_FACTOR: u32 = 10;

/// The worker threads of one folder. They live as long as the member, so a hung drive blocks only these threads,
/// however often the source reconnects. Each kind of work has its own, so that a long scan or a large file delays no
/// other.
#[derive(Clone, Debug, Default)]
pub(crate) struct Workers {
    events: FileWorker,
    scans: FileWorker,
    requests: FileWorker,
    results: FileWorker,
    rechecks: FileWorker,
    audits: FileWorker,
}

/// A shared handle to one watched folder.
#[derive(Clone)]
pub(crate) struct Folder(Arc<Shared>);

struct Shared {
    processor: Processor,
    workers: Workers,
    /// A file may have become ready, or a lane may have a free slot.
    may_take: Notify,
    needs_scan: Notify,
    has_scanned: Notify,
    has_moved: Notify,
}

/// Checks that the folder exists and is writable, and starts watching it.
pub(crate) async fn connect(
    config: &BrokerConfig,
    member: &Member,
    health: &Arc<Health>,
    workers: &Workers,
    bytes_max: usize,
) -> Result<Connection<Folder>, LinkError> {
    // Names are not unique among members, so the id is included.
    let member = format!("{} {}", member.id, config.name);
    let folder = Folder(Arc::new(Shared {
        processor: Processor::new(config, member, Arc::clone(health), bytes_max),
        workers: workers.clone(),
        may_take: Notify::new(),
        needs_scan: Notify::new(),
        has_scanned: Notify::new(),
        has_moved: Notify::new(),
    }));
    folder.check_readable().await?;
    let may_write = folder.run(&workers.results, |processor, _| processor.heartbeat()).await;
    may_write.map_err(|why| LinkError(format!("its user must be able to write there: {why}")))?;
    let (sender, messages) = mpsc::channel(1);
    let (mut reader, watched) = (JoinSet::new(), folder.clone());
    reader.spawn(async move {
        let Err(link_error) = tokio::select! {
            ended = watched.heartbeat() => ended,
            ended = watched.read_events() => ended,
            ended = watched.scan() => ended,
            ended = watched.take(sender) => ended,
            ended = watched.recheck() => ended,
            ended = watched.audit() => ended,
        };
        link_error
    });
    Ok(Connection { link: folder, messages, reader })
}

impl Folder {
    /// Runs work that blocks on the disk.
    async fn run<T: Send + 'static>(
        &self,
        worker: &FileWorker,
        work: impl FnOnce(&Processor, std::time::Instant) -> io::Result<T> + Send + 'static,
    ) -> Result<T, LinkError> {
        let (shared, now) = (Arc::clone(&self.0), Instant::now().into_std());
        worker
            .run(move || work(&shared.processor, now).map_err(|error| error.to_string()))
            .await
            .map_err(link_error)
    }

    async fn check_readable(&self) -> Result<(), LinkError> {
        self.run(&self.0.workers.results, |processor, _| {
            std::fs::read_dir(processor.config.directory()).map(drop)
        })
        .await
    }

    /// Writes the heartbeat that keeps this member's claims valid.
    async fn heartbeat(&self) -> Result<Infallible, LinkError> {
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            self.run(&self.0.workers.results, |processor, _| processor.heartbeat()).await?;
        }
    }

    async fn read_events(&self) -> Result<Infallible, LinkError> {
        // The scans report why there are no events.
        let Ok(events) = &self.0.processor.events else { return std::future::pending().await };
        loop {
            let batch = events.next().await.map_err(link_error)?;
            if batch.needs_scan {
                self.0.needs_scan.notify_one();
            }
            if !batch.files.is_empty() {
                let apply = move |processor: &Processor, now| {
                    processor.apply(batch, now);
                    Ok(())
                };
                self.run(&self.0.workers.events, apply).await?;
                self.0.may_take.notify_one();
            }
        }
    }

    async fn scan(&self) -> Result<Infallible, LinkError> {
        loop {
            let began = Instant::now();
            self.run(&self.0.workers.scans, Processor::scan).await?;
            self.0.may_take.notify_one();
            self.0.has_scanned.notify_one();
            let took = began.elapsed();
            // Events that keep requesting scans must not use a whole core.
            sleep(took).await;
            let _is_due =
                timeout(SCAN_INTERVAL.max(took * POLL_PAUSE_FACTOR), self.0.needs_scan.notified()).await;
        }
    }

    /// Reads ready files in the scheduled order, and sends them to the session as messages.
    async fn take(&self, sender: Sender<Message<Source>>) -> Result<Infallible, LinkError> {
        loop {
            // Capacity is reserved first, so that no file is claimed only to wait here.
            let permit = sender.reserve().await.map_err(link_error)?;
            let next = self.0.processor.watch.lock().next(Instant::now().into_std());
            let Some(file) = next else {
                self.0.may_take.notified().await;
                continue;
            };
            let changed = file.stamp.changed.0;
            let taken = self
                .run(&self.0.workers.requests, move |processor, now| Ok(processor.take(&file, now)))
                .await?;
            let Some((source, content)) = taken else { continue };
            let to = source.to_text();
            // A file that is moved back has a new status change time, and so a new job.
            let id = Some(format!("{to} {changed}").into_bytes());
            let part = Some(source.name.to_string_lossy().into_owned());
            permit.send(Message { content, receipt: source, id, reply_to: Some(to), expires_in: None, part });
        }
    }

    /// Polls recently moved files for changes: neither a scan nor an event covers `done` and `failed`.
    async fn recheck(&self) -> Result<Infallible, LinkError> {
        loop {
            let is_idle = self.0.processor.tracked.lock().is_empty();
            if is_idle {
                self.0.has_moved.notified().await;
                continue;
            }
            let began = Instant::now();
            let recheck = |processor: &Processor, now| {
                processor.recheck(now);
                Ok(())
            };
            self.run(&self.0.workers.rechecks, recheck).await?;
            sleep(RECHECK_INTERVAL.max(began.elapsed() * POLL_PAUSE_FACTOR)).await;
        }
    }

    /// Verifies existing results against their files' hashes, because timestamps alone prove nothing. A failure here
    /// does not end the connection, since new files can still be served.
    async fn audit(&self) -> Result<Infallible, LinkError> {
        let worker = &self.0.workers.audits;
        for name in self.run(worker, |processor, _| Ok(processor.last_moved())).await.unwrap_or_default() {
            let _is_left_alone = self.run(worker, move |processor, now| processor.adopt(&name, now)).await;
            self.0.has_moved.notify_one();
        }
        loop {
            let next = self.0.processor.audits.lock().pop_last();
            let Some((is_suspect, _, name)) = next else {
                self.0.has_scanned.notified().await;
                continue;
            };
            let began = Instant::now();
            if let Err(error) = self.run(worker, move |processor, now| processor.audit(&name, now)).await {
                tracing::debug!(broker = self.0.processor.config.name, %error, "a result cannot be verified");
            }
            if !is_suspect {
                sleep(began.elapsed() * POLL_PAUSE_FACTOR).await;
            }
        }
    }
}

impl Link for Folder {
    type Receipt = Source;

    const CAN_REQUEUE: bool = true;

    async fn acknowledge(&self, source: Source, verdict: Acknowledgement) -> Result<(), LinkError> {
        // Unless it is requeued, a file stays claimed until it has its result.
        if verdict != Acknowledgement::Requeue {
            return Ok(());
        }
        let requeue = move |processor: &Processor, now| {
            processor.requeue(&source, now);
            Ok(())
        };
        self.run(&self.0.workers.requests, requeue).await
    }

    async fn set_paused(&self, is_paused: bool) -> Result<(), LinkError> {
        self.0.processor.watch.lock().is_paused = is_paused;
        self.0.may_take.notify_one();
        Ok(())
    }

    async fn respond(&self, to: &str, response: &Response) -> Result<Delivery, LinkError> {
        let Some(source) = Source::from_text(to) else {
            return Ok(Delivery::Undeliverable(format!("{to:?} names no file")));
        };
        let (response, name) = (response.clone(), source.name.clone());
        let finished = self
            .run(&self.0.workers.results, move |processor, now| processor.finish(&source, &response, now))
            .await;
        self.0.may_take.notify_one();
        self.0.has_moved.notify_one();
        match finished {
            Ok(delivery) => Ok(delivery),
            // As long as the folder exists, one failed write does not mean that the others will fail.
            Err(error) => {
                let name = printable(&name.to_string_lossy());
                self.check_readable()
                    .await
                    .map(|()| Delivery::RetryLater(format!("{name} cannot get its result: {error}")))
            }
        }
    }
}

fn link_error(error: impl std::fmt::Display) -> LinkError {
    LinkError(error.to_string())
}
