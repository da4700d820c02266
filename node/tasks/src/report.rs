//! The score report: scores that a route needs and a prediction may omit. Pure.
//!
//! A task appends it to its outputs, so that the response cache keeps it with them. [`split_report`] turns it into the
//! parameters of the response.

use lineside_node_runtime::backend::RunError;
use lineside_wire::{
    Datatype, Fault, InferParams, InvalidTensor, Parameter, Parameters, Tensor, score_report,
    score_report::ScoreReport,
};

use crate::{
    error::{TaskError, invalid},
    parameters::number,
    scores::{Activation, is_probability},
};

/// The name of the output that carries a report. No ONNX output has it: there, an empty name means "absent".
const OUTPUT: &str = "";

/// What a request wants reported.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReportRequest {
    pub(crate) confidence: bool,
    /// The lowest and the highest score.
    pub(crate) band: Option<[f32; 2]>,
}

impl ReportRequest {
    /// # Errors
    /// A parameter has another type, or lacks its counterpart.
    pub(crate) fn read(params: &InferParams) -> Result<Self, Fault> {
        use score_report::{SCORES_MAX as MAX, SCORES_MIN as MIN, WANTS_CONFIDENCE};
        let confidence = match params.parameters.get(WANTS_CONFIDENCE) {
            None => false,
            Some(Parameter::Bool(is_wanted)) => *is_wanted,
            Some(_) => {
                return Err(invalid(format!("the parameter {WANTS_CONFIDENCE} must be true or false")));
            }
        };
        let band = match (number(params, MIN)?, number(params, MAX)?) {
            (Some(min), Some(max)) => Some([min, max]),
            (None, None) => None,
            _ => return Err(invalid(format!("the parameters {MIN} and {MAX} go together: send both"))),
        };
        Ok(Self { confidence, band })
    }
}

/// The probability of a classifier's least certain decision. `scores` are those of all labels, after the activation.
pub(crate) fn confidence(scores: &[f32], activation: Activation) -> f32 {
    if !scores.iter().copied().all(is_probability) {
        // Logits have no scale on which a threshold could mean anything.
        0.0
    } else if activation == Activation::Sigmoid || scores.len() == 1 {
        // Each label is a decision of its own, and a score near 0 is a confident "no".
        scores.iter().map(|score| score.max(1.0 - score)).fold(1.0, f32::min)
    } else {
        scores.iter().copied().fold(0.0, f32::max).min(1.0)
    }
}

/// Appends a report, if there is one, to the outputs of a task.
pub(crate) fn attach(
    mut outputs: Vec<Tensor>,
    report: Option<ScoreReport>,
) -> Result<Vec<Tensor>, TaskError> {
    if let Some(report) = report {
        let (name, value) = report.into_parameter();
        outputs.push(report_tensor(name, &value).map_err(RunError::from)?);
    }
    Ok(outputs)
}

/// A last output that [`split_report`] turns into a parameter of the response.
///
/// # Errors
/// The value is too large for a tensor.
pub fn report_tensor(name: &str, value: &Parameter) -> Result<Tensor, InvalidTensor> {
    let json = serde_json::json!([name, value]).to_string().into_bytes();
    Tensor::new(OUTPUT, Datatype::Uint8, vec![json.len() as u64], json.into())
}

/// Divides what [`Tasks::run`](crate::tasks::Tasks::run) returned into the outputs and the parameters of the response.
#[must_use]
pub fn split_report(outputs: &[Tensor]) -> (&[Tensor], Parameters) {
    match outputs {
        [outputs @ .., report] if report.name == OUTPUT => {
            (outputs, serde_json::from_slice::<(String, Parameter)>(&report.bytes).into_iter().collect())
        }
        _ => (outputs, Parameters::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confidence_is_that_of_the_least_certain_decision() {
        assert_eq!(confidence(&[0.25, 0.625, 0.125], Activation::Softmax), 0.625);
        assert_eq!(confidence(&[1.0, 0.375, 0.0], Activation::Sigmoid), 0.625);
        assert_eq!(confidence(&[0.0, 0.125], Activation::Sigmoid), 0.875, "no label applies");
        assert_eq!(confidence(&[0.125], Activation::None), 0.875, "the graph has the sigmoid");
        assert_eq!(confidence(&[0.9, -4.0], Activation::None), 0.0, "logits");
        assert_eq!(confidence(&[f32::NAN, 1.0], Activation::Softmax), 0.0);
    }

    #[test]
    fn scores_within_the_band_become_a_bounded_parameter() {
        let reported = |scores: &[f32]| {
            let outputs =
                attach(Vec::new(), Some(ScoreReport::scores(scores.iter().copied(), [0.1, 0.4]))).unwrap();
            let (outputs, parameters) = split_report(&outputs);
            assert!(outputs.is_empty());
            parameters[score_report::SCORES].clone()
        };
        let text = |text: &str| Parameter::Text(text.to_owned());
        assert_eq!(reported(&[0.9, 0.4, 0.1, 0.09]), text("0.4,0.1"));
        assert_eq!(reported(&[0.9; 500]), text(""));
        assert_ne!(reported(&[0.2; 64]), text("incomplete"));
        assert_eq!(reported(&[0.2; 64 + 1]), text("incomplete"));
    }
}
