//! The thread that writes: it commits the queue in batches, and deletes what is over the limits.

mod room;

use std::{io, sync::Arc, time::Duration};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use lineside_wire::{time::unix_ms, wall_clock};
use tokio::{sync::oneshot, time::Instant};
use tracing::debug;

use crate::{
    Correction, ImageInfo, NoImage, Record, RecordId, StoreError,
    database::{Database, DatabaseError, Row, Usage},
    growth::{Ceiling, Unfreed},
    health::Severity,
    images::{Unsynced, size_on_disk},
    queue::Entry,
    retention::{DAY_MS, Reading, StoreClock},
    store::Shared,
};

/// The time between two commits. The writer polls, so that a request never pays for waking it.
const INTERVAL: Duration = Duration::from_millis(200);
/// How often old counts are deleted, and an idle store saves its clock.
const MAINTENANCE_INTERVAL_MS: u64 = 3_600_000;
/// Counts outlive their records up to this age, so that a small store still has a week's chart.
const COUNTS_KEPT_MS: u64 = 8 * DAY_MS;
/// The part of `bytes_max` that is set aside for the write-ahead log and for free pages.
const OVERHEAD_BYTES: u64 = 8 << 20;
/// A record's size without its prediction and image, roughly.
const ROW_BYTES: usize = 512;
/// Records expire in groups, so that not every commit is followed by a deletion.
const EXPIRY_DELAY_MS: u64 = 60_000;
/// Most images that are written before any of them is synced. Each holds a file descriptor.
const GROUP_FILES_MAX: usize = 32;
/// The same in bytes. A slow disk shows only at a sync, and the writer must notice it in time to skip images.
const GROUP_BYTES_MAX: usize = 4 << 20;

/// What the writer does besides writing the queue.
pub(crate) enum Command {
    /// Sets or withdraws a correction.
    Correct(RecordId, Option<Correction>, oneshot::Sender<Result<Record, StoreError>>),
    /// Responds when the queue is written.
    Flush(oneshot::Sender<()>),
    /// Writes the queue, closes the database, responds and ends.
    Close(oneshot::Sender<()>),
}

pub(crate) struct Writer {
    shared: Arc<Shared>,
    database: Database,
    usage: Usage,
    ceiling: Ceiling,
    unfreed: Unfreed,
    /// When the whole file system was last synced.
    synced_at: Option<Instant>,
    clock: StoreClock,
    /// A batch whose commit failed. It is tried again, and newer records wait in the queue.
    pending: Vec<Row>,
    /// Files without a row may exist.
    has_orphans: bool,
    maintenance_due_ms: u64,
}

impl Writer {
    pub(crate) fn new(shared: Arc<Shared>, database: Database, usage: Usage) -> Self {
        let days_max = shared.queue.lock().settings.days_max;
        let clock = StoreClock::resume(usage.saved, days_max, wall_ms(), Instant::now());
        let mut writer = Self {
            shared,
            database,
            ceiling: Ceiling::new(usage.footprint()),
            unfreed: Unfreed::default(),
            synced_at: None,
            usage,
            clock,
            pending: Vec::new(),
            has_orphans: true,
            maintenance_due_ms: 0,
        };
        writer.publish();
        writer.measure();
        writer
    }

    pub(crate) fn run(mut self, commands: &Receiver<Command>) {
        // A crash may have come between an eviction and the removal of its files. `remove_orphans` reports disk errors.
        if let Some(stored) = self.check(self.database.image_sequences()) {
            drop(self.shared.images.retain(&(0..0), |sequence| stored.binary_search(sequence).is_ok()));
        }
        let mut wait = Duration::ZERO;
        let closed = loop {
            match commands.recv_timeout(wait) {
                Ok(Command::Correct(id, correction, reply)) => {
                    drop(reply.send(self.correct(&id, correction)));
                }
                Ok(Command::Flush(done)) => {
                    self.write_queue();
                    while self.tidy() {}
                    let _ = done.send(());
                }
                Ok(Command::Close(done)) => break Some(done),
                Err(RecvTimeoutError::Disconnected) => break None,
                Err(RecvTimeoutError::Timeout) => {}
            }
            let has_more = self.tidy();
            self.write_queue();
            wait = if has_more { Duration::ZERO } else { INTERVAL };
        };
        self.close();
        if let Some(done) = closed {
            let _ = done.send(());
        }
    }

