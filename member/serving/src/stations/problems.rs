//! Detects and describes the problems of stations, for `status`. Pure.

use std::collections::BTreeSet;

use lineside_diagnosis::subject;
use lineside_member_config::recipes::serving;
use lineside_station::{Recipe, StationConfig};
use lineside_wire::{
    Diagnostic, ModelInfo, ModelVersion, Severity, Task, TaskInfo, image_check::ImageLimits, task_kind,
    teaching::Framing,
};

/// The longest message, in characters. A message can quote a camera, and is gossiped with the member's state.
const MESSAGE_CHARS_MAX: usize = 400;

/// The problem of every station in a revoked member's settings.
pub(super) const REVOKED: &str =
    "this member was revoked, and runs no station: join it again with a new identity";

/// Returns the diagnostic for one problem. Every member uses the same text, so that `status` lists it once.
pub(super) fn diagnostic(station: &StationConfig, problem: &str) -> Diagnostic {
    Diagnostic {
        severity: Severity::Problem,
        about: subject::STATIONS.to_owned(),
        model: station.first_model().parse().ok(),
        message: format!("station {}: {problem}", station.name).chars().take(MESSAGE_CHARS_MAX).collect(),
    }
}

/// Returns the diagnostic for a warning, which leaves the cluster healthy.
pub(super) fn warning(station: &StationConfig, warning: &str) -> Diagnostic {
    Diagnostic { severity: Severity::Warning, ..diagnostic(station, warning) }
}

/// Describes a station that its member does not list.
pub(super) fn not_configured(station: &StationConfig) -> String {
    format!(
        "its member {} does not run it: put the table into that member's settings, or upgrade that member",
        station.member
    )
}

/// Finds the problems that keep the models of a station's recipes from giving verdicts, before an inspection fails.
pub fn of_models(
    station: &StationConfig,
    models: &[ModelInfo],
    has_route: impl Fn(&str) -> bool,
) -> Vec<String> {
    per_recipe(station, |recipe| model_problem(station, recipe, models, has_route(&recipe.model)))
}

/// Applies `find` to each recipe, and returns the distinct messages.
fn per_recipe(station: &StationConfig, find: impl FnMut(&Recipe) -> Option<String>) -> Vec<String> {
    let mut found = Vec::from_iter(station.all_recipes().values().filter_map(find));
    let mut seen = BTreeSet::new();
    found.retain(|message| seen.insert(message.clone()));
    found
}

/// Describes a recipe whose model or version no node has loaded.
pub(super) fn unserved_model(Recipe { model, version, .. }: &Recipe) -> String {
    let version = version.map(|version| format!("version {version} of ")).unwrap_or_default();
    format!("no node serves {version}its model {model}: see `lineside models`")
}

fn model_problem(
    station: &StationConfig,
    recipe: &Recipe,
    models: &[ModelInfo],
    has_route: bool,
) -> Option<String> {
    let (StationConfig { pass, fail, .. }, name) = (station, recipe.model.as_str());
    let versions = || models.iter().filter(|model| model.name.as_str() == name);
    let Some(model) = serving(recipe, models) else {
        let loads_on_demand =
            versions().filter_map(|model| model.engine.as_ref()).any(|engine| engine.on_demand);
        return (!has_route && !loads_on_demand).then(|| unserved_model(recipe));
    };
    if !model.tasks.contains(&Task::Predict) {
        return Some(format!(
            "its model {name} takes no images: write a [predict] section into its model.toml"
        ));
    }
    if let Some(conflict) = region_problem(recipe, model) {
        return Some(conflict);
    }
    let mut tasks = model.engine.iter().flat_map(|engine| &engine.tasks);
    if recipe.threshold.is_some()
        && tasks.any(|task| task.section == TaskInfo::PREDICT && task.kind != task_kind::ANOMALY_DETECTION)
    {
        return Some(format!("its model {name} gives no anomaly score: remove `threshold`"));
    }
    match verdicts(model)? {
        [] => Some(format!("its model {name} gives no verdict: write [predict.verdict] into its model.toml")),
        [first, second] if first == pass && second == fail => None,
        labels => Some(format!(
            "its model {name} says {}: set `pass` and `fail` to these, in this order",
            labels.join(" or ")
        )),
    }
}

/// Whether each of the station's models has an image check; `None` while no node serves any.
pub(super) fn has_image_check(station: &StationConfig, models: &[ModelInfo]) -> Option<bool> {
    let recipes = station.all_recipes();
    recipes
        .values()
        .filter_map(|recipe| serving(recipe, models))
        .map(|model| model.image_limits().is_some())
        .min()
}

/// Returns the limits of the image check of a recipe's model.
pub(super) fn image_limits(recipe: &Recipe, models: &[ModelInfo]) -> Option<ImageLimits> {
    serving(recipe, models)?.image_limits()
}

/// Whether one of the station's models was taught without bad images.
pub(super) fn missed_defects_unknown(station: &StationConfig, models: &[ModelInfo]) -> bool {
    station
        .all_recipes()
        .values()
        .filter_map(|recipe| serving(recipe, models))
        .any(ModelInfo::missed_defects_unknown)
}

