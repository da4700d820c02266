//! A file that a setting names.

use std::path::PathBuf;

/// A file that a setting names.
#[derive(Clone, Debug, PartialEq)]
pub struct NamedFile {
    /// The key, as `section.name`.
    pub key: String,
    /// The key again, or its table: `brokers.line-4`.
    pub owner: String,
    pub path: PathBuf,
    /// The settings that decide where its content goes.
    pub(crate) destination: Vec<toml::Value>,
}

impl NamedFile {
    /// The setting, for a message.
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
    /// It breaks the rule, which earlier releases had for upstreams and stations only.
    pub is_outside: bool,
}
