//! Completes `[embed]` from the files of Sentence Transformers.
//!
//! Without them a model gives vectors that look right and differ from those of its training.

use lineside_node_repository::{
    clipped,
    settings::{Folder, SettingError},
};
use lineside_wire::TensorSpec;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{
    Embed,
    dense::NORMALIZE,
    settings::{KEYS, Pooling, PoolingModes},
};
use crate::{
    ModelContext,
    fitting::names,
    model_config::{CONFIG_FILE, read_json},
    origins::Origins,
    text::{
        files::{LIBRARY_FILE, MODULES_FILE, Module, NAME_CHARS_MAX, POOLING_FILE, TextFiles},
        implied::EMBEDDING_OUTPUTS,
    },
};

const POOLING: &str = "embed.pooling";
const INCLUDE_PROMPT: &str = "embed.include_prompt";
const STEPS: &str = "embed.steps";

/// The switches of older files, in the order in which their vectors are concatenated.
const POOLING_SWITCHES: [(&str, Pooling); 6] = [
    ("pooling_mode_cls_token", Pooling::Cls),
    ("pooling_mode_max_tokens", Pooling::Max),
    ("pooling_mode_mean_tokens", Pooling::Mean),
    ("pooling_mode_mean_sqrt_len_tokens", Pooling::MeanSqrtLenTokens),
    ("pooling_mode_weightedmean_tokens", Pooling::WeightedMean),
    ("pooling_mode_lasttoken", Pooling::LastToken),
];

#[derive(Deserialize)]
struct PoolingConfig {
    pooling_mode: Option<PoolingModes>,
    include_prompt: Option<bool>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

/// # Errors
/// A file cannot be read, or asks for something that is not supported.
pub(super) fn complete(
    settings: &mut Embed,
    model: ModelContext<'_>,
    origins: &mut Origins,
) -> Result<(), SettingError> {
    let files = TextFiles::read(model.folder, &KEYS)?;
    (settings.max_tokens, settings.truncation_side, settings.lowercase) =
        settings.text().completed(model, &files, origins)?;
    let output = output(settings, model, &files)?;
    origins.fill(KEYS.output, &mut settings.output, Some(output.name.clone()), "the graph");
    // Such a graph was exported with all modules in it.
    let is_pooled = output.shape.len() == 2;
    if is_pooled {
        origins.fill(POOLING, &mut settings.pooling, Some(PoolingModes(vec![Pooling::None])), "the graph");
    }
    if let Some(modules) = &files.modules {
        if !is_pooled && settings.steps.is_none() {
            origins.fill(STEPS, &mut settings.steps, Some(steps(modules)?), MODULES_FILE);
        }
        let normalizes = modules.last().is_some_and(|module| module.name() == "Normalize");
        origins.fill("embed.normalize", &mut settings.normalize, Some(normalizes), MODULES_FILE);
    }
    settings.normalize.get_or_insert(true);
    pooling(settings, model.folder, &files, origins)?;
    origins.fill("embed.truncate_dim", &mut settings.truncate_dim, files.library.truncate_dim, LIBRARY_FILE);
    // A prefix is what users wrote for a prompt before prompts were read: both together would repeat it.
    if settings.prefix.is_none() {
        origins.fill("embed.prompts", &mut settings.prompts, files.library.prompts(), LIBRARY_FILE);
        let default = files.library.default_prompt_name;
        origins.fill("embed.default_prompt", &mut settings.default_prompt, default, LIBRARY_FILE);
    }
    let has_prompts = settings.prompts.iter().flatten().any(|(_, text)| !text.is_empty());
    if is_pooled && has_prompts && settings.include_prompt == Some(false) {
        let reason = "include_prompt = false is not supported for a graph that pools by itself: set output to the \
                      vectors of the tokens, such as \"token_embeddings\"";
        return Err(SettingError::new(INCLUDE_PROMPT, reason));
    }
    Ok(())
}

/// The output that the settings name, or the one that holds embeddings.
fn output<'a>(
    settings: &Embed,
    model: ModelContext<'a>,
    files: &TextFiles,
) -> Result<&'a TensorSpec, SettingError> {
    let outputs = &model.signature.outputs;
    let known = EMBEDDING_OUTPUTS.into_iter().find(|known| outputs.iter().any(|spec| spec.name == *known));
    let chosen = settings.output.as_deref().or(known);
    let spec = &outputs[model.output(chosen, KEYS.output)?];
    let TensorSpec { name, shape, .. } = spec;
    let wrong = |reason| Err(SettingError::new(KEYS.output, reason));
    if !matches!(shape.len(), 0 | 2 | 3) {
        let all = names(outputs);
        return wrong(format!(
            "{name} has the shape {shape:?}: vectors are [texts, n] or [texts, tokens, n]; the model has {all}"
        ));
    }
    let width = shape.last().and_then(|width| usize::try_from(*width).ok());
    let is_classifier = files.config.architecture().ends_with("Classification")
        && width == files.config.labels(KEYS.output).ok().map(|labels| labels.len());
    let is_per_word = width.is_some() && width == files.number("vocab_size").map(|size| size as usize);
    if chosen.is_none() && (name.ends_with("logits") || is_classifier || is_per_word) {
        return wrong(format!(
            "{name} holds scores of labels or words, not embeddings: export the model with --task \
             feature-extraction, or set output = {name:?} to use it anyway"
        ));
    }
    Ok(spec)
}

