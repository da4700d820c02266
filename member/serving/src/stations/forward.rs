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

/// What a call of `stations.forward` asks for.
#[derive(Clone, Deserialize, Serialize)]
#[serde(from = "ForwardParams", into = "ForwardParams")]
pub(super) enum Forward {
    /// The member's stations.
    List,
    /// An inspection. `is_chosen` is whether the sender has chosen this member of a pair as the active one.
    Trigger {
        params: TriggerParams,
        is_chosen: bool,
    },
    Image(ImageParams),
    Heartbeat(HeartbeatParams),
    /// The number of a recipe's teaching images.
    CountImages {
        station: String,
        recipe: u16,
    },
}

/// [`Forward`] on the wire.
#[derive(Default, Deserialize, Serialize)]
struct ForwardParams {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trigger: Option<TriggerParams>,
    /// The client of `trigger`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    client: Option<RequestClient>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_chosen: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    image: Option<ImageParams>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    heartbeat: Option<HeartbeatParams>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    teaching: Option<(String, u16)>,
}

impl From<ForwardParams> for Forward {
    fn from(params: ForwardParams) -> Self {
        match params {
            ForwardParams { trigger: Some(params), client, is_chosen, .. } => {
                Self::Trigger { params: TriggerParams { client, ..params }, is_chosen }
            }
            ForwardParams { image: Some(params), .. } => Self::Image(params),
            ForwardParams { heartbeat: Some(params), .. } => Self::Heartbeat(params),
            ForwardParams { teaching: Some((station, recipe)), .. } => Self::CountImages { station, recipe },
            ForwardParams { .. } => Self::List,
        }
    }
}

impl From<Forward> for ForwardParams {
    fn from(forward: Forward) -> Self {
        let none = Self::default();
        match forward {
            Forward::List => none,
            Forward::Trigger { params, is_chosen } => {
                Self { client: params.client.clone(), trigger: Some(params), is_chosen, ..none }
            }
            Forward::Image(params) => Self { image: Some(params), ..none },
            Forward::Heartbeat(params) => Self { heartbeat: Some(params), ..none },
            Forward::CountImages { station, recipe } => Self { teaching: Some((station, recipe)), ..none },
        }
    }
}

#[derive(Clone, Deserialize, Serialize)]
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
            Ok(Forward::Trigger { params, is_chosen: false }) if directory.has_pair(&params.station) => {
                directory.trigger(params, &|_| true).await
            }
            Ok(Forward::Trigger { params, .. }) => directory.trigger_here(params).await,
            Ok(Forward::Image(params)) => match directory.image_here(&params) {
                Ok(image) => {
                    let (mut payload, (head, file)) = (PayloadBuilder::new(), image.unzip());
                    payload.push(file.unwrap_or_default());
                    return call.reply.answer(&ForwardedImage { is_image: true, head }, None, payload);
                }
                Err(fault) => Err(fault),
            },
            // A relay could delay heartbeats, and each member would then mistake the other's old state for the current
            // one.
            Ok(Forward::Heartbeat(_)) if call.is_relayed() => {
                Err(Fault::new(FaultCode::PermissionDenied, "a pair's heartbeats need a direct connection"))
            }
            Ok(Forward::Heartbeat(HeartbeatParams { station, order })) => {
                Ok(json!(directory.heartbeat_here(&station, order)))
            }
            Ok(Forward::CountImages { station, recipe }) => {
                Ok(json!(directory.images_here(station, recipe).await))
            }
            Ok(Forward::List) => Ok(directory.rows_here().into()),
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
        let heartbeat = Forward::Heartbeat(HeartbeatParams { station: station.to_owned(), order });
        let call = Outbound::new(roles::STATIONS_FORWARD, heartbeat);
        serde_json::from_slice(&self.mesh.call_direct(to, call).await.ok()?.payload).ok()
    }
}
