//! Queries the records of the whole cluster for this member's gateway and for commands, and serves its own records to
//! other members.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use lineside_certs::{AuditEvent, roles};
use lineside_gateway::{
    records::{Counted, RecordBackend, RecordsClient, Request, SearchResult, unknown_record},
    worker_pool,
};
use lineside_member_control::cluster::state::ClusterState;
use lineside_mesh::{Destination, Incoming, Mesh, Served};
use lineside_records::{Correction, RecordId, RecordPage, Series, Store, StoreError};
use lineside_wire::{Empty, Fault, FaultCode, MemberRow, NodeId, PayloadBuilder, decode_part};
use prometheus_client::registry::Registry;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use super::{
    Keepers, Recorder,
    ledger::{is_present, may_keep_records},
};

/// The timeout for a member's page or counts. A search takes a fraction of it, but a member that has just died delays
/// the others' results by this long.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout of a call over QUIC, which may carry a large image.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);

/// The typical size of a record as JSON. It decides whether a page is serialized in the worker pool.
const RECORD_BYTES: usize = 1 << 10;

pub struct Directory {
    pub recorder: Arc<Recorder>,
    own: NodeId,
    cluster_state: Arc<ClusterState>,
    mesh: Mesh,
    keepers: Arc<Keepers>,
}

/// Serves `records.query` and `records.forward`.
pub fn serve(directory: Arc<Directory>, call: Incoming) -> Served {
    Served::Later(Box::pin(async move {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let outcome = match decode_part(&call.params) {
            Ok(request) if call.method == roles::RECORDS_QUERY => {
                directory.query(request, &crate::audit::author(&call), deadline).await
            }
            Ok(request) => directory.query_local(&request, deadline).await,
            Err(fault) => Err(fault),
        };
        match outcome {
            Ok(bytes) => {
                let mut payload = PayloadBuilder::new();
                payload.push(bytes);
                call.reply.answer(&Empty {}, None, payload);
            }
            Err(fault) => call.reply.fail(&fault, None),
        }
    }))
}

impl Directory {
    pub fn new(
        recorder: Arc<Recorder>,
        own: NodeId,
        cluster_state: Arc<ClusterState>,
        mesh: Mesh,
        keepers: Arc<Keepers>,
    ) -> Arc<Self> {
        Arc::new(Self { recorder, own, cluster_state, mesh, keepers })
    }

    /// Serves a command's query, and audits its corrections. A gateway audits its own callers' corrections itself.
    async fn query(&self, request: Request, by: &str, deadline: Instant) -> Result<Bytes, Fault> {
        let response = self.call(request.clone(), deadline).await?;
        if let Request::Correct(id, correction) = request {
            let how = Correction::describe(correction.as_ref());
            self.recorder.audit_log.note(AuditEvent::VerdictCorrected, &id.to_string(), by, &how).await;
        }
        Ok(response)
    }

    async fn query_local(&self, request: &Request, deadline: Instant) -> Result<Bytes, Fault> {
        let store = self.recorder.store().map_err(|why| Fault::new(FaultCode::Unreachable, why))?;
        let mut request = request.clone();
        // An id from before a restore names the machine that this one replaces.
        if let Request::Get(id) | Request::Image(id) | Request::Correct(id, _) = &mut request
            && self.recorder.owners().iter().any(|owner| owner.to_string() == id.member())
        {
            *id = id.with_member(self.own.to_string());
        }
        let read = read(store, request, self.recorder.is_recording());
        let timed_out = |_| Fault::new(FaultCode::Unreachable, "its disk did not respond in time");
        timeout_at(deadline, read).await.map_err(timed_out)?.map_err(fault)
    }

    async fn query_member(
        &self,
        row: &MemberRow,
        request: &Request,
        deadline: Instant,
    ) -> Result<Bytes, Fault> {
        if row.node == self.own {
            self.query_local(request, deadline).await
        } else if is_present(row) {
            let to = Destination::from(row);
            RecordsClient::of_member(self.mesh.clone(), to).call(request, deadline).await
        } else {
            Err(Fault::new(FaultCode::Unreachable, "it is away"))
        }
    }

