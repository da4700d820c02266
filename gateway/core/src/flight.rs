//! The flight record of a request: which node responded, after how many attempts, and how long each step took.

pub mod attempts;
pub mod source;

use std::sync::Arc;

use lineside_balancer::{Predictions, Transit};
use lineside_wire::{NodeId, RunReport};
use serde::Serialize;

use attempts::FailedAttempts;
use source::Source;

/// One inference, from the gateway's side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Flight {
    /// The node that responded, or that of the last attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    pub attempts: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_attempts: FailedAttempts,
    /// The wait for the link to the node.
    pub link_us: u64,
    /// The time of the request and the response between gateway and node.
    pub transfer_us: u64,
    /// The wait for the model to load on demand.
    #[serde(skip_serializing_if = "is_zero")]
    pub load_us: u64,
    pub queue_us: u64,
    pub run_us: u64,
    batch: u32,
    /// The bytes that went to the first attempt's node during the upload.
    streamed_bytes: u32,
    /// The times that the balancer predicted for the node and for the runner-up.
    #[serde(skip_serializing_if = "Option::is_none")]
    predicted: Option<Predictions>,
    /// The source of the response, if the model has a route.
    #[serde(flatten)]
    pub source: Option<Arc<Source>>,
    /// `ok`, `nok` or `unsure`: the worst verdict of a prediction.
    #[serde(skip)]
    pub verdict: Option<&'static str>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(us: &u64) -> bool {
    *us == 0
}

impl From<&RunReport> for Flight {
    fn from(report: &RunReport) -> Self {
        let RunReport { node, attempts, queue_us, model_load_us, run_us, batch, .. } = *report;
        let load_us = u64::from(model_load_us);
        Self {
            node: Some(node),
            attempts,
            failed_attempts: None,
            link_us: 0,
            transfer_us: 0,
            load_us,
            queue_us: queue_us.saturating_sub(load_us),
            run_us,
            batch,
            streamed_bytes: 0,
            predicted: None,
            source: None,
            verdict: None,
        }
    }
}

impl Flight {
    /// Creates the record of an inference without a response.
    pub const fn failed(node: Option<NodeId>, attempts: u8) -> Self {
        Self {
            node,
            attempts,
            failed_attempts: None,
            link_us: 0,
            transfer_us: 0,
            load_us: 0,
            queue_us: 0,
            run_us: 0,
            batch: 0,
            streamed_bytes: 0,
            predicted: None,
            source: None,
            verdict: None,
        }
    }

    pub(crate) fn with_transit(self, transit: &Transit) -> Self {
        Self {
            link_us: transit.wait_us(),
            transfer_us: transit.transfer_us(),
            streamed_bytes: transit.streamed_bytes(),
            predicted: transit.predictions(),
            ..self
        }
    }

    pub(crate) fn with_predictions(self, predicted: Option<Predictions>) -> Self {
        Self { predicted, ..self }
    }

    pub(crate) fn after(self, failed_attempts: FailedAttempts) -> Self {
        Self { failed_attempts, ..self }
    }

    pub(crate) fn with_source(self, source: Option<Arc<Source>>) -> Self {
        Self { source, ..self }
    }
}
