//! `lineside config set` and `config unset`: pushes of single settings, without a file.

use std::path::Path;

use clap::Args;

use super::push::PushOptions;
use crate::{
    config::{Settings, edit},
    exit::Outcome,
};

/// `lineside config set`.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// A setting and its value, such as gateway.burst=5; separate list items with commas
    #[arg(value_name = "KEY=VALUE", required = true, value_parser = assignment)]
    assignments: Vec<(String, String)>,
    #[command(flatten)]
    options: PushOptions,
}

/// `lineside config unset`.
#[derive(Debug, Args)]
pub(crate) struct UnsetArgs {
    /// A pushed setting, such as gateway.burst
    #[arg(value_name = "KEY", required = true)]
    keys: Vec<String>,
    #[command(flatten)]
    options: PushOptions,
}

impl SetArgs {
    pub(super) fn run(self) -> Outcome {
        let text = edit::set(&self.assignments);
        let loaded = Settings::load_file(Path::new(edit::ARGUMENTS), text.as_bytes())?;
        self.options.push(&text, Some(&loaded))
    }
}

impl UnsetArgs {
    pub(super) fn run(self) -> Outcome {
        self.options.push(&edit::unset(&self.keys)?, None)
    }
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) =
        text.split_once('=').ok_or("write KEY=VALUE without spaces, such as gateway.burst=5")?;
    Ok((key.trim().to_owned(), value.to_owned()))
}
