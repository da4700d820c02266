//! Recent requests and errors, and optionally their images.
//!
//! A busy gateway answers thousands of requests a second, which nobody reads: of good ones only some are written down.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use http::StatusCode;
use lineside_wire::{Fault, NodeId};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

pub use super::compat::Record;
use crate::{
    errors::{self, Rejection},
    flight::{Flight, source::Source},
};

/// Requests of each list: as many as somebody reads.
const RECORDS_MAX: usize = 100;

/// Good requests that are written down in a second.
const GOOD_PER_SECOND: u32 = 10;

/// Failed ones. A flood of errors says the same many times, and must not cost more than serving it did.
const FAILED_PER_SECOND: u32 = 100;

/// All pictures together, in bytes: a few hundred as cameras of a line send them.
const PICTURES_BYTES_MAX: usize = 64 << 20;

/// One request and what became of it.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[non_exhaustive]
pub struct RequestRecord {
    /// Greater than that of every request before it, over a restart, too.
    pub number: u64,
    /// Its `X-Request-Id`; behind it the id of the message, where one connection has many.
    pub id: String,
    /// When it was answered, in milliseconds since 1970.
    pub at: u64,
    /// What was asked for, as the metrics name it.
    pub route: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// Who answered, if the model has a route.
    #[serde(flatten)]
    pub source: Option<Arc<Source>>,
    /// `ok`, `nok` or `unsure`: the worst verdict of a prediction.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["ok", "nok", "unsure"]))]
    pub verdict: Option<&'static str>,
    pub attempts: u8,
    pub queue_us: u64,
    pub run_us: u64,
    pub total_us: u64,
    pub status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<&'static str>,
    /// Why it failed. It may repeat what was sent, so not everybody sees it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Whether its picture is there.
    pub kept: bool,
}

impl RequestRecord {
    /// A request that was answered now, by its id, its route and its arrival.
    pub fn new(
        now_ms: u64,
        (id, route, arrived): (String, &'static str, Instant),
        model: Option<String>,
        flight: Option<&Flight>,
        ended: &RequestOutcome<'_>,
    ) -> Self {
        Self {
            number: 0,
            id,
            at: now_ms,
            route,
            model,
            node: flight.and_then(|flight| flight.node),
            source: flight.and_then(|flight| flight.source.clone()),
            verdict: flight.and_then(|flight| flight.verdict),
            attempts: flight.map_or(0, |flight| flight.attempts),
            queue_us: flight.map_or(0, |flight| flight.queue_us),
            run_us: flight.map_or(0, |flight| flight.run_us),
            total_us: u64::try_from(arrived.elapsed().as_micros()).unwrap_or(u64::MAX),
            status: ended.status,
            code: ended.code,
            message: ended.message.map(str::to_owned),
            kept: false,
        }
    }
}

/// A picture as it came, with the response to it.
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
    /// Requests that may still be written down before the next refill.
    good: AtomicU32,
    failed: AtomicU32,
    lists: Mutex<Lists>,
}

#[derive(Default)]
struct Lists {
    /// The number of the latest record.
    latest: u64,
    good: VecDeque<RequestRecord>,
    failed: VecDeque<RequestRecord>,
    pictures: VecDeque<KeptImage>,
}

impl Default for Recent {
    fn default() -> Self {
        let good = AtomicU32::new(GOOD_PER_SECOND);
        Self { good, failed: AtomicU32::new(FAILED_PER_SECOND), lists: Mutex::default() }
    }
}