/// The steps between pooling and a final normalisation.
fn steps(modules: &[Module]) -> Result<Vec<String>, SettingError> {
    let unsupported = |what: String| {
        let remedy = "export the model with optimum-cli, which puts all modules into the graph";
        SettingError::new(STEPS, format!("{MODULES_FILE}: {what} is not supported: {remedy}"))
    };
    let mut steps = Vec::new();
    for (at, module) in modules.iter().enumerate() {
        match (at, module.name()) {
            (0, "Transformer") | (1, "Pooling") => {}
            (2.., "Normalize") if at + 1 == modules.len() => {}
            (2.., "Normalize") => steps.push(NORMALIZE.to_owned()),
            (2.., "Dense") => steps.push(module.path.clone()),
            (_, name) => {
                return Err(unsupported(format!("{} as module {at}", clipped(name, NAME_CHARS_MAX))));
            }
        }
    }
    if modules.len() < 2 { Err(unsupported("a model without Pooling".to_owned())) } else { Ok(steps) }
}

fn pooling(
    settings: &mut Embed,
    folder: &Folder,
    files: &TextFiles,
    origins: &mut Origins,
) -> Result<(), SettingError> {
    let listed = files.modules.iter().flatten().find(|module| module.name() == "Pooling");
    let file =
        listed.map_or_else(|| POOLING_FILE.to_owned(), |module| format!("{}/config.json", module.path));
    match read_json::<PoolingConfig>(folder, &file, POOLING)? {
        Some(config) => {
            let is_on = |key: &str| config.rest.get(key) == Some(&Value::Bool(true));
            let is_unknown = |key: &&String| {
                key.starts_with("pooling_mode_")
                    && is_on(key.as_str())
                    && !POOLING_SWITCHES.iter().any(|(known, _)| *known == key.as_str())
            };
            if settings.pooling.is_none()
                && let Some(key) = config.rest.keys().find(is_unknown)
            {
                let reason =
                    format!("{file}: {} is not supported: set pooling", clipped(key, NAME_CHARS_MAX));
                return Err(SettingError::new(POOLING, reason));
            }
            let switched: Vec<_> =
                POOLING_SWITCHES.iter().filter(|(key, _)| is_on(key)).map(|(_, mode)| *mode).collect();
            let switched = (!switched.is_empty()).then_some(PoolingModes(switched));
            origins.fill(POOLING, &mut settings.pooling, config.pooling_mode.or(switched), &file);
            origins.fill(INCLUDE_PROMPT, &mut settings.include_prompt, config.include_prompt, &file);
        }
        None if listed.is_some() && settings.pooling.is_none() => {
            let reason = format!(
                "{MODULES_FILE} lists {file}, which is missing: copy it from the model, or set pooling"
            );
            return Err(SettingError::new(POOLING, reason));
        }
        // In a decoder only the last token has seen the whole text.
        None if files.config.architecture().ends_with("ForCausalLM")
            && files.config.rest.get("is_causal") != Some(&Value::Bool(false)) =>
        {
            origins.fill(
                POOLING,
                &mut settings.pooling,
                Some(PoolingModes(vec![Pooling::LastToken])),
                CONFIG_FILE,
            );
        }
        None => {}
    }
    settings.pooling.get_or_insert_with(|| PoolingModes(vec![Pooling::Mean]));
    Ok(())
}
