//! The pipelines, recipes and stations that depend on a model.

use std::collections::{BTreeMap, BTreeSet};

use http::{HeaderName, HeaderValue};
use lineside_gateway_core::{
    admission::auth::{Caller, Permission},
    cluster::management::RollbackCheck,
    transport::response::HttpResponse,
};
use lineside_wire::{MemberRow, ModelName, ModelVersion};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Duration, Instant};

use crate::{
    services::Shard,
    stations::{self, StationList},
};

/// The timeout for listing the stations of other gateways.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

const WARNING: HeaderName = HeaderName::from_static("x-lineside-warning");

/// The maximum number of warning headers, since proxies limit the size of a response head.
const HEADERS_MAX: usize = 16;

/// The dependents of one model.
#[derive(Debug, Default)]
pub struct Dependents {
    /// The dependent pipelines, each with the version that its step pins.
    pub pipelines: BTreeSet<(ModelName, Option<ModelVersion>)>,
    /// The display names of the dependent stations and recipes, each with the pipeline through which it depends.
    pub stations: Vec<(String, Option<ModelName>)>,
    /// The recipes that use the model directly, keyed by the names in `stations`.
    pub recipes: BTreeMap<String, Use>,
}

/// How a recipe uses a model.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Use {
    /// The version that the recipe pins.
    pub version: Option<u64>,
    /// The image region that is passed to the model.
    pub region: Option<[u32; 4]>,
}

impl Dependents {
    /// Finds the dependents of `model`, except pipelines and recipes that pin a version which is not `affected`.
    pub fn find(
        model: &ModelName,
        affected: impl Fn(ModelVersion) -> bool,
        rows: &[MemberRow],
        stations: &StationList,
    ) -> Self {
        let shared = rows.iter().filter_map(|row| row.member.as_ref()?.shared.as_deref());
        let mut found = Self::default();
        for pipeline in shared.flat_map(|shared| &shared.pipelines) {
            let steps = pipeline
                .models
                .iter()
                .filter(|used| used.name == *model && used.version.is_none_or(&affected));
            found.pipelines.extend(steps.map(|used| (pipeline.name.clone(), used.version)));
        }
        for station in &stations.stations {
            let text = |key| station.get(key).and_then(Value::as_str).unwrap_or_default();
            let recipes = station.get("recipes").and_then(Value::as_object).into_iter().flatten();
            let mut uses = Vec::from_iter(recipes.map(|(number, model)| {
                (number.as_str(), format!("recipe {number} of "), model.as_str().unwrap_or_default())
            }));
            if uses.is_empty() {
                uses.push(("0", String::new(), text("model")));
            }
            for (number, recipe, used) in uses {
                let pipeline =
                    found.pipelines.iter().map(|(name, _)| name).find(|name| name.as_str() == used);
                let name = format!("{recipe}the station {}", text("name"));
                let details =
                    station.get("recipe_details").and_then(|all| all.get(number)).and_then(Value::as_object);
                let usage = Use::deserialize(details.unwrap_or(station)).unwrap_or_default();
                if used == model.as_str() && usage.version.map(ModelVersion).is_none_or(&affected) {
                    found.recipes.insert(name.clone(), usage);
                    found.stations.push((name, None));
                } else if pipeline.is_some() {
                    found.stations.push((name, pipeline.cloned()));
                }
            }
        }
        found
    }

    /// Finds the dependents of `model` that are visible to the caller.
    pub(crate) async fn of(shard: &Shard, caller: &Caller, model: &ModelName) -> Self {
        let stations = if shard.shared.auth.allows(caller, Permission::Statistics, None) {
            stations::list(shard, caller, Instant::now() + LIST_TIMEOUT).await
        } else {
            StationList::default()
        };
        let mut found = Self::find(model, |_| true, &shard.cluster.members().members, &stations);
        found.pipelines.retain(|(name, _)| caller.sees_model(name.as_str()));
        found
    }

