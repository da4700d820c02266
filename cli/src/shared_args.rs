//! The arguments that several commands share.

use std::path::PathBuf;

use clap::Args;

use crate::{
    config::{ConfigSource, Flag, Settings},
    exit::Failure,
};

/// The optional word `list`, for a command that lists and has no subcommands.
#[derive(Debug, Args)]
pub(crate) struct ListWord {
    /// Optional: the command lists with or without this word
    #[arg(value_name = "list", value_parser = ["list"], hide_possible_values = true)]
    _word: Option<String>,
}

/// The flags of every command that reads settings.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct SettingsArgs {
    /// The settings file [default: $LINESIDE_CONFIG, else /etc/lineside/lineside.toml if it exists]
    #[arg(long, value_name = "FILE", help_heading = "Settings")]
    pub(crate) config: Option<PathBuf>,
    /// The data directory [default: /var/lib/lineside for root, else ~/.local/share/lineside]
    #[arg(long, value_name = "DIR", help_heading = "Settings")]
    pub(crate) data_dir: Option<String>,
}

impl SettingsArgs {
    /// Loads the settings, with the flags in `more` added to these.
    pub(crate) fn load(self, more: Vec<Flag>) -> Result<Settings, Failure> {
        Ok(self.config_source(more).settings()?)
    }

    /// Returns the source of the settings, with the flags in `more` added to these. A running member reloads from it.
    pub(crate) fn config_source(self, more: Vec<Flag>) -> ConfigSource {
        let mut flags = flags([("member.data_dir", "--data-dir", self.data_dir)]);
        flags.extend(more);
        ConfigSource { file: self.config, flags }
    }
}

/// Returns a [`Flag`] for each row of key, flag and value that has a value.
pub(crate) fn flags<const N: usize>(rows: [(&'static str, &'static str, Option<String>); N]) -> Vec<Flag> {
    let given = rows.into_iter().filter_map(|(key, flag, value)| Some(Flag { key, flag, value: value? }));
    given.collect()
}
