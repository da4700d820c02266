//! Configuration errors, each with its location and its remedy.

use std::path::PathBuf;

use crate::origin::Origin;

/// Invalid settings. Holds all mistakes, so that they can be fixed in one pass.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{} in the configuration", count(mistakes.len()))]
pub struct InvalidConfig {
    /// The mistakes. Never empty.
    pub mistakes: Vec<Mistake>,
}

fn count(mistakes: usize) -> String {
    match mistakes {
        1 => "one mistake".to_owned(),
        more => format!("{more} mistakes"),
    }
}

/// One mistake in the settings. Its texts are messages for operators.
#[derive(Clone, Debug, PartialEq)]
pub enum Mistake {
    /// The file cannot be read.
    Unreadable {
        /// The file that was named.
        file: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// The file is not TOML.
    Syntax {
        /// The location of the mistake.
        place: Origin,
        /// The parser's error.
        reason: String,
    },
    /// No setting has this name.
    UnknownKey {
        /// The location of the mistake.
        place: Origin,
        /// The name that was found.
        key: String,
        /// The setting that was probably meant.
        suggestion: Option<String>,
    },
    /// The setting does not accept this value.
    NotAllowed {
        /// The location of the mistake.
        place: Origin,
        /// The setting, as `section.name`.
        key: String,
        /// The value that was found.
        value: String,
        /// A description of the allowed values.
        allowed: &'static str,
    },
    /// A setting conflicts with another one, or with the machine.
    Conflict {
        /// The location of the mistake.
        place: Origin,
        /// The setting, as `section.name`.
        key: String,
        /// A description of the conflict.
        why: String,
        /// The change that resolves the conflict.
        remedy: &'static str,
    },
}

impl Mistake {
    /// Returns what is wrong, and where.
    pub fn what(&self) -> String {
        match self {
            Self::Unreadable { file, .. } => format!("cannot read the configuration {}", file.display()),
            Self::Syntax { place, .. } => format!("{place}: not valid TOML"),
            Self::UnknownKey { place, key, .. } => format!("{place}: unknown key {key}"),
            Self::NotAllowed { place, key, value, .. } => format!("{place}: {key} cannot be {value}"),
            Self::Conflict { place, key, .. } => format!("{place}: {key} cannot be used as set"),
        }
    }

    /// Returns the reason. Never empty.
    pub fn why(&self) -> String {
        match self {
            Self::Unreadable { reason, .. } | Self::Syntax { reason, .. } => reason.clone(),
            Self::UnknownKey { .. } => "no setting has this name".to_owned(),
            Self::NotAllowed { allowed, .. } => format!("expected {allowed}"),
            Self::Conflict { why, .. } => why.clone(),
        }
    }

    /// Returns how to fix the mistake.
    pub fn remedy(&self) -> String {
        match self {
            Self::Unreadable { .. } => "name a readable file with --config, or omit it".to_owned(),
            Self::Syntax { .. } => {
                "fix the line; `lineside config show --default` is a valid file".to_owned()
            }
            Self::UnknownKey { suggestion: Some(key), .. } => {
                format!("did you mean {key}? `lineside config show --default` lists every key")
            }
            Self::UnknownKey { suggestion: None, .. } => {
                "remove it; `lineside config show --default` lists every key".to_owned()
            }
            Self::NotAllowed { key, .. } => {
                format!("change the value; docs/reference/settings.md says what {key} does")
            }
            Self::Conflict { remedy, .. } => (*remedy).to_owned(),
        }
    }

    /// Returns the line in the file, for sorting: 0 for an unreadable file, and `usize::MAX` for a mistake outside any
    /// file.
    pub fn line(&self) -> usize {
        match self {
            Self::Syntax { place, .. }
            | Self::UnknownKey { place, .. }
            | Self::NotAllowed { place, .. }
            | Self::Conflict { place, .. } => match place {
                Origin::File { line, .. } => *line,
                Origin::Default | Origin::Environment { .. } | Origin::Flag { .. } => usize::MAX,
            },
            Self::Unreadable { .. } => 0,
        }
    }

    /// Whether the mistake is in a command-line flag.
    pub const fn is_of_a_flag(&self) -> bool {
        match self {
            Self::Syntax { place, .. }
            | Self::UnknownKey { place, .. }
            | Self::NotAllowed { place, .. }
            | Self::Conflict { place, .. } => matches!(place, Origin::Flag { .. }),
            Self::Unreadable { .. } => false,
        }
    }
}

pub(crate) fn fail_on(mistakes: Vec<Mistake>) -> Result<(), InvalidConfig> {
    if mistakes.is_empty() { Ok(()) } else { Err(InvalidConfig { mistakes }) }
}
