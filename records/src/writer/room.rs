//! Makes room for new images on a full disk, by replacing stored ones.

use std::{cmp::Reverse, sync::atomic::Ordering, time::Duration};

use lineside_disk::Space;

use super::Writer;
use crate::{
    NoImage,
    growth::{Occupancy, fitting},
    health::Severity,
    images::size_on_disk,
    queue::Entry,
    sampler::is_sampled,
};

/// Below this, no image is replaced. Deleting may then free nothing, as when root has filled the file system's own
/// reserve, and every new image would cost an old one in vain.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// Finding the oldest images reads the whole index, so up to the stored bytes divided by this are replaced ahead.
const AHEAD_DIVISOR: u64 = 1000;

impl Writer {
    /// Makes room for a batch, and drops those of its images that still do not fit: OK ones first, then the oldest.
    pub(super) fn fit_images(&mut self, batch: &mut [Entry]) {
        let mut images: Vec<_> = (0..batch.len()).filter(|at| batch[*at].record.image.is_some()).collect();
        images.sort_by_key(|at| (is_sampled(batch[*at].record.verdict), Reverse(*at)));
        let sizes: Vec<_> = images.iter().map(|at| size_on_disk(batch[*at].image_bytes() as u64)).collect();
        for at in images.split_off(self.make_room(&sizes)) {
            (batch[at].record.image, batch[at].no_image) = (None, Some(NoImage::DiskFull));
            self.shared.monitor.image_dropped(NoImage::DiskFull);
        }
    }

    /// Makes room for files of these sizes. Returns how many of them, from the first, may be written.
    pub(super) fn make_room(&mut self, sizes: &[u64]) -> usize {
        let occupancy = self.measure();
        let room = self.ceiling.admit(sizes.iter().sum(), occupancy);
        let replaceable = if occupancy.free < FREE_BYTES_MIN { 0 } else { self.usage.image_bytes };
        let incoming: u64 = sizes[..fitting(sizes, room + replaceable)].iter().sum();
        let needed = incoming.saturating_sub(room) + self.ceiling.overdraft(occupancy.footprint);
        let freed = self.replace_images(needed.min(replaceable));
        fitting(sizes, room + freed)
    }

    /// Reads the disk's free space, and publishes what it means for retention.
    pub(super) fn measure(&self) -> Occupancy {
        let (rows, images) = (self.usage.row_bytes, self.usage.image_bytes);
        // If the file system does not respond, the write that follows reports that.
        let space = self.shared.images.space().unwrap_or_else(|_| Space::new(0, u64::MAX));
        let space = space.with_reserve_percent_min(self.shared.reserve_percent.load(Ordering::Relaxed));
        let available = space.available_for_images(images, rows);
        self.shared.monitor.update_retention(|retention| {
            retention.capacity = (rows + images).saturating_add(available);
            // Jobs and backups free a little room all the time, which ends no shortage.
            if available > images / 10 {
                (retention.ok_images_kept, retention.other_images_kept) = (None, None);
            }
        });
        Occupancy { footprint: self.usage.footprint(), available, free: space.free }
    }

    /// Deletes stored images of at least `needed` bytes, and keeps their rows. Returns the bytes freed.
    fn replace_images(&mut self, needed: u64) -> u64 {
        let mut freed = 0;
        while freed < needed {
            let ahead = self.usage.image_bytes / AHEAD_DIVISOR;
            let detached = self.database.detach_images(needed - freed, ahead);
            let Some(images) = self.check(detached).filter(|images| !images.is_empty()) else { break };
            let now_ms = self.now().store_ms;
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
            self.refresh();
        }
        freed
    }
}
