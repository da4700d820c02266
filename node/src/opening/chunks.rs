//! Decides at load which requests gateways may run in chunks. Pure.

use lineside_wire::{Datatype, TaskInfo, chunks};

use super::elasticity::OpenedVersion;

impl OpenedVersion<'_> {
    /// Whether the texts, documents or records of a request may run apart.
    pub(super) fn splits_task(&self, tasks: &[TaskInfo]) -> bool {
        // Texts run one at a time where a batch changes a result, and a table's chunks are whole runs of the model.
        let lists = [TaskInfo::EMBED, TaskInfo::CLASSIFY, TaskInfo::RERANK, TaskInfo::TABLE];
        let has_task = tasks.iter().any(|task| lists.contains(&task.section.as_str()));
        has_task && self.settings.sequence.is_none()
    }

    /// Returns the input bytes of the smallest chunk of raw tensors; `None` if they must not be split.
    pub(super) fn chunk_bytes(&self) -> Option<u64> {
        let limits = &self.settings.limits;
        // Chunks would pass a limit that is to reject their request.
        let is_limited =
            self.settings.rows_max() != 0 || limits.elements_max.is_some() || !limits.max_shape.is_empty();
        // A gateway checks each request for rows that depend on each other, which labels alone do not show.
        let has_floats = self.signature.outputs.iter().any(|output| output.datatype == Datatype::Fp32);
        if is_limited || !has_floats || !self.may_split_rows() {
            return None;
        }
        let rows = chunk_rows(&self.tried.measured.timings)?.max(self.batching.max_size);
        rows.checked_mul(self.tried.run?.input_bytes)
    }
}

/// Returns the rows that run in the time of a chunk, from rows and nanoseconds of measured runs. `None` where more rows
/// took hardly longer: chunks would multiply the cost of a run.
fn chunk_rows(timings: &[(u64, u64)]) -> Option<u64> {
    let (&(few, short), &(many, long)) = timings.first().zip(timings.last())?;
    if long < short.saturating_add(short / 2) {
        return None;
    }
    let row_ns = (long - short).checked_div(many.saturating_sub(few))?;
    let rows = chunks::RUN_TIME.as_nanos().checked_div(row_ns.into())?;
    u64::try_from(rows.max(1)).ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use lineside_node_repository::{Signature, scan::ScannedModel, settings::Settings};
    use lineside_node_runtime::{
        measure::{Decision, Measurement, RunTime},
        validation::ValidationResult,
    };
    use lineside_wire::TensorSpec;

    use super::*;

    const MS: u64 = 1_000_000;

    /// What a model with this `model.toml` and this output is allowed, whose rows of 100 bytes take 10 ms each.
    fn allowed(settings: &str, datatype: Datatype, scanned: &ScannedModel) -> (bool, Option<u64>) {
        let settings: Settings = toml::from_str(settings).unwrap();
        let outputs = vec![TensorSpec { name: "y".to_owned(), datatype, shape: vec![-1] }];
        let tried = ValidationResult {
            measured: Measurement { unfit: None, timings: vec![(1, 10 * MS), (4, 40 * MS)] },
            run: Some(RunTime { input_bytes: 100, took: Duration::from_millis(10) }),
            ..ValidationResult::default()
        };
        let version = OpenedVersion {
            settings: &settings,
            scanned,
            signature: &Signature { inputs: Vec::new(), outputs },
            tried: &tried,
            batching: &Decision::default(),
            is_on_cpu: true,
        };
        let task = TaskInfo { section: TaskInfo::EMBED.to_owned(), ..TaskInfo::default() };
        (version.splits_task(&[task]), version.chunk_bytes())
    }

    #[test]
    fn rows_that_may_depend_on_each_other_are_not_split() {
        let plain = ScannedModel::default();
        let quantized = ScannedModel { is_dynamically_quantized: true, ..ScannedModel::default() };
        assert_eq!(allowed("", Datatype::Fp32, &plain), (true, Some(1000)));
        assert_eq!(allowed("", Datatype::Fp32, &quantized), (true, None));
        assert_eq!(allowed("", Datatype::Int64, &plain), (true, None));
        assert_eq!(allowed("[batching]\nmax_size = 1", Datatype::Fp32, &plain), (true, None));
        assert_eq!(allowed("[sequence]", Datatype::Fp32, &plain), (false, None));
    }

    #[test]
    fn only_a_model_whose_time_follows_its_rows_gets_a_chunk_size() {
        assert_eq!(chunk_rows(&[(1, 7 * MS), (4, 13 * MS), (16, 37 * MS)]), Some(50));
        assert_eq!(chunk_rows(&[(1, 900 * MS), (4, 3600 * MS)]), Some(1));
        assert_eq!(chunk_rows(&[(1, 20 * MS), (4, 21 * MS), (16, 24 * MS)]), None);
        assert_eq!(chunk_rows(&[(1, MS)]), None);
        assert_eq!(chunk_rows(&[]), None, "rows that depend on each other are not timed");
    }
}
