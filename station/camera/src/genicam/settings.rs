//! Checks a station's keys for a GenICam camera, and turns them into the settings of its process. Pure.

use std::time::Duration;

use lineside_station_genicam::{Role, Settings, Trigger, format_names};
use percent_encoding::percent_decode_str;

use crate::config::{CameraConfig, CameraMode, Problem};

/// What precedes a camera's id.
pub(crate) const SCHEME: &str = "genicam://";

/// Limits of `camera_features`, which keep the settings below what a socket takes without a reader.
const FEATURES_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 128;

/// Features on which the pairing of frames and parts depends, or that have a key.
const RESERVED: [&str; 5] =
    ["AcquisitionMode", "TriggerMode", "TriggerSelector", "TriggerSource", "PixelFormat"];

/// The settings for the camera `id`, from a `config` without a [`problem`].
pub(crate) fn settings(id: &str, config: &CameraConfig) -> Settings {
    let features = config.features.iter().filter_map(|text| feature(text));
    Settings {
        id: percent_decode_str(id).decode_utf8_lossy().into_owned(),
        role: Role::Alone,
        trigger: trigger(config),
        format: config.format.clone(),
        region: config.region,
        exposure: config.exposure,
        gain: config.gain,
        rate: config.rate,
        features: features.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
    }
}

pub(crate) fn problem(config: &CameraConfig) -> Option<Problem> {
    let trigger = trigger(config);
    let is_wired = matches!(trigger, Trigger::Wired(_));
    if let Some(format) = config.format.as_deref().filter(|format| !format_names().contains(format)) {
        let why = format!("camera_format {format:?} is not one of {}", format_names().join(", "));
        return Some((why, "choose one of these; packed formats are not supported"));
    }
    for text in &config.features {
        match feature(text) {
            None => {
                return Some((
                    format!("{text:?} of camera_features is not a feature with a value, or a command"),
                    "write it like \"Gamma=0.8\" or \"UserSetLoad\"",
                ));
            }
            Some((name, _)) if RESERVED.contains(&name) => {
                return Some((
                    format!("camera_features cannot set {name}"),
                    "use camera_trigger and camera_format",
                ));
            }
            Some(_) => {}
        }
    }
    let (why, remedy) = if config.features.len() > FEATURES_MAX {
        ("camera_features has more than 64 entries", "store the others in the camera's default user set")
    } else if is_wired && !config.trigger.as_deref().is_some_and(is_name) {
        (
            "camera_trigger is not a valid trigger",
            "use \"software\", \"free-run\" or an input such as \"Line1\"",
        )
    } else if is_wired && config.mode == CameraMode::Continuous {
        (
            "camera_trigger names an input, so each image belongs to one part",
            "set camera_mode to \"trigger\" or \"per-part\"",
        )
    } else if !is_wired && config.mode != CameraMode::Continuous {
        (
            "camera_mode is set without a trigger wire",
            "set camera_trigger to the camera's input, such as \"Line1\"",
        )
    } else if config.rate.is_some() && trigger != Trigger::FreeRun {
        ("camera_rate has no effect on a triggered camera", "remove it, or set camera_trigger = \"free-run\"")
    } else if config.size.is_some() {
        ("camera_size is for a video device", "use camera_region")
    } else if config.region.is_some_and(|[left, top, right, bottom]| right <= left || bottom <= top) {
        ("camera_region is empty", "write it as [left, top, right, bottom]")
    } else if config.exposure.is_some_and(|exposure| exposure == Duration::ZERO || config.timeout <= exposure)
    {
        ("camera_exposure is out of range", "use a duration from 1us to less than camera_timeout")
    } else {
        return None;
    };
    Some((why.to_owned(), remedy))
}

fn trigger(config: &CameraConfig) -> Trigger {
    match config.trigger.as_deref() {
        // With a capital letter it is GenICam's name of the source, which would never fire as an input.
        None | Some("software" | "Software") => Trigger::Software,
        Some("free-run") => Trigger::FreeRun,
        Some(source) => Trigger::Wired(source.to_owned()),
    }
}

/// The name and the value of an entry. A command's value is empty.
fn feature(text: &str) -> Option<(&str, &str)> {
    let Some((name, value)) = text.split_once('=') else {
        return is_name(text.trim()).then_some((text.trim(), ""));
    };
    let (name, value) = (name.trim(), value.trim());
    let within = |quote: char| value.strip_circumfix(quote, quote).filter(|inner| !inner.is_empty());
    let value = within('\'').or_else(|| within('"')).unwrap_or(value);
    let is_value = (1..=TEXT_BYTES_MAX).contains(&value.len()) && !value.contains(char::is_control);
    (is_name(name) && is_value).then_some((name, value))
}

fn is_name(text: &str) -> bool {
    (1..=TEXT_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn camera() -> CameraConfig {
        CameraConfig { url: Some("genicam://Allied%20Vision-7".to_owned()), ..CameraConfig::default() }
    }

    #[test]
    fn entry_is_a_command_or_has_a_value_that_may_be_quoted() {
        assert_eq!(
            ["UserSetLoad", "DeviceUserID='line 1'", "LineSource = \"Off\"", "User Set"].map(feature),
            [Some(("UserSetLoad", "")), Some(("DeviceUserID", "line 1")), Some(("LineSource", "Off")), None]
        );
    }

    #[test]
    fn setting_that_cannot_work_is_rejected_by_name() {
        let features = |text: &str| CameraConfig { features: vec![text.to_owned()], ..camera() };
        let wired = |input: &str, mode| CameraConfig { trigger: Some(input.to_owned()), mode, ..camera() };
        for valid in [camera(), features("Gamma = 0.8"), wired("Line1", CameraMode::Trigger)] {
            assert_eq!(valid.problem(), None);
        }
        for (config, word) in [
            (CameraConfig { url: Some(SCHEME.to_owned()), ..camera() }, "names no camera"),
            (CameraConfig { format: Some("Mono12p".to_owned()), ..camera() }, "Mono12p"),
            (CameraConfig { rate: Some(10), ..camera() }, "camera_rate"),
            (CameraConfig { region: Some([8, 0, 8, 8]), ..camera() }, "camera_region"),
            (CameraConfig { exposure: Some(Duration::from_secs(9)), ..camera() }, "camera_exposure"),
            (CameraConfig { url: Some("http://cam".to_owned()), gain: Some(1.0), ..camera() }, "camera_gain"),
            (features("Gamma="), "Gamma="),
            (features("TriggerMode"), "cannot set"),
            (features("R[0x10]=1"), "not a feature"),
            (features("TriggerMode=Off"), "TriggerMode"),
            (wired("Line1", CameraMode::Continuous), "names an input"),
            (wired("Software", CameraMode::Trigger), "without a trigger wire"),
            (wired("Line 1", CameraMode::PerPart), "not a valid trigger"),
        ] {
            assert!(config.problem().unwrap().0.contains(word), "{word}");
        }
    }
}
