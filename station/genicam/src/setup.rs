//! Opens a camera and applies the settings. Each value is read back, since Aravis and cameras change some silently.

use std::net::Ipv4Addr;

use crate::{
    FILE_BYTES_MAX, Failure, Settings, Trigger,
    aravis::{Aravis, Camera, Command, Kind, Quantity},
    format_names,
    pixels::{Format, Layout},
    values::{is_same, normalize},
};

/// By which share a camera may round an exposure time, a gain or a frame rate to its own steps.
const ROUNDING_MAX: f64 = 0.1;

/// The command that replaces all of a camera's settings.
const USER_SET_LOAD: &str = "UserSetLoad";

/// Commands that would restart the camera or wear out its flash memory, and those that start and stop frames.
const FORBIDDEN_COMMANDS: [&str; 7] = [
    "DeviceReset",
    "DeviceFactoryReset",
    "UserSetSave",
    "AcquisitionStart",
    "AcquisitionStop",
    "AcquisitionAbort",
    "TriggerSoftware",
];

/// Models that send Mono16 with the high byte first, whatever their features say.
const BIG_ENDIAN_MODELS: [&str; 2] = ["BFLY-PGE-14S2C", "BFLY-PGE-31S4M"];

pub(crate) fn open(id: &str) -> Result<Camera, Failure> {
    let aravis = Aravis::load()?;
    // Aravis looks up each name that no discovery has found, and silent servers would hold it for most of a minute.
    aravis.turn_off_dns();
    let found = if id.parse::<Ipv4Addr>().is_ok() { Vec::new() } else { aravis.discover() };
    // Aravis knows a serial number only behind its vendor's name.
    let mut with_serial = found.iter().filter(|device| device.serial == id);
    let opened = match (with_serial.next(), with_serial.next()) {
        (Some(device), None) => aravis.open(&device.id),
        (Some(_), Some(_)) | (None, _) => aravis.open(id),
    };
    match opened {
        Ok(camera) if camera.is_controlled() => Ok(camera),
        Ok(_) => Err(Failure::Taken),
        Err(Failure::Device(error)) if error.contains("access-denied") || error.contains("_BUSY") => {
            Err(Failure::Taken)
        }
        Err(error) => Err(Failure::NotOpened(format!(
            "({error}); check its cable, its power and its subnet, or for USB the right to its \
             device. `lineside cameras` lists the cameras that this machine finds"
        ))),
    }
}

/// Returns the layout of the camera's frames, and the bytes of one.
pub(crate) fn apply(camera: &Camera, settings: &Settings) -> Result<(Layout, usize), Failure> {
    // A program that was killed has left it acquiring, which locks the format and the region.
    drop(camera.execute(Command::Stop));
    // A user set replaces the trigger and the format too.
    let loaded = settings.features.iter().rposition(|(feature, _)| feature == USER_SET_LOAD);
    let (user_set, features) = settings.features.split_at(loaded.map_or(0, |at| at + 1));
    set_features(camera, user_set)?;
    set(camera, "AcquisitionMode", "Continuous").map_err(rejected("AcquisitionMode=Continuous"))?;
    let source = match &settings.trigger {
        Trigger::Software => Some("Software"),
        Trigger::Wired(source) => Some(source.as_str()),
        Trigger::FreeRun => None,
    };
    source
        .map_or_else(|| camera.execute(Command::ClearTriggers), |source| set_trigger(camera, source))
        .map_err(rejected("camera_trigger"))?;
    if let Some(format) = &settings.format {
        set(camera, "PixelFormat", format).map_err(rejected(&format!("camera_format = \"{format}\"")))?;
    }
    // After the trigger, whose edge they may change, and before the region, whose range a binning changes.
    set_features(camera, features)?;
    if let Some(region) = settings.region {
        set_region(camera, region).map_err(rejected("camera_region"))?;
    }
    let exposure_us = settings.exposure.map(|exposure| exposure.as_micros() as f64);
    for (key, quantity, automatic, value) in [
        ("camera_exposure", Quantity::ExposureUs, Some("ExposureAuto"), exposure_us),
        ("camera_gain", Quantity::Gain, Some("GainAuto"), settings.gain),
        ("camera_rate", Quantity::FrameRate, None, settings.rate.map(f64::from)),
    ] {
        let Some(value) = value else { continue };
        if let Some(automatic) =
            automatic.filter(|feature| camera.get(feature).is_ok_and(|mode| mode != "Off"))
        {
            set(camera, automatic, "Off").map_err(rejected(key))?;
        }
        let taken = camera.set_quantity(quantity, value).map_err(rejected(key))?;
        if (taken - value).abs() > ROUNDING_MAX * value.abs().max(1.0) {
            return Err(Failure::Device(
                rejected(key)(Failure::Device(format!("it changes {value} to {taken}"))).to_string(),
            ));
        }
    }
    if let Some((feature, wanted, taken)) = source.and_then(|source| trigger_mismatch(camera, source)) {
        return Err(Failure::Device(format!(
            "it does not keep camera_trigger: after all settings, {feature} is {taken} instead of {wanted}; remove \
             the entry of camera_features that changes it, or update the camera's firmware"
        )));
    }
    layout(camera)
}

