//! Fake keys, model versions and records, for the tests that call every method. `tests/access` uses real ones.

use std::{sync::Arc, time::UNIX_EPOCH};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_certs::{ApiKeyId, ApiKeyOrder, ApiKeyRow, ApiKeyState, WholeApiKey};
use lineside_gateway::{
    management::{Management, Reading, RollbackCheck},
    records::SearchResult,
};
use lineside_gateway_rpc::records::{RecordBackend, Request};
use lineside_wire::{
    ClientPolicy, Fault, FaultCode, ModelName, ModelVersion, RollbackParams, RollbackResult,
    logs::{LogLine, LogPage, LogQuery},
    wall_clock,
};
use prometheus_client::registry::Registry;
use serde_json::json;
use tokio::time::Instant;

use crate::{gate::Gate, line::PRESS};

/// The ids of the one key and the one record.
pub(crate) const KEY: &str = "1a1a1a1a1a1a1a1a";
pub(crate) const RECORD: &str = "0000000000010000000001-a1";

type BackendFuture<'a, T> = BoxFuture<'a, Result<T, Fault>>;

/// A backend with one key and one record, both for the given model.
pub(crate) struct FakeBackend(pub(crate) &'static str);

impl FakeBackend {
    /// Installs the record backend, which the gateway serves until the result is dropped.
    pub(crate) fn records_at(self, gate: &Gate) -> Arc<Self> {
        let records = Arc::new(self);
        gate.services.set_records(&records);
        records
    }
}

impl Management for FakeBackend {
    fn has_authority(&self) -> bool {
        true
    }

    fn logs(&self, _: lineside_wire::NodeId, query: LogQuery, _: Instant) -> BackendFuture<'_, LogPage> {
        let line =
            query.level.map(|level| LogLine { cursor: 7, at_ms: 1, level, message: "started".to_owned() });
        Box::pin(async { Ok(LogPage { lines: Vec::from_iter(line), cursor: 7, more: false }) })
    }

    fn is_authority_locked(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    fn keys(&self) -> BackendFuture<'_, Vec<ApiKeyRow>> {
        // A login may update no key that never expires.
        let row = ApiKeyRow {
            id: KEY.parse().unwrap(),
            name: "camera".to_owned(),
            created: Some(1),
            expires: Some(wall_clock().duration_since(UNIX_EPOCH).unwrap().as_secs() + 3600),
            state: ApiKeyState::Live,
            previous_expires: None,
            policy: ClientPolicy {
                models: vec![self.0.to_owned()],
                methods: vec!["infer".to_owned()].into(),
                ..ClientPolicy::default()
            },
        };
        Box::pin(async { Ok(vec![row]) })
    }

    /// Rejects scoped keys to save time: after each creation, the gateway waits for a trust list that never arrives.
    fn create_key(&self, order: ApiKeyOrder, _end: u64, _by: String) -> BackendFuture<'_, WholeApiKey> {
        let key = (order.policy.models == ["*"]).then(WholeApiKey::random);
        Box::pin(async { key.ok_or_else(|| Fault::new(FaultCode::Busy, "made up")) })
    }

    fn update_key(&self, _id: ApiKeyId, _policy: ClientPolicy, _by: String) -> BackendFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn revoke_key(&self, _id: ApiKeyId, _by: String) -> BackendFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn desired(
        &self,
        model: ModelName,
        _deadline: Instant,
    ) -> BackendFuture<'_, lineside_wire::DesiredResult> {
        let entry = json!({
            "version": "1", "revision": {"counter": 1, "node": PRESS}, "state": "active", "source": PRESS,
            "action": "push", "at_ms": 1,
        });
        let record = json!({"name": model, "versions": [entry], "history": [entry]});
        Box::pin(async move { Ok(serde_json::from_value(json!({"models": [record]})).unwrap()) })
    }

    fn rollback(
        &self,
        _params: RollbackParams,
        _by: String,
        _deadline: Instant,
    ) -> BackendFuture<'_, RollbackResult> {
        Box::pin(async {
            Ok(RollbackResult { version: ModelVersion(1), rolled_back: vec![ModelVersion(2)] })
        })
    }

    fn check_rollback(&self, _params: RollbackParams) -> BackendFuture<'_, RollbackCheck> {
        Box::pin(async {
            Ok(RollbackCheck { version: ModelVersion(1), rolled_back: Vec::new(), trial: None })
        })
    }

    fn readings(&self, _deadline: Instant) -> BoxFuture<'_, Vec<Reading>> {
        Box::pin(async { Vec::new() })
    }
}

impl RecordBackend for FakeBackend {
    fn call(&self, request: Request, _deadline: Instant) -> BackendFuture<'_, Bytes> {
        let record = json!({
            "id": RECORD, "time_ms": 1, "member": "press", "model": self.0, "verdict": "nok", "labels": [],
            "prediction_omitted": false, "durations": {"total_ms": 1.5},
            "image": {"media_type": "application/octet-stream", "bytes": 4},
        });
        // The round trip fills in every field, as a member would.
        let page = json!({"records": [record], "unreachable": [], "recording": true});
        let record = json!(serde_json::from_value::<SearchResult>(page).unwrap().page.records[0]);
        let response = match request {
            // Only a search without a scope finds it.
            Request::Search(search) => {
                let records = Vec::from_iter(search.filter.scope.is_none().then_some(record));
                json!({"records": records, "next": null, "unreachable": [], "recording": true})
            }
            Request::Series(_) => json!({"step_ms": 1, "buckets": [], "unreachable": []}),
            Request::Get(_) | Request::Image(_) | Request::Correct(..) => record,
        };
        Box::pin(async move { Ok(response.to_string().into()) })
    }

    fn register_metrics(&self, _registry: &mut Registry) {}
}
