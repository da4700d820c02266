//! `[predict.image_check]`: no model is reliable on an image unlike those that it was made for. Pure.

use lineside_node_repository::settings::SettingError;
use lineside_wire::image_check::{ImageLimits, ImageReport, Measures};
use serde::Deserialize;

use super::{Predict, measure::measure, raster::Raster};

/// The section. `rows.rs` documents each key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ImageCheckSettings {
    pub(crate) min_brightness: Option<f32>,
    pub(crate) max_brightness: Option<f32>,
    pub(crate) min_contrast: Option<f32>,
    pub(crate) min_sharpness: Option<f32>,
}

#[derive(Debug)]
pub(super) struct ImageCheck {
    pub(super) limits: ImageLimits,
}

impl ImageCheck {
    /// # Errors
    /// The section checks nothing, or no image can meet it.
    pub(super) fn new(settings: &Predict) -> Result<Option<Self>, SettingError> {
        let Some(section) = settings.image_check else { return Ok(None) };
        let limit = |key, value: Option<f32>, otherwise| match value.unwrap_or(otherwise) {
            value @ 0.0..=ImageLimits::WHITE => Ok(value),
            value => Err(SettingError::new(key, format!("{value} is not a gray level from 0 to 255"))),
        };
        let min = Measures {
            brightness: limit("predict.image_check.min_brightness", section.min_brightness, 0.0)?,
            contrast: limit("predict.image_check.min_contrast", section.min_contrast, 0.0)?,
            sharpness: limit("predict.image_check.min_sharpness", section.min_sharpness, 0.0)?,
        };
        let max_key = "predict.image_check.max_brightness";
        let max_brightness = limit(max_key, section.max_brightness, ImageLimits::WHITE)?;
        if max_brightness <= min.brightness {
            return Err(SettingError::new(max_key, "is not above min_brightness, so no image would pass"));
        }
        let limits = ImageLimits { min, max_brightness, checks_crops: false };
        if limits == ImageLimits::default() {
            let reason = "has no limit, so every image would pass: `lineside models limits` finds some";
            return Err(SettingError::new("predict.image_check", reason));
        }
        Ok(Some(Self { limits }))
    }

    pub(super) fn check(&self, image: &Raster<'_>) -> ImageReport {
        self.limits.check(measure(image))
    }
}
