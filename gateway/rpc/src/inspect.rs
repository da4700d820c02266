//! The way from a station of this process to the inference service.

use bytes::Bytes;
use lineside_gateway_api::predict;
use lineside_gateway_core::{
    admission::auth::Caller,
    endpoints,
    inference::{Due, Envelope, Inference, Requester},
    request_log::LoggedRequest,
    transport::headers::new_request_id,
};
use lineside_jobs::Owner;
use lineside_wire::{Fault, ModelVersion, summary::PredictionJson};
use tokio::time::Instant;

use crate::quic::{GatewayRpc, failed};

impl GatewayRpc {
    /// Runs a model on the image of a station of this process, and returns the JSON of `/predict`.
    ///
    /// Neither rate limits nor `in_flight_max` apply: a station has one inference at a time, and clients must not
    /// starve it. Without a `station`, the inference is for a record's heat map, and has no line priority.
    ///
    /// # Errors
    /// The model takes no images, or the call fails.
    pub async fn inspect(
        &self,
        station: Option<&str>,
        (model, version): (&str, Option<u64>),
        image: Bytes,
        parameters: lineside_wire::Parameters,
        deadline: Instant,
    ) -> Result<(ModelVersion, PredictionJson), Fault> {
        let (shard, now) = (&self.shard, Instant::now());
        let (requester, name) =
            station.map_or((Requester::Heatmap, "heatmap"), |name| (Requester::Station, name));
        let id = format!("{name}/{}", new_request_id().to_str().unwrap_or_default());
        let mut logged = LoggedRequest::new(id.clone(), endpoints::STATION, now);
        logged.is_for(model);
        let caller = Caller::internal(Owner::Loopback, false);
        let timeout = deadline.saturating_duration_since(now);
        let envelope = Envelope { requester, due: Due::WITHOUT_PERMIT, ..Envelope::new(now, Some(timeout)) };
        let (inference, version) =
            (Inference::new(&shard.gateway, &caller, envelope), version.map(|version| version.to_string()));
        match predict::of_image(inference, &id, (model, version.as_deref()), image, parameters).await {
            Ok(predict::Inspected { version, prediction, flight }) => {
                logged.flight = Some(flight);
                logged.end_as(&shard.shared, Ok(()));
                Ok((version, prediction))
            }
            Err(error) => Err(failed(shard, logged, error)),
        }
    }
}
