//! Opens a language model of the node's repository.

use std::{num::NonZeroUsize, path::Path, thread};

use lineside_wire::{Datatype, EngineInfo, TensorSpec, TextModel};

use super::{
    Generator, GeneratorConfig, GeneratorInfo, SchemaTrial,
    threading::{NotCompared, ThreadChoice, Threading, choose},
};
use crate::{
    batcher::Rules,
    engine::{Options, Signature},
    opening::{ModelOpener, ReadyVersion},
    policy,
    scan::ScannedModel,
    settings::{Settings, Source},
    task::Tasks,
    trial::TrialResult,
};

/// The cores that this process may use.
pub(crate) fn cores() -> NonZeroUsize {
    thread::available_parallelism().unwrap_or(NonZeroUsize::MIN)
}

/// What a model's settings say of how it writes.
pub(crate) fn config(
    library: &Path,
    settings: &Settings,
    Threading { threads, spinning }: Threading,
    schema_trial: Option<SchemaTrial>,
) -> GeneratorConfig {
    let count = |number: u32| NonZeroUsize::new(number as usize);
    let settings = &settings.generate;
    GeneratorConfig {
        library: library.to_owned(),
        rows: count(settings.texts_max).unwrap_or(NonZeroUsize::MIN),
        threads,
        spinning,
        context_max: settings.tokens_max.and_then(count),
        cache_bytes_max: usize::try_from(settings.cache_bytes_max).unwrap_or(usize::MAX),
        schema_trial,
    }
}

/// What it takes and gives as Triton's clients name it. Gateways make texts of it: no node takes these as tensors.
fn signature() -> Signature {
    let text = |name: &str| TensorSpec { name: name.to_owned(), datatype: Datatype::Bytes, shape: vec![1] };
    Signature { inputs: vec![text("text_input")], outputs: vec![text("text_output")] }
}

impl ModelOpener {
    /// Opens the language model in a folder, which a trial has opened before where trials are made.
    ///
    /// # Errors
    /// For the person who put it there.
    pub(crate) fn open_text(
        &self,
        folder: &Path,
        settings: Settings,
        source: &Source,
        scanned: &ScannedModel,
        tried: &TrialResult,
    ) -> Result<ReadyVersion, String> {
        let untried = || choose(&settings.generate, cores(), |_, _| Err(NotCompared::NoTrial));
        let ThreadChoice { threading, finding, .. } = tried.threads.clone().unwrap_or_else(untried);
        let config = config(&self.library, &settings, threading, self.schema_trial.clone());
        let generator = Generator::open(folder, &config).map_err(|error| error.to_string())?;
        let GeneratorInfo { context, rows, token_bytes, chats, calls_tools, findings, files: _ } =
            generator.info();
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let info = EngineInfo {
            sha256: scanned.sha256.clone(),
            file_bytes: scanned.bytes,
            memory_bytes: tried.memory_bytes,
            provider: "cpu".to_owned(),
            finding: match &scanned.gguf {
                Some(gguf) => format!("the model is {gguf}; {finding}"),
                None => finding,
            },
            threads: count(config.threads.get()),
            versions: Some(policy::told(&settings.versions)),
            warnings: source.warnings().iter().chain(findings).cloned().collect(),
            text: Some(TextModel {
                context: count(*context),
                rows: count(*rows),
                token_bytes: *token_bytes as u64,
                chats: *chats,
                keeps_schemas: true,
                calls_tools: *calls_tools,
            }),
            ..EngineInfo::default()
        };
        Ok(ReadyVersion {
            sessions: Vec::new(),
            signature: signature(),
            settings,
            tasks: Tasks::default(),
            sequences: None,
            cache: None,
            rules: Rules::default(),
            info,
            run_time: None,
            options: Options::default(),
            generator: Some(generator),
        })
    }
}
