//! A file that a setting names.

use std::path::PathBuf;

/// A file that a setting names.
#[derive(Clone, Debug, PartialEq)]
pub struct NamedFile {
    /// The key, as `section.name`.
    pub key: String,
    /// The key itself, or the table that holds it: `brokers.line-4`.
    pub owner: String,
    pub path: PathBuf,
    /// The settings that determine where the file's content is sent.
    pub(crate) destination: Vec<toml::Value>,
}

impl NamedFile {
    /// Returns the setting's name for a message.
    pub fn setting(&self) -> String {
        match self.key.split_once('.') {
            Some((_, name)) if self.key != self.owner => format!("{name} of {}", self.owner),
            _ => self.key.clone(),
        }
    }
}

/// A file that pushed settings name.
#[derive(Clone, Debug, PartialEq)]
pub struct PushedFile {
    pub file: NamedFile,
    /// Whether the file is outside the allowed directories. Only stored settings may name such a file.
    pub is_outside: bool,
}
