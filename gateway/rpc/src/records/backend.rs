//! What can be asked of the records, of one member or of the cluster, and what comes back.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_gateway_core::worker_pool;
use lineside_records::{Bucket, Correction, RecordId, RecordPage, Search, SeriesQuery};
use lineside_wire::{Fault, FaultCode};
use prometheus_client::registry::Registry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::Instant;

/// The records of the cluster.
pub trait RecordBackend: Send + Sync {
    /// Answers a request whose caller has been checked.
    fn call(&self, request: Request, deadline: Instant) -> BoxFuture<'_, Result<Bytes, Fault>>;

    /// Adds the metrics of this process's store.
    fn register_metrics(&self, registry: &mut Registry);
}

/// The params of `records.query` and `records.forward`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Request {
    /// Gives [`SearchResult`] as JSON.
    Search(Box<Search>),
    /// Gives [`Counted`] as JSON.
    Series(SeriesQuery),
    /// Gives a record as JSON.
    Get(RecordId),
    /// Gives the image's bytes.
    Image(RecordId),
    /// Sets or withdraws a correction, and gives the record as JSON.
    Correct(RecordId, Option<Correction>),
}

/// A page of a search.
#[derive(Debug, Deserialize, Serialize, JsonSchema)]
#[schemars(rename = "Records")]
#[non_exhaustive]
pub struct SearchResult {
    /// The records, and the cursor.
    #[serde(flatten)]
    pub page: RecordPage,
    /// The names of the members whose records are missing.
    pub unreachable: Vec<String>,
    /// Whether any member that responded records something.
    pub recording: bool,
}

impl SearchResult {
    /// A result that lacks no member's records.
    #[must_use]
    pub const fn new(page: RecordPage, recording: bool) -> Self {
        Self { page, unreachable: Vec::new(), recording }
    }
}

/// Counts of verdicts over time.
#[derive(Debug, Deserialize, Serialize, JsonSchema)]
#[schemars(rename = "RecordSeries")]
pub struct Counted {
    /// The width of a bucket.
    pub step_ms: u64,
    /// The oldest first, empty ones too.
    pub buckets: Vec<Bucket>,
    /// The names of the members whose records are missing.
    pub unreachable: Vec<String>,
}

/// The fault for a record that does not exist, or is outside the caller's scope.
#[must_use]
pub fn unknown_record() -> Fault {
    Fault::new(
        FaultCode::MethodNotFound,
        "there is no such record: the oldest are deleted at the limits of [records]",
    )
}

/// Reads a response, in the worker pool if it is large.
pub(crate) async fn decode<T: DeserializeOwned + Send + 'static>(json: Bytes) -> Result<T, Fault> {
    let read = worker_pool::run(json.len(), move || serde_json::from_slice(&json)).await;
    read.map_err(|error| Fault::new(FaultCode::Internal, format!("the records cannot be read: {error}")))
}
