//! Names the pipelines and stations that a change of a model affects.

use std::{
    collections::BTreeSet,
    io::{self, IsTerminal as _},
};

use lineside_client::Client;
use lineside_gateway::Dependents;
use lineside_member::check_rollback;
use lineside_wire::{MemberRow, ModelName, ModelVersion, RollbackParams};

use crate::{
    commands::station_list,
    exit::{Exit, Failure},
    output,
};

/// A change that takes versions of a model out of service.
pub(super) struct Change<'a> {
    pub(super) model: &'a ModelName,
    /// The versions that are out of service now.
    pub(super) withdrawn: &'a BTreeSet<ModelVersion>,
    /// The version that serves in their place.
    pub(super) serving: Option<ModelVersion>,
    /// The tasks of the withdrawn versions that the serving one lacks.
    pub(super) lost_tasks: Option<String>,
}

impl Change<'_> {
    pub(super) async fn warn(&self, client: &Client, rows: &[MemberRow]) {
        if self.withdrawn.is_empty() {
            return;
        }
        let stations = station_list::known(client).await;
        let dependents =
            Dependents::find(self.model, |version| self.withdrawn.contains(&version), rows, &stations);
        for effect in self.effects(&dependents) {
            output::note(format_args!("warning: {effect}"));
        }
    }

    fn effects(&self, Dependents { pipelines, stations, recipes }: &Dependents) -> Vec<String> {
        let pipelines =
            pipelines.iter().map(|(name, pin)| format!("the pipeline {name} {}", self.effect(*pin)));
        let stations = stations.iter().map(|(who, pipeline)| match pipeline {
            Some(pipeline) => format!("{who} inspects with the pipeline {pipeline}"),
            None => {
                format!("{who} {}", self.effect(recipes.get(who).and_then(|it| it.version).map(ModelVersion)))
            }
        });
        pipelines.chain(stations).collect()
    }

    fn effect(&self, pin: Option<ModelVersion>) -> String {
        let Self { model, serving, lost_tasks, .. } = self;
        match (pin, serving, lost_tasks) {
            (Some(version), ..) => format!("pins {model} version {version}, and cannot run without it"),
            (None, None, _) => format!("uses {model}, and cannot run without it"),
            (None, Some(version), Some(lost_tasks)) => {
                format!("uses {model}, whose version {version} lacks the task {lost_tasks}")
            }
            (None, Some(version), None) => format!("uses {model}, and now runs its version {version}"),
        }
    }
}

/// Prints the pipelines and stations that use a model that was just pushed.
pub(super) async fn note_users(client: &Client, rows: &[MemberRow], model: &ModelName) {
    let names = Dependents::find(model, |_| false, rows, &station_list::known(client).await).names();
    if !names.is_empty() {
        output::note(format_args!("{model} is used by {}", names.join(", ")));
    }
}

/// Allows a rollback only if it breaks no dependent, or the user confirms it. Returns the target version, if the
/// rollback was checked.
pub(super) async fn confirm_rollback(
    client: &Client,
    rows: &[MemberRow],
    params: &RollbackParams,
) -> Result<Option<ModelVersion>, Failure> {
    let model = &params.name;
    let dependents = Dependents::find(model, |_| true, rows, &station_list::known(client).await);
    if dependents.names().is_empty() {
        return Ok(None);
    }
    let check = match check_rollback(client.pool().transport(), rows, params.clone()).await {
        Ok(check) => check,
        // A rollback is how a production line recovers, so a failed check must not block it. The rollback reports its
        // own errors.
        Err(fault) => {
            output::note(format_args!("warning: the rollback is not checked: {}", fault.message));
            return Ok(None);
        }
    };
    let broken = dependents.broken_by(model, &check);
    if broken.is_empty() || is_confirmed(&broken).await {
        return Ok(Some(check.version));
    }
    let what = format!("{model} was not rolled back to version {}", check.version);
    Err(Failure::new(
        Exit::Failure,
        what,
        broken.join("; "),
        "choose another version with --to, or add --break-dependents",
    ))
}

async fn is_confirmed(broken: &[String]) -> bool {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return false;
    }
    output::note(format_args!(
        "{}\nThey would have no usable model. Roll back anyway? [y/N]",
        broken.join("\n")
    ));
    // Read on another thread, so that the connection stays alive.
    let read = || io::stdin().lines().next().and_then(Result::ok);
    let answer = lineside_member::on_thread(read).await.ok().flatten().unwrap_or_default();
    matches!(answer.trim(), "y" | "Y" | "yes")
}

#[cfg(test)]
mod tests {
    use lineside_gateway::stations::StationList;
    use lineside_wire::{MemberState, SharedModels, SharedPipeline, UsedModel, testing};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn stations_are_named_by_their_model_their_recipes_and_their_pipelines() {
        let [model, tray] = ["caps", "tray"].map(|name| name.parse::<ModelName>().unwrap());
        let rows = [
            json!({"name": "press", "model": "caps", "recipes": {}}),
            json!({"name": "belt", "model": "caps", "recipes": {"1": "caps", "2": "lids", "3": "tray"}}),
            json!({"name": "weld", "model": "seams"}),
        ];
        let stations = rows.iter().filter_map(Value::as_object).cloned().collect();
        let stations = StationList { stations, ..StationList::default() };
        let withdrawn = BTreeSet::from([ModelVersion(2)]);
        let lost_tasks = Some("predict".to_owned());
        let change =
            Change { model: &model, withdrawn: &withdrawn, serving: Some(ModelVersion(1)), lost_tasks };
        let pinning = |name: ModelName, version| SharedPipeline {
            name,
            version: ModelVersion(1),
            models: vec![UsedModel { name: model.clone(), version: Some(ModelVersion(version)) }],
        };
        let pipelines = vec![pinning(tray, 2), pinning("lids".parse().unwrap(), 1)];
        let member = MemberState {
            shared: Some(Box::new(SharedModels { pipelines, ..SharedModels::default() })),
            ..testing::member("a", Vec::new())
        };
        let rows = [testing::row_of(member)];
        assert_eq!(
            change.effects(&Dependents::find(
                &model,
                |version| withdrawn.contains(&version),
                &rows,
                &stations
            )),
            [
                "the pipeline tray pins caps version 2, and cannot run without it",
                "the station press uses caps, whose version 1 lacks the task predict",
                "recipe 1 of the station belt uses caps, whose version 1 lacks the task predict",
                "recipe 3 of the station belt inspects with the pipeline tray",
            ]
        );
    }
}
