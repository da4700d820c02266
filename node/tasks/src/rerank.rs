//! A query and documents in, their order out: a cross-encoder scores each pair.

#[cfg(test)]
mod tests;

use std::{num::NonZeroUsize, sync::Arc};

use lineside_node_repository::{
    clipped,
    settings::{
        SettingError,
        effective::{Section, open, written},
    },
};
use lineside_wire::{Fault, InferParams, ModelName, TaskSpec, Tensor, TensorSpec, task_kind};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    ModelContext,
    context::TaskContext,
    error::TaskError,
    kind::{Handler, TaskKind, TaskRequest},
    origins::Origins,
    scores::{best_first, sigmoid, top},
    text::{
        TextModel,
        document::{Document, check_count, parse, respond},
        files::{LIBRARY_FILE, MODULES_FILE, NAME_CHARS_MAX, TextFiles},
        implied, prepare_each,
        settings::{Keys, Side, TOKENIZER_FILE, TextSettings, keys},
        tokenizer::{Sequence, truncated},
    },
};

const KEYS: Keys = keys!("rerank");

const FORM: &str = r#"{"query": "…", "documents": ["…"]}"#;

/// The section `[rerank]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Rerank {
    tokenizer: String,
    max_tokens: Option<u32>,
    truncation_side: Option<Side>,
    lowercase: Option<bool>,
    output: Option<String>,
    prefix: Option<String>,
}

#[derive(Debug)]
struct Reranker {
    model: TextModel,
    prefix: String,
    /// Whether the graph ends with the sigmoid.
    gives_probability: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RerankRequest {
    query: String,
    documents: Vec<String>,
    top_n: Option<NonZeroUsize>,
    max_tokens_per_doc: Option<NonZeroUsize>,
    raw_scores: Option<bool>,
    truncate: Option<bool>,
    truncation_direction: Option<Side>,
}

#[derive(Serialize)]
struct RerankResponse {
    results: Vec<Ranked>,
    tokens: usize,
}

#[derive(Serialize)]
struct Ranked {
    index: usize,
    score: f32,
}

impl Default for Rerank {
    fn default() -> Self {
        let tokenizer = TOKENIZER_FILE.to_owned();
        Self {
            tokenizer,
            max_tokens: None,
            truncation_side: None,
            lowercase: None,
            output: None,
            prefix: None,
        }
    }
}

impl Rerank {
    fn text(&self) -> TextSettings<'_> {
        let Self { max_tokens, truncation_side, lowercase, .. } = *self;
        TextSettings { keys: &KEYS, tokenizer: &self.tokenizer, max_tokens, truncation_side, lowercase }
    }
}

impl TaskKind for Rerank {
    const SPEC: &TaskSpec = TaskSpec::RERANK;

    fn files(&self) -> Vec<String> {
        self.text().files()
    }

    fn sections(settings: Option<&Self>) -> Vec<Section> {
        let default = Self::default();
        let own = settings.unwrap_or(&default);
        let rows = own.text().rows([
            open(
                "output",
                written(&own.output),
                "the only one, else logits",
                "\"scores\"",
                "The output with one logit for each pair.",
            ),
            open(
                "prefix",
                written(&own.prefix),
                "the default prompt of config_sentence_transformers.json",
                "\"query: \"",
                "Prepended to the query.",
            ),
        ]);
        let about = "A query and documents in, their order out.";
        vec![Section { name: "rerank", is_there: settings.is_some(), about, rows }]
    }

    fn is_implied(model: ModelContext<'_>) -> bool {
        implied::section(model) == Some(Self::SPEC.section)
    }

    fn complete(&mut self, model: ModelContext<'_>, origins: &mut Origins) -> Result<(), SettingError> {
        let files = TextFiles::read(model.folder, &KEYS)?;
        // Who names the output vouches that it is the finished logit.
        if self.output.is_none() {
            check_head(&files)?;
        }
        (self.max_tokens, self.truncation_side, self.lowercase) =
            self.text().completed(model, &files, origins)?;
        origins.fill(KEYS.output, &mut self.output, implied::logits(model).map(str::to_owned), "the graph");
        let prompt =
            files.library.default_prompt_name.as_ref().and_then(|name| files.library.prompts()?.remove(name));
        origins.fill("rerank.prefix", &mut self.prefix, prompt, LIBRARY_FILE);
        Ok(())
    }

    fn load(&self, model: ModelContext<'_>) -> Result<Arc<dyn Handler>, SettingError> {
        let output = model.output(self.output.as_deref(), KEYS.output)?;
        let TensorSpec { name, shape, .. } = &model.signature.outputs[output];
        if !matches!(shape[..], [] | [_] | [_, ..=1]) {
            let reason = format!(
                "{name} has the shape {shape:?}, but a reranker gives one logit for each pair; for labels, write \
                 [classify] instead"
            );
            return Err(SettingError::new(KEYS.output, reason));
        }
        let gives_probability = model.activation(output).is_some();
        let model = TextModel::new(&self.text(), model, output)?;
        Ok(Arc::new(Reranker { gives_probability, model, prefix: self.prefix.clone().unwrap_or_default() }))
    }
}

