//! What keeps a prediction from passing a part. Pure.
//!
//! A task, a pipeline and a station each conclude from scores whether a part passes. [`Doubts::confirm`] has the last
//! word for all three.

use serde::{Deserialize, Serialize};

use crate::{
    Fault, FaultCause, FaultCode,
    image_check::{Cause, ImageReport},
};

/// How a model's warning begins if a missing setting keeps it from passing parts. `status` shows such warnings.
pub const NO_OK: &str = "it gives no OK";

/// The fields of a prediction that say how far its input can be trusted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Doubts {
    /// The result of the model's image check, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_check: Option<ImageReport>,
    /// How the input may differ from what its sender meant.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// An entry of a prediction's `warnings`. In JSON it is its message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Warning {
    /// It turns a pass into an error.
    Doubt(Doubt),
    /// It has no bearing on the verdict.
    Note(String),
}

/// Why a model may have missed a defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    /// A 16-bit file seems to hold fewer bits, and the model's settings state none.
    BitDepth,
    /// The whole frame is black.
    Black,
    /// The whole frame is white.
    White,
    /// The model got only the first image of the file.
    FurtherImage,
    /// The settings do not say how a detector's scores are read, and its graph allows two ways.
    GuessedLayout,
    /// The model's metadata asks for a gamma or a range of bytes that no setting applies, and nobody has confirmed it.
    PixelEncoding,
}

impl Doubts {
    /// Confirms what the scores say: that the part passes, or that it does not. A defect that was found counts in any
    /// image.
    ///
    /// # Errors
    /// The scores pass the part, but it is in doubt. The message has every cause, the decisive one first.
    pub fn confirm(&self, passes: bool) -> Result<(), Fault> {
        let failure = self.image_check.and_then(|report| report.failure());
        let mut warnings = Vec::from_iter(&self.warnings);
        warnings.sort();
        if !passes || (failure.is_none() && !matches!(warnings[..], [Warning::Doubt(_), ..])) {
            return Ok(());
        }
        let cause = match (&failure, &warnings[..]) {
            (Some(failure), _) => failure.cause,
            (None, [Warning::Doubt(Doubt::Black), ..]) => Some(FaultCause::ImageCheck(Cause::TooDark)),
            (None, [Warning::Doubt(Doubt::White), ..]) => Some(FaultCause::ImageCheck(Cause::TooBright)),
            (None, _) => None,
        };
        let messages =
            failure.iter().map(|failure| &*failure.message).chain(warnings.into_iter().map(Warning::message));
        Err(Fault { cause, ..Fault::new(FaultCode::InvalidParams, Vec::from_iter(messages).join("; ")) })
    }
}

impl Warning {
    /// What is wrong, and what to do.
    #[must_use]
    pub fn message(&self) -> &str {
        match self {
            Self::Doubt(doubt) => doubt.message(),
            Self::Note(message) => message,
        }
    }
}

impl From<String> for Warning {
    fn from(message: String) -> Self {
        let doubt = Doubt::ALL.into_iter().find(|doubt| doubt.message() == message);
        doubt.map_or(Self::Note(message), Self::Doubt)
    }
}

impl From<Warning> for String {
    fn from(warning: Warning) -> Self {
        warning.message().to_owned()
    }
}

impl Doubt {
    const ALL: [Self; 6] = [
        Self::BitDepth,
        Self::Black,
        Self::White,
        Self::FurtherImage,
        Self::GuessedLayout,
        Self::PixelEncoding,
    ];

    /// What is wrong, and what to do. Members recognise a doubt by it, so it is part of the protocol.
    #[must_use]
    pub const fn message(self) -> &'static str {
        match self {
            Self::BitDepth => {
                "the 16-bit file seems to hold fewer bits, so the model gets a dark image and passes no part: set \
                 bit_depth in [predict] to the camera's bits, such as 10, 12, 14 or 16"
            }
            Self::Black => {
                "the image check failed: too dark: the whole frame is black; check the light and the exposure, or set \
                 max_brightness in [predict.image_check] if good parts look like that"
            }
            Self::White => {
                "the image check failed: too bright: the whole frame is white; check the light and the exposure, or set \
                 min_brightness in [predict.image_check] if good parts look like that"
            }
            Self::FurtherImage => {
                "the file has several pages or frames, and the model gets only the first: send each as a file of its own"
            }
            Self::GuessedLayout => {
                "it gives no OK until boxes in [predict] names its format, such as \"yolov5\" or \"yolov7\": with one \
                 class, YOLOv5 and YOLOv7 have the same shape, and a YOLOv7's scores would be too low"
            }
            Self::PixelEncoding => {
                "it gives no OK until use_config = false in [predict] confirms that the camera encodes pixels as the \
                 model's Image.ColorSpaceGamma and Image.NominalPixelRange state: they are not converted"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_doubt_survives_json_and_stops_only_a_pass() {
        let note = Warning::Note("a note".to_owned());
        assert_eq!(Doubts { image_check: None, warnings: vec![note.clone()] }.confirm(true), Ok(()));
        for doubt in Doubt::ALL {
            let sent = Doubts { image_check: None, warnings: vec![note.clone(), Warning::Doubt(doubt)] };
            let doubts: Doubts = serde_json::from_str(&serde_json::to_string(&sent).unwrap()).unwrap();
            let fault = doubts.confirm(true).unwrap_err();
            assert_eq!(fault.message, format!("{}; a note", doubt.message()));
            assert_eq!(fault.cause, FaultCause::of_message(fault.code, &fault.message));
            assert_eq!(doubts.confirm(false), Ok(()));
        }
    }

    #[test]
    fn messages_are_recognised_by_stations_and_by_status() {
        assert_eq!(Cause::of_message(Doubt::Black.message()), Some(Cause::TooDark));
        assert_eq!(Cause::of_message(Doubt::White.message()), Some(Cause::TooBright));
        assert!(
            [Doubt::GuessedLayout, Doubt::PixelEncoding].iter().all(|it| it.message().starts_with(NO_OK))
        );
    }
}
