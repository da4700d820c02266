//! Superseded functions, as views of their successors.

use std::path::Path;

use crate::{
    scan::{ScanError, ScannedModel, analyze},
    settings::ModelLimits,
};

/// Like [`analyze`], but discards the analysis of the graph.
///
/// # Errors
/// Same as [`analyze`].
#[deprecated(note = "use `analyze`")]
pub fn scan(model: &Path, limits: &ModelLimits) -> Result<ScannedModel, ScanError> {
    analyze(model, limits).map(|(scanned, _)| scanned)
}
