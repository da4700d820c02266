//! The names of a model's labels.

use lineside_node_repository::settings::SettingError;

use super::settings::Predict;
use crate::fitting::{LABELS_BYTES_MAX, ModelContext};

/// Most labels: the largest set in the field has a fifth of it.
const LABELS_MAX: usize = 100_000;

/// Longest label, in characters. ImageNet's lists of synonyms reach 121, and a full response stays near a megabyte.
const LABEL_CHARS_MAX: usize = 1000;

/// From the settings or their labels file; empty where the model has no names.
///
/// # Errors
/// The file cannot be read, or a label is empty or too long.
pub(super) fn read(settings: &Predict, model: ModelContext<'_>) -> Result<Vec<String>, SettingError> {
    let (labels, key) = match &settings.labels_file {
        None => (settings.labels.clone(), "predict.labels"),
        Some(_) if !settings.labels.is_empty() => {
            return Err(SettingError::new("predict.labels_file", "applies only without labels"));
        }
        Some(name) => {
            let key = "predict.labels_file";
            let text = model
                .folder
                .read(name, LABELS_BYTES_MAX)
                .map_err(|reason| SettingError::new(key, reason.to_string()))?;
            (text.trim_end().lines().map(|line| line.trim().to_owned()).collect(), key)
        }
    };
    if labels.len() > LABELS_MAX {
        return Err(SettingError::new(
            key,
            format!("there are {} labels: at most {LABELS_MAX} are allowed", labels.len()),
        ));
    }
    let unfit = |label: &String| label.is_empty() || label.chars().count() > LABEL_CHARS_MAX;
    match labels.iter().position(unfit) {
        Some(at) if settings.labels_file.is_some() => {
            let reason = format!("line {} has no label of 1 to {LABEL_CHARS_MAX} characters", at + 1);
            Err(SettingError::new(key, reason))
        }
        Some(at) => {
            Err(SettingError::new(key, format!("label {at} is not 1 to {LABEL_CHARS_MAX} characters long")))
        }
        None => Ok(labels),
    }
}
