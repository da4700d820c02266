//! Defines and serves `stations.forward`, by which one member reaches the stations of another.

use std::sync::Arc;

use lineside_certs::roles;
use lineside_gateway::stations::{ImageHead, ImageParams, StationBackend as _, TriggerParams};
use lineside_mesh::{Destination, Incoming, Outbound, Served};
use lineside_wire::{Empty, Fault, FaultCode, PayloadBuilder, RequestClient, decode_part};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Directory,
    standby::heartbeat::{Heartbeat, Order},
};

/// The params of `stations.forward`. Without any, the call lists the member's stations.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Forward {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) trigger: Option<TriggerParams>,
    /// The client of `trigger`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) client: Option<RequestClient>,
    /// Whether the sender has chosen this member of a pair as the active one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_chosen: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) image: Option<ImageParams>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) heartbeat: Option<HeartbeatParams>,
    /// The station and the recipe whose teaching images are counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) teaching: Option<(String, u16)>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct HeartbeatParams {
    station: String,
    order: Option<Order>,
}

/// The result of `stations.forward` for an image, whose file is the payload.
#[derive(Deserialize, Serialize)]
pub(super) struct ForwardedImage {
    /// Always `true`.
    is_image: bool,
    pub(super) head: Option<ImageHead>,
}

/// Serves `stations.forward`. The response is JSON in the payload, because a prediction can be too long for a frame's
/// head.
pub fn serve(directory: Arc<Directory>, call: Incoming) -> Served {
    Served::Later(Box::pin(async move {
        let outcome = match decode_part(&call.params) {
            // A gateway without the station's settings does not know that this is a pair.
            Ok(Forward { trigger: Some(params), client, is_chosen: false, .. })
                if directory.has_pair(&params.station) =>
            {
                directory.trigger(TriggerParams { client, ..params }, &|_| true).await
            }
            Ok(Forward { trigger: Some(params), client, .. }) => {
                directory.trigger_here(TriggerParams { client, ..params }).await
            }
            Ok(Forward { image: Some(params), .. }) => match directory.image_here(&params) {
                Ok(image) => {
                    let (mut payload, (head, file)) = (PayloadBuilder::new(), image.unzip());
                    payload.push(file.unwrap_or_default());
                    return call.reply.answer(&ForwardedImage { is_image: true, head }, None, payload);
                }
                Err(fault) => Err(fault),
            },
            // A relay could delay heartbeats, and each member would then mistake the other's old state for the current
            // one.
            Ok(Forward { heartbeat: Some(_), .. }) if call.is_relayed() => {
                Err(Fault::new(FaultCode::PermissionDenied, "a pair's heartbeats need a direct connection"))
            }
            Ok(Forward { heartbeat: Some(HeartbeatParams { station, order }), .. }) => {
                Ok(json!(directory.heartbeat_here(&station, order)))
            }
            Ok(Forward { teaching: Some((station, recipe)), .. }) => {
                Ok(json!(directory.images_here(station, recipe).await))
            }
            Ok(Forward { .. }) => Ok(directory.rows_here().into()),
            Err(fault) => Err(fault),
        };
        match outcome {
            Ok(json) => {
                let mut payload = PayloadBuilder::new();
                payload.push(json.to_string().into());
                call.reply.answer(&Empty {}, None, payload);
            }
            Err(fault) => call.reply.fail(&fault, None),
        }
    }))
}

impl Directory {
    /// Returns another member's heartbeat, if it runs the station.
    pub(super) async fn heartbeat_at(
        &self,
        to: Destination,
        station: &str,
        order: Option<Order>,
    ) -> Option<Heartbeat> {
        let heartbeat = Some(HeartbeatParams { station: station.to_owned(), order });
        let call = Outbound::new(roles::STATIONS_FORWARD, Forward { heartbeat, ..Forward::default() });
        serde_json::from_slice(&self.mesh.call_direct(to, call).await.ok()?.payload).ok()
    }
}
