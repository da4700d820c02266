//! `member.settings`: settings that an administrator pushes to a member.

use serde::{Deserialize, Serialize};

/// The params of `member.settings`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsParams {
    /// What to do.
    pub step: SettingsStep,
    /// The settings as TOML, for the steps that need them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
}

/// A step on the way from a file to settings that are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingsStep {
    /// Says what is wrong with them here, and what they would change.
    Check,
    /// Writes them down, and puts in force what needs no restart.
    Apply,
    /// Finishes what runs here, leaves, and starts again with them, on trial.
    Restart,
    /// Keeps them. Without it they are taken back.
    Keep,
    /// Puts the old ones back.
    TakeBack,
}

/// The result of `member.settings`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsResult {
    /// Settings that change at once.
    #[serde(default)]
    pub live: Vec<String>,
    /// Settings that change with a restart.
    #[serde(default)]
    pub later: Vec<String>,
    /// Why they cannot be used here; then nothing was changed.
    #[serde(default)]
    pub mistakes: Vec<String>,
}
