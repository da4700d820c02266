//! `lineside config check | show | push | set | unset | history | undo | keepalived`.

pub(super) mod history;
mod keepalived;
pub(super) mod push;
mod rolling;
mod set;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::{
    config::{Settings, Style, sample},
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs},
    shared_args::SettingsArgs,
};

/// `lineside config …`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate the settings; exits with 78 if they are invalid
    Check(CheckArgs),
    /// Show the settings that a member would start with here
    Show(ShowArgs),
    /// Push settings to members: validated on all first, with a rolling restart if needed
    Push(push::PushArgs),
    /// Push single settings, such as gateway.rate_per_second=1 gateway.burst=5
    Set(set::SetArgs),
    /// Remove pushed settings, so that each member's own file or the default applies again
    Unset(set::UnsetArgs),
    /// List the pushed revisions, with their times and authors
    History(history::HistoryArgs),
    /// Undo the last push with a new one; a second undo restores it
    Undo(history::UndoArgs),
    /// Print keepalived's configuration for this machine, for a virtual IP
    Keepalived(keepalived::KeepalivedArgs),
}

/// `lineside config check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// A file to check on its own [default: the file and the environment that a member would start with]
    file: Option<PathBuf>,
    #[command(flatten)]
    settings: SettingsArgs,
}

/// `lineside config show`.
#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Print the defaults as a commented file
    #[arg(long, conflicts_with = "origin")]
    default: bool,
    /// Show where each value comes from
    #[arg(long)]
    origin: bool,
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl ConfigCommand {
    /// Runs the subcommand.
    pub(crate) fn run(self) -> Outcome {
        match self {
            Self::Check(args) => check(args),
            Self::Show(args) => show(args),
            Self::Push(args) => args.run(),
            Self::Set(args) => args.run(),
            Self::Unset(args) => args.run(),
            Self::History(args) => args.run(),
            Self::Undo(args) => args.run(),
            Self::Keepalived(args) => args.run(),
        }
    }
}

fn check(args: CheckArgs) -> Outcome {
    let (loaded, what) = match &args.file {
        Some(file) => {
            let bytes = std::fs::read(file).map_err(|error| {
                let what = format!("cannot read {}", file.display());
                Failure::new(Exit::Config, what, error, "name an existing, readable file")
            })?;
            (Settings::load_file(file, &bytes)?, file.display().to_string())
        }
        None => (args.settings.config_source(Vec::new()).settings()?, "the configuration".to_owned()),
    };
    loaded.check(true)?;
    loaded.check_delays()?;
    // A file that is checked on its own may be meant for another machine.
    if args.file.is_none() {
        for missing in loaded.missing_upstream_files(&[]) {
            output::note(format_args!("warning: {}: {}", missing.why(), missing.remedy()));
        }
    }
    note_burst(&loaded, loaded.config.gateway.burst);
    output::note(format_args!("{what} is valid"));
    Ok(Exit::Ok)
}

/// Prints the burst that applies to a rate limit that `file` sets, since a short test would seem to find no limit.
fn note_burst(file: &crate::config::Settings, burst_in_force: u32) {
    let rate = file.config.gateway.client_rate();
    let burst =
        if file.origins.contains_key("gateway.burst") { file.config.gateway.burst } else { burst_in_force };
    if rate > 0.0 {
        output::note(format_args!(
            "each client may send {burst} requests at once (gateway.burst), and then {rate} a second"
        ));
    }
}

fn show(args: ShowArgs) -> Outcome {
    let loaded = if args.default {
        Settings::default()
    } else {
        args.settings.config_source(Vec::new()).settings()?
    };
    match args.format.output {
        Format::Json => output::json(&loaded.to_json())?,
        Format::Table if args.default => output::data(sample())?,
        Format::Table => {
            let style = if args.origin { Style::Origins } else { Style::Plain };
            output::data(loaded.to_toml(style))?;
        }
    }
    Ok(Exit::Ok)
}
