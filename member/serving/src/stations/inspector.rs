//! Sends a station's images through the gateway's inference service, with its failover, routes, metrics and log.

use std::sync::{Arc, Weak};

use lineside_gateway::{GatewayRpc, worker_pool};
use lineside_member_control::cluster::state::ClusterState;
use lineside_node::{DecodedImage, TaskError};
use lineside_station::{BoxFuture, InspectError, InspectRequest, Inspector, ModelResponse};
use lineside_wire::{Fault, FaultCode, Parameters};

use super::{Directory, problems, recipe_result::Adjustment};

#[derive(Clone)]
pub(super) struct GatewayInspector {
    pub(super) gateway: GatewayRpc,
    pub(super) cluster_state: Arc<ClusterState>,
    /// Set for a station with a standby.
    pub(super) pairs: Option<Weak<Directory>>,
}

impl Inspector for GatewayInspector {
    fn inspect(&self, request: InspectRequest) -> BoxFuture<Result<ModelResponse, InspectError>> {
        let Self { gateway, cluster_state, pairs } = self.clone();
        Box::pin(async move {
            let InspectRequest { station, config, recipe, mut image, deadline } = request;
            let mut warning = None;
            // Crop here and not on the node, so that the region also applies to pipelines and upstreams.
            if let Some(region) = recipe.region {
                // Always use the worker pool, because a small file can hold a large image.
                let crop = worker_pool::run(usize::MAX, move || {
                    let image = DecodedImage::decode(image)?;
                    Ok((image.region_file(region)?, image.region_warning()))
                });
                (image, warning) =
                    crop.await.map_err(|error: TaskError| InspectError::Failed(error.to_string()))?;
            }
            let model = (recipe.model.as_str(), recipe.version);
            let (version, mut prediction) = gateway
                .inspect(Some(station.as_str()), model, image, Parameters::new(), deadline)
                .await
                .map_err(classify)?;
            if let Some(why) = pairs.and_then(|directory| directory.upgrade()?.pairs().get(&station)?.veto())
            {
                return Err(InspectError::Unavailable(format!("this member gives no verdict, since {why}")));
            }
            if let Some(why) =
                problems::version_problem(&config, &recipe, cluster_state.roster().models(), version)
            {
                return Err(InspectError::Failed(why));
            }
            let adjustment = Adjustment { threshold: recipe.threshold, region: recipe.region, warning };
            if !adjustment.is_empty() {
                let bytes = prediction.json.len();
                prediction = worker_pool::run(bytes, move || adjustment.apply(&prediction, &config)).await?;
            }
            Ok(ModelResponse { model_version: version, prediction })
        })
    }
}

pub(super) fn classify(fault: Fault) -> InspectError {
    if let Some(cause) = fault.failed_image_check() {
        return InspectError::ImageCheck(cause, fault.message);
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
