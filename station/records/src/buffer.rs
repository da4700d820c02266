//! The images of OK parts that were not sampled, in memory, until a correction wants one. Pure state.
//!
//! A missed defect is an OK part. On the disk, so many images would displace records.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::{NewRecord, NoImage, Record};

/// Total size of the images.
const BYTES_MAX: usize = 128 << 20;

#[derive(Debug, Default)]
pub(crate) struct ImageBuffer {
    /// By station, and by whether the score is near the threshold. Such parts are rare, so their images stay longer.
    lanes: BTreeMap<(String, bool), Lane>,
}

#[derive(Debug, Default)]
struct Lane {
    /// Oldest first, each with its record's time and part number. The record has no id before it is written.
    images: VecDeque<(u64, Option<String>, Bytes)>,
    bytes: usize,
}

impl Lane {
    fn drop_oldest(&mut self) {
        self.bytes -= self.images.pop_front().map_or(0, |(.., image)| image.len());
    }
}

impl ImageBuffer {
    pub(crate) fn keep(&mut self, record: &NewRecord) {
        let (Some(station), Some(image)) = (&record.station, &record.image) else { return };
        let lane = self.lanes.entry((station.clone(), record.is_near_threshold)).or_default();
        lane.images.push_back((record.time_ms, record.part.clone(), image.clone()));
        lane.bytes += image.len();
        for (_, lane) in self.lanes.iter_mut().filter(|((name, _), _)| name == station) {
            while lane.images.len() > record.images_kept {
                lane.drop_oldest();
            }
        }
        // The largest gives way, so that one fast station does not displace the images of all others.
        while self.lanes.values().map(|lane| lane.bytes).sum::<usize>() > BYTES_MAX
            && let Some(largest) = self.lanes.values_mut().max_by_key(|lane| lane.bytes)
        {
            largest.drop_oldest();
        }
        self.lanes.retain(|_, lane| !lane.images.is_empty());
    }

    pub(crate) fn find(&self, record: &Record) -> Option<Bytes> {
        let station = record.station.as_ref().filter(|_| record.no_image == Some(NoImage::NotSampled))?;
        let lanes = self.lanes.iter().filter(|((name, _), _)| name == station);
        let mut images = lanes.flat_map(|(_, lane)| &lane.images);
        let (.., image) =
            images.find(|(time_ms, part, _)| *time_ms == record.time_ms && *part == record.part)?;
        Some(image.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(buffer: &ImageBuffer, station: &str, is_near: bool) -> Vec<u64> {
        let images =
            buffer.lanes.get(&(station.to_owned(), is_near)).into_iter().flat_map(|lane| &lane.images);
        images.map(|(time_ms, ..)| *time_ms).collect()
    }

    fn part(station: &str, time_ms: u64, image: &Bytes) -> NewRecord {
        let (station, image) = (Some(station.to_owned()), Some(image.clone()));
        NewRecord { station, time_ms, image, images_kept: 3, ..NewRecord::default() }
    }

    #[test]
    fn a_part_near_the_threshold_outlasts_later_ones() {
        let (mut buffer, image) = (ImageBuffer::default(), Bytes::from_static(b"image"));
        for time_ms in 0..9 {
            buffer.keep(&NewRecord { is_near_threshold: time_ms == 1, ..part("press", time_ms, &image) });
        }
        assert_eq!([times(&buffer, "press", false), times(&buffer, "press", true)], [vec![6, 7, 8], vec![1]]);
        buffer.keep(&NewRecord { images_kept: 0, ..part("press", 9, &image) });
        assert!(buffer.lanes.is_empty());
    }

    #[test]
    fn large_images_displace_their_own_stations() {
        let (mut buffer, large) = (ImageBuffer::default(), Bytes::from(vec![0; BYTES_MAX / 3]));
        buffer.keep(&part("weld", 0, &Bytes::from_static(b"small")));
        (1..5).for_each(|time_ms| buffer.keep(&part("press", time_ms, &large)));
        assert_eq!([times(&buffer, "weld", false), times(&buffer, "press", false)], [vec![0], vec![3, 4]]);
    }
}
