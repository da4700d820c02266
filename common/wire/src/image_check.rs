//! Checks whether an image resembles those that a model was made for. Nodes run the check, as do gateways for a route's
//! targets.

use serde::{Deserialize, Serialize};

use crate::{Fault, FaultCause};

/// The private PNG chunk that marks an image whose samples a station has scaled to 16 bits. It holds the camera's bit
/// depth.
pub const FULL_RANGE_CHUNK: [u8; 4] = *b"fuLL";

/// The message prefix of a failed check. The fault is `INVALID_PARAMS`, so it is neither retried nor routed.
const FAILURE: &str = "the image check failed: ";

/// A value is near a limit if it is within this fraction of the limit.
const NEAR: f32 = 0.1;

/// Caps the [`NEAR`] margin for brightness at this fraction of the allowed range.
const NEAR_OF_RANGE: f32 = 0.25;

/// Statistics of an image, in gray levels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Measures {
    /// The mean.
    pub brightness: f32,
    /// The standard deviation of blocks of 4 by 4 pixels.
    pub contrast: f32,
    /// The root mean square of the second differences.
    pub sharpness: f32,
}

/// The limits of an image check. The default accepts every image.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ImageLimits {
    /// The minimum of each measure.
    pub min: Measures,
    /// The highest brightness.
    pub max_brightness: f32,
    /// Whether a pipeline also checks crops, which are only known once it runs.
    pub checks_crops: bool,
}

/// The result of a check: the field `image_check` of a prediction.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImageReport {
    /// The image's measures.
    #[serde(flatten)]
    pub measures: Measures,
    /// How the measures compare with the limits.
    pub state: CheckState,
    /// Which limit is near or exceeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// The value of the limit that `cause` names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<f32>,
}

/// How an image's measures compare with the limits, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckState {
    /// Well within the limits.
    Passed,
    /// Within the limits, but near one.
    Near,
    /// Outside the limits.
    Failed,
}

/// What is wrong with an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "each value is its own description")]
pub enum Cause {
    TooDark,
    TooBright,
    NoContrast,
    OutOfFocus,
}

impl Default for ImageLimits {
    fn default() -> Self {
        Self { min: Measures::default(), max_brightness: Self::WHITE, checks_crops: false }
    }
}

// Nodes reject a limit that is not a number.
impl Eq for ImageLimits {}

impl ImageLimits {
    /// The highest gray level.
    pub const WHITE: f32 = 255.0;

    /// Returns the intersection of two sets of limits.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let min = Measures {
            brightness: self.min.brightness.max(other.min.brightness),
            contrast: self.min.contrast.max(other.min.contrast),
            sharpness: self.min.sharpness.max(other.min.sharpness),
        };
        let max_brightness = self.max_brightness.min(other.max_brightness);
        Self { min, max_brightness, checks_crops: self.checks_crops || other.checks_crops }
    }

    /// Compares an image's measures with the limits.
    #[must_use]
    pub fn check(&self, measures: Measures) -> ImageReport {
        let Self { min, max_brightness: max, .. } = *self;
        let of_range = (max - min.brightness) * NEAR_OF_RANGE;
        // The margin shrinks towards white, where a limit is necessarily close to the brightness of good images.
        let of_brightness = |limit: f32| (limit * NEAR).min(of_range).min((Self::WHITE - limit) / 2.0);
        // Each row has the cause, the limit, the remaining margin, and the margin that counts as near. Brightness comes
        // first, because bad lighting also degrades contrast and sharpness.
        let rows = [
            (
                Cause::TooDark,
                min.brightness,
                measures.brightness - min.brightness,
                of_brightness(min.brightness),
            ),
            (Cause::TooBright, max, max - measures.brightness, of_brightness(max)),
            (Cause::NoContrast, min.contrast, measures.contrast - min.contrast, min.contrast * NEAR),
            (Cause::OutOfFocus, min.sharpness, measures.sharpness - min.sharpness, min.sharpness * NEAR),
        ];
        let failed = rows.iter().find(|(_, _, margin, _)| *margin < 0.0).map(|row| (CheckState::Failed, row));
        let near =
            || rows.iter().find(|(_, _, margin, near)| margin < near).map(|row| (CheckState::Near, row));
        match failed.or_else(near) {
            Some((state, &(cause, limit, ..))) => {
                ImageReport { measures, state, cause: Some(cause), limit: Some(limit) }
            }
            None => ImageReport { measures, state: CheckState::Passed, cause: None, limit: None },
        }
    }
}

