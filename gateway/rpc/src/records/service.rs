//! Checks a caller's rights and model scope, for every protocol.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_certs::AuditEvent;
use lineside_gateway_core::{
    admission::auth::{Caller, Permission},
    errors::invalid,
    gateway::shared::Shared,
};
use lineside_records::{Correction, Record, RecordId, Search};
use lineside_wire::{Fault, FaultCode};
use serde_json::Value;
use tokio::time::Instant;

use crate::records::{
    backend::{RecordBackend, Request, decode, unknown_record},
    params::{Call, CorrectParams, GetParams, SearchParams},
};

/// The records, as one caller may see them.
pub struct RecordService {
    shared: Arc<Shared>,
    backend: Option<Arc<dyn RecordBackend>>,
    caller: Caller,
}

impl RecordService {
    /// Binds the records to an authenticated caller. There is no `backend` while the member starts or ends.
    #[must_use]
    pub fn new(shared: &Arc<Shared>, backend: Option<Arc<dyn RecordBackend>>, caller: &Caller) -> Self {
        Self { shared: Arc::clone(shared), backend, caller: caller.clone() }
    }

    /// Answers a JSON-RPC call.
    ///
    /// # Errors
    /// The caller lacks the right, a param is invalid, the record does not exist, or its member does not respond.
    pub fn call(&self, call: Call, deadline: Instant) -> BoxFuture<'_, Result<Value, Fault>> {
        Box::pin(async move { decode(self.json(call, deadline).await?).await })
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) async fn json(&self, call: Call, deadline: Instant) -> Result<Bytes, Fault> {
        match call {
            Call::Search(params) => self.search(self.scoped(*params)?, deadline).await,
            Call::Series(params) => {
                let query = params.into_query(self.scope(), self.shared.now_ms())?;
                self.shared.auth.may(&self.caller, Permission::Records, query.model.as_deref())?;
                self.ask(Request::Series(query), deadline).await
            }
            Call::Get(GetParams { id }) => Ok(self.record(Permission::Records, &id, deadline).await?.1),
            Call::Correct(params) => self.correct(params, deadline).await,
        }
    }

    /// The search, limited to the caller's models.
    pub(crate) fn scoped(&self, params: SearchParams) -> Result<Search, Fault> {
        params.into_search(self.scope())
    }

    /// Runs a search that is [scoped](Self::scoped).
    pub(crate) async fn search(&self, search: Search, deadline: Instant) -> Result<Bytes, Fault> {
        self.shared.auth.may(&self.caller, Permission::Records, search.filter.model.as_deref())?;
        self.ask(Request::Search(Box::new(search)), deadline).await
    }

    /// Returns a record and its image.
    ///
    /// # Errors
    /// As [`Self::call`], or the record has no image.
    pub async fn image(&self, id: RecordId, deadline: Instant) -> Result<(Record, Bytes), Fault> {
        let (record, _) = self.record(Permission::Records, &id, deadline).await?;
        Ok((record, self.ask(Request::Image(id), deadline).await?))
    }

    async fn correct(&self, params: CorrectParams, deadline: Instant) -> Result<Bytes, Fault> {
        let CorrectParams { id, verdict, label } = params;
        // The response is the record.
        self.shared.auth.may(&self.caller, Permission::Records, None)?;
        self.record(Permission::Correct, &id, deadline).await?;
        if verdict.is_none() && label.is_some() {
            return Err(invalid("a label needs a verdict: set it to ok or nok"));
        }
        let (by, time_ms) = (self.caller.name().to_owned(), self.shared.now_ms());
        let correction = verdict.map(|verdict| Correction { by, time_ms, verdict, label });
        let (name, how) = (id.to_string(), Correction::describe(correction.as_ref()));
        let record = self.ask(Request::Correct(id, correction), deadline).await?;
        self.shared.audit(AuditEvent::VerdictCorrected, &name, &self.caller, &how).await;
        Ok(record)
    }

    /// Returns a record within the caller's scope, and its JSON.
    async fn record(
        &self,
        permission: Permission,
        id: &RecordId,
        deadline: Instant,
    ) -> Result<(Record, Bytes), Fault> {
        self.shared.auth.may(&self.caller, permission, None)?;
        let json = self.ask(Request::Get(id.clone()), deadline).await?;
        let record: Record = decode(json.clone()).await?;
        // Not "denied", which would name the model.
        if self.caller.sees_model(&record.model) { Ok((record, json)) } else { Err(unknown_record()) }
    }

    fn scope(&self) -> Option<Vec<String>> {
        self.caller.policy(|policy| policy.is_scoped().then(|| policy.models.clone())).flatten()
    }

    async fn ask(&self, request: Request, deadline: Instant) -> Result<Bytes, Fault> {
        let absent =
            || Fault::new(FaultCode::Unreachable, "this gateway is starting or shutting down: try again");
        self.backend.as_ref().ok_or_else(absent)?.call(request, deadline).await
    }
}
