//! The limits of an image check, from the measures of good images. Pure.

use std::fmt;

use lineside_wire::image_check::{CheckState, ImageLimits, Measures};
use serde::Serialize;

/// One image in this many may lie beyond each limit's base. Without a check, blank images have passed too.
const OUTLIER_ONE_IN: usize = 50;

/// The room beyond the images' own brightness, as a share of it. More than the tenth that counts as near a limit.
pub const BRIGHTNESS_MARGIN: f32 = 0.15;

/// The room below their contrast, which also varies with where a part lies.
const CONTRAST_MARGIN: f32 = 0.4;

/// The room below their sharpness.
const SHARPNESS_MARGIN: f32 = 0.25;

/// The keys of `[predict.image_check]`.
#[derive(Debug, PartialEq, Serialize)]
pub struct Section {
    min_brightness: f32,
    max_brightness: f32,
    min_contrast: f32,
    min_sharpness: f32,
    /// From how many images.
    images: usize,
}

impl Section {
    /// The limits for these images, and the names of those outside them. `dark_margin` is the room below their brightness.
    pub fn with_outliers(measured: &[(String, Measures)], dark_margin: f32) -> (Self, Vec<String>) {
        let section = Self::of(&Vec::from_iter(measured.iter().map(|(_, measures)| *measures)), dark_margin);
        let outside = measured
            .iter()
            .filter(|(_, measures)| section.limits().check(*measures).state == CheckState::Failed);
        let outside = outside.map(|(name, _)| name.clone()).collect();
        (section, outside)
    }

    fn of(images: &[Measures], dark_margin: f32) -> Self {
        let range = |measure: fn(&Measures) -> f32| {
            let mut values = Vec::from_iter(images.iter().map(measure));
            values.sort_by(f32::total_cmp);
            let outliers = values.len() / OUTLIER_ONE_IN;
            (values[outliers], values[values.len() - 1 - outliers])
        };
        let below = |value: f32, margin: f32| (value * (1.0 - margin) * 10.0).floor() / 10.0;
        let (darkest, brightest) = range(|measures| measures.brightness);
        Self {
            min_brightness: below(darkest, dark_margin),
            // A white sheet may be a good part, but a dazzled camera must still fail where it is not.
            max_brightness: (brightest * (1.0 + BRIGHTNESS_MARGIN))
                .min(brightest.midpoint(ImageLimits::WHITE))
                .ceil(),
            min_contrast: below(range(|measures| measures.contrast).0, CONTRAST_MARGIN),
            min_sharpness: below(range(|measures| measures.sharpness).0, SHARPNESS_MARGIN),
            images: images.len(),
        }
    }

    fn limits(&self) -> ImageLimits {
        let min = Measures {
            brightness: self.min_brightness,
            contrast: self.min_contrast,
            sharpness: self.min_sharpness,
        };
        ImageLimits { min, max_brightness: self.max_brightness, checks_crops: false }
    }
}

impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { min_brightness, max_brightness, min_contrast, min_sharpness, images } = self;
        // The file that this is appended to may not end with a line break.
        writeln!(f, "\n# From {images} images.\n[predict.image_check]")?;
        writeln!(f, "min_brightness = {min_brightness:.1}\nmax_brightness = {max_brightness:.1}")?;
        writeln!(f, "min_contrast = {min_contrast:.1}\nmin_sharpness = {min_sharpness:.1}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_blank_image_among_fifty_widens_no_limit() {
        let mut images = vec![Measures { brightness: 120.0, contrast: 20.0, sharpness: 8.0 }; 49];
        images.push(Measures { brightness: 254.0, contrast: 0.3, sharpness: 1.0 });
        let expected = Section {
            min_brightness: 102.0,
            max_brightness: 138.0,
            min_contrast: 12.0,
            min_sharpness: 6.0,
            images: 50,
        };
        assert_eq!(Section::of(&images, BRIGHTNESS_MARGIN), expected);
    }

    #[test]
    fn images_that_gave_the_limits_are_not_near_them() {
        for brightness in [5.0, 60.0, 128.0, 230.0, 250.0] {
            let image = Measures { brightness, contrast: 20.0, sharpness: 8.0 };
            assert_eq!(
                Section::of(&[image; 10], BRIGHTNESS_MARGIN).limits().check(image).state,
                CheckState::Passed,
                "{brightness}"
            );
        }
    }
}
