//! `lineside models`: what the cluster can run, and what a repository holds.

mod change;
mod check;
mod copies;
mod list;
mod pull;
mod push;
mod sign;
mod versions;

use clap::{Args, Subcommand};
use lineside_client::Roster;
use lineside_wire::{ModelName, method};

use super::connect::{ConnectArgs, members};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs},
};

pub(crate) use list::specs;

/// `lineside models`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ModelsArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// Only this model, with all that its nodes say of it
    name: Option<ModelName>,
    /// Show of every model what it takes and gives, and how each node runs it
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Load a model, or load it anew, from each node's own repository
    Load(change::ChangeArgs),
    /// Unload a model; its files stay
    Unload(change::ChangeArgs),
    /// Bring a model into the cluster: one member gets it, and the others copy it from there
    Push(push::PushArgs),
    /// Write a model of the cluster to this machine
    Pull(pull::PullArgs),
    /// Put the previous version of a model back into service; nothing is deleted
    Rollback(versions::RollbackArgs),
    /// Show the versions of a model, and who changed what
    History(versions::HistoryArgs),
    /// Remove versions of a model from the cluster; an older one in a repository serves again, unless --all is given
    Rm(versions::RemoveArgs),
    /// Bring back a model that was removed
    Restore(versions::VersionArgs),
    /// Sign a model with the authority's key, for nodes that serve only signed ones (node.signed_only)
    Sign(sign::SignArgs),
    /// Show which member has which version, and what is being copied
    Copies(copies::CopiesArgs),
    /// Look at a model repository, without a cluster: what would serve from it, with what, and why the rest would not
    Check(check::CheckArgs),
    /// Show a model's settings file with every key, its default and what it means
    Settings,
}

impl ModelsArgs {
    /// Lists the models, changes one, or looks at a repository.
    pub(crate) fn run(self) -> Outcome {
        match self.action {
            None => {
                let meant = self.name.as_ref().and_then(|name| meant(name.as_str()));
                let listed = list(self.name, self.verbose, self.connect, self.format.output);
                listed.map_err(|failure| match meant {
                    Some(command) => {
                        failure.or_else_try(&format!("did you mean `lineside models {command}`?"))
                    }
                    None => failure,
                })
            }
            Some(Action::Load(args)) => change::change(method::MODELS_LOAD, args),
            Some(Action::Unload(args)) => change::change(method::MODELS_UNLOAD, args),
            Some(Action::Push(args)) => args.run(),
            Some(Action::Sign(args)) => args.run(),
            Some(Action::Pull(args)) => args.run(),
            Some(Action::Rm(args)) => args.run(),
            Some(Action::Rollback(args)) => args.run(),
            Some(Action::History(args)) => args.run(),
            Some(Action::Restore(args)) => args.restore(),
            Some(Action::Copies(args)) => args.run(),
            Some(Action::Check(args)) => args.run(),
            Some(Action::Settings) => {
                output::data(lineside_node::sample_settings())?;
                Ok(Exit::Ok)
            }
        }
    }
}

/// The command below this one that somebody may have meant by a word that is read as a model's name.
fn meant(word: &str) -> Option<String> {
    let models = ModelsArgs::augment_args(clap::Command::new("models"));
    let names = models.get_subcommands().map(|command| command.get_name().to_owned());
    names.filter(|name| strsim::damerau_levenshtein(name, word) <= name.len() / 4).min()
}

fn list(name: Option<ModelName>, verbose: bool, connect: ConnectArgs, output: Format) -> Outcome {
    connect.run(async move |client| {
        let list = members(client).await?;
        let placement = name.as_ref().map(|name| copies::placement(&list.members, name)).unwrap_or_default();
        let mut models = list::models_of(&Roster::new(list));
        if let Some(name) = &name {
            models.retain(|model| model.is_called(name));
            if models.is_empty() {
                let what = format!("no node has the model {name}");
                return Err(Failure::new(Exit::Failure, what, "", "`lineside models` lists the models"));
            }
        }
        match output {
            Format::Json => output::json(&models)?,
            Format::Table if models.is_empty() => {
                output::note("the cluster has no models: put them in a node's model repository");
            }
            Format::Table if verbose || name.is_some() => output::data(list::full(&models) + &placement)?,
            Format::Table => output::data(list::table(&models))?,
        }
        Ok(Exit::Ok)
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::meant;

    #[test]
    fn a_mistyped_command_is_not_only_a_model_that_nobody_has() {
        assert_eq!(meant("chekc").as_deref(), Some("check"));
        assert_eq!(meant("lod").as_deref(), Some("load"));
        assert_eq!((meant("add"), meant("weld"), meant("surface-defects")), (None, None, None));
    }

    pub(crate) use lineside_wire::testing::model;
}
