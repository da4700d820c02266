//! Fetches a station's latest image, here or from its member.

use std::time::Duration;

use bytes::Bytes;
use lineside_certs::roles;
use lineside_gateway::stations::{ImageHead, ImageParams};
use lineside_mesh::{CallFailure, Destination, Outbound};
use lineside_wire::{Fault, decode_part};
use tokio::time::{Instant, timeout};

use super::{
    directory::{Directory, not_running},
    forward::{Forward, ForwardedImage},
};

/// The timeout for a live image, which allows for 64 MiB on a slow network.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(10);

impl Directory {
    pub(super) fn image_here(
        &self,
        ImageParams { station, after }: &ImageParams,
    ) -> Result<Option<(ImageHead, Bytes)>, Fault> {
        let latest = self.handle(station)?.latest_image().filter(|(number, _)| Some(*number) != *after);
        Ok(latest.map(|(number, frame)| {
            let age_ms = Instant::from_std(frame.arrived).elapsed().as_millis() as u64;
            (ImageHead { number, age_ms }, frame.bytes)
        }))
    }

    pub(super) async fn image_at(
        &self,
        to: Destination,
        params: ImageParams,
    ) -> Result<Option<(ImageHead, Bytes)>, Fault> {
        let station = params.station.clone();
        let call = Outbound::new(roles::STATIONS_FORWARD, Forward::Image(params));
        match timeout(IMAGE_TIMEOUT, self.mesh.call(to, call)).await {
            Ok(Ok(reply)) => match decode_part(&reply.result) {
                Ok(ForwardedImage { head, .. }) => Ok(head.map(|head| (head, reply.payload))),
                Err(_) => Err(not_running(&station, "its member must be upgraded to provide a live image")),
            },
            Ok(Err(CallFailure::Fault { fault, .. })) => Err(fault),
            Ok(Err(failure)) => Err(not_running(&station, &failure.to_string())),
            Err(_) => Err(not_running(&station, "its member did not respond in time")),
        }
    }
}
