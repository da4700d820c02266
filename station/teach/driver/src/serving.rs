//! The version that a taught one would replace.

use std::path::Path;

use lineside_teach::Earlier;
use serde::de::DeserializeOwned;

use crate::Error;

/// The file beside a taught model's graph that has its whole report.
pub const REPORT_JSON: &str = "report.json";

/// Largest such file: 2,000 images with the longest paths, each in several lists.
const REPORT_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Default)]
pub struct Serving {
    /// `version 3`.
    pub description: String,
    /// Of its graph.
    pub sha256: String,
    pub is_taught: bool,
    /// Its words for pass and fail, if it has them.
    pub verdicts: Vec<String>,
    /// Its `model.toml` if it was taught: the settings of another graph do not fit.
    pub settings: toml::Table,
    /// Its report, if it was taught and still has its own.
    pub report: Option<Earlier>,
}

/// Reads such a file, as far as `T` has its fields. `None` if there is no such file.
pub fn read_report<T: DeserializeOwned>(file: &Path) -> Result<Option<T>, Error> {
    let unreadable = |why: String| {
        let what = format!("cannot read the checks of the version before from its {REPORT_JSON}");
        Error::new(what, why, "teach under another name, or remove that file from the version")
    };
    let json = lineside_disk::read(file, REPORT_BYTES_MAX).map_err(|error| unreadable(error.to_string()))?;
    json.map(|json| serde_json::from_slice(&json).map_err(|error| unreadable(error.to_string()))).transpose()
}