    /// Sends a request to the member that stores a record.
    async fn query_owner(&self, id: &RecordId, request: &Request, deadline: Instant) -> Result<Bytes, Fault> {
        let roster = self.cluster_state.roster();
        let owner = roster.rows().iter().find(|row| row.node.to_string() == id.member());
        let row = match owner {
            Some(row) if is_present(row) => Some(row),
            _ => Box::pin(self.find_replacement(id, roster.rows(), deadline)).await.or(owner),
        };
        let row = row.ok_or_else(|| {
            Fault::new(FaultCode::MethodNotFound, "the member that keeps this record is not in the cluster")
        })?;
        self.query_member(row, request, deadline).await.map_err(|mut fault| {
            if fault.code == FaultCode::Unreachable {
                fault.message =
                    format!("{} keeps this record, and cannot be queried: {}", row.name, fault.message);
            }
            fault
        })
    }

    /// Finds the member that has restored a record.
    async fn find_replacement<'a>(
        &self,
        id: &RecordId,
        rows: &'a [MemberRow],
        deadline: Instant,
    ) -> Option<&'a MemberRow> {
        let (request, deadline) = (Request::Get(id.clone()), deadline.min(Instant::now() + SEARCH_TIMEOUT));
        let rows = Vec::from_iter(rows.iter().filter(|row| is_present(row) && may_keep_records(row)));
        let results = join_all(rows.iter().map(|row| self.query_member(row, &request, deadline))).await;
        Some(rows[results.iter().position(Result::is_ok)?])
    }

    /// Queries every member that may store records, and `merge`s the responses. Absent members are listed as
    /// unreachable.
    async fn query_all<T: Serialize>(
        &self,
        request: &Request,
        deadline: Instant,
        merge: impl FnOnce(Responses) -> T + Send + 'static,
    ) -> Bytes {
        let (roster, deadline) = (self.cluster_state.roster(), deadline.min(Instant::now() + SEARCH_TIMEOUT));
        let name =
            |row: &MemberRow| if row.name.is_empty() { row.node.to_string() } else { row.name.clone() };
        let rows: Vec<_> = roster.rows().iter().filter(|row| may_keep_records(row)).collect();
        let queries = join_all(rows.iter().map(|row| self.query_member(row, request, deadline)));
        let (results, unresponsive) = tokio::join!(queries, self.keepers.catch_up(deadline));
        let ledger = self.keepers.ledger();
        // A member whose ledger has not been received may know of more keepers.
        let mut responses: BTreeMap<NodeId, (String, Option<Bytes>)> =
            unresponsive.iter().map(|row| (row.node, (name(row), None))).collect();
        responses.extend(ledger.keepers().map(|(node, name)| (node, (name.to_owned(), None))));
        for (row, result) in rows.into_iter().zip(results) {
            if is_present(row) || !ledger.is_closed(row.node) {
                let log =
                    |fault: &Fault| tracing::debug!(member = row.name, error = fault.message, "no records");
                responses.insert(row.node, (name(row), result.inspect_err(log).ok()));
            }
        }
        let responses: Responses = responses.into_values().collect();
        let bytes = responses.iter().filter_map(|(_, json)| json.as_ref()).map(Bytes::len).sum();
        worker_pool::run(bytes, move || json(&merge(responses))).await
    }
}

