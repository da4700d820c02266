//! Recent requests and errors, and optionally their images.
//!
//! A busy gateway serves thousands of requests a second, too many to read, so successful ones are sampled. Each
//! [`RequestKind`] has its own list, and a full list evicts a record of its most frequent cause.

mod ids;
mod record;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash},
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;

pub use ids::ClientIds;
pub use lineside_wire::RequestClient;
pub use record::{RequestKind, RequestOutcome, RequestRecord};

/// A shorter request is never slow.
pub(crate) const SLOW_MIN: Duration = Duration::from_millis(100);

/// A request is slow if it takes this many times the median of its model's last [`MEDIAN_WINDOW`] records.
const SLOW_FACTOR: u64 = 3;
const MEDIAN_WINDOW: usize = 20;

/// The time from which a model's first request is slow.
const FIRST_SLOW_US: u64 = 1_000_000;

/// The quotas of unusual requests form a count-min sketch: a cause is hashed to one quota in each row. A flood hides
/// another cause only if they collide in all rows, which one pair in a million does.
const QUOTA_ROWS: usize = 4;
const QUOTA_COLUMNS: usize = 32;

/// Maximum number of records per list: about as many as a person reads.
const RECORDS_MAX: usize = 100;

/// Successful requests that are recorded per second.
const GOOD_PER_SECOND: u32 = 10;

/// Other requests that are recorded per second and quota. A flood of errors is repetitive, and must not cost more to
/// record than to serve.
const FAILED_PER_SECOND: u32 = 100;

/// Maximum total size of the kept images, in bytes: a few hundred from a line's cameras.
const IMAGES_BYTES_MAX: usize = 64 << 20;

/// An image as it was received, with its prediction.
#[derive(Clone, Debug)]
pub struct KeptImage {
    pub id: String,
    pub path: String,
    pub image: Bytes,
    /// The prediction, as JSON.
    pub answer: String,
}

/// The last requests of one gateway.
pub struct Recent {
    /// Successful requests that may still be recorded before the next refill.
    good: AtomicU32,
    unusual: [[AtomicU32; QUOTA_COLUMNS]; QUOTA_ROWS],
    lists: Mutex<Lists>,
}

#[derive(Default)]
struct Lists {
    /// The number of the latest record.
    latest: u64,
    /// For each kind, the records with the hashes of their causes, the latest first.
    by_kind: [VecDeque<(u64, RequestRecord)>; 5],
    images: VecDeque<KeptImage>,
}

impl Lists {
    /// Returns the records for which `is_wanted` holds, the latest first.
    fn select(&self, is_wanted: impl Fn(&RequestRecord) -> bool) -> Vec<&RequestRecord> {
        let mut records: Vec<_> =
            self.by_kind.iter().flatten().map(|(_, record)| record).filter(|one| is_wanted(one)).collect();
        records.sort_by_key(|record| Reverse(record.number));
        records
    }

    fn is_slow(&self, record: &RequestRecord) -> bool {
        if Duration::from_micros(record.total_us) < SLOW_MIN {
            return false;
        }
        // Slow ones count too, so that a model's new speed becomes its usual one.
        let alike = self.select(|other| {
            other.model == record.model && matches!(other.kind, RequestKind::Ok | RequestKind::Slow)
        });
        let mut times: Vec<_> = alike.iter().take(MEDIAN_WINDOW).map(|other| other.total_us).collect();
        times.sort_unstable();
        record.total_us >= times.get(times.len() / 2).map_or(FIRST_SLOW_US, |median| SLOW_FACTOR * median)
    }
}

fn hash_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

fn take_one(quota: &AtomicU32) -> bool {
    quota.load(Relaxed) > 0 && quota.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
}

/// Drops the oldest record of the most frequent cause.
fn evict(list: &mut VecDeque<(u64, RequestRecord)>) {
    let mut counts = BTreeMap::<u64, usize>::new();
    list.iter().for_each(|(cause, _)| *counts.entry(*cause).or_default() += 1);
    list.remove((0..list.len()).max_by_key(|index| counts[&list[*index].0]).unwrap_or_default());
}

impl Default for Recent {
    fn default() -> Self {
        let good = AtomicU32::new(GOOD_PER_SECOND);
        let unusual = [const { [const { AtomicU32::new(FAILED_PER_SECOND) }; QUOTA_COLUMNS] }; QUOTA_ROWS];
        Self { good, unusual, lists: Mutex::default() }
    }
}

