//! `lineside export`, `diff` and `apply`: a cluster's settings, models and clients as a folder.
//!
//! ```text
//! layout: the folder ──┐
//! cluster: its state ──┼─► compare ─► plan ─► diff: prints it
//! applied: last time ──┘                      apply: checks it, and carries it out as ordinary pushes
//! ```
//!
//! `settings`, `models` and `clients` each turn their part into the items that `plan` compares. No member acts on a
//! folder by itself.

mod applied;
mod apply;
mod clients;
mod cluster;
mod compare;
mod export;
mod layout;
mod models;
mod plan;
mod report;
mod settings;

use std::{path::PathBuf, time::Duration};

use clap::Args;
use lineside_client::Client;
use lineside_wire::{ModelName, Role, time::unix_seconds, wall_clock};

use self::{apply::Apply, cluster::Cluster, layout::Folder, plan::Options};
use super::{
    connect::{ConnectArgs, runtime},
    drain::Operator,
    passphrase::PassphraseArgs,
};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, FormatArgs},
};

pub(super) use self::clients::add_key;

/// How long before its end a lasting admin certificate is pointed out.
const EXPIRY_WARNING: Duration = Duration::from_secs(30 * 24 * 3600);

/// The flags of all three commands.
#[derive(Debug, Args)]
struct FolderArgs {
    /// The folder with settings.toml, clients.toml and models/
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// `lineside export`.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Bring an existing folder up to date: what differs from the cluster is replaced or deleted
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    folder: FolderArgs,
}

/// `lineside diff`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exits with 0 without a difference, with 1 if there is one, and with 2 or more on an error."
)]
pub(crate) struct DiffArgs {
    /// Also remove the models, settings and keys that `apply` created and the folder no longer has
    #[arg(long)]
    prune: bool,
    /// Overwrite what was changed outside the folder, such as models/weld or keys/shop; repeatable
    #[arg(long, value_name = "NAME")]
    overwrite: Vec<String>,
    #[command(flatten)]
    folder: FolderArgs,
}

/// `lineside apply`.
#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    diff: DiffArgs,
    /// Push this model even if it passes known bad parts; repeatable
    #[arg(long, value_name = "MODEL")]
    accept: Vec<ModelName>,
    /// Push this model even if it does not load, or loses a task of the serving version; repeatable
    #[arg(long, value_name = "MODEL")]
    force: Vec<ModelName>,
}

impl ExportArgs {
    pub(crate) fn run(self) -> Outcome {
        let (directory, format) = (self.folder.directory.clone(), self.folder.format.output);
        let before = export::existing(&directory, self.force)?;
        self.folder.run(async |client| Box::pin(export::run(client, &directory, before, format)).await)
    }
}

impl DiffArgs {
    pub(crate) fn run(self) -> Outcome {
        let (options, format) = (self.options(), self.folder.format.output);
        let outcome = Folder::read(&self.folder.directory).and_then(|folder| {
            self.folder.run(async |client| {
                let cluster = Box::pin(Cluster::fetch(client)).await?;
                let plan = Box::pin(compare::plan(client, &folder, &cluster, &options)).await?;
                report::differences(&plan, format)?;
                if plan.changes.is_empty() {
                    return Ok(Exit::Ok);
                }
                Box::pin(apply::check_settings_and_clients(client, &folder, &cluster, &plan)).await?;
                Ok(Exit::Failure)
            })
        });
        // As with diff(1), 1 only ever means that there are differences.
        outcome.map_err(|mut failure| {
            failure.exit = if failure.exit.number() <= 1 { Exit::Usage } else { failure.exit };
            failure
        })
    }

    fn options(&self) -> Options {
        Options { prunes: self.prune, overwrite: self.overwrite.clone() }
    }
}

impl ApplyArgs {
    pub(crate) fn run(self) -> Outcome {
        let Self { diff, accept, force } = self;
        let (folder, options, format) =
            (Folder::read(&diff.folder.directory)?, diff.options(), diff.folder.format.output);
        diff.folder.run(async |client| {
            Box::pin(Apply { client, folder: &folder, accept, force, format }.run(&options)).await
        })
    }
}

impl FolderArgs {
    /// Runs a command as an admin.
    fn run(self, command: impl AsyncFnOnce(&Client) -> Outcome) -> Outcome {
        let options = self.connect.ready()?;
        let (identity, now) = (options.identity.identity(), wall_clock());
        if options.is_named && identity.role() != Role::Admin {
            let why = format!("the identity of {:?} is a {}'s", identity.name(), identity.role());
            let remedy = "on the CA host: lineside certs admin --out DIR; then add --identity DIR";
            return Err(Failure::new(Exit::Failure, "this command needs an admin", why, remedy));
        }
        let (start, end) = (identity.not_before(), identity.not_after());
        if options.is_named && start + EXPIRY_WARNING < end && end < now + EXPIRY_WARNING {
            let end = output::utc(unix_seconds(end));
            output::note(format_args!("warning: this admin certificate expires at {end}: issue a new one"));
        }
        runtime()?.block_on(async {
            let (operator, _) = Operator::connect_as_admin(options, self.passphrase).await?;
            let outcome = command(operator.client()).await;
            operator.close().await;
            outcome
        })
    }
}
