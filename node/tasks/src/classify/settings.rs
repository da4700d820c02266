//! The section `[classify]` of a settings file, and what `config.json` fills in.

use lineside_node_repository::{
    clipped,
    settings::{
        SettingError,
        effective::{Row, Section, float, open, row, written},
    },
};
use lineside_wire::TensorSpec;
use serde::Deserialize;

use crate::{
    ModelContext,
    model_config::CONFIG_FILE,
    origins::Origins,
    scores::Activation,
    text::{
        TEXTS_MAX,
        files::{NAME_CHARS_MAX, TextFiles},
        implied::{self, SEQUENCE_HEAD, TOKEN_HEAD},
        settings::{Keys, Side, TOKENIZER_FILE, TextSettings, keys},
    },
    verdict::VerdictSettings,
};

pub(super) const KEYS: Keys = keys!("classify");

const LABELS: &str = "classify.labels";
const ACTIVATION: &str = "classify.activation";

/// Most labels: the largest set in the field has a fifth of it.
const LABELS_MAX: usize = 100_000;

/// Longest label, in characters: a response repeats it for every text or entity.
const LABEL_CHARS_MAX: usize = 256;

/// The section `[classify]`. [`sections`] explains each key.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Classify {
    tokenizer: String,
    max_tokens: Option<u32>,
    truncation_side: Option<Side>,
    lowercase: Option<bool>,
    pub(super) output: Option<String>,
    pub(super) labels: Option<Vec<String>>,
    pub(super) activation: Option<Activation>,
    pub(super) top_k: u32,
    pub(super) threshold: Option<f32>,
    pub(super) entities: Option<bool>,
    pub(super) stride: Option<u32>,
    pub(super) verdict: Option<VerdictSettings>,
}

impl Default for Classify {
    fn default() -> Self {
        Self {
            tokenizer: TOKENIZER_FILE.to_owned(),
            max_tokens: None,
            truncation_side: None,
            lowercase: None,
            output: None,
            labels: None,
            activation: None,
            top_k: 5,
            threshold: None,
            entities: None,
            stride: None,
            verdict: None,
        }
    }
}

impl Classify {
    pub(super) fn text(&self) -> TextSettings<'_> {
        let Self { max_tokens, truncation_side, lowercase, .. } = *self;
        TextSettings { keys: &KEYS, tokenizer: &self.tokenizer, max_tokens, truncation_side, lowercase }
    }

    /// Fills in the keys that are not set from the model's files.
    pub(super) fn fill_in(
        &mut self,
        model: ModelContext<'_>,
        origins: &mut Origins,
    ) -> Result<(), SettingError> {
        let files = TextFiles::read(model.folder, &KEYS)?;
        let architecture = files.config.architecture();
        (self.max_tokens, self.truncation_side, self.lowercase) =
            self.text().completed(model, &files, origins)?;
        origins.fill(KEYS.output, &mut self.output, implied::logits(model).map(str::to_owned), "the graph");
        let output = model.output(self.output.as_deref(), KEYS.output)?;
        let shape = &model.signature.outputs[output].shape;
        let is_tagger = architecture.ends_with(TOKEN_HEAD);
        let has_head = is_tagger || architecture.ends_with(SEQUENCE_HEAD);
        origins.fill("classify.entities", &mut self.entities, has_head.then_some(is_tagger), CONFIG_FILE);
        origins.fill("classify.entities", &mut self.entities, Some(shape.len() == 3), "the graph");
        if self.labels.is_none() {
            let stated = Some(files.config.labels(LABELS)?).filter(|labels| !labels.is_empty());
            origins.fill(LABELS, &mut self.labels, stated, CONFIG_FILE);
            origins.fill(
                LABELS,
                &mut self.labels,
                model.classes(output).map(|it| it.names.clone()),
                "the graph",
            );
            // Transformers leaves out its default labels, which are two.
            let count = width(shape).unwrap_or(2).min(LABELS_MAX);
            let numbered = has_head.then(|| (0..count).map(|index| format!("LABEL_{index}")).collect());
            origins.fill(LABELS, &mut self.labels, numbered, "default");
        }
        let in_graph =
            Activation::of_graph(model.activation(output)).filter(|_| self.entities == Some(false));
        origins.fill(ACTIVATION, &mut self.activation, in_graph, "the graph");
        if self.entities == Some(false) && self.activation.is_none() {
            let has_one_label = self.labels.as_ref().is_some_and(|labels| labels.len() == 1);
            let problem_type = files.config.problem_type.as_deref();
            let origin = if problem_type.is_some() { CONFIG_FILE } else { "the number of labels" };
            origins.fill(
                ACTIVATION,
                &mut self.activation,
                Some(activation(problem_type, has_one_label)?),
                origin,
            );
        }
        Ok(())
    }

    /// Checks the completed keys against each other and the output.
    pub(super) fn check(&self, TensorSpec { name, shape, .. }: &TensorSpec) -> Result<(), SettingError> {
        let entities = self.entities == Some(true);
        let labels = self.labels.as_deref().unwrap_or_default();
        let count = labels.len();
        let fits = if entities { matches!(shape.len(), 0 | 3) } else { shape.len() <= 2 };
        let form = if entities { "[texts, tokens, labels]" } else { "[texts, labels]" };
        let is_unusable = |label: &String| !(1..=LABEL_CHARS_MAX).contains(&label.chars().count());
        let only_labels = || "does not apply to named entities".to_owned();
        let faults = [
            (!fits, KEYS.output, format!("{name} has the shape {shape:?}, not {form}")),
            (count == 0, LABELS, format!("is missing, and {CONFIG_FILE} has no id2label: list the labels")),
            (
                count > LABELS_MAX,
                LABELS,
                format!("there are {count} labels: at most {LABELS_MAX} are allowed"),
            ),
            (
                labels.iter().any(is_unusable),
                LABELS,
                format!("a label is not 1 to {LABEL_CHARS_MAX} characters long"),
            ),
            (
                width(shape).is_some_and(|width| width != count),
                LABELS,
                format!("there are {count} labels, but {name} has the shape {shape:?}"),
            ),
            (
                count == 1 && self.activation == Some(Activation::Softmax),
                ACTIVATION,
                "the softmax of one score is always 1: use \"sigmoid\"".to_owned(),
            ),
            (
                !(1..=TEXTS_MAX).contains(&(self.top_k as usize)),
                "classify.top_k",
                format!("{} is not 1 to {TEXTS_MAX}", self.top_k),
            ),
            (
                !self.threshold.is_none_or(f32::is_finite),
                "classify.threshold",
                "is not a finite number".to_owned(),
            ),
            (entities && self.activation.is_some(), ACTIVATION, only_labels()),
            (entities && self.verdict.is_some(), "classify.verdict", only_labels()),
            (
                !entities && self.stride.is_some(),
                "classify.stride",
                "applies only to named entities".to_owned(),
            ),
        ];
        match faults.into_iter().find(|(is_wrong, ..)| *is_wrong) {
            Some((_, key, reason)) => Err(SettingError::new(key, reason)),
            None => Ok(()),
        }
    }

    fn rows(&self) -> Vec<Row> {
        self.text().rows([
            open(
                "output",
                written(&self.output),
                "the only one, else logits",
                "\"scores\"",
                "The output with the logits.",
            ),
            open(
                "labels",
                written(&self.labels),
                "id2label of config.json",
                "[\"fine\", \"fault\"]",
                "The labels, in the order of the scores.",
            ),
            open(
                "activation",
                written(self.activation),
                "by problem_type of config.json, else \"softmax\", or \"sigmoid\" for one label",
                "\"sigmoid\"",
                "`\"softmax\"`, `\"sigmoid\"`, or `\"none\"` for a regression.",
            ),
            row(
                "top_k",
                self.top_k,
                "Most labels for a text, best first. A request can ask for another number.",
            ),
            open(
                "threshold",
                self.threshold.and_then(float),
                "none",
                "0.5",
                "Labels and entities with a lower score are left out. A request can ask for another.",
            ),
            open(
                "entities",
                written(self.entities),
                "as config.json or the output's shape says",
                "true",
                "Find named entities instead of labelling the whole text.",
            ),
            open(
                "stride",
                written(self.stride),
                "none, so that a long text is truncated",
                "128",
                "For entities: read a long text in windows that overlap by this many tokens.",
            ),
        ])
    }
}

