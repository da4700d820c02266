//! Which task of texts a model's files ask for.

use lineside_wire::TaskInfo;

use super::{
    files::{LIBRARY_FILE, LibraryConfig, MODULES_FILE, Module, POOLING_FILE, TRANSFORMER_FILES, exists},
    inputs::INPUT_IDS,
    settings::{TOKENIZER_FILE, VOCABULARY_FILES},
};
use crate::{
    ModelContext,
    model_config::{CONFIG_FILE, ModelConfig, read_json},
};

/// The ends of `architectures` that name a head on the encoder.
pub(crate) const SEQUENCE_HEAD: &str = "ForSequenceClassification";
pub(crate) const TOKEN_HEAD: &str = "ForTokenClassification";

/// The ends of `architectures` whose hidden states are used as embeddings.
const ENCODERS: [&str; 4] = ["Model", "ForMaskedLM", "ForPreTraining", "ForCausalLM"];

/// The outputs that hold embeddings, in the order of preference.
pub(crate) const EMBEDDING_OUTPUTS: [&str; 3] =
    ["sentence_embedding", "last_hidden_state", "token_embeddings"];

/// The section of the task, if any. One function decides for all three, so that at most one is implied.
pub(crate) fn section(model: ModelContext<'_>) -> Option<&'static str> {
    let ModelContext { signature, folder, .. } = model;
    if !signature.inputs.iter().any(|spec| spec.name == INPUT_IDS) {
        return None;
    }
    // A broken file is reported by the task that reads it.
    let (Ok(config), Ok(modules), Ok(library)) = (
        ModelConfig::read(folder, CONFIG_FILE),
        read_json::<Vec<Module>>(folder, MODULES_FILE, MODULES_FILE),
        read_json::<LibraryConfig>(folder, LIBRARY_FILE, LIBRARY_FILE),
    ) else {
        return Some(TaskInfo::EMBED);
    };
    let architecture = config.as_ref().map_or("", ModelConfig::architecture);
    let is_cross_encoder =
        library.and_then(|library| library.model_type).is_some_and(|name| name == "CrossEncoder");
    let pools = modules.iter().flatten().any(|module| module.name() == "Pooling");
    if is_cross_encoder || (architecture.ends_with(SEQUENCE_HEAD) && !pools) {
        let stated = config.as_ref().and_then(|config| Some(config.labels(CONFIG_FILE).ok()?.len()));
        let labels = logits_width(model).or(stated);
        let scores_pairs = labels == Some(1) || !architecture.ends_with(SEQUENCE_HEAD);
        return Some(if scores_pairs { TaskInfo::RERANK } else { TaskInfo::CLASSIFY });
    }
    if modules.is_some() {
        return Some(TaskInfo::EMBED);
    }
    if architecture.ends_with(TOKEN_HEAD) {
        return Some(TaskInfo::CLASSIFY);
    }
    // Only Sentence Transformers writes these, and a copy may lack its `modules.json`.
    if TRANSFORMER_FILES.iter().chain([&POOLING_FILE]).any(|file| exists(folder, file)) {
        return Some(TaskInfo::EMBED);
    }
    let has_output = |name: &&str| signature.outputs.iter().any(|spec| spec.name == *name);
    // `architectures` is optional, and the outputs then tell.
    let is_unnamed = config.is_some() && architecture.is_empty();
    let is_encoder = is_unnamed || ENCODERS.iter().any(|end| architecture.ends_with(end));
    let has_embeddings =
        has_output(&EMBEDDING_OUTPUTS[0]) || (is_encoder && EMBEDDING_OUTPUTS.iter().any(has_output));
    let has_tokenizer = || VOCABULARY_FILES.iter().chain([&TOKENIZER_FILE]).any(|file| exists(folder, file));
    (has_embeddings && has_tokenizer()).then_some(TaskInfo::EMBED)
}

/// The name of the output that a classifier or reranker reads without settings, if the model has it.
pub(crate) fn logits<'a>(model: ModelContext<'a>) -> Option<&'a str> {
    match &model.signature.outputs[..] {
        [only] => Some(&only.name),
        several => several.iter().map(|spec| spec.name.as_str()).find(|name| *name == "logits"),
    }
}

fn logits_width(model: ModelContext<'_>) -> Option<usize> {
    let spec = model.signature.outputs.iter().find(|spec| Some(spec.name.as_str()) == logits(model))?;
    usize::try_from(*spec.shape.get(1)?).ok()
}
