//! The last step of opening a version: decides how its requests are batched and split, and describes it.

use std::time::Duration;

use lineside_node_repository::{LoadError, Signature, scan::GraphAnalysis, settings::Settings};
use lineside_node_runtime::{
    backend::{
        OpenedSessions, Options, Session, guarded,
        providers::{CPU, shares_cores},
    },
    measure,
    validation::ValidationResult,
};
use lineside_node_tasks::Tasks;
use lineside_wire::EngineInfo;

use super::{ScannedVersion, elasticity::OpenedVersion, info, rows::RowEvidence, rules};
use crate::{cache::ResponseCache, elastic::Elasticity, model::ReadyVersion, sequence::Sequences};

/// The sessions of a version after their warm-up, with the tasks that were probed on them.
pub(super) struct WarmSessions {
    pub(super) sessions: Vec<Box<dyn Session>>,
    /// The session for long runs on an idle node, with its threads.
    pub(super) wide: Option<(Box<dyn Session>, u32)>,
    /// The backend's result, without its sessions.
    pub(super) opened: OpenedSessions,
    pub(super) options: Options,
    pub(super) signature: Signature,
    pub(super) sequences: Option<Sequences>,
    pub(super) tasks: Tasks,
}

impl WarmSessions {
    /// Returns the version as it is served.
    ///
    /// # Errors
    /// The settings ask for batching that the model's rows do not allow.
    pub(super) fn into_ready(
        self,
        version: ScannedVersion<'_>,
        analysis: &GraphAnalysis,
        validation: ValidationResult,
    ) -> Result<ReadyVersion, LoadError> {
        let Self { sessions, wide, mut opened, options, signature, sequences, tasks } = self;
        let (source, scanned, settings) = (version.source, version.graph, version.settings.clone());
        let evidence = RowEvidence {
            settings: &settings,
            proof: &analysis.row_proof,
            measured: &validation.measured,
            is_dynamically_quantized: scanned.is_dynamically_quantized,
            batches_texts: tasks.batches_texts(),
        };
        let rows = evidence.independence();
        let (mut decision, warning) = evidence.batching(&rows, &signature)?;
        opened.warnings.extend(warning);
        let is_on_cpu = shares_cores(&opened.provider, &settings.execution);
        let version = OpenedVersion {
            settings: &settings,
            scanned,
            signature: &signature,
            validation: &validation,
            batching: &decision,
            has_independent_rows: rows.holds(),
            is_on_cpu,
        };
        let (mut elasticity, finding) = version.elasticity(wide);
        let (splits_task, chunk_bytes) = (version.splits_task(&tasks.info()), version.chunk_bytes());
        let timings_decide_chunks = version.timings_decide_chunks();
        decision.finding.extend(finding.map(|finding| format!("; {finding}")));
        let count = sessions.len() as u64 + u64::from(elasticity.wide.is_some());
        let rules = rules(&settings, &decision);
        let tasks = tasks.with_independent_rows(rows.holds()).with_batch_size(decision.max_size);
        let warnings = source.warnings().iter().cloned().chain(opened.warnings).collect();
        // Other providers keep a copy of the weights for each session.
        let shared_bytes = if opened.provider == CPU { scanned.bytes } else { 0 };
        let memory_bytes = memory(&validation, shared_bytes, count);
        let validation = ValidationResult { memory_bytes, ..validation };
        let info = info(&settings, scanned, &validation, &decision, &rules, &opened.provider, warnings);
        let precision = opened.precision.map(|precision| precision.as_str().to_owned()).unwrap_or_default();
        let mut info = EngineInfo {
            precision,
            tasks: tasks.info(),
            task_rejection: tasks.rejection().to_owned(),
            ..info
        };
        lineside_wire::chunks::allow(&mut info, splits_task, chunk_bytes);
        // Timings differ between loads, and a field of the model's configuration must not come and go with them.
        if timings_decide_chunks {
            lineside_wire::chunks::default_tensor_bytes(&mut info);
        }
        lineside_wire::chunks::set_independent_rows(&mut info, rows.holds());
        let cache = ResponseCache::new(&settings.cache);
        let run_time = validation.measured.timings.first().map(|(_, ns)| Duration::from_nanos(*ns));
        let warm_up_time = warm_up_time(&validation, &mut elasticity, &settings);
        Ok(ReadyVersion {
            sessions,
            elasticity,
            signature,
            settings,
            tasks,
            sequences,
            cache,
            rules,
            info,
            run_time,
            warm_up_time,
            options,
            generator: None,
            pipeline: None,
            reopen: None,
            snapshot: None,
        })
    }
}

/// Returns the time of a warm-up run on the idle node, which may use the wide session.
fn warm_up_time(
    validation: &ValidationResult,
    elasticity: &mut Elasticity,
    settings: &Settings,
) -> Option<Duration> {
    let one_core = validation.run.filter(|_| settings.warmup.runs > 0)?.took;
    let wide = elasticity.wide.as_mut().and_then(|(session, _)| {
        guarded(|| measure::time_warm_run(session.as_mut(), &settings.warmup)).ok()?.ok()
    });
    Some(wide.map_or(one_core, |wide| wide.min(one_core)))
}

/// Estimates the memory of all sessions of a version, or returns 0 if none was measured. Each session after the first
/// counts without `file_bytes`, since the weights are shared.
fn memory(validation: &ValidationResult, file_bytes: u64, sessions: u64) -> u64 {
    let further = validation.memory_bytes.saturating_sub(file_bytes);
    validation.memory_bytes.saturating_add(further.saturating_mul(sessions.saturating_sub(1)))
}