    /// Returns the display names of all dependents, without duplicates.
    pub fn names(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.pipelines.iter().map(|(name, _)| format!("the pipeline {name}")));
        names.dedup();
        names.extend(self.stations.iter().map(|(name, _)| name.clone()));
        names
    }

    pub(crate) fn warnings(&self, model: &ModelName) -> Vec<String> {
        self.names().into_iter().map(|name| format!("{name} depends on {model}")).collect()
    }

    /// Returns a sentence for each dependent that a rollback would leave without a usable model.
    pub fn broken_by(&self, model: &ModelName, check: &RollbackCheck) -> Vec<String> {
        let trial = check.trial.clone().unwrap_or_default();
        let needs = |why: &str| format!("needs {model}, whose version {} {why}", check.version);
        let no_verdict = trial.verdicts.as_ref().is_some_and(Vec::is_empty);
        let unusable = trial.unusable.as_deref().or(no_verdict.then_some("gives no verdict")).map(needs);
        let (mut sentences, mut broken) = (Vec::new(), BTreeSet::new());
        for (name, pin) in &self.pipelines {
            let misfit = || trial.misfit.as_deref()?.split_once(&format!("the pipeline {name}: "));
            let why = match pin {
                Some(pin) => check.rolled_back.contains(pin).then(|| format!("pins {model} version {pin}")),
                None => {
                    unusable.clone().or_else(|| Some(needs(&format!("does not fit it: {}", misfit()?.1))))
                }
            };
            if let Some(why) = why.filter(|_| broken.insert(name)) {
                sentences.push(format!("the pipeline {name} {why}"));
            }
        }
        let other_verdicts = || Some(needs(&format!("says {}", trial.verdicts.as_ref()?.join(" or "))));
        for (name, pipeline) in &self.stations {
            let why = match pipeline {
                Some(pipeline) => {
                    broken.contains(pipeline).then(|| format!("inspects with the pipeline {pipeline}"))
                }
                None => match self.recipes.get(name).copied().unwrap_or_default() {
                    Use { version: Some(pin), .. } => check
                        .rolled_back
                        .contains(&ModelVersion(pin))
                        .then(|| format!("pins {model} version {pin}")),
                    Use { region, .. } => {
                        let other_region = || Some(needs(&trial.framing?.misfit(region)?));
                        unusable.clone().or_else(other_verdicts).or_else(other_region)
                    }
                },
            };
            sentences.extend(why.map(|why| format!("{name} {why}")));
        }
        sentences
    }
}

/// Adds a warning header for each dependent of the model that a successful request has changed.
pub async fn warn(shard: &Shard, caller: &Caller, model: &str, mut response: HttpResponse) -> HttpResponse {
    if let Some(model) = model.parse().ok().filter(|_| response.status.is_success()) {
        let warnings = Dependents::of(shard, caller, &model).await.warnings(&model);
        let values =
            warnings.into_iter().filter_map(|warning| HeaderValue::try_from(warning.into_bytes()).ok());
        response.headers.extend(values.take(HEADERS_MAX).map(|value| (WARNING, value)));
    }
    response
}

#[cfg(test)]
mod tests {
    use lineside_gateway_core::cluster::management::RollbackTrial;
    use lineside_wire::teaching::Framing;
    use serde_json::json;

    use super::*;

    fn broken(trial: RollbackTrial) -> Vec<String> {
        let name = |name: &str| name.parse::<ModelName>().unwrap();
        let dependents = Dependents {
            pipelines: [
                (name("free"), None),
                (name("old"), Some(ModelVersion(1))),
                (name("new"), Some(ModelVersion(2))),
            ]
            .into(),
            stations: vec![
                ("A".to_owned(), None),
                ("B".to_owned(), Some(name("free"))),
                ("C".to_owned(), Some(name("old"))),
            ],
            recipes: BTreeMap::new(),
        };
        let check = RollbackCheck {
            version: ModelVersion(1),
            rolled_back: vec![ModelVersion(2)],
            trial: Some(trial),
        };
        dependents.broken_by(&name("m"), &check)
    }

    #[test]
    fn rollback_breaks_a_recipe_by_its_region_or_its_pin() {
        let recipe =
            |version: Option<u64>, right: u32| json!({"version": version, "region": [0, 0, right, 9]});
        let row = json!({
            "name": "cell",
            "recipes": {"1": "m", "2": "m", "3": "m", "4": "m"},
            "recipe_details": {"1": recipe(None, 9), "2": recipe(None, 5), "3": recipe(Some(1), 5), "4": recipe(Some(2), 9)},
        });
        let stations =
            StationList { stations: vec![row.as_object().unwrap().clone()], ..StationList::default() };
        let framing = Some(Framing { has_region: false, station_region: Some([0, 0, 9, 9]) });
        let trial = Some(RollbackTrial { framing, ..RollbackTrial::default() });
        let check = RollbackCheck { version: ModelVersion(1), rolled_back: vec![ModelVersion(2)], trial };
        let model = "m".parse().unwrap();
        assert_eq!(
            Dependents::find(&model, |_| true, &[], &stations).broken_by(&model, &check),
            [
                "recipe 2 of the station cell needs m, whose version 1 was taught on [0, 0, 9, 9], and gets [0, 0, 5, 9]",
                "recipe 4 of the station cell pins m version 2"
            ]
        );
    }

    #[test]
    fn rollback_breaks_only_those_that_lose_what_they_use() {
        let pinned = "the pipeline new pins m version 2";
        assert_eq!(broken(RollbackTrial::default()), [pinned]);
        let verdicts = Some(vec!["good".to_owned(), "bad".to_owned()]);
        assert_eq!(
            broken(RollbackTrial { verdicts, ..RollbackTrial::default() }),
            [pinned, "A needs m, whose version 1 says good or bad"]
        );
        let misfit = Some("it does not fit the pipeline free: no label dent".to_owned());
        assert_eq!(
            broken(RollbackTrial { misfit, ..RollbackTrial::default() }),
            [
                "the pipeline free needs m, whose version 1 does not fit it: no label dent",
                pinned,
                "B inspects with the pipeline free"
            ]
        );
        assert_eq!(broken(RollbackTrial { verdicts: Some(Vec::new()), ..RollbackTrial::default() }).len(), 4);
    }
}