impl RecordBackend for Directory {
    fn call(&self, request: Request, deadline: Instant) -> BoxFuture<'_, Result<Bytes, Fault>> {
        Box::pin(async move {
            // With an incomplete member list, missing members could not even be reported as unreachable.
            if !self.cluster_state.is_complete() {
                return Err(Fault::new(FaultCode::Unreachable, "this gateway is starting: try again"));
            }
            match &request {
                Request::Search(search) => {
                    search.validate().map_err(fault)?;
                    let limit = search.limit;
                    Ok(self
                        .query_all(&request, deadline, move |responses| merge_pages(responses, limit))
                        .await)
                }
                Request::Series(query) => {
                    let empty = Series::empty(query).map_err(fault)?;
                    Ok(self
                        .query_all(&request, deadline, move |responses| add_series(responses, empty))
                        .await)
                }
                Request::Get(id) | Request::Image(id) | Request::Correct(id, _) => {
                    self.query_owner(id, &request, deadline).await
                }
            }
        })
    }

    fn register_metrics(&self, registry: &mut Registry) {
        self.recorder.register_metrics(registry);
    }
}

/// Each member's name, with its JSON if it responded.
type Responses = Vec<(String, Option<Bytes>)>;

/// Returns the parsed responses, and the sorted names of the members that gave none.
fn split<T: serde::de::DeserializeOwned>(responses: Responses) -> (Vec<T>, Vec<String>) {
    let (mut values, mut unreachable) = (Vec::new(), Vec::new());
    for (name, json) in responses {
        match json.and_then(|json| serde_json::from_slice(&json).ok()) {
            Some(value) => values.push(value),
            None => unreachable.push(name),
        }
    }
    unreachable.sort();
    (values, unreachable)
}

fn merge_pages(responses: Responses, limit: usize) -> SearchResult {
    let (pages, unreachable) = split::<SearchResult>(responses);
    let recording = pages.iter().any(|page| page.recording);
    let page = RecordPage::merge(pages.into_iter().map(|result| result.page), limit);
    let mut merged = SearchResult::new(page, recording);
    merged.unreachable = unreachable;
    merged
}

fn add_series(responses: Responses, mut sum: Series) -> Counted {
    let (all, unreachable) = split::<Counted>(responses);
    for Counted { step_ms, buckets, .. } in all {
        sum.add(&Series { bucket_ms: step_ms, buckets });
    }
    Counted { step_ms: sum.bucket_ms, buckets: sum.buckets, unreachable }
}

async fn read(store: Option<&Store>, request: Request, recording: bool) -> Result<Bytes, StoreError> {
    let to_json = |Series { bucket_ms, buckets }| {
        json(&Counted { step_ms: bucket_ms, buckets, unreachable: Vec::new() })
    };
    match (store, request) {
        (None, Request::Search(_)) => Ok(json(&SearchResult::new(RecordPage::default(), recording))),
        (None, Request::Series(query)) => Series::empty(&query).map(to_json),
        (None, Request::Get(_) | Request::Image(_) | Request::Correct(..)) => Err(StoreError::NotFound),
        (Some(store), Request::Search(search)) => {
            let found = SearchResult::new(store.search(*search).await?, recording);
            Ok(worker_pool::run(found.page.records.len() * RECORD_BYTES, move || json(&found)).await)
        }
        (Some(store), Request::Series(query)) => store.series(query).await.map(to_json),
        (Some(store), Request::Get(id)) => Ok(json(&store.get(&id).await?)),
        (Some(store), Request::Image(id)) => Ok(store.image(&id).await?.1),
        (Some(store), Request::Correct(id, correction)) => Ok(json(&store.correct(&id, correction).await?)),
    }
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("records are JSON").into()
}

#[expect(clippy::needless_pass_by_value, reason = "it is given to map_err")]
fn fault(error: StoreError) -> Fault {
    let code = match error {
        StoreError::NotFound => return unknown_record(),
        StoreError::NoImage => FaultCode::MethodNotFound,
        StoreError::Invalid(_) => FaultCode::InvalidParams,
        StoreError::Busy => FaultCode::Busy,
        StoreError::Closed => FaultCode::Unreachable,
        StoreError::Storage(_) => FaultCode::Internal,
    };
    Fault::new(code, error.to_string())
}
