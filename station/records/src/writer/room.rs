//! Makes room for new records within `bytes_max` and on a full disk, by evicting stored images.

use std::{cmp::Reverse, sync::atomic::Ordering, time::Duration};

use lineside_disk::Space;
use tokio::time::Instant;

use super::{OVERHEAD_BYTES, Writer};
use crate::{
    NoImage,
    growth::{Occupancy, fitting},
    health::Severity,
    images::size_on_disk,
    queue::Entry,
    retention::rows_kept,
    sampler::is_sampled,
};

/// Below this, no image is replaced. Deleting may then free nothing, as when root has filled the file system's own
/// reserve, and every new image would cost an old one in vain.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// Finding the oldest images reads the whole index, so up to the stored bytes divided by this are replaced ahead.
const AHEAD_DIVISOR: u64 = 1000;
/// The shortest time between two syncs of a file system that has not freed what was deleted.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);

impl Writer {
    /// Makes room for a batch, and drops those of its images that still do not fit: OK ones first, then the oldest.
    pub(super) fn fit_images(&mut self, batch: &mut [Entry], row_bytes: u64) {
        let mut images: Vec<_> = (0..batch.len()).filter(|at| batch[*at].record.image.is_some()).collect();
        images.sort_by_key(|at| (is_sampled(batch[*at].record.verdict), Reverse(*at)));
        let sizes: Vec<_> = images.iter().map(|at| size_on_disk(batch[*at].image_bytes() as u64)).collect();
        for at in images.split_off(self.make_room(&sizes, row_bytes)) {
            (batch[at].record.image, batch[at].no_image) = (None, Some(NoImage::DiskFull));
            self.shared.monitor.image_dropped(NoImage::DiskFull);
        }
    }

    /// Makes room for rows, and for files of these sizes. Returns how many files, from the first, may be written.
    pub(super) fn make_room(&mut self, sizes: &[u64], row_bytes: u64) -> usize {
        let (occupancy, stored) = (self.measure(), self.usage.image_bytes);
        let mut on_disk = self.ceiling.admit(sizes.iter().sum(), occupancy);
        let mut replaceable = stored;
        if occupancy.available < sizes.iter().sum::<u64>().max(1) && !self.does_deleting_free(occupancy) {
            (on_disk, replaceable) = (on_disk.min(occupancy.available), 0);
        }
        let allowed = self.limit().saturating_sub(self.usage.row_bytes + row_bytes);
        let incoming: u64 = sizes[..fitting(sizes, allowed.min(on_disk + replaceable))].iter().sum();
        let for_disk = incoming.saturating_sub(on_disk) + self.ceiling.overdraft(occupancy.footprint);
        let freed =
            self.replace_images(for_disk.min(replaceable).max((stored + incoming).saturating_sub(allowed)));
        let on_disk = on_disk + freed.min(replaceable);
        fitting(sizes, on_disk.min(allowed.saturating_sub(self.usage.image_bytes)))
    }

    /// Evicts the images that a lowered limit has no room for.
    pub(super) fn apply_limit(&mut self) {
        self.replace_images((self.usage.row_bytes + self.usage.image_bytes).saturating_sub(self.limit()));
    }

    /// Returns the most that rows and images may take.
    pub(super) fn limit(&self) -> u64 {
        self.shared.queue.lock().settings.bytes_max.saturating_sub(OVERHEAD_BYTES)
    }

    /// Returns whether the file system gives back what is deleted. Btrfs and ZFS do so at their next commit, and not at
    /// all while a snapshot holds the file.
    fn does_deleting_free(&mut self, occupancy: Occupancy) -> bool {
        if self.unfreed.is_excessive(self.space())
            && self.synced_at.is_none_or(|at| SYNC_INTERVAL <= at.elapsed())
        {
            // If this fails, the space stays as it is.
            drop(self.shared.images.sync_file_system());
            self.synced_at = Some(Instant::now());
            self.measure();
        }
        FREE_BYTES_MIN <= occupancy.free && !self.unfreed.is_excessive(self.space())
    }

    fn space(&self) -> Space {
        // If the file system does not respond, the write that follows reports that.
        let space = self.shared.images.space().unwrap_or_else(|_| Space::new(0, u64::MAX));
        space.with_reserve_percent_min(self.shared.reserve_percent.load(Ordering::Relaxed))
    }

    /// Reads the disk's free space, and publishes what it and the limit mean for retention.
    pub(super) fn measure(&mut self) -> Occupancy {
        let (rows, images, space, limit) =
            (self.usage.row_bytes, self.usage.image_bytes, self.space(), self.limit());
        self.unfreed.observe(space.free.saturating_add(images));
        let available = space.available_for_images(images, rows);
        let age_ms =
            self.usage.oldest.map_or(0, |oldest| self.now().store_ms.saturating_sub(oldest.store_ms));
        let days_max = self.shared.queue.lock().settings.days_max;
        self.shared.monitor.update_retention(|retention| {
            retention.capacity = (rows + images).saturating_add(available);
            retention.rows_kept = rows_kept(rows, limit, age_ms, days_max);
            // Jobs and backups free a little room all the time, which ends no shortage.
            if available.min(limit.saturating_sub(rows + images)) > images / 10 {
                (retention.ok_images_kept, retention.other_images_kept) = (None, None);
            }
        });
        Occupancy { footprint: self.usage.footprint(), available, free: space.free }
    }

    /// Deletes stored images of at least `needed` bytes, and keeps their rows. Returns the bytes deleted.
    fn replace_images(&mut self, needed: u64) -> u64 {
        let mut freed = 0;
        while freed < needed {
            let ahead = self.usage.image_bytes / AHEAD_DIVISOR;
            let detached = self.database.detach_images(needed - freed, ahead);
            let Some(images) = self.check(detached).filter(|images| !images.is_empty()) else { break };
            let (now_ms, free, freed_before) = (self.now().store_ms, self.space().free, freed);
            for image in images {
                freed += size_on_disk(image.info.bytes);
                if let Err(error) = self.shared.images.remove(image.sequence, &image.info) {
                    let text = format!("old images of records cannot be removed ({error}): check the disk");
                    self.shared.monitor.report(Severity::Images, &text);
                }
                let age = Some(Duration::from_millis(now_ms.saturating_sub(image.store_ms)));
                self.shared.monitor.update_retention(|retention| {
                    retention.images_replaced += 1;
                    *(if image.is_ok {
                        &mut retention.ok_images_kept
                    } else {
                        &mut retention.other_images_kept
                    }) = age;
                });
            }
            self.unfreed.on_deletion(freed - freed_before, self.space().free.saturating_sub(free));
            self.refresh();
            self.unfreed.observe(self.space().free.saturating_add(self.usage.image_bytes));
        }
        freed
    }
}
