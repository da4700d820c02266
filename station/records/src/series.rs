//! Counts per verdict and time bucket.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Filter, StoreError, Verdict, id::TIME_MS_MAX};

/// Most buckets in a series: a day in minutes fits.
pub(crate) const BUCKETS_MAX: usize = 1500;

const MINUTE_MS: u64 = 60_000;
/// The intervals that are counted. Every time zone's hours begin on a quarter of an hour.
pub(crate) const SPANS_MS: [u64; 2] = [MINUTE_MS, 15 * MINUTE_MS];

/// A request for a series.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SeriesQuery {
    /// The begin, in milliseconds since 1970. It is rounded down to a minute, or to a quarter of an hour if
    /// `bucket_ms` is a multiple of that.
    pub since_ms: u64,
    /// The end. It is rounded up likewise.
    pub until_ms: u64,
    /// The length of a bucket: whole minutes.
    pub bucket_ms: u64,
    /// As [`Filter::model`].
    pub model: Option<String>,
    /// As [`Filter::scope`].
    pub scope: Option<Vec<String>>,
    /// As [`Filter::station`].
    pub station: Option<String>,
    /// As [`Filter::version`].
    pub version: Option<String>,
}

impl SeriesQuery {
    /// The longest counted interval that buckets can be made of.
    pub(crate) fn span_ms(&self) -> Option<u64> {
        SPANS_MS.into_iter().rfind(|span| self.bucket_ms > 0 && self.bucket_ms.is_multiple_of(*span))
    }

    pub(crate) fn filter(&self) -> Filter {
        let Self { model, scope, station, version, .. } = self.clone();
        Filter { model, scope, station, version, ..Filter::default() }
    }
}

/// Every bucket of a time range, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Series {
    /// The length of a bucket.
    pub bucket_ms: u64,
    /// The buckets, empty ones included.
    pub buckets: Vec<Bucket>,
}

/// How many records have each verdict. Corrections do not change it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RecordBucket")]
pub struct Bucket {
    /// Its begin, in milliseconds since 1970.
    pub time_ms: u64,
    /// [`Verdict::Ok`].
    pub ok: u64,
    /// [`Verdict::Nok`].
    pub nok: u64,
    /// [`Verdict::Unsure`].
    pub unsure: u64,
    /// [`Verdict::Error`].
    pub error: u64,
    /// [`Verdict::None`].
    pub none: u64,
}

impl Series {
    /// The buckets of `query`, with no counts.
    ///
    /// # Errors
    ///
    /// [`StoreError::Invalid`].
    pub fn empty(query: &SeriesQuery) -> Result<Self, StoreError> {
        let invalid = |problem: &str| StoreError::Invalid(problem.to_owned());
        query.filter().validate()?;
        let span_ms = query.span_ms().ok_or_else(|| invalid("a bucket must be whole minutes long"))?;
        if query.since_ms >= query.until_ms || query.until_ms > TIME_MS_MAX {
            return Err(invalid("the time range must end after its start, and before the year 10889"));
        }
        if (query.until_ms - query.since_ms).div_ceil(query.bucket_ms) > BUCKETS_MAX as u64 {
            return Err(invalid(&format!("a series has at most {BUCKETS_MAX} buckets: use longer ones")));
        }
        let first = query.since_ms - query.since_ms % span_ms;
        let buckets = (0..(query.until_ms - first).div_ceil(query.bucket_ms))
            .map(|index| Bucket { time_ms: first + index * query.bucket_ms, ..Bucket::default() });
        Ok(Self { bucket_ms: query.bucket_ms, buckets: buckets.collect() })
    }

    /// Adds another member's counts for the same query.
    pub fn add(&mut self, other: &Self) {
        for mut bucket in other.buckets.iter().copied() {
            for verdict in Verdict::ALL {
                self.count(bucket.time_ms, verdict, *bucket.count_mut(verdict));
            }
        }
    }

    pub(crate) fn count(&mut self, time_ms: u64, verdict: Verdict, count: u64) {
        let after = self.buckets.partition_point(|bucket| bucket.time_ms <= time_ms);
        if let Some(bucket) = self.buckets[..after].last_mut() {
            let total = bucket.count_mut(verdict);
            *total = total.saturating_add(count);
        }
    }
}

impl Bucket {
    const fn count_mut(&mut self, verdict: Verdict) -> &mut u64 {
        match verdict {
            Verdict::Ok => &mut self.ok,
            Verdict::Nok => &mut self.nok,
            Verdict::Unsure => &mut self.unsure,
            Verdict::Error => &mut self.error,
            Verdict::None => &mut self.none,
        }
    }
}
