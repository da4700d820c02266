//! Requests by API key and result. A key's counters are in the key ring, so its series last as long as the key.

use std::{fmt, sync::Arc};

use lineside_certs::ApiKeyId;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter},
};

use crate::admission::{
    auth::{Auth, Who},
    results::{RequestResult, ResultCounters},
};

/// The request counters that belong to no key of the ring.
#[derive(Debug, Default)]
pub(crate) struct KeyRequests {
    /// All logins of the web UI, since each has an id of its own.
    login: Arc<ResultCounters>,
    none: Arc<ResultCounters>,
    /// The unsuccessful requests of all callers, including those of keys that are gone.
    pub(super) unsuccessful: ResultCounters,
}

impl KeyRequests {
    /// Counts one request. Its `caller` is `None` if it was not authenticated.
    #[inline]
    pub(crate) fn count(&self, auth: &Auth, caller: Option<&Who>, result: RequestResult) {
        if result != RequestResult::Ok {
            self.unsuccessful.count(result);
        }
        let Some(Who::Key(key)) = caller else { return self.none.count(result) };
        let ring = auth.keys.load();
        let keyless = || if auth.is_login(key) { &self.login } else { &self.none };
        ring.requests(*key.id).unwrap_or_else(keyless).count(result);
    }

    /// Returns the series of one scrape.
    pub(crate) fn snapshot(&self, auth: &Auth) -> Snapshot {
        let ring = auth.keys.load();
        let keys = ring.all_requests().map(|(id, counters)| (ApiKeyId(id).to_string(), counters));
        let keyless = [("login".to_owned(), &self.login), ("none".to_owned(), &self.none)];
        Snapshot(keys.chain(keyless).map(|(label, counters)| (label, Arc::clone(counters))).collect())
    }
}

/// The counters of each value of the label `key`.
#[derive(Debug)]
pub(crate) struct Snapshot(Vec<(String, Arc<ResultCounters>)>);

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Requests and calls of all protocols, by the id of their API key";
        let mut family =
            encoder.encode_descriptor("lineside_key_requests", help, None, MetricType::Counter)?;
        for (key, counters) in &self.0 {
            // Zeros too: `increase` misses the first increase of a series that was not there before.
            for (result, count) in counters.each() {
                let labels = [("key", key.as_str()), ("result", result)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
