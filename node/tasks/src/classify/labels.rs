//! Labels for whole texts.

use std::ops::Not;

use lineside_node_repository::{scan::FinalActivation, settings::SettingError};
use lineside_wire::{TaskOutput, Tensor, score_report::ScoreReport};
use serde::Serialize;

use super::{Classifier, Classify, ClassifyRequest, verdict::Judge};
use crate::{
    context::TaskContext,
    error::TaskError,
    report::confidence,
    scores::{Activation, Scoring, best_first, top},
    text::prepare_each,
};

#[derive(Debug)]
pub(super) struct LabelHead {
    scoring: Scoring,
    top_k: usize,
    threshold: Option<f32>,
    judge: Option<Judge>,
}

#[derive(Clone, Default, Serialize)]
struct Labels<'a> {
    labels: Vec<Label<'a>>,
    #[serde(skip_serializing_if = "Not::not")]
    truncated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    verdict: Option<&'a str>,
}

#[derive(Clone, Serialize)]
struct Label<'a> {
    label: &'a str,
    index: usize,
    score: f32,
}

impl LabelHead {
    /// # Errors
    /// The activation does not fit the graph, or the verdict does not fit the labels.
    pub(super) fn new(
        settings: &Classify,
        labels: &[String],
        graph: Option<FinalActivation>,
    ) -> Result<Self, SettingError> {
        let scoring = Scoring::new(settings.activation.unwrap_or(Activation::Softmax), graph)
            .map_err(|reason| SettingError::new("classify.activation", reason.to_string()))?;
        let activation = scoring.activation;
        let judge =
            settings.verdict.as_ref().map(|verdict| Judge::new(verdict, labels, activation)).transpose()?;
        Ok(Self { scoring, top_k: settings.top_k as usize, threshold: settings.threshold, judge })
    }

    /// Completes the description of its labels.
    pub(super) fn output(&self, labels: TaskOutput) -> TaskOutput {
        let scores = match self.scoring.activation {
            Activation::Softmax => TaskOutput::EXCLUSIVE,
            Activation::Sigmoid => TaskOutput::INDEPENDENT,
            Activation::None => TaskOutput::RAW,
        };
        let verdicts = self.judge.as_ref().map(Judge::words).unwrap_or_default();
        TaskOutput { verdicts, scores: scores.to_owned(), ..labels }
    }

    pub(super) fn run(
        &self,
        classifier: &Classifier,
        request: &ClassifyRequest,
        turn: &mut TaskContext<'_>,
    ) -> Result<Vec<Tensor>, TaskError> {
        let Classifier { model, labels, .. } = classifier;
        let encode = |text: &String| model.tokenizer.encode(text, request.pair.as_deref());
        let (sequences, truncated): (Vec<_>, Vec<_>) =
            prepare_each(&request.texts, "text", turn, encode)?.into_iter().unzip();
        let threshold = request.threshold.or(self.threshold).unwrap_or(f32::NEG_INFINITY);
        let mut results = vec![Labels::default(); sequences.len()];
        let mut lowest = request.report.confidence.then_some(1.0_f32);
        model.run(&sequences, turn, |at, row| {
            classifier.check(row)?;
            let mut scores = row.values.to_vec();
            self.scoring.apply(&mut scores);
            lowest = lowest.map(|lowest| lowest.min(confidence(&scores, self.scoring.activation)));
            let count = request.top_k.unwrap_or(self.top_k);
            let order = top(&scores, count, |a, b| best_first(f64::from(*a), f64::from(*b)));
            let shown =
                order.into_iter().map(|index| Label { label: &labels[index], index, score: scores[index] });
            let is_complete = !truncated[at] && !request.texts[at].trim().is_empty();
            results[at] = Labels {
                labels: shown.filter(|label| threshold <= label.score).collect(),
                truncated: truncated[at],
                verdict: self.judge.as_ref().map(|judge| judge.verdict(&scores, is_complete)),
            };
            Ok(())
        })?;
        turn.finish(|| request.respond(&results, lowest.map(ScoreReport::Confidence)))
    }
}
