//! The released functions of [`Config`] and [`LoadedConfig`], as views of [`Settings`].

use std::path::Path;

use crate::{
    ChangedKeys, Config, ConfigSource, InvalidConfig, LoadedConfig, NamedFile, Settings, Sources, Style,
    stations::draft::{Draft, FileChange, Keys},
};

/// Loads the settings from their sources.
///
/// # Errors
/// Every mistake that was found.
#[deprecated(note = "use `Settings::load`")]
pub fn load(sources: &Sources) -> Result<LoadedConfig, InvalidConfig> {
    Ok(Settings::load(sources)?.base)
}

/// Loads the settings from the bytes of one file alone: no environment, no flags.
///
/// # Errors
/// Every mistake that was found.
#[deprecated(note = "use `Settings::load_file`")]
pub fn load_file(file: &Path, bytes: &[u8]) -> Result<LoadedConfig, InvalidConfig> {
    Ok(Settings::load_file(file, bytes)?.base)
}

/// Compares two configurations, setting by setting.
#[deprecated(note = "use `ChangedKeys::between`")]
pub fn changed_keys(old: &Config, new: &Config) -> ChangedKeys {
    ChangedKeys::between(&old.clone().into(), &new.clone().into())
}

/// The settings as TOML.
#[deprecated(note = "use `Settings::to_toml`")]
pub fn show_text(loaded: &LoadedConfig, style: Style) -> String {
    Settings::from(loaded.clone()).to_toml(style)
}

/// The settings as JSON: section, key, then value and origin.
#[deprecated(note = "use `Settings::to_json`")]
pub fn show_json(loaded: &LoadedConfig) -> serde_json::Value {
    Settings::from(loaded.clone()).to_json()
}

impl ConfigSource {
    /// A view of [`Self::settings`].
    ///
    /// # Errors
    /// Every mistake that was found.
    #[deprecated(note = "use `settings`")]
    pub fn load(&self) -> Result<LoadedConfig, InvalidConfig> {
        Ok(self.settings()?.base)
    }

    /// A view of [`Self::settings_with`].
    ///
    /// # Errors
    /// Every mistake that was found.
    #[deprecated(note = "use `settings_with`")]
    pub fn load_with(&self, pushed: &[u8]) -> Result<LoadedConfig, InvalidConfig> {
        Ok(self.settings_with(pushed)?.base)
    }
}

impl Config {
    /// Lists the files that these settings name.
    #[deprecated(note = "use `Settings::files`")]
    pub fn files(&self) -> Vec<NamedFile> {
        Settings::from(self.clone()).files()
    }

    /// Takes over those settings of another configuration that can be put in force while a member runs.
    #[deprecated(note = "use `Settings::take_live`")]
    pub fn take_live(&mut self, new: &Self) {
        let mut settings = Settings::from(std::mem::take(self));
        settings.take_live(&new.clone().into());
        *self = settings.base.config;
    }
}

impl Draft {
    /// Calls [`Self::with_nonce`] without a nonce, so a new file can overwrite one that is in use.
    ///
    /// # Errors
    /// Same as [`Self::with_nonce`].
    #[deprecated(note = "use `with_nonce`")]
    pub fn new(
        keys: Keys,
        previous: Option<&Keys>,
        changes: [FileChange; 2],
        own: &Config,
    ) -> Result<Self, String> {
        Self::with_nonce(keys, previous, changes, own, "")
    }
}
