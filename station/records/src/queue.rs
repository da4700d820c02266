//! The records that wait for the writer. Images have a limit of their own, so they are dropped first.

use std::collections::VecDeque;

use crate::{
    NewRecord, NoImage, Settings,
    buffer::ImageBuffer,
    sampler::{self, Sampler},
};

/// Most records that wait: 16 s at 1,000 a second.
const RECORDS_MAX: usize = 16_384;
/// Total size of their predictions.
const PREDICTION_BYTES_MAX: usize = 32 << 20;
/// Total size of their images. The writer's batch can hold as much again.
const IMAGE_BYTES_MAX: usize = 64 << 20;
/// Most records in one commit. A correction waits for the commit before it.
const BATCH_RECORDS_MAX: usize = 2048;

/// A record on its way to the disk.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) record: NewRecord,
    /// Set exactly if the record has no image.
    pub(crate) no_image: Option<NoImage>,
}

impl Entry {
    pub(crate) fn image_bytes(&self) -> usize {
        self.record.image.as_ref().map_or(0, |image| image.len())
    }

    pub(crate) fn prediction_bytes(&self) -> usize {
        self.record.prediction.as_ref().map_or(0, |prediction| prediction.json.len())
    }
}

/// What became of a submitted record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Queued,
    QueuedWithoutImage(NoImage),
    Full,
    Closed,
}

/// Pure state, behind the store's lock.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) settings: Settings,
    pub(crate) is_closed: bool,
    pub(crate) buffer: ImageBuffer,
    sampler: Sampler,
    entries: VecDeque<Entry>,
    prediction_bytes: usize,
    image_bytes: usize,
}

impl Queue {
    pub(crate) fn push(&mut self, record: NewRecord) -> Admission {
        let mut entry = Entry { record, no_image: None };
        if self.is_closed {
            return Admission::Closed;
        }
        // One prediction may exceed the limit: otherwise a huge one would always cost its record.
        if self.entries.len() >= RECORDS_MAX || self.prediction_bytes >= PREDICTION_BYTES_MAX {
            return Admission::Full;
        }
        entry.no_image = self.reason_to_drop_image(&entry.record);
        if entry.no_image == Some(NoImage::NotSampled) && self.settings.ok_image_share > 0.0 {
            self.buffer.keep(&entry.record);
        }
        if entry.no_image.is_some() {
            entry.record.image = None;
        }
        let admission = entry.no_image.map_or(Admission::Queued, Admission::QueuedWithoutImage);
        self.prediction_bytes += entry.prediction_bytes();
        self.image_bytes += entry.image_bytes();
        self.entries.push_back(entry);
        admission
    }

    /// Takes the oldest records, for one commit.
    pub(crate) fn take_batch(&mut self) -> Vec<Entry> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_RECORDS_MAX
            && bytes < self.batch_bytes_max()
            && let Some(entry) = self.entries.pop_front()
        {
            self.prediction_bytes -= entry.prediction_bytes();
            self.image_bytes -= entry.image_bytes();
            bytes += entry.prediction_bytes() + entry.image_bytes();
            batch.push(entry);
        }
        batch
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the writer must skip images to keep up with the records.
    pub(crate) fn is_congested(&self) -> bool {
        self.entries.len() > RECORDS_MAX / 2 || self.prediction_bytes > PREDICTION_BYTES_MAX / 2
    }

    /// Room is made before a batch is written, so a batch must be a small part of the store.
    fn batch_bytes_max(&self) -> usize {
        (self.settings.bytes_max / 8).clamp(1, IMAGE_BYTES_MAX as u64) as usize
    }

    fn reason_to_drop_image(&mut self, record: &NewRecord) -> Option<NoImage> {
        let Some(image) = &record.image else { return Some(NoImage::NotSent) };
        // The second half of the room is for the images that matter most.
        let is_optional = sampler::is_sampled(record.verdict) && self.image_bytes > IMAGE_BYTES_MAX / 2;
        if !self.sampler.keeps(record, self.settings.ok_image_share) {
            Some(NoImage::NotSampled)
        } else if image.len() > self.batch_bytes_max() {
            Some(NoImage::TooLarge)
        } else if is_optional || self.image_bytes + image.len() > IMAGE_BYTES_MAX {
            Some(NoImage::DiskSlow)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::Verdict;

    #[test]
    fn stalled_disk_costs_ok_images_then_all_images_then_records() {
        let image = Bytes::from(vec![0; 20 << 20]);
        let mut queue = Queue::default();
        queue.settings.ok_image_share = 1.0;
        let record = |verdict| NewRecord { verdict, image: Some(image.clone()), ..NewRecord::default() };
        let slow = Admission::QueuedWithoutImage(NoImage::DiskSlow);

        let verdicts = [Verdict::Ok, Verdict::Ok, Verdict::Ok, Verdict::Nok, Verdict::Nok];
        let expected = [Admission::Queued, Admission::Queued, slow, Admission::Queued, slow];
        assert_eq!(verdicts.map(|verdict| queue.push(record(verdict))), expected);
        assert!(!queue.is_congested());
        for _ in verdicts.len()..RECORDS_MAX {
            assert_eq!(queue.push(record(Verdict::Nok)), slow);
        }
        assert!(queue.is_congested());
        assert_eq!(queue.push(record(Verdict::Nok)), Admission::Full);

        assert_eq!(queue.take_batch().len(), BATCH_RECORDS_MAX);
        assert_eq!(queue.push(record(Verdict::Ok)), Admission::Queued);
    }

    #[test]
    fn large_predictions_fill_the_queue_by_their_bytes() {
        let prediction =
            Some(crate::PredictionJson { json: vec![0; PREDICTION_BYTES_MAX].into(), ..Default::default() });
        let mut queue = Queue::default();
        let mut push = || queue.push(NewRecord { prediction: prediction.clone(), ..NewRecord::default() });
        assert_eq!([push(), push()], [Admission::QueuedWithoutImage(NoImage::NotSent), Admission::Full]);
    }
}
