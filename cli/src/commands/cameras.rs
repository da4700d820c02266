//! `lineside cameras`: lists the cameras that this machine finds, each with its line for the settings.

use std::fs;

use clap::Args;
use lineside_station_genicam::Device;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, FormatArgs, Table},
    shared_args::ListWord,
};

/// The directory in which Linux names video devices by serial number, so that the names survive a reboot.
const VIDEO_DEVICES: &str = "/dev/v4l/by-id";

/// `lineside cameras`.
#[derive(Debug, Args)]
#[command(
    after_help = "Finds GigE Vision and USB3 Vision cameras, with a broadcast on each network, and video devices."
)]
pub(crate) struct CamerasArgs {
    #[command(flatten)]
    _list: ListWord,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Serialize)]
struct DiscoveredCamera {
    /// The value of a station's `camera`.
    camera: String,
    #[serde(flatten)]
    device: Device,
}

impl CamerasArgs {
    pub(crate) fn run(self) -> Outcome {
        let mut found = video_devices();
        match lineside_station_genicam::discover() {
            Ok(devices) => {
                found.extend(
                    devices.into_iter().map(|device| DiscoveredCamera { camera: url(&device.id), device }),
                );
            }
            Err(why) if found.is_empty() => {
                let remedy = "see docs/guides/cameras.md";
                return Err(Failure::new(
                    Exit::Failure,
                    "cannot look for GigE Vision and USB3 Vision cameras",
                    why,
                    remedy,
                ));
            }
            Err(why) => output::note(format_args!("GigE Vision and USB3 Vision cameras are left out: {why}")),
        }
        found.sort_by(|one, other| one.camera.cmp(&other.camera));
        self.format.output.write(listing(&found), &serde_json::json!({"cameras": found}))?;
        Ok(Exit::Ok)
    }
}

/// `lineside run-camera`.
pub(crate) fn run_for_station() -> Outcome {
    lineside_station_genicam::run().map(|()| Exit::Ok).map_err(|error| {
        let remedy =
            "stations run this command with a socket as its standard input; set a station's `camera` instead";
        Failure::new(Exit::Failure, "no camera was opened", error, remedy)
    })
}

fn video_devices() -> Vec<DiscoveredCamera> {
    let names = fs::read_dir(VIDEO_DEVICES)
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let device = |name: String| {
        // A camera's other device nodes carry only metadata.
        let model = name.strip_suffix("-video-index0")?.to_owned();
        let camera = format!("{VIDEO_DEVICES}/{name}");
        Some(DiscoveredCamera {
            device: Device { id: camera.clone(), model, protocol: "V4L2".to_owned(), ..Device::default() },
            camera,
        })
    };
    names.filter_map(device).collect()
}

/// Returns the URL for a device id, percent-encoded: vendor names contain spaces, and a camera can report any name.
fn url(id: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    format!("genicam://{}", utf8_percent_encode(id, ESCAPED))
}

fn listing(found: &[DiscoveredCamera]) -> String {
    if found.is_empty() {
        return "No camera was found. A GigE camera needs power, an address in a subnet of this machine, and UDP through \
                the firewall.\nA network camera with RTSP or HTTP is not discovered: see docs/guides/cameras.md\n"
            .to_owned();
    }
    let mut table = Table::new(["MODEL", "PROTOCOL", "ADDRESS", "SETTING"]);
    for DiscoveredCamera { camera, device } in found {
        let model = format!("{} {}", device.vendor, device.model).trim().to_owned();
        table.row([model, device.protocol.clone(), device.address.clone(), format!("camera = {camera:?}")]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_device_id_is_percent_encoded() {
        assert_eq!(super::url("Allied Vision-\"7\"#"), "genicam://Allied%20Vision-%227%22%23");
    }
}
