//! Texts in, labels or named entities out, as the pipelines of transformers give them.

mod entities;
mod labels;
mod settings;
#[cfg(test)]
mod tests;
mod verdict;

use std::sync::Arc;

use lineside_node_repository::settings::{SettingError, effective::Section};
use lineside_wire::{
    Fault, InferParams, ModelName, TaskOutput, TaskSpec, Tensor, score_report::ScoreReport, task_kind,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::settings::Classify;
use self::{entities::EntityHead, labels::LabelHead, settings::KEYS};
use crate::{
    ModelContext,
    class_labels::in_score_order,
    context::TaskContext,
    error::TaskError,
    kind::{Handler, TaskKind, TaskRequest},
    origins::Origins,
    report::{self, ReportRequest},
    text::{
        Row, TextModel,
        document::{Document, Format, check_count, parse, respond},
        implied,
    },
};

const FORM: &str = r#"{"text": "…"}, {"texts": ["…"]}, or the text itself as text/plain"#;

#[derive(Debug)]
struct Classifier {
    model: TextModel,
    labels: Vec<String>,
    head: Head,
}

#[derive(Debug)]
enum Head {
    Labels(LabelHead),
    Entities(EntityHead),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonRequest {
    text: Option<String>,
    text_pair: Option<String>,
    texts: Option<Vec<String>>,
}

/// The texts of a request, and what it wants to see of the results.
struct ClassifyRequest {
    texts: Vec<String>,
    /// The second text of a single one.
    pair: Option<String>,
    is_list: bool,
    top_k: Option<usize>,
    threshold: Option<f32>,
    report: ReportRequest,
}

#[derive(Serialize)]
struct Results<'a, T> {
    results: &'a [T],
}

impl TaskKind for Classify {
    const SPEC: &TaskSpec = TaskSpec::CLASSIFY;

    fn files(&self) -> Vec<String> {
        self.text().files()
    }

    fn sections(settings: Option<&Self>) -> Vec<Section> {
        settings::sections(settings)
    }

    fn is_implied(model: ModelContext<'_>) -> bool {
        implied::section(model) == Some(Self::SPEC.section)
    }

    fn complete(&mut self, model: ModelContext<'_>, origins: &mut Origins) -> Result<(), SettingError> {
        self.fill_in(model, origins)
    }

    fn load(&self, model: ModelContext<'_>) -> Result<Arc<dyn Handler>, SettingError> {
        let output = model.output(self.output.as_deref(), KEYS.output)?;
        self.check(&model.signature.outputs[output])?;
        let labels = in_score_order(
            self.labels.clone().unwrap_or_default(),
            model.classes(output),
            "classify.labels",
        )?;
        let activation = model.activation(output);
        let model = TextModel::new(&self.text(), model, output)?;
        let head = if self.entities == Some(true) {
            Head::Entities(EntityHead::new(self, &model.tokenizer, activation.is_some())?)
        } else {
            Head::Labels(LabelHead::new(self, &labels, activation)?)
        };
        Ok(Arc::new(Classifier { model, labels, head }))
    }
}

impl Handler for Classifier {
    fn kind(&self) -> &'static str {
        match self.head {
            Head::Labels(_) => task_kind::TEXT_CLASSIFICATION,
            Head::Entities(_) => task_kind::ENTITY_RECOGNITION,
        }
    }

    fn output(&self) -> TaskOutput {
        let labels = self.labels.iter().map(String::as_str);
        match &self.head {
            Head::Labels(head) => head.output(TaskOutput::with_labels(labels)),
            // Responses have the types of entities, not the tags of words.
            Head::Entities(_) => TaskOutput::with_labels(labels.map(entities::entity_type)),
        }
    }

    fn accept(
        self: Arc<Self>,
        model: &ModelName,
        params: &InferParams,
        given: Vec<Tensor>,
    ) -> Result<TaskRequest, Fault> {
        let document = Document::accept(model, params, given)?;
        Ok(TaskRequest(Box::new(move |turn| {
            let request = turn.prepare(|| ClassifyRequest::read(&document))?;
            match &self.head {
                Head::Labels(head) => head.run(&self, &request, turn),
                Head::Entities(head) => head.run(&self, &request, turn),
            }
        })))
    }

    fn probe(&mut self, turn: &mut TaskContext<'_>) -> Result<Vec<String>, SettingError> {
        self.model.probe(turn)
    }

    fn batches_texts(&self) -> bool {
        self.model.takes_batches()
    }

    fn labels_of(&self, output: usize) -> &[String] {
        if output == self.model.output && matches!(self.head, Head::Labels(_)) { &self.labels } else { &[] }
    }
}

impl Classifier {
    /// Checks what a graph with free dimensions does not tell at load.
    fn check(&self, row: Row<'_>) -> Result<(), TaskError> {
        if row.width == self.labels.len() && row.is_per_token == matches!(self.head, Head::Entities(_)) {
            return Ok(());
        }
        let each = if row.is_per_token { "token" } else { "text" };
        let (scores, labels, kind) = (row.width, self.labels.len(), self.kind());
        Err(TaskError::Outputs(format!(
            "it gave {scores} scores per {each}, for {kind} with {labels} labels"
        )))
    }
}

impl ClassifyRequest {
    fn read(document: &Document) -> Result<Self, TaskError> {
        let (texts, pair, is_list) = match document.text()? {
            (text, Format::Plain) => (vec![text], None, false),
            (json, Format::Json) => match parse(&json, FORM)? {
                JsonRequest { text: Some(text), text_pair, texts: None } => (vec![text], text_pair, false),
                JsonRequest { text: None, text_pair: None, texts: Some(texts) } => (texts, None, true),
                JsonRequest { .. } => {
                    let reason =
                        format!("either text, with an optional text_pair, or texts is needed: send {FORM}");
                    return Err(TaskError::Sent(reason));
                }
            },
        };
        check_count(texts.len(), "texts")?;
        // To transformers, an empty second text is none.
        let pair = pair.filter(|pair| !pair.is_empty());
        Ok(Self {
            texts,
            pair,
            is_list,
            top_k: document.top_k,
            threshold: document.threshold,
            report: document.report,
        })
    }

    /// The response for the result of each text.
    fn respond<T: Serialize>(
        &self,
        results: &[T],
        report: Option<ScoreReport>,
    ) -> Result<Vec<Tensor>, TaskError> {
        let outputs = match results {
            [only] if !self.is_list => respond(only),
            _ => respond(&Results { results }),
        };
        report::attach(outputs?, report)
    }
}
