//! Names the pipelines and stations that a change of a model affects.

use std::collections::BTreeSet;

use lineside_client::Client;
use lineside_distribution::pipelines_using;
use lineside_gateway::stations::StationList;
use lineside_wire::{MemberRow, ModelName, ModelVersion};
use serde_json::Value;

use crate::{commands::stations, output};

/// What has become of a model.
pub(super) struct Change<'a> {
    pub(super) model: &'a ModelName,
    /// The versions that are out of service now.
    pub(super) out: &'a BTreeSet<ModelVersion>,
    /// The version that serves in their place.
    pub(super) serving: Option<ModelVersion>,
    /// The tasks that it lacks of theirs.
    pub(super) lost: Option<String>,
}

impl Change<'_> {
    pub(super) async fn warn(&self, client: &Client, rows: &[MemberRow]) {
        if self.out.is_empty() {
            return;
        }
        let shared = rows.iter().filter_map(|row| row.member.as_ref()?.shared.as_deref());
        let pipelines = pipelines_using(shared, self.model, self.out);
        for effect in self.effects(&pipelines, &stations::known(client).await) {
            output::note(format_args!("warning: {effect}"));
        }
    }

    /// `pipelines` are those that use the model, each with the version that it pins.
    fn effects(
        &self,
        pipelines: &BTreeSet<(&ModelName, Option<ModelVersion>)>,
        stations: &StationList,
    ) -> Vec<String> {
        let mut effects: Vec<_> = pipelines
            .iter()
            .map(|(name, pin)| format!("the pipeline {name} {}", self.effect(*pin)))
            .collect();
        for station in &stations.stations {
            let text = |key| station.get(key).and_then(Value::as_str).unwrap_or_default();
            let recipes = station.get("recipes").and_then(Value::as_object).into_iter().flatten();
            let mut uses: Vec<_> = recipes
                .map(|(number, model)| (format!("recipe {number} of "), model.as_str().unwrap_or_default()))
                .collect();
            if uses.is_empty() {
                uses.push((String::new(), text("model")));
            }
            for (recipe, used) in uses {
                let who = format!("{recipe}the station {}", text("name"));
                if used == self.model.as_str() {
                    effects.push(format!("{who} {}", self.effect(None)));
                } else if pipelines.iter().any(|(name, _)| name.as_str() == used) {
                    effects.push(format!("{who} inspects with the pipeline {used}"));
                }
            }
        }
        effects
    }

    fn effect(&self, pin: Option<ModelVersion>) -> String {
        let Self { model, serving, lost, .. } = self;
        match (pin, serving, lost) {
            (Some(version), ..) => format!("pins {model} version {version}, and cannot run without it"),
            (None, None, _) => format!("uses {model}, and cannot run without it"),
            (None, Some(version), Some(lost)) => {
                format!("uses {model}, whose version {version} lacks the task {lost}")
            }
            (None, Some(version), None) => format!("uses {model}, and now runs its version {version}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
        let out = BTreeSet::from([ModelVersion(2)]);
        let lost = Some("predict".to_owned());
        let change = Change { model: &model, out: &out, serving: Some(ModelVersion(1)), lost };
        assert_eq!(
            change.effects(&BTreeSet::from([(&tray, Some(ModelVersion(2)))]), &stations),
            [
                "the pipeline tray pins caps version 2, and cannot run without it",
                "the station press uses caps, whose version 1 lacks the task predict",
                "recipe 1 of the station belt uses caps, whose version 1 lacks the task predict",
                "recipe 3 of the station belt inspects with the pipeline tray",
            ]
        );
    }
}
