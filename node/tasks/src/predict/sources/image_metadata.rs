//! ONNX's standard `Image.*` metadata, which Azure Custom Vision, CNTK and WinMLTools write.

use lineside_node_repository::{clipped, settings::SettingError};
use lineside_wire::Datatype;

use crate::{
    fitting::ModelContext,
    origins::Origins,
    predict::{
        input::dimensions,
        settings::{Channels, Predict},
    },
};

const PIXEL_FORMAT: &str = "Image.BitmapPixelFormat";
const PIXEL_RANGE: &str = "Image.NominalPixelRange";
const GAMMA: &str = "Image.ColorSpaceGamma";

/// Longest value in a message, in characters.
const VALUE_CHARS_MAX: usize = 64;

/// Fills in the channel order and the range, where the settings have none.
///
/// # Errors
/// A value that would apply is not supported.
pub(in crate::predict) fn fill(
    settings: &mut Predict,
    model: ModelContext<'_>,
    origins: &mut Origins,
) -> Result<(), SettingError> {
    let unsupported = |key, entry: &str, value: &str| {
        let value = clipped(value, VALUE_CHARS_MAX);
        SettingError::new(
            key,
            format!("the model states {entry} = {value:?}, which is not supported: set this key"),
        )
    };
    let inputs = &model.signature.inputs;
    // Converters write their default format also for a single channel, which has no order.
    let is_gray = inputs.iter().all(|spec| dimensions(spec, settings.layout).1 == 1);
    if let Some(format) = entry(model, PIXEL_FORMAT).filter(|_| settings.channels.is_none() && !is_gray) {
        let channels = match format.to_ascii_lowercase().as_str() {
            "gray8" => Channels::Gray,
            "rgb8" => Channels::Rgb,
            "bgr8" => Channels::Bgr,
            _ => return Err(unsupported("predict.channels", PIXEL_FORMAT, format)),
        };
        origins.fill("predict.channels", &mut settings.channels, Some(channels), PIXEL_FORMAT);
    }
    // The three keys make one range: a mean was written for the default scale.
    let has_range = settings.scale.is_some() || settings.mean.is_some() || settings.std.is_some();
    if let Some(range) = entry(model, PIXEL_RANGE).filter(|_| !has_range && !takes_bytes(model)) {
        let (black, white) = match range.to_ascii_lowercase().as_str() {
            "nominalrange_0_255" => (0.0, 255.0),
            "nominalrange_16_235" => (16.0, 235.0),
            "normalized_0_1" => (0.0, 1.0),
            "normalized_1_1" => (-1.0, 1.0),
            _ => return Err(unsupported("predict.scale", PIXEL_RANGE, range)),
        };
        origins.fill("predict.scale", &mut settings.scale, Some((white - black) / 255.0), PIXEL_RANGE);
        origins.fill("predict.mean", &mut settings.mean, (black != 0.0).then(|| vec![-black]), PIXEL_RANGE);
    }
    Ok(())
}

/// Whether it has an entry that no setting can apply.
pub(in crate::predict) fn has_unusual_encoding(model: ModelContext<'_>) -> bool {
    let range = takes_bytes(model).then_some((PIXEL_RANGE, "NominalRange_0_255"));
    let is_unusual =
        |(key, usual): (&str, &str)| entry(model, key).is_some_and(|it| !it.eq_ignore_ascii_case(usual));
    [(GAMMA, "SRGB")].into_iter().chain(range).any(is_unusual)
}

pub(crate) fn states_pixel_range(model: ModelContext<'_>) -> bool {
    entry(model, PIXEL_RANGE).is_some()
}

fn takes_bytes(model: ModelContext<'_>) -> bool {
    model.signature.inputs.iter().any(|spec| spec.datatype == Datatype::Uint8)
}

/// The specification makes keys and values case-insensitive.
fn entry<'a>(model: ModelContext<'a>, key: &str) -> Option<&'a str> {
    model
        .graph
        .metadata
        .iter()
        .find(|(own, _)| own.eq_ignore_ascii_case(key))
        .map(|(_, value)| value.as_str())
}
