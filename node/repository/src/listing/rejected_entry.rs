//! Repository entries that are rejected as models.

use std::path::{Component, PathBuf};

use lineside_wire::ModelName;

use crate::{foreign::Foreign, listing};

/// A repository entry that is not a model, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct RejectedEntry {
    /// The entry's path within the repository.
    pub path: PathBuf,
    /// The reason for the rejection, and the remedy.
    pub reason: String,
}

impl RejectedEntry {
    /// Returns the name under which the entry appears in the model list, or `None` if it concerns the whole repository.
    pub fn listed_as(&self) -> Option<ModelName> {
        let Some(Component::Normal(first)) = self.path.components().next() else { return None };
        let first = first.to_string_lossy();
        let stem = match Foreign::by_name(&first) {
            Some((stem, _)) => stem,
            None => first.strip_suffix(".toml").unwrap_or_else(|| listing::stem(&first)),
        };
        Self::name_for(stem).or_else(|| "unnamed".parse().ok())
    }

    /// Derives a valid, recognisable model name from `text`, if it has enough ASCII letters.
    pub(super) fn name_for(text: &str) -> Option<ModelName> {
        let legal = |letter: char| match letter {
            'ä' => "ae".to_owned(),
            'ö' => "oe".to_owned(),
            'ü' => "ue".to_owned(),
            'Ä' => "Ae".to_owned(),
            'Ö' => "Oe".to_owned(),
            'Ü' => "Ue".to_owned(),
            'ß' => "ss".to_owned(),
            letter if letter.is_ascii_alphanumeric() || matches!(letter, '.' | '_') => letter.to_string(),
            _ => "-".to_owned(),
        };
        let name: String = text.chars().map(legal).collect();
        let name = name.trim_start_matches('.').trim_matches('-');
        name[..name.len().min(ModelName::BYTES_MAX)].parse().ok()
    }
}
