//! A folder into which people, cameras and machines put files, and which has a result for each soon after.
//!
//! ```text
//! events, scans ─► watch ─► claim, read, hash ─► job ─► result, if the file still has that hash
//! ```
//!
//! | file | job |
//! |---|---|
//! | `events` | reports changes on a local disk at once; scans find those of other machines |
//! | `watch` | decides which file is ready, and whose turn it is |
//! | `completeness` | tells from its content whether a file can be moved |
//! | `claims` | divides the files among members |
//! | `source`, `files`, `results` | name files, read them, and write their results |
//! | `report` | shows which files get no result |
//! | `sight` | joins all these; the loops below call it on threads of their own |

mod claims;
mod completeness;
mod events;
mod files;
mod report;
mod results;
mod sight;
mod source;
mod watch;

use std::{
    convert::Infallible,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use lineside_disk::FileWorker;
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
    session::{Acknowledgement, Answer, Connection, Delivery, Link, Lost, Message},
    standing::Standing,
};
use claims::BEAT;
use sight::Sight;
use source::Source;

/// Shortest time between two scans, unless an event asks for one.
const SCAN_EVERY: Duration = Duration::from_millis(500);

/// Shortest time between two checks of the files that were just moved.
const RECALL_EVERY: Duration = Duration::from_millis(50);

/// Polling rests so many times as long as it took: a scan of 100,000 files on another machine takes seconds.
const REST: u32 = 10;

/// The threads for one folder, as long as its member lives: a drive that hangs holds these alone, however often it is
/// connected again. Each kind of work has its own, so that a long scan or a large file delays no other.
#[derive(Clone, Debug, Default)]
pub(crate) struct Workers {
    events: FileWorker,
    scans: FileWorker,
    requests: FileWorker,
    results: FileWorker,
    recalls: FileWorker,
    audits: FileWorker,
}

/// The files of one folder.
#[derive(Clone)]
pub(crate) struct Folder(Arc<Shared>);

struct Shared {
    sight: Sight,
    workers: Workers,
    /// A file may have become ready, or a lane may have room.
    may_take: Notify,
    needs_scan: Notify,
    has_scanned: Notify,
    has_moved: Notify,
}

/// Finds the folder, and starts watching it.
pub(crate) async fn connect(
    config: &BrokerConfig,
    member: &Member,
    standing: &Arc<Standing>,
    workers: &Workers,
    bytes_max: usize,
) -> Result<Connection<Folder>, Lost> {
    // Two members may have one name.
    let member = format!("{} {}", member.id, config.name);
    let folder = Folder(Arc::new(Shared {
        sight: Sight::new(config, member, Arc::clone(standing), bytes_max),
        workers: workers.clone(),
        may_take: Notify::new(),
        needs_scan: Notify::new(),
        has_scanned: Notify::new(),
        has_moved: Notify::new(),
    }));
    folder.find().await?;
    let may_write = folder.run(&workers.results, |sight, _| sight.beat()).await;
    may_write.map_err(|why| Lost(format!("its user must be able to write there: {why}")))?;
    let (found, messages) = mpsc::channel(1);
    let (mut reader, watched) = (JoinSet::new(), folder.clone());
    reader.spawn(async move {
        let Err(lost) = tokio::select! {
            ended = watched.beat() => ended,
            ended = watched.listen() => ended,
            ended = watched.scan() => ended,
            ended = watched.take(found) => ended,
            ended = watched.recall() => ended,
            ended = watched.audit() => ended,
        };
        lost
    });
    Ok(Connection { link: folder, messages, reader })
}

impl Folder {
    /// Runs work that blocks on the disk.
    async fn run<T: Send + 'static>(
        &self,
        worker: &FileWorker,
        work: impl FnOnce(&Sight, std::time::Instant) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Lost> {
        let (shared, now) = (Arc::clone(&self.0), Instant::now().into_std());
        worker.run(move || work(&shared.sight, now).map_err(|error| error.to_string())).await.map_err(lost)
    }

    async fn find(&self) -> Result<(), Lost> {
        self.run(&self.0.workers.results, |sight, _| std::fs::read_dir(sight.config.directory()).map(drop))
            .await
    }

    /// Keeps this member's claims valid.
    async fn beat(&self) -> Result<Infallible, Lost> {
        loop {
            sleep(BEAT).await;
            self.run(&self.0.workers.results, |sight, _| sight.beat()).await?;
        }
    }

    async fn listen(&self) -> Result<Infallible, Lost> {
        // The scans report why there are no events.
        let Ok(events) = &self.0.sight.events else { return std::future::pending().await };
        loop {
            let batch = events.next().await.map_err(lost)?;
            if batch.needs_scan {
                self.0.needs_scan.notify_one();
            }
            if !batch.files.is_empty() {
                let apply = move |sight: &Sight, now| {
                    sight.apply(batch, now);
                    Ok(())
                };
                self.run(&self.0.workers.events, apply).await?;
                self.0.may_take.notify_one();
            }
        }
    }

