//! A simulated production line for a station: parts, a camera that sees them, and a PLC.
//!
//! ```text
//!   Part ──show──> Camera <──HTTP snapshot── station <──Modbus TCP── Plc ──> Reading
//!                    └──<── station and standby ──Modbus TCP──> RedundantPlc ──> Reading
//! ```

mod camera;
mod part;
mod plc;
mod redundant_plc;
mod redundant_program;

use std::{net::SocketAddr, time::Duration};

use anyhow::ensure;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::{Http, LOOK_EVERY};

pub use camera::Camera;
pub use part::{Part, SURFACES};
pub use plc::{Plc, Reading};
pub use redundant_plc::RedundantPlc;

/// The station's deadline. It covers a failover on a machine that is busy with a whole cluster.
const DEADLINE: Duration = Duration::from_secs(10);

/// The PLC's own timeout for a part: a little longer than the station's deadline.
const PART_TIMEOUT: Duration = DEADLINE.saturating_add(Duration::from_secs(5));

/// How long a station may take to listen for the PLC and to get its first image.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the `[[stations]]` table for this camera and a [`Plc`]. [`station_address`] returns the port that it gets.
#[must_use]
pub fn station_settings(name: &str, member: &str, model: &str, camera: &Camera, record: bool) -> String {
    let trigger = r#"trigger = { kind = "modbus-server", listen = "127.0.0.1:0", allow = ["127.0.0.1"] }"#;
    format!("{}{trigger}\n", common_settings(name, member, model, camera, record))
}

/// The `[[stations]]` table of a recorded station with a standby, for this camera and this PLC.
#[must_use]
pub fn pair_settings(
    name: &str,
    members: [&str; 2],
    model: &str,
    camera: &Camera,
    plc: &RedundantPlc,
) -> String {
    let ([member, standby], address) = (members, plc.address());
    let trigger = format!(r#"trigger = {{ kind = "modbus-client", address = "{address}" }}"#);
    format!("{}standby = \"{standby}\"\n{trigger}\n", common_settings(name, member, model, camera, true))
}

fn common_settings(name: &str, member: &str, model: &str, camera: &Camera, record: bool) -> String {
    let (url, deadline) = (camera.url(), DEADLINE.as_secs());
    format!(
        r#"
[[stations]]
name = "{name}"
member = "{member}"
model = "{model}"
camera = "{url}"
camera_delay = "0s"
deadline = "{deadline}s"
record = {record}
"#
    )
}

/// Waits until a station has an image from its camera, and returns the address on which it listens for the PLC.
///
/// # Errors
/// The gateway does not respond, or the station is not ready in time.
pub async fn station_address(gateway: &mut Http, name: &str) -> anyhow::Result<SocketAddr> {
    let until = Instant::now() + READY_TIMEOUT;
    loop {
        let response = gateway.get("/v1/stations").await?;
        let list: Value = serde_json::from_slice(&response.body)?;
        let mut stations = list["stations"].as_array().into_iter().flatten();
        let station = stations.find(|station| station["name"] == name && station["camera"]["up"] == true);
        let address = station.and_then(|station| station["plc"]["address"].as_str()?.parse().ok());
        if let Some(address) = address.filter(|address: &SocketAddr| address.port() != 0) {
            return Ok(address);
        }
        ensure!(Instant::now() < until, "{name} is not ready after {READY_TIMEOUT:?}: {}", response.text());
        sleep(LOOK_EVERY).await;
    }
}