impl Recent {
    /// Returns whether to record a request. Once the quota is used up, this costs only atomic loads.
    pub fn wants(&self, is_good: bool) -> bool {
        if is_good { take_one(&self.good) } else { self.wants_unusual(()) }
    }

    /// Returns whether to record a slow, retried or unsuccessful request. Those with the same `cause` share a quota.
    pub(crate) fn wants_unusual(&self, cause: impl Hash) -> bool {
        let mut is_wanted = false;
        // Every row is charged, or a flood would get each row's quota in turn.
        for (row, byte) in self.unusual.iter().zip(hash_of(cause).to_le_bytes()) {
            is_wanted |= take_one(&row[usize::from(byte) % QUOTA_COLUMNS]);
        }
        is_wanted
    }

    /// Refills the quotas for an interval of `seconds`.
    pub fn refill(&self, seconds: u32) {
        self.good.store(GOOD_PER_SECOND.saturating_mul(seconds), Relaxed);
        for quota in self.unusual.as_flattened() {
            quota.store(FAILED_PER_SECOND.saturating_mul(seconds), Relaxed);
        }
    }

    pub fn push(&self, record: RequestRecord) {
        let mut lists = self.lists.lock();
        lists.latest = record.at.max(lists.latest + 1);
        let is_slow = lists.is_slow(&record);
        let kind = match record.kind {
            RequestKind::Ok if is_slow => RequestKind::Slow,
            kind => kind,
        };
        // A client can invent any number of models, and be rejected for each.
        let model = record.model.as_ref().filter(|_| kind != RequestKind::Rejected);
        let failure = record
            .failed_attempts
            .as_ref()
            .and_then(|failed| failed.first())
            .map(|first| (first.node, first.outcome));
        let cause = hash_of((&record.client, record.code, model, failure, is_slow));
        let kinds = kind.with_others(is_slow, record.attempts);
        let record = RequestRecord { number: lists.latest, kind, kinds, ..record };
        let list = &mut lists.by_kind[kind as usize];
        list.push_front((cause, record));
        if list.len() > RECORDS_MAX {
            evict(list);
        }
    }

    /// Stores an image, and evicts the oldest ones beyond `max`.
    pub fn keep(&self, picture: KeptImage, max: usize) {
        let mut lists = self.lists.lock();
        lists.images.push_front(picture);
        let mut bytes = 0;
        let fits = |picture: &&KeptImage| {
            bytes += picture.image.len() + picture.answer.len();
            bytes <= IMAGES_BYTES_MAX
        };
        let fitting = lists.images.iter().take_while(fits).count();
        lists.images.truncate(fitting.min(max));
    }

    /// The number of the latest record.
    pub fn latest(&self) -> u64 {
        self.lists.lock().latest
    }

    /// Returns the successful and the failed requests with a number above `after`, the latest first.
    pub fn since(&self, after: u64) -> (Vec<RequestRecord>, Vec<RequestRecord>) {
        let lists = self.lists.lock();
        let is_kept = |record: &RequestRecord| lists.images.iter().any(|picture| picture.id == record.id);
        let new = lists.select(|record| after < record.number).into_iter();
        new.map(|record| RequestRecord { kept: is_kept(record), ..record.clone() })
            .partition(|record| record.status < 400)
    }