    async fn scan(&self) -> Result<Infallible, Lost> {
        loop {
            let began = Instant::now();
            self.run(&self.0.workers.scans, Sight::scan).await?;
            self.0.may_take.notify_one();
            self.0.has_scanned.notify_one();
            let took = began.elapsed();
            // Events that keep asking for scans must not take a whole core.
            sleep(took).await;
            let _is_due = timeout(SCAN_EVERY.max(took * REST), self.0.needs_scan.notified()).await;
        }
    }

    /// Reads the files whose turn it is.
    async fn take(&self, found: Sender<Message<Source>>) -> Result<Infallible, Lost> {
        loop {
            // No file is claimed that would only wait here.
            let room = found.reserve().await.map_err(lost)?;
            let next = lock(&self.0.sight.watch).next(Instant::now().into_std());
            let Some(file) = next else {
                self.0.may_take.notified().await;
                continue;
            };
            let changed = file.stamp.changed.0;
            let taken =
                self.run(&self.0.workers.requests, move |sight, now| Ok(sight.take(&file, now))).await?;
            let Some((source, content)) = taken else { continue };
            let to = source.to_text();
            // A file that is moved back has a new status change time, and so a new job.
            let id = Some(format!("{to} {changed}").into_bytes());
            let part = Some(source.name.to_string_lossy().into_owned());
            room.send(Message { content, receipt: source, id, reply_to: Some(to), expires_in: None, part });
        }
    }

    /// Polls the files that were just moved: neither a scan nor an event covers `done` and `failed`.
    async fn recall(&self) -> Result<Infallible, Lost> {
        loop {
            let is_idle = lock(&self.0.sight.followed).is_empty();
            if is_idle {
                self.0.has_moved.notified().await;
                continue;
            }
            let began = Instant::now();
            let recall = |sight: &Sight, now| {
                sight.recall(now);
                Ok(())
            };
            self.run(&self.0.workers.recalls, recall).await?;
            sleep(RECALL_EVERY.max(began.elapsed() * REST)).await;
        }
    }

    /// Compares the results that were there before with their files: times alone prove nothing. A failure here ends no
    /// connection, since new files are served all the same.
    async fn audit(&self) -> Result<Infallible, Lost> {
        let worker = &self.0.workers.audits;
        for name in self.run(worker, |sight, _| Ok(sight.last_moved())).await.unwrap_or_default() {
            let _is_left_alone = self.run(worker, move |sight, now| sight.adopt(&name, now)).await;
            self.0.has_moved.notify_one();
        }
        loop {
            let next = lock(&self.0.sight.audits).pop_last();
            let Some((is_suspect, _, name)) = next else {
                self.0.has_scanned.notified().await;
                continue;
            };
            let began = Instant::now();
            if let Err(error) = self.run(worker, move |sight, now| sight.audit(&name, now)).await {
                tracing::debug!(broker = self.0.sight.config.name, %error, "a result cannot be verified");
            }
            if !is_suspect {
                sleep(began.elapsed() * REST).await;
            }
        }
    }
}

impl Link for Folder {
    type Receipt = Source;

    const CAN_REQUEUE: bool = true;

    async fn acknowledge(&self, source: Source, verdict: Acknowledgement) -> Result<(), Lost> {
        // Any other file stays claimed until it has its result.
        if verdict != Acknowledgement::Requeue {
            return Ok(());
        }
        let give_back = move |sight: &Sight, now| {
            sight.give_back(&source, now);
            Ok(())
        };
        self.run(&self.0.workers.requests, give_back).await
    }

    async fn set_paused(&self, is_paused: bool) -> Result<(), Lost> {
        lock(&self.0.sight.watch).is_paused = is_paused;
        self.0.may_take.notify_one();
        Ok(())
    }

    async fn answer(&self, to: &str, answer: &Answer) -> Result<Delivery, Lost> {
        let Some(source) = Source::from_text(to) else {
            return Ok(Delivery::Impossible(format!("{to:?} names no file")));
        };
        let (answer, name) = (answer.clone(), source.name.clone());
        let finished =
            self.run(&self.0.workers.results, move |sight, now| sight.finish(&source, &answer, now)).await;
        self.0.may_take.notify_one();
        self.0.has_moved.notify_one();
        match finished {
            Ok(delivery) => Ok(delivery),
            // One result that cannot be written says nothing of the others, as long as the folder is there.
            Err(error) => {
                let name = name.to_string_lossy().replace(char::is_control, "?");
                self.find().await.map(|()| Delivery::Later(format!("{name} cannot get its result: {error}")))
            }
        }
    }
}

fn lost(error: impl std::fmt::Display) -> Lost {
    Lost(error.to_string())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
