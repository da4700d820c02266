//! Decides at load which requests gateways may run in chunks. Pure.

use lineside_wire::{TaskInfo, chunks};

use super::elasticity::OpenedVersion;

impl OpenedVersion<'_> {
    /// Returns the clause of the version's finding that allows chunks; empty if none are.
    pub(super) fn chunks(&self, tasks: &[TaskInfo]) -> String {
        // These tasks run a request in batches anyway, and one text at a time where that changes a result.
        let lists = [TaskInfo::EMBED, TaskInfo::CLASSIFY, TaskInfo::RERANK, TaskInfo::TABLE];
        let has_task = tasks.iter().any(|task| lists.contains(&task.section.as_str()));
        chunks::finding(has_task && self.settings.sequence.is_none(), self.chunk_bytes())
    }

    fn chunk_bytes(&self) -> Option<u64> {
        let limits = &self.settings.limits;
        // Chunks would pass a limit that is to reject their request.
        let is_limited =
            self.settings.rows_max() != 0 || limits.elements_max.is_some() || !limits.max_shape.is_empty();
        if is_limited || !self.may_split_rows() {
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
    use super::*;

    #[test]
    fn only_a_model_whose_time_follows_its_rows_gets_a_chunk_size() {
        const MS: u64 = 1_000_000;
        assert_eq!(chunk_rows(&[(1, 7 * MS), (4, 13 * MS), (16, 37 * MS)]), Some(50));
        assert_eq!(chunk_rows(&[(1, 900 * MS), (4, 3600 * MS)]), Some(1));
        assert_eq!(chunk_rows(&[(1, 20 * MS), (4, 21 * MS), (16, 24 * MS)]), None);
        assert_eq!(chunk_rows(&[(1, MS)]), None);
        assert_eq!(chunk_rows(&[]), None, "rows that depend on each other are not timed");
    }
}
