//! Whose a new job is, and which models it may use.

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

/// Who hands in jobs, and what the cluster has: all that decides whether a request can become one.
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

    /// The same, whose jobs stay in the cluster if `is_local_only`.
    pub(super) fn local_only(self, is_local_only: bool) -> Self {
        Self { caller: self.caller.local_only(is_local_only), ..self }
    }

    /// The name and version of the model that a request runs, if the caller may run it.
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

    /// Stores with a request whether it may leave the cluster. Its key is checked again when it runs.
    pub(crate) fn with_egress(&self, mut request: Request) -> Request {
        request.headers.extend(self.caller.egress().stored());
        request
    }

    /// The model, if the caller may run it. One that does not serve now is waited for.
    pub(crate) fn model(&self, name: &str, version: Option<&str>) -> Result<&ModelInfo, Rejection> {
        self.shared.auth.may(&self.caller, Permission::Infer, Some(name))?;
        Ok(models::find(&self.models, name, version).map_err(|_| unknown_model(name, version))?)
    }
}

/// What a body says of its job, whichever route it is for. What is no JSON says nothing.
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

    pub(crate) fn owned(self) -> Probe<'static> {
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

    /// As the Open Inference Protocol has it in the parameters of a request, 1 the highest.
    pub(crate) fn priority(&self) -> Option<u8> {
        self.parameters.as_ref()?.priority.as_u64()?.try_into().ok()
    }
}
