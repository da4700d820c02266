//! The ids of files and batches, in the form that OpenAI's clients know.

use http::StatusCode;
use lineside_gateway_core::errors::Rejection;
use lineside_jobs::{InvalidJobId, JobId, Status};
use percent_encoding::percent_decode_str;

/// What begins the ids of files and batches.
pub(crate) const FILE: &str = "file-";

pub(crate) const BATCH: &str = "batch_";

/// The job, file or batch that an id in a path means.
pub(crate) fn plain(id: &str) -> &str {
    let id = id.strip_prefix(FILE).or_else(|| id.strip_prefix(BATCH)).unwrap_or(id);
    ResultFile::of(id).map_or(id, |which| id.trim_end_matches(which.end()))
}

/// The files that a batch makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResultFile {
    /// Of what succeeded.
    Output,
    /// Of what failed or was cancelled.
    Errors,
}

impl ResultFile {
    /// What ends its id.
    pub(super) const fn end(self) -> &'static str {
        match self {
            Self::Output => "-output",
            Self::Errors => "-errors",
        }
    }

    /// The one that this id is of, if it is of one.
    pub(super) fn of(id: &str) -> Option<Self> {
        [Self::Output, Self::Errors].into_iter().find(|which| id.ends_with(which.end()))
    }

    /// Its id.
    pub(super) fn file(self, batch: JobId) -> String {
        format!("{FILE}{batch}{}", self.end())
    }

    pub(crate) const fn states(self) -> &'static [Status] {
        match self {
            Self::Output => &[Status::Succeeded],
            Self::Errors => &[Status::Failed, Status::Canceled],
        }
    }
}

/// An uploaded file, or a result file of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    pub(super) id: JobId,
    pub(super) of_batch: Option<ResultFile>,
}

impl FileId {
    pub(super) const fn uploaded(id: JobId) -> Self {
        Self { id, of_batch: None }
    }

    pub(crate) fn path(self) -> String {
        format!("/v1/files/{FILE}{}{}", self.id, self.of_batch.map_or("", ResultFile::end))
    }
}

/// Parses the id of a job, a file or a batch.
pub(crate) fn id(name: &str) -> Result<JobId, Rejection> {
    let unknown =
        |error: InvalidJobId| Rejection::new(StatusCode::NOT_FOUND, "JOB_NOT_FOUND", error.to_string());
    // The message quotes it as its caller wrote it.
    plain(&percent_decode_str(name).decode_utf8_lossy()).parse().map_err(unknown)
}