    fn close(mut self) {
        self.shared.queue.lock().is_closed = true;
        self.write_queue();
        let lost = self.pending.len() + self.shared.queue.lock().len();
        if lost > 0 {
            self.shared.monitor.records_dropped(lost, "they could not be written before the shutdown");
        }
    }

    /// Writes the records that wait now, up to the first failure.
    fn write_queue(&mut self) {
        let mut left = self.shared.queue.lock().len();
        while self.commit_pending() && left > 0 {
            let mut batch = self.shared.queue.lock().take_batch();
            left = left.saturating_sub(batch.len());
            self.shared.monitor.update(|health| health.queued = batch.len() as u64);
            let row_bytes = batch.iter().map(|entry| (ROW_BYTES + entry.prediction_bytes()) as u64).sum();
            self.delete_oldest(row_bytes);
            self.remove_orphans();
            self.fit_images(&mut batch, row_bytes);
            self.prepare(batch);
        }
    }

    /// Writes a batch's images, and leaves its rows pending.
    fn prepare(&mut self, batch: Vec<Entry>) {
        let sequences = self.usage.sequences.end..self.usage.sequences.end + batch.len() as u64;
        let (mut group, mut group_bytes) = (Vec::new(), 0);
        for (sequence, entry) in sequences.clone().zip(batch) {
            let image = entry.record.image.clone();
            let mut row = Row::new(sequence, entry);
            if let (Some(image), Some(info)) = (image, &row.body.image) {
                let written = if self.shared.queue.lock().is_congested() {
                    Err(NoImage::DiskSlow)
                } else {
                    self.shared.images.write(sequence, info, &image).map_err(|error| reason(&error))
                };
                match written {
                    Ok(file) => group.push((self.pending.len(), file)),
                    Err(reason) => drop_image(&self.shared, &mut row, reason),
                }
                group_bytes += image.len();
            }
            self.pending.push(row);
            if group.len() >= GROUP_FILES_MAX || group_bytes >= GROUP_BYTES_MAX {
                self.sync(std::mem::take(&mut group));
                group_bytes = 0;
            }
        }
        self.sync(group);
        if self.pending.iter().any(|row| row.body.image.is_some())
            && let Err(error) = self.shared.images.sync_names(&sequences)
        {
            self.drop_pending_images(reason(&error));
        }
    }

    /// Makes images durable, each with the index of its pending row.
    fn sync(&mut self, group: Vec<(usize, Unsynced)>) {
        for (index, file) in group {
            if let Err(error) = file.sync() {
                drop_image(&self.shared, &mut self.pending[index], reason(&error));
            }
        }
    }

    /// Whether nothing is pending any more.
    fn commit_pending(&mut self) -> bool {
        if self.pending.is_empty() {
            return true;
        }
        let now = self.now();
        let inserted = self.database.insert(&self.pending, now).or_else(|_| {
            self.database.checkpoint()?;
            self.database.insert(&self.pending, now)
        });
        let is_committed = self.check(inserted).is_some();
        if is_committed {
            let count = std::mem::take(&mut self.pending).len() as u64;
            self.usage.sequences.end += count;
            self.shared.monitor.update(|health| health.written += count);
            self.refresh();
        }
        self.publish();
        is_committed
    }

    fn drop_pending_images(&mut self, reason: NoImage) {
        for row in self.pending.iter_mut().filter(|row| row.body.image.is_some()) {
            drop_image(&self.shared, row, reason);
        }
    }

    fn correct(&mut self, id: &RecordId, correction: Option<Correction>) -> Result<Record, StoreError> {
        let image = correction.as_ref().and_then(|_| self.store_buffered_image(id));
        let corrected = self.database.correct(id, correction, image, &self.shared.member);
        self.refresh();
        corrected.map_err(|error| self.shared.storage_error(&error))?.ok_or(StoreError::NotFound)
    }

