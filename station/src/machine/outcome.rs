//! How an inspection ends, and which predictions pass a part.

use lineside_wire::Verdict;

/// The result of an inspection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The model passed the part.
    Ok,
    /// The model failed the part.
    Nok,
    /// Nothing is known about the part.
    Error(ErrorCode),
}

impl Outcome {
    /// The value that a PLC reads. 0 is kept for "no result", so that cleared memory passes no part.
    pub fn number(self) -> u16 {
        match self {
            Self::Ok => 1,
            Self::Nok => 2,
            Self::Error(_) => 3,
        }
    }

    /// The verdict that is recorded and counted.
    pub fn verdict(self) -> Verdict {
        match self {
            Self::Ok => Verdict::Ok,
            Self::Nok => Verdict::Nok,
            Self::Error(_) => Verdict::Error,
        }
    }

    /// The word in JSON and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Nok => "NOK",
            Self::Error(_) => "error",
        }
    }

    /// The error's code, if this is an error.
    pub fn error(self) -> Option<ErrorCode> {
        match self {
            Self::Ok | Self::Nok => None,
            Self::Error(code) => Some(code),
        }
    }
}

/// Why an inspection has no verdict. PLC programs depend on the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum ErrorCode {
    /// The camera cannot be reached.
    CameraDown = 1,
    /// The camera stalled, or sent no image before the deadline.
    NoImage = 2,
    /// The camera repeats one image.
    FrozenImage = 3,
    /// The image arrived before the trigger and the camera delay, or that delay is not known.
    OldImage = 4,
    /// No node serves the model.
    ModelUnavailable = 5,
    /// The cluster has no room.
    Overloaded = 6,
    /// The model rejected the image, or failed.
    InferenceFailed = 7,
    /// The prediction did not arrive before the deadline.
    Deadline = 8,
    /// The prediction has no verdict, or an unknown one.
    NoVerdict = 9,
    /// The prediction passes the part, but is incomplete.
    Truncated = 10,
    /// The prediction passes the part, but is marked as unsure.
    Unsure = 11,
    /// The PLC or the camera triggered during an inspection.
    MissedTrigger = 12,
    /// The connection to the PLC broke during the handshake.
    PlcLost = 13,
    /// The station stopped during the inspection.
    Stopped = 14,
    /// The image is incomplete, or the video's frames build on one that was lost or damaged.
    DamagedImage = 15,
    /// The images of a per-part camera are out of step with the triggers.
    UnpairedImage = 16,
    /// The model passes the part, but the image is outside the limits of its image check.
    ImageCheck = 17,
    /// The trigger names no recipe, or one that the settings lack.
    UnknownRecipe = 18,
    /// The station has no model, and only records images.
    NoModel = 19,
    /// Another station writes the same registers of the PLC.
    SecondWriter = 20,
    /// The member ceased to be the active one during the inspection.
    Switched = 21,
}

impl ErrorCode {
    /// Every code, in the order of the numbers.
    pub const ALL: [Self; 21] = [
        Self::CameraDown,
        Self::NoImage,
        Self::FrozenImage,
        Self::OldImage,
        Self::ModelUnavailable,
        Self::Overloaded,
        Self::InferenceFailed,
        Self::Deadline,
        Self::NoVerdict,
        Self::Truncated,
        Self::Unsure,
        Self::MissedTrigger,
        Self::PlcLost,
        Self::Stopped,
        Self::DamagedImage,
        Self::UnpairedImage,
        Self::ImageCheck,
        Self::UnknownRecipe,
        Self::NoModel,
        Self::SecondWriter,
        Self::Switched,
    ];

    /// The value that a PLC reads.
    pub fn number(self) -> u16 {
        self as u16
    }

    /// The name in JSON and metrics.
    pub fn name(self) -> &'static str {
        self.texts().0
    }

    /// What happened, for a person.
    pub fn description(self) -> &'static str {
        self.texts().1
    }

    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::CameraDown => ("camera_down", "the camera is down"),
            Self::NoImage => ("no_image", "the camera sent no image in time"),
            Self::FrozenImage => ("frozen_image", "the camera repeats one image"),
            Self::OldImage => ("old_image", "the image may be older than the trigger"),
            Self::ModelUnavailable => ("model_unavailable", "no node serves the model"),
            Self::Overloaded => ("overloaded", "the cluster is overloaded"),
            Self::InferenceFailed => ("inference_failed", "the inference failed"),
            Self::Deadline => ("deadline", "the verdict missed the `deadline`"),
            Self::NoVerdict => ("no_verdict", "the prediction has no verdict that equals `pass` or `fail`"),
            Self::Truncated => ("truncated", "the prediction is truncated, so it cannot pass the part"),
            Self::Unsure => ("unsure", "the prediction is unsure, so it cannot pass the part"),
            Self::MissedTrigger => ("missed_trigger", "a trigger came while an inspection was running"),
            Self::PlcLost => ("plc_lost", "the connection to the PLC broke during the handshake"),
            Self::Stopped => ("stopped", "the station stopped during the inspection"),
            Self::DamagedImage => ("damaged_image", "the camera's video is damaged"),
            Self::UnpairedImage => (
                "unpaired_image",
                "an image came without a trigger, or a trigger without an image, so parts are errors until both pause: \
                 each image must arrive after its trigger and before the `deadline`",
            ),
            Self::ImageCheck => ("image_check", "the image check failed"),
            Self::UnknownRecipe => ("unknown_recipe", "the trigger names none of the station's `recipes`"),
            Self::NoModel => ("no_model", "the station has no model yet, and only records the image"),
            Self::SecondWriter => ("second_writer", "another station writes the same registers of the PLC"),
            Self::Switched => ("switched", "the station switched to its other member during the inspection"),
        }
    }
}

/// What a station needs of a prediction.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Finding {
    /// What the model's word means. Only OK and NOK are results.
    pub verdict: Verdict,
    /// A limit left out a box or a crop.
    pub truncated: bool,
    /// A route found the prediction unsure, and got no better one.
    pub unsure: bool,
    /// The best score.
    pub score: Option<f64>,
}

impl Finding {
    pub(crate) fn outcome(&self) -> Outcome {
        match self.verdict {
            Verdict::None | Verdict::Unsure | Verdict::Error => Outcome::Error(ErrorCode::NoVerdict),
            // A defect that was found counts, whatever else was left out.
            Verdict::Nok => Outcome::Nok,
            Verdict::Ok if self.truncated => Outcome::Error(ErrorCode::Truncated),
            Verdict::Ok if self.unsure => Outcome::Error(ErrorCode::Unsure),
            Verdict::Ok => Outcome::Ok,
        }
    }
}