impl ImageReport {
    /// The fault that replaces a pass, if the check has failed.
    #[must_use]
    pub fn failure(&self) -> Option<Fault> {
        let (cause, limit) = self.cause.zip(self.limit).filter(|_| self.state == CheckState::Failed)?;
        let Measures { brightness, contrast, sharpness } = self.measures;
        let (measure, value, side, remedy) = match cause {
            Cause::TooDark => ("brightness", brightness, "min", "the light and the exposure"),
            Cause::TooBright => ("brightness", brightness, "max", "the light and the exposure"),
            Cause::NoContrast => ("contrast", contrast, "min", "that the camera sees the part"),
            Cause::OutOfFocus => ("sharpness", sharpness, "min", "the focus, and that the lens is clean"),
        };
        Some(Fault::caused_by(
            FaultCause::ImageCheck(cause),
            format!(
                "{FAILURE}{}: {measure} is {value}, and {side}_{measure} is {limit}; check {remedy}",
                cause.words()
            ),
        ))
    }
}

impl Cause {
    /// Every cause.
    pub const ALL: [Self; 4] = [Self::TooDark, Self::TooBright, Self::NoContrast, Self::OutOfFocus];

    /// Returns a human-readable description.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::TooDark => "too dark",
            Self::TooBright => "too bright",
            Self::NoContrast => "no contrast",
            Self::OutOfFocus => "out of focus",
        }
    }

    /// The cause in an error's message, if it is that of a failed check.
    #[must_use]
    pub(crate) fn of_message(message: &str) -> Option<Self> {
        let rest = message.strip_prefix(FAILURE)?;
        Self::ALL.into_iter().find(|cause| rest.starts_with(cause.words()))
    }
}

impl Fault {
    /// What was wrong with the image, if this is the fault of a failed check.
    #[must_use]
    pub const fn failed_image_check(&self) -> Option<Cause> {
        match self.cause {
            Some(FaultCause::ImageCheck(cause)) => Some(cause),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ImageLimits = ImageLimits {
        min: Measures { brightness: 100.0, contrast: 10.0, sharpness: 4.0 },
        max_brightness: 200.0,
        checks_crops: false,
    };

    fn check(
        limits: ImageLimits,
        [brightness, contrast, sharpness]: [f32; 3],
    ) -> (CheckState, Option<Cause>) {
        let report = limits.check(Measures { brightness, contrast, sharpness });
        let fault = report.failure();
        let failed = report.cause.filter(|_| report.state == CheckState::Failed);
        assert_eq!(fault.as_ref().and_then(Fault::failed_image_check), failed);
        assert_eq!(fault.and_then(|fault| Cause::of_message(&fault.message)), failed);
        (report.state, report.cause)
    }

    #[test]
    fn each_limit_is_near_before_it_fails() {
        assert_eq!(check(LIMITS, [150.0, 11.0, 4.5]), (CheckState::Passed, None));
        for (cause, near, failed) in [
            (Cause::TooDark, [100.0, 20.0, 8.0], [99.9, 0.0, 0.0]),
            (Cause::TooBright, [181.0, 20.0, 8.0], [200.1, 0.0, 0.0]),
            (Cause::NoContrast, [150.0, 10.9, 8.0], [101.0, 9.9, 0.0]),
            (Cause::OutOfFocus, [150.0, 20.0, 4.3], [101.0, 20.0, 3.9]),
        ] {
            assert_eq!(check(LIMITS, near), (CheckState::Near, Some(cause)));
            assert_eq!(check(LIMITS, failed), (CheckState::Failed, Some(cause)));
        }
    }

    #[test]
    fn middle_of_a_narrow_range_and_an_absent_limit_are_never_near() {
        assert_eq!(check(ImageLimits { max_brightness: 110.0, ..LIMITS }, [105.0, 20.0, 8.0]).1, None);
        for level in [0.0, 255.0] {
            assert_eq!(check(ImageLimits::default(), [level, 0.0, 0.0]).1, None);
        }
    }
}