/// Returns why a verdict from this `version` of the recipe's model must be discarded, if it must.
pub(super) fn version_problem(
    station: &StationConfig,
    recipe: &Recipe,
    models: &[ModelInfo],
    version: ModelVersion,
) -> Option<String> {
    let name = recipe.model.as_str();
    let mut ran = models.iter().filter(|model| model.name.as_str() == name && model.version == version);
    ran.find_map(|model| {
        let is_inverted = verdicts(model).is_some_and(|labels| labels.get(1) == Some(&station.pass));
        let inverted =
            || format!("the model {name} says {} of a bad part: correct `pass` and `fail`", station.pass);
        is_inverted.then(inverted).or_else(|| region_problem(recipe, model))
    })
}

/// Returns why a region cannot be applied to one of the station's models.
pub fn region_conflict(station: &StationConfig, models: &[ModelInfo]) -> Option<String> {
    per_recipe(station, |recipe| double_region_problem(recipe, serving(recipe, models)?)).into_iter().next()
}

/// Reports a recipe and its model that both have a region. The model's is in pixels of the whole image, but would be
/// cut out of the station's crop.
fn double_region_problem(recipe: &Recipe, model: &ModelInfo) -> Option<String> {
    (recipe.region.is_some() && framing(model)?.has_region).then(|| {
        format!(
            "it has a region, and so has its model {}: remove one, or teach the model from the station",
            model.name
        )
    })
}

/// Reports a model that gets another part of the image than it was taught on, so that its threshold means nothing.
fn region_problem(recipe: &Recipe, model: &ModelInfo) -> Option<String> {
    double_region_problem(recipe, model).or_else(|| {
        let why = framing(model)?.misfit(recipe.region)?;
        Some(format!("its model {} {why}: teach it again", recipe.model))
    })
}

fn framing(model: &ModelInfo) -> Option<Framing> {
    model.engine.as_ref()?.tasks.iter().find_map(|task| task.output.as_ref()?.framing)
}

/// Returns a model's labels for pass and fail, or `None` if the model list was truncated and omits such details.
fn verdicts(model: &ModelInfo) -> Option<&[String]> {
    let task = model.engine.as_ref()?.tasks.iter().find(|task| task.section == TaskInfo::PREDICT)?;
    Some(&task.output.as_ref()?.verdicts)
}

#[cfg(test)]
mod tests {
    use lineside_wire::{EngineInfo, ModelState, TaskOutput, testing};

    use super::*;

    fn model_with_verdicts(labels: &[&str]) -> ModelInfo {
        let verdicts = labels.iter().map(|label| (*label).to_owned()).collect();
        let task = TaskInfo {
            section: TaskInfo::PREDICT.to_owned(),
            output: Some(TaskOutput { verdicts, ..TaskOutput::default() }),
            ..TaskInfo::default()
        };
        let engine = EngineInfo { tasks: vec![task], ..EngineInfo::default() };
        ModelInfo {
            tasks: vec![Task::Predict],
            engine: Some(engine.into()),
            ..testing::model("part", ModelState::Ready)
        }
    }

    #[test]
    fn a_verdict_on_another_region_than_the_taught_one_is_discarded() {
        let taught = Some([0, 0, 9, 9]);
        let mut model = model_with_verdicts(&["OK", "NOK"]);
        model.engine.as_mut().unwrap().tasks[0].output.as_mut().unwrap().framing =
            Some(Framing { has_region: false, station_region: taught });
        let (version, models) = (model.version, [model]);
        for region in [taught, Some([0, 0, 90, 90]), None] {
            let station = StationConfig { model: "part".to_owned(), region, ..StationConfig::default() };
            let problem = version_problem(&station, &station.recipe(None).unwrap(), &models, version);
            assert_eq!(problem.is_none(), region == taught);
            assert_eq!(of_models(&station, &models, |_| false), Vec::from_iter(problem));
        }
    }

    #[test]
    fn only_the_version_that_ran_can_invert_a_verdict() {
        let station = StationConfig { model: "part".to_owned(), ..StationConfig::default() };
        let swapped = [model_with_verdicts(&["NOK", "OK"])];
        let version = swapped[0].version;
        assert!(version_problem(&station, &Recipe::of("part"), &swapped, version).is_some());
        assert_eq!(version_problem(&station, &Recipe::of("part"), &swapped, ModelVersion(99)), None);
        assert_eq!(
            version_problem(&station, &Recipe::of("part"), &[model_with_verdicts(&["OK", "NOK"])], version),
            None
        );
    }

    #[test]
    fn a_model_that_cannot_give_the_stations_verdicts_is_a_problem() {
        let station = StationConfig { model: "part".to_owned(), ..StationConfig::default() };
        assert_eq!(
            model_problem(&station, &Recipe::of("part"), &[model_with_verdicts(&["OK", "NOK"])], false),
            None
        );
        assert_eq!(model_problem(&station, &Recipe::of("part"), &[], true), None);
        for (model, expected) in [
            (testing::model("other", ModelState::Ready), "no node serves"),
            (testing::model("part", ModelState::Ready), "takes no images"),
            (model_with_verdicts(&[]), "gives no verdict"),
            (model_with_verdicts(&["NOK", "OK"]), "says NOK or OK"),
            (model_with_verdicts(&["good", "bad"]), "says good or bad"),
        ] {
            assert!(
                model_problem(&station, &Recipe::of("part"), &[model], false).unwrap().contains(expected),
                "{expected}"
            );
        }
    }
}