    /// Finds the latest visible image with this request id. Clients choose the ids, so several can have the same.
    pub fn picture(&self, id: &str, is_visible: impl Fn(&KeptImage) -> bool) -> Option<KeptImage> {
        self.lists.lock().images.iter().find(|picture| picture.id == id && is_visible(picture)).cloned()
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn record(id: usize, status: u16) -> RequestRecord {
        let kind = if status < 400 { RequestKind::Ok } else { RequestKind::Failed };
        RequestRecord { id: id.to_string(), route: "predict", status, kind, ..RequestRecord::default() }
    }

    #[test]
    fn a_flood_of_good_requests_hides_no_error() {
        let recent = Recent::default();
        recent.push(record(7, 503));
        (0..1_000).for_each(|id| recent.push(record(id, 200)));
        let (good, failed) = recent.since(0);
        assert_eq!((good.len(), failed.len(), good[0].id.as_str()), (RECORDS_MAX, 1, "999"));
    }

    #[test]
    fn a_flood_pushes_out_neither_another_kind_nor_another_client() {
        let recent = Recent::default();
        let push = |id, status, kind, name: &str| {
            let client = Some(RequestClient { name: Some(name.to_owned()), ..RequestClient::default() });
            recent.push(RequestRecord { kind, client, model: Some(format!("m{id}")), ..record(id, status) });
        };
        push(0, 200, RequestKind::Retried, "printer");
        push(1, 502, RequestKind::Failed, "printer");
        push(2, 429, RequestKind::Rejected, "scanner");
        for id in 3..1_000 {
            push(id, 429, RequestKind::Rejected, "printer");
            push(id, 200, RequestKind::Ok, "printer");
        }
        let (good, failed) = recent.since(0);
        let oldest = [&good[RECORDS_MAX..], &failed[RECORDS_MAX - 1..]].concat();
        assert_eq!(Vec::from_iter(oldest.iter().map(|record| &record.id)), ["0", "2", "1"]);
    }

    #[test]
    fn a_flood_uses_up_no_other_clients_quota() {
        let recent = Recent::default();
        assert_eq!((0..1_000).filter(|_| recent.wants_unusual("flood")).count(), 100);
        assert_eq!((0..1_000).filter(|client| recent.wants_unusual(client)).count(), 1_000);
    }

    #[test]
    fn a_request_is_slow_beside_those_of_its_own_model() {
        let recent = Recent::default();
        let is_slow = |model: &str, ms: u64| {
            recent.push(RequestRecord {
                model: Some(model.to_owned()),
                total_us: ms * 1000,
                ..record(0, 200)
            });
            recent.since(0).0[0].kind == RequestKind::Slow
        };
        assert_eq!([1, 1, 99, 100].map(|ms| is_slow("add", ms)), [false, false, false, true]);
        assert_eq!([2000, 2000, 5000, 6000].map(|ms| is_slow("talk", ms)), [true, false, false, true]);
    }

    #[test]
    fn a_request_has_every_kind_that_applies() {
        use RequestKind::{Failed, Rejected, Retried, Slow};
        let kinds = |kind, status, attempts, total_us| {
            let recent = Recent::default();
            recent.push(RequestRecord { kind, attempts, total_us, ..record(0, status) });
            <[_; 2]>::from(recent.since(0)).concat().remove(0).kinds
        };
        assert_eq!(kinds(RequestKind::Ok, 200, 1, 9), [RequestKind::Ok]);
        assert_eq!(kinds(RequestKind::Ok, 200, 1, FIRST_SLOW_US), [Slow]);
        assert_eq!(kinds(Retried, 200, 2, FIRST_SLOW_US), [Slow, Retried]);
        assert_eq!(kinds(Failed, 502, 1, 9), [Failed]);
        assert_eq!(kinds(Failed, 504, 3, FIRST_SLOW_US), [Slow, Retried, Failed]);
        assert_eq!(kinds(Rejected, 503, 2, 9), [Retried, Rejected]);
    }

    #[test]
    fn whoever_knows_some_is_told_the_later_ones() {
        let recent = Recent::default();
        (0..5).for_each(|id| recent.push(record(id, 200)));
        let known = recent.latest();
        assert!(recent.since(known).0.is_empty());
        recent.push(record(5, 200));
        // Numbers keep increasing when the clock goes back.
        recent.push(RequestRecord { at: 0, ..record(6, 503) });
        let (good, failed) = recent.since(known);
        assert_eq!([good[0].id.as_str(), failed[0].id.as_str()], ["5", "6"]);
    }

    #[test]
    fn so_many_are_written_down_in_a_second_and_no_more() {
        let recent = Recent::default();
        let written = |is_good| (0..1_000).filter(|_| recent.wants(is_good)).count();
        assert_eq!((written(true), written(false)), (10, 100));
        recent.refill(2);
        assert_eq!((written(true), written(false)), (20, 200));
    }

    #[test]
    fn pictures_have_a_number_and_a_size_that_they_do_not_pass() {
        let recent = Recent::default();
        let keep = |id: usize, bytes, max| {
            let image = Bytes::from(vec![0; bytes]);
            recent.keep(
                KeptImage { id: id.to_string(), path: String::new(), image, answer: String::new() },
                max,
            );
        };
        let is_kept = |id| recent.picture(id, |_| true).is_some();
        (0..5).for_each(|id| keep(id, 10, 3));
        recent.push(record(4, 200));
        assert!(!is_kept("1") && is_kept("2") && recent.since(0).0[0].kept);
        keep(5, IMAGES_BYTES_MAX, 3);
        assert!(!is_kept("4") && is_kept("5"));
        keep(6, IMAGES_BYTES_MAX + 1, 3);
        assert!(!is_kept("5") && !is_kept("6"), "one that fits nowhere");
    }
}
