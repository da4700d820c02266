//! `lineside models`: lists and manages the cluster's models, and checks model repositories.

mod canary;
mod change;
mod check;
mod child;
mod compare;
mod copies;
mod dependents;
pub(super) mod hub;
mod limits;
mod list;
pub(super) mod pull;
pub(super) mod push;
mod sign;
mod teach;
pub(super) mod versions;

use std::time::Duration;

use clap::{Args, Subcommand};
use lineside_client::{Client, Roster, Standing};
use lineside_wire::{
    ModelName, ModelParams, method, spelling,
    timing::{GATEWAY_PREDICTIONS, PredictedTime, PredictionsResult},
};

use super::{
    connect::{ConnectArgs, members},
    records::source::serving_details,
};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs},
};

pub(crate) use list::specs;

/// The maximum number of gateways whose predictions are shown, each as a line for every node.
const PREDICTING_GATEWAYS_MAX: usize = 4;

/// The timeout for fetching a gateway's predictions.
const PREDICTIONS_TIMEOUT: Duration = Duration::from_secs(1);

/// `lineside models`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ModelsArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// Only this model, with the details from each node; `list` lists all, unless a model has that name
    name: Option<ModelName>,
    /// Show each model's inputs and outputs, and how each node runs it
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Load or reload a model from each node's repository
    Load(change::ChangeArgs),
    /// Unload a model; its files stay
    Unload(change::ChangeArgs),
    /// Upload a model to one member, from which the others fetch it
    Push(push::PushArgs),
    /// Download a model from Hugging Face into the cluster, or from the cluster to this machine
    Pull(pull::PullArgs),
    /// Make an anomaly model from images of good parts, and push it
    Teach(Box<teach::TeachArgs>),
    /// Replay recorded images through a candidate, and show which verdicts would change
    Compare(Box<compare::CompareArgs>),
    /// Replay records for a member's review or heat map
    #[command(hide = true)]
    Replay(Box<child::ChildArgs>),
    /// Replay the known bad parts for a member
    #[command(hide = true)]
    ReplayKnownBad(Box<child::ChildArgs>),
    /// Teach for a member's web UI
    #[command(hide = true)]
    TeachRequest(Box<child::ChildArgs>),
    /// Find the limits of an image check from images of good parts
    Limits(Box<limits::LimitsArgs>),
    /// Serve the previous version of a model again; nothing is deleted
    Rollback(versions::RollbackArgs),
    /// Show the versions of a model, and who changed what
    History(versions::HistoryArgs),
    /// Remove versions of a model from the cluster; an older one in a repository serves again, unless --all is given
    Rm(versions::RemoveArgs),
    /// Restore a removed model
    Restore(versions::VersionArgs),
    /// Sign a model with the CA key, for nodes with node.signed_only
    Sign(sign::SignArgs),
    /// Show each member's replicas and the running transfers
    Copies(copies::CopiesArgs),
    /// Validate a model repository without a cluster
    Check(check::CheckArgs),
    /// Print a sample model.toml with every key and its default
    Settings,
}

