//! The handle that the rest of a member uses. No method of an open store waits for the disk on the caller's thread.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use crossbeam_channel::{Sender, TrySendError};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

use crate::{
    Correction, Health, NewRecord, OpenError, Record, RecordId, RecordPage, Retention, Search, Series,
    SeriesQuery, Settings,
    buffer::ImageBuffer,
    database::{self, Database, DatabaseError, Reader},
    error::StoreError,
    health::{Monitor, Severity},
    images::Images,
    queue::{Admission, Queue},
    record::Member,
    writer::{Command, Writer},
};

/// Two, so that one slow read does not stop a gallery.
const READERS: usize = 2;
/// Most reads that wait: the images of several galleries.
const READS_MAX: usize = 512;
/// Most corrections and flushes that wait.
const COMMANDS_MAX: usize = 64;
/// How often a flush looks for room among them.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// One member's records. Clones share them. When the last clone is dropped, the queue is written in the background.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
    /// `None` once closed, so that nothing can wait for a thread that has ended.
    channels: Arc<Mutex<Option<Channels>>>,
}

struct Channels {
    commands: Sender<Command>,
    reads: Sender<Read>,
}

type Read = Box<dyn FnOnce(&Reader, &Shared) + Send>;

/// What the handles and the threads share. No lock is held during I/O.
pub(crate) struct Shared {
    pub(crate) member: Member,
    pub(crate) images: Images,
    pub(crate) queue: Mutex<Queue>,
    pub(crate) monitor: Monitor,
    /// See [`Store::set_reserve_percent`].
    pub(crate) reserve_percent: AtomicU64,
}

impl Shared {
    fn buffered(&self, record: &Record) -> Option<Bytes> {
        self.queue.lock().buffer.find(record)
    }

    /// Shows a failure in the status, and returns it for the caller.
    pub(crate) fn storage_error(&self, error: &DatabaseError) -> StoreError {
        let text = error.to_string();
        self.monitor.report(Severity::Database, &text);
        StoreError::Storage(text)
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("member", &self.shared.member).finish_non_exhaustive()
    }
}

impl Store {
    /// Whether `directory` has a database.
    #[must_use]
    pub fn exists(directory: &Path) -> bool {
        directory.join(database::FILE).exists()
    }

    /// Opens or creates the store in `directory`, which no other process may have open. It blocks.
    ///
    /// # Errors
    ///
    /// The database is newer or damaged, and is left as it is; or the disk fails.
    pub fn open(directory: &Path, member: Member, settings: &Settings) -> Result<Self, OpenError> {
        let unavailable = |error| OpenError::unavailable(directory, &error);
        lineside_disk::make_private_subdirectory(directory).map_err(unavailable)?;
        let (database, usage) = Database::open(directory)?;
        let images = Images::new(directory);
        images.create().map_err(unavailable)?;
        let shared = Arc::new(Shared {
            member,
            images,
            queue: Mutex::default(),
            monitor: Monitor::default(),
            reserve_percent: AtomicU64::new(0),
        });
        shared.queue.lock().settings = settings.clone();

        let (reads, waiting) = crossbeam_channel::bounded::<Read>(READS_MAX);
        for _ in 0..READERS {
            let reader = Reader::open(directory, shared.member.clone())?;
            let (waiting, shared) = (waiting.clone(), Arc::clone(&shared));
            let run = move || waiting.iter().for_each(|read| read(&reader, &shared));
            thread::Builder::new().name("records-read".to_owned()).spawn(run).map_err(unavailable)?;
        }
        let (commands, waiting) = crossbeam_channel::bounded(COMMANDS_MAX);
        let writer = Writer::new(Arc::clone(&shared), database, usage);
        let run = move || writer.run(&waiting);
        thread::Builder::new().name("records-write".to_owned()).spawn(run).map_err(unavailable)?;
        Ok(Self { shared, channels: Arc::new(Mutex::new(Some(Channels { commands, reads }))) })
    }

    /// Applies new limits and a new share of OK images.
    pub fn configure(&self, settings: &Settings) {
        let mut queue = self.shared.queue.lock();
        queue.settings = settings.clone();
        if settings.ok_image_share <= 0.0 {
            queue.buffer = ImageBuffer::default();
        }
    }

    /// Raises the disk's reserve to this share, for a store that needs it on the same disk.
    pub fn set_reserve_percent(&self, percent: u64) {
        self.shared.reserve_percent.store(percent, Ordering::Relaxed);
    }

    /// Queues a record, whatever [`Settings::models`] says. It never waits: what does not fit is dropped and counted.
    pub fn submit(&self, mut record: NewRecord) {
        record.normalize();
        let admission = self.shared.queue.lock().push(record);
        let monitor = &self.shared.monitor;
        match admission {
            Admission::Queued => {}
            Admission::QueuedWithoutImage(reason) => monitor.image_dropped(reason),
            Admission::Full => {
                monitor.records_dropped(1, "the disk is too slow; record less, or use a faster one");
            }
            Admission::Closed => monitor.records_dropped(1, "they arrived after the shutdown"),
        }
    }

