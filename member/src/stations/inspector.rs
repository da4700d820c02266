//! Sends a station's images through the gateway's inference service, with its failover, routes, metrics and log.

use std::sync::Arc;

use lineside_gateway::GatewayRpc;
use lineside_station::{BoxFuture, InspectError, InspectRequest, Inspector, Prediction, StationConfig};
use lineside_wire::{Fault, FaultCode, image_check};
use serde::Deserialize;

use super::problems;
use crate::cluster::state::ClusterState;

#[derive(Clone)]
pub(super) struct GatewayInspector {
    pub(super) gateway: GatewayRpc,
    pub(super) cluster_state: Arc<ClusterState>,
    pub(super) config: Arc<StationConfig>,
}

/// What is read here of the JSON of `/predict`.
#[derive(Deserialize)]
struct Versioned {
    model_version: String,
}

impl Inspector for GatewayInspector {
    fn inspect(&self, request: InspectRequest) -> BoxFuture<Result<Prediction, InspectError>> {
        let Self { gateway, cluster_state, config } = self.clone();
        Box::pin(async move {
            let InspectRequest { station, model, image, deadline, .. } = request;
            let json = gateway.inspect(&station, &model, image, deadline).await.map_err(classify)?;
            let model_version =
                serde_json::from_slice::<Versioned>(&json).ok().map(|read| read.model_version);
            let roster = cluster_state.roster();
            if model_version
                .as_ref()
                .is_some_and(|version| problems::is_inverted(&config, roster.models(), version))
            {
                let why = format!(
                    "the model {model} says {} of a bad part: correct `pass` and `fail`",
                    config.pass
                );
                return Err(InspectError::Failed(why));
            }
            Ok(Prediction { model_version, json })
        })
    }
}

fn classify(fault: Fault) -> InspectError {
    if image_check::failure_cause(&fault).is_some() {
        return InspectError::ImageCheck(fault.message);
    }
    let Fault { code, message, .. } = fault;
    match code {
        FaultCode::ModelNotFound
        | FaultCode::ModelUnavailable
        | FaultCode::Draining
        | FaultCode::Unreachable => InspectError::Unavailable(message),
        FaultCode::Busy | FaultCode::RateLimited => InspectError::Overloaded(message),
        FaultCode::DeadlineExceeded | FaultCode::DeadlineExceededRunning => InspectError::Deadline(message),
        FaultCode::ParseError
        | FaultCode::InvalidRequest
        | FaultCode::InvalidParams
        | FaultCode::MethodNotFound
        | FaultCode::PermissionDenied
        | FaultCode::LimitExceeded
        | FaultCode::Cancelled
        | FaultCode::ModelRejected
        | FaultCode::SequenceLost
        | FaultCode::InferenceFailed
        | FaultCode::Lost
        | FaultCode::Internal => InspectError::Failed(message),
    }
}