/// The number of scores for a text or token, where the graph fixes it.
fn width(shape: &[i64]) -> Option<usize> {
    if shape.len() == 1 { Some(1) } else { usize::try_from(*shape.last()?).ok() }
}

/// The rule of transformers' pipeline.
fn activation(problem_type: Option<&str>, has_one_label: bool) -> Result<Activation, SettingError> {
    match problem_type {
        Some("regression") => Ok(Activation::None),
        Some("multi_label_classification") => Ok(Activation::Sigmoid),
        None | Some("single_label_classification") if has_one_label => Ok(Activation::Sigmoid),
        None | Some("single_label_classification") => Ok(Activation::Softmax),
        Some(other) => {
            let name = clipped(other, NAME_CHARS_MAX);
            let reason = format!("{CONFIG_FILE}: the problem_type {name:?} is not supported: set activation");
            Err(SettingError::new(ACTIVATION, reason))
        }
    }
}

/// The keys with their defaults and meanings, for the sample file and `lineside models check`.
pub(super) fn sections(settings: Option<&Classify>) -> Vec<Section> {
    let verdict = settings.and_then(|settings| settings.verdict.as_ref());
    let VerdictSettings { ok, min_score, pass, fail } = verdict.cloned().unwrap_or_default();
    let verdict_rows = vec![
        open(
            "ok",
            written(&ok).filter(|_| !ok.is_empty()),
            "none (required, except with a sigmoid)",
            "[\"fine\"]",
            "The labels that pass. With a sigmoid, any other label of 0.5 or more fails.",
        ),
        open(
            "min_score",
            min_score.and_then(float),
            "0.5 with a sigmoid, else none",
            "0.8",
            "The score that the best label needs to pass. Without `ok`: the score from which a label fails.",
        ),
        row("pass", pass, "The word for a text that passes."),
        row("fail", fail, "The word for all others, and for empty and truncated texts."),
    ];
    vec![
        Section {
            name: "classify",
            is_there: settings.is_some(),
            about: "Texts in, labels or named entities out.",
            rows: settings.unwrap_or(&Classify::default()).rows(),
        },
        Section {
            name: "classify.verdict",
            is_there: verdict.is_some(),
            about: "A text's labels as one word.",
            rows: verdict_rows,
        },
    ]
}