fn set_trigger(camera: &Camera, source: &str) -> Result<(), Failure> {
    // Aravis before 0.8.31 begins with AcquisitionFrameRateEnable, which some cameras lock while a trigger is on.
    if camera.set_trigger(source).is_err() {
        drop(camera.execute(Command::ClearTriggers));
        camera.set_trigger(source)?;
    }
    // In some cameras, writing the source resets the mode, or the other way round.
    for _ in 0..3 {
        let Some((feature, wanted, _)) = trigger_mismatch(camera, source) else { break };
        camera.set(feature, wanted)?;
    }
    Ok(())
}

/// The first feature of the trigger that can be read and is wrong, with its wanted and its actual value.
fn trigger_mismatch<'a>(camera: &Camera, source: &'a str) -> Option<(&'static str, &'a str, String)> {
    [("TriggerSource", source), ("TriggerMode", "On")].into_iter().find_map(|(feature, wanted)| {
        let taken = camera.get(feature).ok()?;
        let is_wrong = !taken.is_empty() && taken != wanted && !is_alias(camera, feature, wanted, &taken);
        is_wrong.then_some((feature, wanted, taken))
    })
}

/// Whether an enumeration has both names for one value. Aravis reads that value as only one of them.
fn is_alias(camera: &Camera, feature: &str, wanted: &str, taken: &str) -> bool {
    camera.entry_value(feature, wanted).is_some_and(|value| camera.entry_value(feature, taken) == Some(value))
}

fn set_features(camera: &Camera, features: &[(String, String)]) -> Result<(), Failure> {
    for (feature, value) in features {
        let outcome = match camera.kind(feature) {
            Ok(Kind::Command) if FORBIDDEN_COMMANDS.contains(&feature.as_str()) => {
                return Err(Failure::Device(format!(
                    "{feature} must not run at each connection; remove it from camera_features"
                )));
            }
            // Like Aravis's tools, this ignores a command's value.
            Ok(Kind::Command) => camera.execute_feature(feature),
            Ok(_) | Err(_) => set(camera, feature, value),
        };
        let equals = if value.is_empty() { "" } else { "=" };
        outcome.map_err(rejected(&format!("{feature}{equals}{value} of camera_features")))?;
    }
    Ok(())
}

fn rejected(setting: &str) -> impl FnOnce(Failure) -> Failure {
    move |why| {
        Failure::Device(format!("it rejects {setting} ({why}); `arv-tool-0.8 features` lists what it takes"))
    }
}

fn set(camera: &Camera, feature: &str, value: &str) -> Result<(), Failure> {
    let kind = camera.kind(feature)?;
    let value = normalize(kind, value)?;
    camera.set(feature, value)?;
    match camera.get(feature) {
        Ok(taken) if !is_same(kind, value, &taken) && !is_alias(camera, feature, value, &taken) => {
            Err(Failure::Device(format!("it changes {value} to {taken}")))
        }
        // Some features can only be written.
        Ok(_) | Err(_) => Ok(()),
    }
}

fn set_region(camera: &Camera, [left, top, right, bottom]: [u32; 4]) -> Result<(), Failure> {
    // An offset from before would limit the size. A camera without offsets fails below, if the region has one.
    for feature in ["OffsetX", "OffsetY"] {
        drop(camera.set(feature, "0"));
    }
    let values = [("Width", right - left), ("Height", bottom - top), ("OffsetX", left), ("OffsetY", top)];
    for (feature, value) in values.into_iter().filter(|(_, value)| *value > 0) {
        set(camera, feature, &value.to_string())
            .map_err(|why| Failure::Device(format!("{feature}={value}: {why}")))?;
    }
    Ok(())
}

fn layout(camera: &Camera) -> Result<(Layout, usize), Failure> {
    let (number, payload) = camera.format_and_payload()?;
    let format = Format::numbered(number).ok_or_else(|| {
        let name = camera.get("PixelFormat").unwrap_or_else(|_| format!("{number:#x}"));
        Failure::Device(format!(
            "its pixel format {name} is not supported; set camera_format to one of {}",
            format_names().join(", ")
        ))
    })?;
    let side = |feature| match camera.get(feature).map_err(|error| error.to_string())?.parse::<u16>() {
        Ok(side @ 2..) => Ok(usize::from(side)),
        Ok(_) | Err(_) => Err(format!("its {feature} is not from 2 to 65535 pixels; set camera_region")),
    };
    let is_big_endian = format == Format::Deep(16)
        && camera
            .get("DeviceModelName")
            .is_ok_and(|name| BIG_ENDIAN_MODELS.iter().any(|model| name.contains(model)));
    let layout = Layout {
        width: side("Width").map_err(Failure::Device)?,
        height: side("Height").map_err(Failure::Device)?,
        format,
        is_big_endian,
    };
    if payload == 0 || payload.max(layout.file_bytes()) > FILE_BYTES_MAX {
        let Layout { width, height, .. } = layout;
        return Err(Failure::Device(format!(
            "a frame of {width} x {height} pixels in {payload} bytes gives no image of at most {} MiB; set a smaller \
             camera_region, or another camera_format",
            FILE_BYTES_MAX >> 20
        )));
    }
    Ok((layout, payload))
}
