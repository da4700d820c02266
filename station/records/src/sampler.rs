//! Decides which images are kept. Pure state: the same calls always give the same decisions.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use crate::{NewRecord, Verdict};

/// Most pairs of model and station that are counted apart. Beyond it, all begin again.
const SOURCES_MAX: usize = 4096;
/// One image, in the unit that shares are added in. Whole numbers do not drift.
const WHOLE: u64 = 1_000_000_000;

/// Keeps the image of every NOK, unsure and error, and an even share of the others.
///
/// Each pair of model and station has its own count. With a common one, two stations that alternate could give all
/// samples to one of them.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    credit: HashMap<u64, u64>,
}

impl Sampler {
    pub(crate) fn keeps(&mut self, record: &NewRecord, share: f64) -> bool {
        if !is_sampled(record.verdict) {
            return true;
        }
        if self.credit.len() > SOURCES_MAX {
            self.credit.clear();
        }
        let mut source = DefaultHasher::new();
        (&record.model, &record.station).hash(&mut source);
        // The first image is kept, so that somebody who tries it out sees one.
        let credit = self.credit.entry(source.finish()).or_insert(WHOLE - 1);
        *credit += (share * WHOLE as f64).round() as u64;
        let keeps = *credit >= WHOLE;
        *credit %= WHOLE;
        keeps
    }
}

/// Whether only a share of this verdict's images is kept.
pub(crate) const fn is_sampled(verdict: Verdict) -> bool {
    match verdict {
        Verdict::Ok | Verdict::None => true,
        Verdict::Nok | Verdict::Unsure | Verdict::Error => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(verdict: Verdict, share: f64, stations: usize) -> Vec<usize> {
        let mut sampler = Sampler::default();
        let record =
            |n| NewRecord { verdict, station: Some(format!("{}", n % stations)), ..NewRecord::default() };
        (0..12).filter(|n| sampler.keeps(&record(*n), share)).collect()
    }

    #[test]
    fn share_of_ok_images_is_even_for_each_station() {
        assert_eq!(kept(Verdict::Ok, 0.25, 1), [0, 4, 8]);
        assert_eq!(kept(Verdict::Ok, 0.25, 2), [0, 1, 8, 9]);
        assert_eq!(kept(Verdict::None, 1.0, 1).len(), 12);
        assert_eq!(kept(Verdict::Ok, 0.0, 1).len(), 0);
    }

    #[test]
    fn every_other_image_is_kept_whatever_the_share() {
        for verdict in [Verdict::Nok, Verdict::Unsure, Verdict::Error] {
            assert_eq!(kept(verdict, 0.0, 1).len(), 12);
        }
    }
}
