//! Determines the owner of a new job, and which models it may use.

use std::{borrow::Cow, sync::Arc};

use lineside_gateway_api::rerank;
use lineside_gateway_core::{
    admission::auth::{Caller, Permission},
    cluster::models,
    endpoints::{Endpoint, Target},
    errors::{Rejection, unknown_model},
    gateway::{Gateway, shared::Shared},
    inference::split_tag,
};
use lineside_jobs::Request;
use lineside_wire::ModelInfo;
use serde::Deserialize;
use serde_json::Value;

/// The caller and the cluster's models, which decide whether a request can become a job.
#[derive(Clone)]
pub(crate) struct Scope {
    shared: Arc<Shared>,
    pub(crate) caller: Caller,
    models: Arc<[ModelInfo]>,
}

impl Scope {
    pub(super) fn of(gateway: &Gateway, caller: &Caller) -> Self {
        Self { shared: Arc::clone(&gateway.shared), caller: caller.clone(), models: gateway.models() }
    }

    /// Returns the scope with its jobs marked local-only, if `is_local_only`.
    pub(super) fn local_only(self, is_local_only: bool) -> Self {
        Self { caller: self.caller.local_only(is_local_only), ..self }
    }

    /// Returns the name and version of the model that a request runs, if the caller may run it.
    pub(crate) fn model_of(
        &self,
        endpoint: Endpoint,
        target: Option<&Target<'_>>,
        query: Option<&str>,
        probe: &Probe<'_>,
    ) -> Result<(String, Option<String>), Rejection> {
        let name = match (target, endpoint) {
            (Some(target), _) => target.model.to_string(),
            (None, Endpoint::Rerank(_)) if probe.model.is_none() => match rerank::model_in_query(query) {
                Some(name) => name,
                None => models::only_reranker(&self.models, &self.caller)?.to_owned(),
            },
            (None, _) => probe.model()?.to_owned(),
        };
        let (name, version) =
            target.map_or_else(|| split_tag(&name), |target| (name.as_str(), target.version.as_deref()));
        self.model(name, version)?;
        Ok((name.to_owned(), version.map(ToOwned::to_owned)))
    }

    /// Records in a request where it came from, and whether it may leave the cluster. Its API key is checked again when it runs.
    pub(crate) fn with_caller(&self, mut request: Request) -> Request {
        request.headers.extend(self.caller.stored_headers());
        request
    }

    /// Returns the model, if the caller may run it. It need not be ready, because the job waits for it.
    pub(crate) fn model(&self, name: &str, version: Option<&str>) -> Result<&ModelInfo, Rejection> {
        self.shared.auth.may(&self.caller, Permission::Infer, Some(name))?;
        Ok(models::find(&self.models, name, version).map_err(|_| unknown_model(name, version))?)
    }
}

/// The fields of a request body that matter to its job, on any route. A body that is not JSON has none.
#[derive(Default, Deserialize)]
pub(crate) struct Probe<'a> {
    #[serde(default, borrow)]
    model: Option<Cow<'a, str>>,
    #[serde(default)]
    parameters: Option<ProbeParameters>,
}

#[derive(Deserialize)]
struct ProbeParameters {
    #[serde(default)]
    priority: Value,
}

impl<'a> Probe<'a> {
    pub(crate) fn of(body: &'a [u8]) -> Self {
        serde_json::from_slice(body).unwrap_or_default()
    }

    pub(crate) fn into_owned(self) -> Probe<'static> {
        let model = self.model.map(|model| Cow::Owned(model.into_owned()));
        Probe { model, parameters: self.parameters }
    }

    fn model(&self) -> Result<&str, Rejection> {
        self.model.as_deref().ok_or_else(|| {
            Rejection::bad_request(
                "the body is not a JSON object that names a `model`: without one, no job can be made of it",
            )
        })
    }

    /// Returns the Open Inference Protocol's `priority` parameter, in which 1 is the highest.
    pub(crate) fn priority(&self) -> Option<u8> {
        self.parameters.as_ref()?.priority.as_u64()?.try_into().ok()
    }
}