    /// One page of the records that match.
    ///
    /// # Errors
    ///
    /// The search is invalid, or the store cannot be read.
    pub async fn search(&self, search: Search) -> Result<RecordPage, StoreError> {
        search.validate()?;
        self.read(move |reader, shared| {
            let mut page = reader.search(&search).map_err(|error| shared.storage_error(&error))?;
            for record in &mut page.records {
                record.image_buffered = shared.buffered(record).is_some();
            }
            Ok(page)
        })
        .await
    }

    /// One record. The caller checks its model against the key's scope.
    ///
    /// # Errors
    ///
    /// There is no such record, or the store cannot be read.
    pub async fn get(&self, id: &RecordId) -> Result<Record, StoreError> {
        let id = self.own(id)?;
        self.read(move |reader, shared| get(reader, shared, &id)).await
    }

    /// One record and its image file.
    ///
    /// # Errors
    ///
    /// As [`Self::get`], or it has no image.
    pub async fn image(&self, id: &RecordId) -> Result<(Record, Bytes), StoreError> {
        let id = self.own(id)?;
        self.read(move |reader, shared| {
            let record = get(reader, shared, &id)?;
            if let Some(image) = shared.buffered(&record) {
                return Ok((record, image));
            }
            let info = record.image.as_ref().ok_or(StoreError::NoImage)?;
            let failed = |error| StoreError::Storage(format!("the record's image cannot be read: {error}"));
            // Retention or a person has just removed the file.
            let image = shared.images.read(id.sequence, info).map_err(failed)?.ok_or(StoreError::NoImage)?;
            Ok((record, image.into()))
        })
        .await
    }

    /// Counts per verdict and time bucket. Records that were deleted in the last 8 days still count.
    ///
    /// # Errors
    ///
    /// The query is invalid, or the store cannot be read.
    pub async fn series(&self, query: SeriesQuery) -> Result<Series, StoreError> {
        let mut series = Series::empty(&query)?;
        self.read(move |reader, shared| {
            reader.count(&query, &mut series).map_err(|error| shared.storage_error(&error))?;
            Ok(series)
        })
        .await
    }

    /// Replaces a record's correction, or withdraws it. The change is durable when this returns.
    ///
    /// # Errors
    ///
    /// The correction is invalid, there is no such record, or the store cannot be written.
    pub async fn correct(&self, id: &RecordId, correction: Option<Correction>) -> Result<Record, StoreError> {
        correction.iter().try_for_each(Correction::validate).map_err(StoreError::Invalid)?;
        let (reply, response) = oneshot::channel();
        let command = Command::Correct(self.own(id)?, correction, reply);
        self.send(|channels| &channels.commands, command)?;
        response.await.map_err(|_| StoreError::Closed)?
    }

    /// Waits until the records submitted so far are committed, or their commit has failed.
    pub async fn flush(&self) {
        complete(|done| self.send(|channels| &channels.commands, Command::Flush(done))).await;
    }

    /// Writes the queue and ends the threads. It takes as long as the disk does: give it a timeout.
    pub async fn close(&self) {
        let Some(Channels { commands, .. }) = self.channels.lock().take() else { return };
        complete(|done| send(&commands, Command::Close(done))).await;
    }

    /// The counters and the current problem.
    #[must_use]
    pub fn health(&self) -> Health {
        let health = self.shared.monitor.snapshot(Instant::now());
        let queue = self.shared.queue.lock();
        Health { bytes_max: queue.settings.bytes_max, queued: health.queued + queue.len() as u64, ..health }
    }

    /// How the disk limits the store.
    #[must_use]
    pub fn retention(&self) -> Retention {
        self.shared.monitor.retention()
    }

    fn own(&self, id: &RecordId) -> Result<RecordId, StoreError> {
        if id.member == self.shared.member.id { Ok(id.clone()) } else { Err(StoreError::NotFound) }
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Reader, &Shared) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (reply, response) = oneshot::channel();
        let read: Read = Box::new(move |reader, shared| {
            // A caller that has left costs no disk time.
            if !reply.is_closed() {
                drop(reply.send(read(reader, shared)));
            }
        });
        self.send(|channels| &channels.reads, read)?;
        response.await.map_err(|_| StoreError::Closed)?
    }

    fn send<T>(&self, channel: fn(&Channels) -> &Sender<T>, message: T) -> Result<(), StoreError> {
        send(channel(self.channels.lock().as_ref().ok_or(StoreError::Closed)?), message)
    }
}

/// Sends a command as soon as there is room, and waits until it is done or the writer has ended.
async fn complete(send: impl Fn(oneshot::Sender<()>) -> Result<(), StoreError>) {
    loop {
        let (done, response) = oneshot::channel();
        if send(done) != Err(StoreError::Busy) {
            return response.await.unwrap_or(());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn get(reader: &Reader, shared: &Shared, id: &RecordId) -> Result<Record, StoreError> {
    let mut record =
        reader.get(id).map_err(|error| shared.storage_error(&error))?.ok_or(StoreError::NotFound)?;
    record.image_buffered = shared.buffered(&record).is_some();
    Ok(record)
}

fn send<T>(channel: &Sender<T>, message: T) -> Result<(), StoreError> {
    channel.try_send(message).map_err(|error| match error {
        TrySendError::Full(_) => StoreError::Busy,
        TrySendError::Disconnected(_) => StoreError::Closed,
    })
}