    /// Writes a record's image from memory to the disk. A failure costs the image, and not the correction.
    fn store_buffered_image(&mut self, id: &RecordId) -> Option<ImageInfo> {
        let record = self.check(self.database.get(id, &self.shared.member))??;
        let image = self.shared.queue.lock().buffer.find(&record)?;
        let info = ImageInfo::of(&image);
        if self.make_room(&[size_on_disk(info.bytes)], 0) == 0 {
            self.shared.monitor.image_dropped(NoImage::DiskFull);
            return None;
        }
        let images = &self.shared.images;
        let written = images.write(id.sequence, &info, &image).and_then(Unsynced::sync);
        let named = written.and_then(|()| images.sync_names(&(id.sequence..id.sequence)));
        named.map(|()| info).map_err(|error| self.shared.monitor.image_dropped(reason(&error))).ok()
    }

    /// Applies the limits. `true`: call again, there may be more to delete.
    fn tidy(&mut self) -> bool {
        let has_deleted = self.delete_oldest(0);
        self.remove_orphans();
        if !has_deleted {
            self.apply_limit();
        }
        self.measure();
        let now = self.now();
        if now.store_ms >= self.maintenance_due_ms && !has_deleted {
            self.maintenance_due_ms = now.store_ms + MAINTENANCE_INTERVAL_MS;
            let oldest_ms = self.usage.oldest.map_or(u64::MAX, |oldest| oldest.wall_ms);
            let before_ms = oldest_ms.min(now.wall_ms.saturating_sub(COUNTS_KEPT_MS));
            let done = self.database.prune(before_ms).and_then(|()| self.database.insert(&[], now));
            self.check(done);
            self.refresh();
        }
        has_deleted
    }

    /// Deletes one group of records, if some have expired, or if the rows alone leave no room for `incoming_bytes`.
    /// Whether it did.
    fn delete_oldest(&mut self, incoming_bytes: u64) -> bool {
        let Some(oldest) = self.usage.oldest else { return false };
        let (limit, needed) = (self.limit(), self.usage.row_bytes + incoming_bytes);
        let days_max = self.shared.queue.lock().settings.days_max;
        // A little more than necessary, so that the next batches fit.
        let excess = if needed > limit { needed - limit + limit / 1000 } else { 0 };
        let expired_ms = self.now().store_ms.saturating_sub(u64::from(days_max) * DAY_MS);
        if excess == 0 && oldest.store_ms + EXPIRY_DELAY_MS >= expired_ms {
            return false;
        }
        let deleted = self.database.delete_oldest(&self.usage, excess, expired_ms);
        if self.check(deleted).is_none() {
            return false;
        }
        self.has_orphans = true;
        self.check(self.database.shrink());
        self.refresh()
    }

    fn remove_orphans(&mut self) {
        if self.has_orphans {
            let kept = self.usage.sequences.start..self.usage.sequences.end + self.pending.len() as u64;
            match self.shared.images.retain(&kept, |sequence| kept.contains(sequence)) {
                Ok(()) => self.has_orphans = false,
                Err(error) => {
                    let text = format!("old images of records cannot be removed ({error}): check the disk");
                    self.shared.monitor.report(Severity::Images, &text);
                }
            }
        }
    }

    /// Reads the usage again. Whether that worked.
    fn refresh(&mut self) -> bool {
        let Some(usage) = self.check(self.database.usage()) else { return false };
        self.usage = usage;
        self.publish();
        true
    }

    fn publish(&self) {
        self.shared.monitor.update(|health| {
            health.records = self.usage.sequences.end - self.usage.sequences.start;
            health.bytes = self.usage.row_bytes + self.usage.image_bytes;
            health.oldest_ms = self.usage.oldest.map(|oldest| oldest.wall_ms);
            health.queued = self.pending.len() as u64;
        });
    }

    /// Reports a failure.
    fn check<T>(&self, result: Result<T, DatabaseError>) -> Option<T> {
        result.map_err(|error| self.shared.storage_error(&error)).ok()
    }

    fn now(&self) -> Reading {
        self.clock.read(wall_ms(), Instant::now())
    }
}

fn drop_image(shared: &Shared, row: &mut Row, reason: NoImage) {
    (row.body.image, row.body.no_image) = (None, Some(reason));
    shared.monitor.image_dropped(reason);
}

fn reason(error: &io::Error) -> NoImage {
    debug!(%error, "an image cannot be written");
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => NoImage::DiskFull,
        _ => NoImage::DiskError,
    }
}

fn wall_ms() -> u64 {
    unix_ms(wall_clock())
}
