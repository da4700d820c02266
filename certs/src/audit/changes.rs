//! A member's own audit log, which records the changes that it accepted and their authors.

use std::path::PathBuf;

use lineside_wire::wall_clock;
use serde::Serialize;

use super::{Event, Line, append};
use crate::disk::FileWorker;

/// The maximum length of a field in characters, so that one change cannot push many others out of the log.
const FIELD_CHARS_MAX: usize = 1000;

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AuditEvent {
    /// Settings were pushed, or a station was applied.
    SettingsChanged,
    /// A model was rolled back, removed or restored.
    ModelChanged,
    /// A model's load or unload was requested.
    ModelRequested,
    /// A record's verdict was corrected, or its correction withdrawn.
    VerdictCorrected,
    /// A station's other member became active, or one was confirmed.
    StationSwitched,
    /// A station was applied without its review, or against its findings.
    ReviewSkipped,
}

/// Appends to the audit log in a member's state directory. A failure is only logged, since the change is already made.
#[derive(Clone, Debug)]
pub struct AuditLog {
    directory: PathBuf,
    files: FileWorker,
}

impl AuditLog {
    /// Creates a handle to the audit log in `directory`.
    #[must_use]
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, files: FileWorker::default() }
    }

    /// Records that the author `by` changed the object `name`, and how. Waits until the entry is on disk.
    pub async fn note(&self, event: AuditEvent, name: &str, by: &str, how: &str) {
        let (log, [name, by, how]) = (self.clone(), [name, by, how].map(str::to_owned));
        let write = move || {
            log.note_blocking(event, &name, &by, &how);
            Ok(())
        };
        if let Err(error) = Box::pin(self.files.run(write)).await {
            tracing::error!(%error, ?event, "the audit log cannot be written");
        }
    }

    /// The blocking version of [`Self::note`].
    pub fn note_blocking(&self, event: AuditEvent, name: &str, by: &str, how: &str) {
        let [name, from, reason] =
            [name, by, how].map(|text| Some(text.chars().take(FIELD_CHARS_MAX).collect()));
        let lines = [Line { name, from, reason, ..Line::new(Event::Change(event)) }];
        if let Err(error) = append(&self.directory, &lines, wall_clock()) {
            tracing::error!(%error, ?event, by, how, "the audit log cannot be written");
        }
    }
}
