//! The scores that a route's `unsure` rule needs, which a prediction may leave out. They travel as parameters,
//! which never change the prediction, and which other kinds of model ignore.

use crate::{Parameter, Parameters};

/// Boolean request parameter: makes an image or text classifier report its confidence.
pub const WANTS_CONFIDENCE: &str = "report_confidence";
/// Numeric request parameter: the lowest score to report.
pub const SCORES_MIN: &str = "report_scores_min";
/// Numeric request parameter: the highest score to report.
pub const SCORES_MAX: &str = "report_scores_max";
/// Response parameter of [`ScoreReport::Confidence`].
pub const CONFIDENCE: &str = "confidence";
/// Response parameter of [`ScoreReport::Scores`]: numbers with commas between them, or `incomplete`.
pub const SCORES: &str = "candidate_scores";

/// Most scores in a report: under 1 KB of a response's document.
const COUNT_MAX: usize = 64;

/// The scores that a node reports beside a prediction.
#[derive(Clone, Debug, PartialEq)]
pub enum ScoreReport {
    /// The probability of a classifier's least certain decision.
    Confidence(f32),
    /// The scores of boxes or entities; `None` if there are too many, or they cannot be read.
    Scores(Option<Vec<f32>>),
}

impl ScoreReport {
    /// Reports the scores within a band, which includes its ends.
    pub fn scores(scores: impl Iterator<Item = f32>, [min, max]: [f32; 2]) -> Self {
        let within: Vec<_> = scores.filter(|score| (min..=max).contains(score)).take(COUNT_MAX + 1).collect();
        Self::Scores((within.len() <= COUNT_MAX).then_some(within))
    }

    /// Reads the report among a response's parameters.
    #[must_use]
    pub fn of(parameters: &Parameters) -> Option<Self> {
        match (parameters.get(CONFIDENCE), parameters.get(SCORES)) {
            (Some(Parameter::Number(confidence)), _) => Some(Self::Confidence(*confidence as f32)),
            (_, Some(Parameter::Text(text))) => {
                Some(Self::Scores(text.split_terminator(',').map(|score| score.parse().ok()).collect()))
            }
            _ => None,
        }
    }

    /// Combines the reports of two chunks of a request.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Confidence(own), Self::Confidence(other)) => Self::Confidence(own.min(other)),
            (Self::Scores(Some(own)), Self::Scores(Some(other))) => {
                Self::scores(own.into_iter().chain(other), [f32::MIN, f32::MAX])
            }
            _ => Self::Scores(None),
        }
    }

    /// Returns the name and the value of the response's parameter.
    #[must_use]
    pub fn into_parameter(self) -> (&'static str, Parameter) {
        let scores = match self {
            Self::Confidence(value) => return (CONFIDENCE, Parameter::Number(value.into())),
            Self::Scores(None) => "incomplete".to_owned(),
            Self::Scores(Some(scores)) => Vec::from_iter(scores.iter().map(f32::to_string)).join(","),
        };
        (SCORES, Parameter::Text(scores))
    }
}