/// Rejects a cross-encoder whose score is more than the graph's logit or its sigmoid.
fn check_head(files: &TextFiles) -> Result<(), SettingError> {
    let unsupported = |what: &str, name: &str| {
        let name = clipped(name, NAME_CHARS_MAX);
        let remedy = "set output if the graph gives the finished logit";
        Err(SettingError::new(KEYS.output, format!("{what} {name} is not supported: {remedy}")))
    };
    if let Some(module) = files.modules.iter().flatten().find(|module| module.name() != "Transformer") {
        return unsupported(&format!("{MODULES_FILE}: the module"), module.name());
    }
    let config = &files.config.rest;
    let in_config = config.get("sentence_transformers").and_then(|own| own.get("activation_fn"));
    let in_config = in_config.or(config.get("sbert_ce_default_activation_function")).and_then(Value::as_str);
    match files.library.activation_fn.as_deref().or(in_config) {
        // Clients of the rerank routes expect 0 to 1, so both get a sigmoid, and `raw_scores` gives the logit.
        Some(path) if !path.ends_with(".Identity") && !path.ends_with(".Sigmoid") => {
            unsupported("the activation", path)
        }
        _ => Ok(()),
    }
}

impl Handler for Reranker {
    fn kind(&self) -> &'static str {
        task_kind::RERANKING
    }

    fn accept(
        self: Arc<Self>,
        model: &ModelName,
        params: &InferParams,
        given: Vec<Tensor>,
    ) -> Result<TaskRequest, Fault> {
        let document = Document::accept(model, params, given)?;
        Ok(TaskRequest(Box::new(move |turn| self.run(&document, turn))))
    }

    fn probe(&mut self, turn: &mut TaskContext<'_>) -> Result<Vec<String>, SettingError> {
        self.model.probe(turn)
    }

    fn batches_texts(&self) -> bool {
        self.model.takes_batches()
    }
}

impl Reranker {
    fn run(&self, document: &Document, turn: &mut TaskContext<'_>) -> Result<Vec<Tensor>, TaskError> {
        let request: RerankRequest = turn.prepare(|| parse(&document.text()?.0, FORM))?;
        let pairs = self.pairs(&request, turn)?;
        let mut logits = vec![0.0; pairs.len()];
        self.model.run(&pairs, turn, |at, row| match row.values {
            [logit] if !row.is_per_token => {
                logits[at] = *logit;
                Ok(())
            }
            values => Err(TaskError::Outputs(format!("it gave {} scores for a pair, not one", values.len()))),
        })?;
        turn.finish(|| {
            let count = request.top_n.map(NonZeroUsize::get).or(document.top_k).unwrap_or(usize::MAX);
            // By logit, since the sigmoids of large ones are all 1.
            let order = top(&logits, count, |a, b| best_first(f64::from(*a), f64::from(*b)));
            let is_final = self.gives_probability || request.raw_scores == Some(true);
            let score = |logit| if is_final { logit } else { sigmoid(logit) };
            let results = order.into_iter().map(|index| Ranked { index, score: score(logits[index]) });
            let results =
                results.filter(|ranked| document.threshold.is_none_or(|min| min <= ranked.score)).collect();
            respond(&RerankResponse { results, tokens: pairs.iter().map(|pair| pair.ids.len()).sum() })
        })
    }

    fn pairs(&self, request: &RerankRequest, turn: &mut TaskContext<'_>) -> Result<Vec<Sequence>, TaskError> {
        check_count(request.documents.len(), "documents")?;
        let tokenizer = &self.model.tokenizer;
        let query = turn.prepare(|| tokenizer.ids(&format!("{}{}", self.prefix, request.query)));
        let query = query.map_err(|reason| TaskError::Sent(format!("the query: {reason}")))?;
        let side = request.truncation_direction.unwrap_or(tokenizer.truncation_side);
        let tokens_max = request.max_tokens_per_doc.map_or(usize::MAX, NonZeroUsize::get);
        prepare_each(&request.documents, "document", turn, |text| {
            let ids = tokenizer.ids(text)?;
            match tokenizer.sequence(&query, Some(truncated(&ids, tokens_max, side)), side)? {
                (_, true) if request.truncate == Some(false) => {
                    Err(TaskError::Sent(format!("with the query, {}", tokenizer.too_long())))
                }
                (pair, _) => Ok(pair),
            }
        })
    }
}
