//! The source of a response for a routed model, and the reason.

use http::{HeaderName, HeaderValue};
use lineside_balancer::InferReply;
use lineside_gateway_upstream::{UNSURE, config::Reason};
use lineside_wire::{Parameter, Parameters};
use schemars::JsonSchema;
use serde::Serialize;

const SOURCE: HeaderName = HeaderName::from_static("x-lineside-source");
const REASON: HeaderName = HeaderName::from_static("x-lineside-reason");
const JOB: HeaderName = HeaderName::from_static("x-lineside-job");

const SOURCE_PARAMETER: &str = "lineside_source";
const REASON_PARAMETER: &str = "lineside_reason";
const JOB_PARAMETER: &str = "lineside_job";

const EDGE: &str = "edge";

/// The origin of a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Source {
    /// `edge`, or a target's name.
    #[serde(rename = "source")]
    pub name: String,
    /// Why a target was needed, even if none responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// Whether the prediction in the response is unsure.
    #[serde(rename = "unsure", skip_serializing_if = "std::ops::Not::not")]
    pub is_unsure: bool,
    /// The job that requests a better prediction from a target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
}

impl Source {
    pub(crate) fn edge() -> Self {
        Self { name: EDGE.to_owned(), reason: None, is_unsure: false, job: None }
    }

    pub(crate) fn of(target: &str, reason: Reason) -> Self {
        Self { name: target.to_owned(), reason: Some(reason), is_unsure: false, job: None }
    }

    /// Like [`Self::of`], but marks the source as unsure if the target's gateway marked its reply as unsure.
    pub(crate) fn of_reply(target: &str, reason: Reason, reply: &InferReply) -> Self {
        Self { is_unsure: reply.result.parameters.contains_key(UNSURE), ..Self::of(target, reason) }
    }

    /// Passes each response header that describes the source to `add`.
    pub fn headers(&self, mut add: impl FnMut(HeaderName, HeaderValue)) {
        if self.name == EDGE {
            add(SOURCE, HeaderValue::from_static(EDGE));
        } else if let Ok(name) = HeaderValue::from_bytes(self.name.as_bytes()) {
            add(SOURCE, name);
        }
        if let Some(reason) = self.reason {
            add(REASON, HeaderValue::from_static(reason.name()));
        }
        if let Some(job) = self.job.as_ref().and_then(|job| HeaderValue::try_from(job).ok()) {
            add(JOB, job);
        }
    }

    /// Writes the source into the parameters of a response, replacing that of another cluster.
    pub fn write(&self, parameters: &mut Parameters) {
        parameters.insert(SOURCE_PARAMETER.to_owned(), Parameter::Text(self.name.clone()));
        parameters.extend(self.job.clone().map(|job| (JOB_PARAMETER.to_owned(), Parameter::Text(job))));
        if self.is_unsure {
            parameters.insert(UNSURE.to_owned(), Parameter::Bool(true));
        }
        match self.reason {
            Some(reason) => {
                parameters.insert(REASON_PARAMETER.to_owned(), Parameter::Text(reason.name().to_owned()))
            }
            None => parameters.remove(REASON_PARAMETER),
        };
    }
}