impl Recent {
    fn lists(&self) -> MutexGuard<'_, Lists> {
        self.lists.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a request is to be written down. Costs a look at a number where enough were.
    pub fn wants(&self, is_good: bool) -> bool {
        let left = if is_good { &self.good } else { &self.failed };
        left.load(Relaxed) > 0 && left.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    /// Lets further ones be written down, after so many seconds.
    pub fn refill(&self, seconds: u32) {
        self.good.store(GOOD_PER_SECOND.saturating_mul(seconds), Relaxed);
        self.failed.store(FAILED_PER_SECOND.saturating_mul(seconds), Relaxed);
    }

    pub fn push(&self, record: RequestRecord) {
        let mut lists = self.lists();
        lists.latest = record.at.max(lists.latest + 1);
        let record = RequestRecord { number: lists.latest, ..record };
        let list = if record.status < 400 { &mut lists.good } else { &mut lists.failed };
        list.push_front(record);
        list.truncate(RECORDS_MAX);
    }

    /// Keeps a picture, and of all no more than `max`.
    pub fn keep(&self, picture: KeptImage, max: usize) {
        let mut lists = self.lists();
        lists.pictures.push_front(picture);
        let mut bytes = 0;
        let fits = |picture: &&KeptImage| {
            bytes += picture.image.len() + picture.answer.len();
            bytes <= PICTURES_BYTES_MAX
        };
        let fitting = lists.pictures.iter().take_while(fits).count();
        lists.pictures.truncate(fitting.min(max));
    }

    /// The number of the latest record.
    pub fn latest(&self) -> u64 {
        self.lists().latest
    }

    /// The good ones and the failed ones that came after the one with this number, the latest first.
    pub fn since(&self, after: u64) -> (Vec<RequestRecord>, Vec<RequestRecord>) {
        let lists = self.lists();
        let is_kept = |record: &RequestRecord| lists.pictures.iter().any(|picture| picture.id == record.id);
        let shown = |list: &VecDeque<RequestRecord>| {
            let new = list.iter().take_while(|record| after < record.number);
            new.map(|record| RequestRecord { kept: is_kept(record), ..record.clone() }).collect()
        };
        (shown(&lists.good), shown(&lists.failed))
    }

    /// Finds the latest visible image with this request id. Clients choose the ids, so several can have the same.
    pub fn picture(&self, id: &str, is_visible: impl Fn(&KeptImage) -> bool) -> Option<KeptImage> {
        self.lists().pictures.iter().find(|picture| picture.id == id && is_visible(picture)).cloned()
    }
}

/// What became of a request, in the words of HTTP whatever its protocol.
pub struct RequestOutcome<'a> {
    pub status: u16,
    pub code: Option<&'static str>,
    pub message: Option<&'a str>,
}

impl RequestOutcome<'_> {
    pub const fn well(status: StatusCode) -> Self {
        Self { status: status.as_u16(), code: None, message: None }
    }
}

impl<'a> From<&'a Fault> for RequestOutcome<'a> {
    fn from(fault: &'a Fault) -> Self {
        let status = errors::status(fault.code).as_u16();
        Self { status, code: Some(fault.code.name()), message: Some(&fault.message) }
    }
}

impl<'a> From<&'a Rejection> for RequestOutcome<'a> {
    fn from(rejection: &'a Rejection) -> Self {
        let status = rejection.status.as_u16();
        Self { status, code: Some(rejection.name()), message: Some(rejection.message()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(id: usize, status: u16) -> RequestRecord {
        RequestRecord { id: id.to_string(), route: "predict", status, ..RequestRecord::default() }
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
    fn whoever_knows_some_is_told_the_later_ones() {
        let recent = Recent::default();
        (0..5).for_each(|id| recent.push(record(id, 200)));
        let known = recent.latest();
        assert!(recent.since(known).0.is_empty());
        recent.push(record(5, 200));
        // A clock that goes back makes no number smaller.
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
        keep(5, PICTURES_BYTES_MAX, 3);
        assert!(!is_kept("4") && is_kept("5"));
        keep(6, PICTURES_BYTES_MAX + 1, 3);
        assert!(!is_kept("5") && !is_kept("6"), "one that fits nowhere");
    }

    #[test]
    fn the_released_record_passes_through_with_its_fields() {
        let recent = Recent::default();
        let fault = Fault::new(lineside_wire::FaultCode::Busy, "the queue is full");
        let request = ("7".to_owned(), "infer", Instant::now());
        let flight = Flight::failed(Some(NodeId::from_bytes([2; 16])), 3);
        let record = Record::new(9, request, Some("add".to_owned()), Some(&flight), &(&fault).into());
        let record = Record { number: 9, queue_us: 1, run_us: 2, ..record };
        recent.add(record.clone());
        assert_eq!(serde_json::json!(recent.show(0)), serde_json::json!([[], [record]]));
        assert_eq!((recent.since(0).1[0].attempts, recent.since(0).1[0].run_us), (3, 2));
    }
}
