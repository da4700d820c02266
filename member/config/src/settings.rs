//! All settings of a member, in a type that can gain further ones.

use std::ops::{Deref, DerefMut};

use crate::{loaded::LoadedConfig, sections::Config};

/// The settings of a member, with their origins.
///
/// [`Config`] and its sections cannot gain a field. A new setting is a field here, which its row in the table of
/// settings names with `in`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// The values that [`Config`] has fields for, and the origins of all values.
    pub base: LoadedConfig,
}

impl From<LoadedConfig> for Settings {
    /// Gives all further settings their defaults.
    fn from(base: LoadedConfig) -> Self {
        Self { base }
    }
}

impl From<Config> for Settings {
    /// Gives all further settings their defaults.
    fn from(config: Config) -> Self {
        LoadedConfig { config, ..LoadedConfig::default() }.into()
    }
}

impl Deref for Settings {
    type Target = LoadedConfig;

    fn deref(&self) -> &LoadedConfig {
        &self.base
    }
}

impl DerefMut for Settings {
    fn deref_mut(&mut self) -> &mut LoadedConfig {
        &mut self.base
    }
}
