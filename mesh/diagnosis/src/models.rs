//! Diagnostics about model versions that do not serve as they should.

use std::collections::BTreeMap;

use lineside_wire::{ExecutionInfo, MemberRow, ModelInfo, ModelState, Standing, versions::explain};

use super::{ClusterDiagnostic, alive, label, name_list, subject};

/// Reports a version that no node serves.
pub(super) fn unserved(model: &ModelInfo) -> Option<ClusterDiagnostic> {
    if model.state == ModelState::Ready || is_on_demand(model) {
        return None;
    }
    let reason = model.reason.as_deref().map_or(model.state.as_str(), explain);
    let message = format!("no node serves {} version {}: {reason}", model.name, model.version);
    let diagnostic = if is_unloaded_by_operator(model) {
        ClusterDiagnostic::warning(subject::UNLOADED, message)
    } else {
        ClusterDiagnostic::problem(subject_of(model, subject::UNSERVED), message)
    };
    Some(diagnostic.with_model(&model.name))
}

/// Reports one node's faulty replicas: versions that only other nodes serve, and changed files that failed to load.
pub(super) fn replicas(
    rows: &[MemberRow],
    row: &MemberRow,
    all_models: &[ModelInfo],
) -> Vec<ClusterDiagnostic> {
    let is_present = row.state.parse().is_ok_and(Standing::is_present);
    let Some(member) = row.member.as_ref().filter(|member| is_present && !member.draining) else {
        return Vec::new();
    };
    let name = label(rows, row);
    let is_served = |replica: &ModelInfo| {
        let mut models = all_models.iter().filter(|model| model.state == ModelState::Ready);
        models.any(|model| model.name == replica.name && model.version == replica.version)
    };
    let problem = |replica: &ModelInfo| {
        let ModelInfo { name: model, version, .. } = replica;
        let is_isolated = replica.engine.as_ref().is_some_and(|engine| engine.isolation.is_some());
        let message = match (replica.state, replica.reason.as_deref()) {
            _ if replica.has_removed_file() => return None,
            // The reason of an isolated model only explains why it has its own process.
            (ModelState::Ready, _) if is_isolated => return None,
            (ModelState::Ready, reason) => {
                format!("{name} serves {model} version {version}, but {}", reason?)
            }
            _ if is_on_demand(replica) || is_unloaded_by_operator(replica) || !is_served(replica) => {
                return None;
            }
            (state, reason) => {
                format!(
                    "{name} does not serve {model} version {version}: {}",
                    reason.unwrap_or(state.as_str())
                )
            }
        };
        Some(
            ClusterDiagnostic::problem(subject_of(replica, subject::REPLICA), message)
                .with_member(row)
                .with_model(model),
        )
    };
    member.models.iter().filter_map(problem).collect()
}

/// Reports that an input crashed a model's process. The model still serves, but the input or the export needs fixing.
pub(super) fn crash(model: &ModelInfo) -> Option<ClusterDiagnostic> {
    let cause = model.engine.as_ref()?.isolation.as_ref()?.killed_by.as_ref()?;
    let ModelInfo { name, version, .. } = model;
    let message =
        format!("an input crashed the process of {name} version {version} ({cause}); see the nodes' logs");
    Some(ClusterDiagnostic::warning(subject::ISOLATION, message).with_model(name))
}

/// Reports versions that a node serves from the user's own files, because it could not copy them.
pub(super) fn without_snapshot(rows: &[MemberRow]) -> impl Iterator<Item = ClusterDiagnostic> {
    alive(rows).flat_map(move |(row, member)| {
        member.models.iter().filter(|model| model.state == ModelState::Ready).filter_map(move |model| {
            let warning = model.engine.as_ref()?.missing_snapshot()?;
            let message =
                format!("{}: {} version {}: {warning}", label(rows, row), model.name, model.version);
            Some(
                ClusterDiagnostic::warning(subject::SNAPSHOT, message)
                    .with_member(row)
                    .with_model(&model.name),
            )
        })
    })
}

/// Reports a detector that serves although its boxes may have their neighbours' labels.
pub(super) fn ambiguous_labels(model: &ModelInfo) -> Option<ClusterDiagnostic> {
    let mut settings = model.engine.as_ref()?.tasks.iter().flat_map(|task| &task.settings);
    settings.find(|setting| setting.key == "predict.background" && setting.value == "unknown")?;
    let ModelInfo { name, version, .. } = model;
    let message = format!(
        "the labels and scores of {name} version {version} differ in number, so a box may have its neighbour's label, \
         and none counts as OK; set background = \"first\" or \"last\" in [predict] (docs/guides/detection.md)"
    );
    Some(ClusterDiagnostic::warning(subject::LABELS, message).with_model(name))
}

/// Reports the settings that a model needs before it can pass a part.
pub(super) fn withheld_verdicts(model: &ModelInfo) -> impl Iterator<Item = ClusterDiagnostic> {
    let ModelInfo { name, version, engine, .. } = model;
    engine.iter().flat_map(|engine| engine.withheld_verdicts()).map(move |warning| {
        let message = format!("{name} version {version}: {warning}");
        ClusterDiagnostic::warning(subject::VERDICT, message).with_model(name)
    })
}

/// Reports versions that nodes run with different providers or precisions. Their scores differ slightly, so an
/// inspected part near a threshold may pass on one node and fail on another.
pub(super) fn mixed_execution(rows: &[MemberRow]) -> Vec<ClusterDiagnostic> {
    let mut versions = BTreeMap::<_, BTreeMap<ExecutionInfo, Vec<&MemberRow>>>::new();
    for (row, member) in alive(rows) {
        for model in member.models.iter().filter(|model| model.state == ModelState::Ready) {
            if let Some(execution) = model.engine.as_deref().and_then(ExecutionInfo::of) {
                versions
                    .entry((&model.name, model.version))
                    .or_default()
                    .entry(execution)
                    .or_default()
                    .push(row);
            }
        }
    }
    versions.retain(|_, executions| {
        executions.keys().any(|one| executions.keys().any(|other| one.differs_from(other)))
    });
    let warning = |((name, version), executions): ((_, _), BTreeMap<ExecutionInfo, Vec<&MemberRow>>)| {
        let describe = |(execution, nodes): (&ExecutionInfo, &Vec<&MemberRow>)| {
            let names: Vec<_> = nodes.iter().map(|row| label(rows, row)).collect();
            format!("{execution} on {}", name_list(&names))
        };
        let executions = executions.iter().map(describe).collect::<Vec<_>>().join("; ");
        let message = format!(
            "{name} version {version} runs with {executions}. A part's scores depend on the node that gets it; \
             `lineside models {name}` says why"
        );
        ClusterDiagnostic::warning(subject::EXECUTION, message).with_model(name)
    };
    versions.into_iter().map(warning).collect()
}

/// Returns the subject `persistent`, unless the version is in a transient state.
const fn subject_of(model: &ModelInfo, persistent: &'static str) -> &'static str {
    match model.state {
        ModelState::Loading | ModelState::Unloading => subject::LOADING,
        ModelState::Ready | ModelState::Unavailable => persistent,
    }
}

fn is_unloaded_by_operator(model: &ModelInfo) -> bool {
    model.state == ModelState::Unavailable && model.withheld().is_some()
}

/// Returns whether the version loads on demand, and therefore does not count as missing.
fn is_on_demand(model: &ModelInfo) -> bool {
    model.engine.as_ref().is_some_and(|engine| engine.on_demand)
}
