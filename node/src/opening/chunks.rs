//! Decides at load which requests gateways may run in chunks. Pure.

use lineside_wire::{TaskInfo, chunks};

use super::elasticity::OpenedVersion;

impl OpenedVersion<'_> {
    /// Whether the texts, documents or records of a request may run separately.
    pub(super) fn splits_task(&self, tasks: &[TaskInfo]) -> bool {
        let takes_one_row = self.signature.inputs.iter().any(|input| input.shape.first() == Some(&1));
        let has_task = tasks.iter().any(|task| match task.section.as_str() {
            // Without independent rows, texts run one by one, so chunking does not change their results.
            TaskInfo::EMBED | TaskInfo::CLASSIFY | TaskInfo::RERANK => true,
            TaskInfo::TABLE => self.has_independent_rows || takes_one_row,
            _ => false,
        });
        has_task && self.settings.sequence.is_none()
    }

    /// Whether only the measured run times decide if raw tensors are split.
    pub(super) fn timings_decide_chunks(&self) -> bool {
        let limits = &self.settings.limits;
        // Chunking would bypass a limit that should reject the whole request.
        let is_limited =
            self.settings.rows_max() != 0 || limits.elements_max.is_some() || !limits.max_shape.is_empty();
        !is_limited && self.may_split_rows() && !self.validation.measured.timings.is_empty()
    }

    /// Returns the input bytes of the smallest chunk of raw tensors; `None` if they must not be split.
    pub(super) fn chunk_bytes(&self) -> Option<u64> {
        if !self.timings_decide_chunks() {
            return None;
        }
        let rows = chunk_rows(&self.validation.measured.timings)?.max(self.batching.max_size);
        rows.checked_mul(self.validation.run?.input_bytes)
    }
}

/// Returns how many rows run in a chunk's target time, given measured pairs of rows and nanoseconds. Returns `None` if
/// the time barely grows with the rows, since chunks would multiply the fixed cost of a run.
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

    use super::*;

    const MS: u64 = 1_000_000;

    /// Returns the chunking allowed for a model with this `model.toml` and task, whose 100-byte rows take 10 ms each.
    fn allowed(settings: &str, section: &str, has_independent_rows: bool) -> (bool, Option<u64>) {
        let settings: Settings = toml::from_str(settings).unwrap();
        let validation = ValidationResult {
            measured: Measurement { unfit: None, timings: vec![(1, 10 * MS), (4, 40 * MS)] },
            run: Some(RunTime { input_bytes: 100, took: Duration::from_millis(10) }),
            ..ValidationResult::default()
        };
        let version = OpenedVersion {
            settings: &settings,
            scanned: &ScannedModel::default(),
            signature: &Signature::default(),
            validation: &validation,
            batching: &Decision::default(),
            has_independent_rows,
            is_on_cpu: true,
        };
        let task = TaskInfo { section: section.to_owned(), ..TaskInfo::default() };
        (version.splits_task(&[task]), version.chunk_bytes())
    }

    #[test]
    fn rows_that_may_depend_on_each_other_are_not_split() {
        let (texts, table) = (TaskInfo::EMBED, TaskInfo::TABLE);
        assert_eq!(allowed("", table, true), (true, Some(1000)));
        assert_eq!(allowed("", table, false), (false, None));
        assert_eq!(allowed("", texts, false), (true, None));
        assert_eq!(allowed("[batching]\nmax_size = 1", texts, true), (true, None));
        assert_eq!(allowed("[batching]\nmode = 'on'\nmax_size = 1", texts, true), (true, Some(1000)));
        assert_eq!(allowed("[sequence]", texts, true), (false, None));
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
