//! Words the problems of stations for `status`. Pure.

use lineside_client::subject;
use lineside_station::StationConfig;
use lineside_wire::{Diagnostic, ModelInfo, ModelState, Severity, Task, TaskInfo};

/// Longest message, in characters: it can quote a camera, and travels with the member's state.
const MESSAGE_CHARS_MAX: usize = 400;

/// The diagnostic for one problem. Every member words it alike, so that `status` lists it once.
pub(super) fn diagnostic(station: &StationConfig, problem: &str) -> Diagnostic {
    Diagnostic {
        severity: Severity::Problem,
        about: subject::STATIONS.to_owned(),
        model: station.model.parse().ok(),
        message: format!("station {}: {problem}", station.name).chars().take(MESSAGE_CHARS_MAX).collect(),
    }
}

/// The problem of a station that its member does not report.
pub(super) fn not_configured(station: &StationConfig) -> String {
    format!(
        "its member {} does not run it: put the table into that member's settings, or upgrade that member",
        station.member
    )
}

/// Finds what keeps the cluster's `models` from giving a station verdicts, before a part shows it.
pub(super) fn of_model(station: &StationConfig, models: &[ModelInfo], has_route: bool) -> Option<String> {
    let StationConfig { model: name, pass, fail, .. } = station;
    let versions = || models.iter().filter(|model| model.name.as_str() == name);
    let ready = versions().filter(|model| model.state == ModelState::Ready).max_by_key(|model| model.version);
    let Some(model) = ready else {
        let loads_on_demand =
            versions().filter_map(|model| model.engine.as_ref()).any(|engine| engine.on_demand);
        return (!has_route && !loads_on_demand)
            .then(|| format!("no node serves its model {name}: see `lineside models`"));
    };
    if !model.tasks.contains(&Task::Predict) {
        return Some(format!(
            "its model {name} takes no images: write a [predict] section into its model.toml"
        ));
    }
    // A list that has no room for the details says nothing about verdicts.
    let task = model.engine.as_ref()?.tasks.iter().find(|task| task.section == TaskInfo::PREDICT)?;
    match &task.output.as_ref()?.verdicts[..] {
        [] => Some(format!("its model {name} gives no verdict: write [predict.verdict] into its model.toml")),
        words if words.contains(pass) && words.contains(fail) => None,
        words => Some(format!(
            "its model {name} says {}: set `pass` and `fail` to these words",
            words.join(" or ")
        )),
    }
}