impl ModelsArgs {
    /// Runs the subcommand. Without one, lists the models.
    pub(crate) fn run(self) -> Outcome {
        match self.action {
            None => {
                let suggestion = self.name.as_ref().and_then(|name| similar_subcommand(name.as_str()));
                let listed = list(self.name, self.verbose, self.connect, self.format.output);
                listed.map_err(|failure| match suggestion {
                    Some(command) => {
                        failure.with_first_remedy(&format!("did you mean `lineside models {command}`?"))
                    }
                    None => failure,
                })
            }
            Some(Action::ReplayKnownBad(args)) => args.run(compare::known_bad::for_member),
            Some(Action::Replay(args)) => args.run(compare::replay::for_member),
            Some(Action::TeachRequest(args)) => args.run(teach::for_member),
            Some(Action::Load(args)) => change::change(method::MODELS_LOAD, args),
            Some(Action::Unload(args)) => change::change(method::MODELS_UNLOAD, args),
            Some(Action::Push(args)) => args.run(),
            Some(Action::Sign(args)) => args.run(),
            Some(Action::Pull(args)) => args.run(),
            Some(Action::Teach(args)) => args.run(),
            Some(Action::Compare(args)) => args.run(),
            Some(Action::Limits(args)) => args.run(),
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

/// Returns the subcommand of which a model name may be a misspelling.
fn similar_subcommand(word: &str) -> Option<String> {
    let models = ModelsArgs::augment_args(clap::Command::new("models"));
    let names = models
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
        .map(|command| command.get_name().to_owned());
    names.filter(|name| spelling::edits(name, word) <= name.len() / 4).min()
}

fn list(name: Option<ModelName>, verbose: bool, connect: ConnectArgs, output: Format) -> Outcome {
    connect.run(async move |client| {
        let list = members(client).await?;
        let placement = name.as_ref().map(|name| copies::placement(&list.members, name)).unwrap_or_default();
        let roster = Roster::new(list);
        let mut models = list::models_of(&roster);
        list::add_routed(&mut models, client.models().await.unwrap_or_default());
        // `list` is not a subcommand, which would hide a model of that name.
        let name =
            name.filter(|name| name.as_str() != "list" || models.iter().any(|model| model.is_called(name)));
        if let Some(name) = &name {
            models.retain(|model| model.is_called(name));
            if models.is_empty() {
                let what = format!("no node has the model {name}");
                return Err(Failure::new(Exit::Failure, what, "", "`lineside models` lists the models"));
            }
            list::add_times(&mut models, &predicted_times(client, &roster, name).await);
        }
        match output {
            Format::Json => output::json(&models)?,
            Format::Table if models.is_empty() => {
                output::note("the cluster has no models: put them in a node's model repository");
            }
            Format::Table if verbose || name.is_some() => {
                output::data(
                    list::details(&models)
                        + &placement
                        + &teaching_report(client, name.as_ref(), &models).await?,
                )?;
            }
            Format::Table => output::data(list::table(&models))?,
        }
        Ok(Exit::Ok)
    })
}

/// Returns the times that each gateway predicts for a model, with the gateway's name.
async fn predicted_times(client: &Client, roster: &Roster, name: &ModelName) -> Vec<(String, PredictedTime)> {
    let params = ModelParams { model: name.clone(), version: None };
    let gateways = roster.gateways().into_iter().filter(|gateway| gateway.standing == Standing::Alive);
    let calls = gateways.take(PREDICTING_GATEWAYS_MAX).map(async |gateway| {
        let call = client.ask_member::<_, PredictionsResult>(gateway.node, GATEWAY_PREDICTIONS, &params);
        // A gateway that hangs must not hold up the list.
        let result = tokio::time::timeout(PREDICTIONS_TIMEOUT, call).await.ok().and_then(Result::ok);
        result.unwrap_or_default().times.into_iter().map(move |time| (gateway.name.to_string(), time))
    });
    futures_util::future::join_all(calls).await.into_iter().flatten().collect()
}

/// Returns the teaching report of the serving version, if a single model is shown and it was taught.
async fn teaching_report(
    client: &Client,
    name: Option<&ModelName>,
    models: &[list::ListedModel],
) -> Result<String, Failure> {
    let Some(name) = name.filter(|_| models.iter().any(list::ListedModel::predicts)) else {
        return Ok(String::new());
    };
    let Some(model) = serving_details(client, name.as_str()).await? else { return Ok(String::new()) };
    let reports = model.engine.iter().flat_map(|engine| &engine.tasks).map(|task| &task.teaching_report);
    let titled = reports.filter(|report| !report.is_empty()).map(|report| {
        let report = report.trim_end().replace(|c: char| c.is_control() && c != '\n', "?");
        format!("\nThe report of version {}:\n\n{report}\n", model.version)
    });
    Ok(titled.collect())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::similar_subcommand;

    #[test]
    fn a_misspelled_subcommand_is_recognised() {
        assert_eq!(similar_subcommand("chekc").as_deref(), Some("check"));
        assert_eq!(similar_subcommand("lod").as_deref(), Some("load"));
        assert_eq!(
            (similar_subcommand("add"), similar_subcommand("weld"), similar_subcommand("surface-defects")),
            (None, None, None)
        );
    }

    pub(crate) use lineside_wire::testing::model;
}
