//! Opens a language model of the node's repository.

use std::path::Path;

use lineside_node_generation::{Generator, GeneratorConfig, GeneratorInfo};
use lineside_node_repository::{
    LoadError, Signature, policy,
    scan::ScannedModel,
    settings::{Settings, Source},
};
use lineside_node_runtime::{
    backend::Options,
    thread_choice::{ComparisonError, ThreadChoice, choose},
    threads::cores,
    validation::ValidationResult,
};
use lineside_node_tasks::Tasks;
use lineside_wire::{Datatype, EngineInfo, TEXT_REVISION, TensorSpec, TextModel};

use crate::{batcher::BatchRules, elastic::Elasticity, model::ReadyVersion, opening::ModelOpener};

/// Returns the signature that Triton's clients expect. Gateways translate it to generation calls: no node accepts these
/// tensors.
fn signature() -> Signature {
    let text = |name: &str| TensorSpec { name: name.to_owned(), datatype: Datatype::Bytes, shape: vec![1] };
    Signature { inputs: vec![text("text_input")], outputs: vec![text("text_output")] }
}

impl ModelOpener {
    /// Opens the language model in `folder`, after its validation run if those are enabled.
    ///
    /// # Errors
    /// Returns a message for the operator.
    pub(crate) fn open_language_model(
        &self,
        folder: &Path,
        settings: Settings,
        source: &Source,
        scanned: &ScannedModel,
        validation: &ValidationResult,
    ) -> Result<ReadyVersion, LoadError> {
        let untried = || choose(&settings.generate, cores(), |_, _| Err(ComparisonError::NoTrial));
        let ThreadChoice { threading, finding, .. } = validation.threads.clone().unwrap_or_else(untried);
        let config =
            GeneratorConfig::from_settings(&self.library, &settings, threading, self.schema_trial.clone());
        let generator = Generator::open(folder, &config).map_err(LoadError::runtime)?;
        let GeneratorInfo { context, slots, token_bytes, chats, calls_tools, reasons, diagnostics, files: _ } =
            generator.info();
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let info = EngineInfo {
            sha256: scanned.sha256.clone(),
            file_bytes: scanned.bytes,
            memory_bytes: validation.memory_bytes,
            provider: "cpu".to_owned(),
            finding: match &scanned.gguf {
                Some(gguf) => format!("the model is {gguf}; {finding}"),
                None => finding,
            },
            threads: count(config.threads.get()),
            versions: Some(policy::told(&settings.versions)),
            warnings: source.warnings().iter().chain(diagnostics).cloned().collect(),
            text: Some(TextModel {
                context: count(*context),
                rows: count(*slots),
                token_bytes: *token_bytes as u64,
                chats: *chats,
                keeps_schemas: true,
                calls_tools: *calls_tools,
                reasons: *reasons,
                revision: TEXT_REVISION,
            }),
            ..EngineInfo::default()
        };
        Ok(ReadyVersion {
            sessions: Vec::new(),
            elasticity: Elasticity::default(),
            signature: signature(),
            settings,
            tasks: Tasks::default(),
            sequences: None,
            cache: None,
            rules: BatchRules::default(),
            info,
            run_time: None,
            warm_up_time: None,
            options: Options::default(),
            generator: Some(generator),
            pipeline: None,
            reopen: None,
            snapshot: None,
        })
    }
}
