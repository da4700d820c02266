//! The models that a gateway knows. Such a model is unavailable while it cannot serve, and any other is not found. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use lineside_balancer::Roster;
use lineside_distribution::DesiredState;
use lineside_wire::{
    DesiredModel, MemberRow, ModelAction, ModelInfo, ModelName, ModelState, ModelVersion, Standing,
    VersionState, Withheld,
};

/// Drops the removed versions that nodes still list: an absent node's, and the notice of a file in a repository.
pub(super) fn without_removed(roster: Arc<Roster>, desired: &DesiredState) -> Arc<Roster> {
    let is_removed = |is_present: bool, model: &ModelInfo| {
        (model.state == ModelState::Unavailable && model.withheld() == Some(Withheld::Removed))
            || (!is_present && desired.state(&model.name, model.version) != VersionState::Active)
    };
    if !roster.rows().iter().any(|row| listed(row).any(|model| is_removed(is_present(row), model))) {
        return roster;
    }
    let mut list = roster.members(&BTreeMap::new());
    for row in &mut list.members {
        let is_present = is_present(row);
        row.member.iter_mut().for_each(|member| member.models.retain(|model| !is_removed(is_present, model)));
    }
    Arc::new(Roster::new(list))
}

/// Returns the roster's models, and as unavailable those that were pushed, or whose nodes have left. A withdrawn version
/// that a node still lists is left out once its replacement takes requests.
pub(super) fn known_models(roster: &Roster, desired: &DesiredState) -> Arc<[ModelInfo]> {
    let names = BTreeSet::from_iter(roster.models().iter().map(|model| &model.name));
    // Revoking a node is how an operator gives up the files in its repository.
    let left = roster
        .rows()
        .iter()
        .filter(|row| row.state.parse() == Ok(Standing::Left))
        .flat_map(listed)
        .map(|model| (&model.name, model.version));
    let missing = left.chain(desired.models().filter_map(pushed)).filter(|(name, _)| !names.contains(name));
    let missing = BTreeSet::from_iter(missing);
    let is_replaced = |model: &ModelInfo| {
        let is_active = |it: &ModelInfo| desired.state(&it.name, it.version) == VersionState::Active;
        let mut others = roster.models().iter().filter(|other| other.name == model.name);
        model.takes_requests()
            && !is_active(model)
            && others.any(|other| other.takes_requests() && is_active(other))
    };
    if missing.is_empty() && !roster.models().iter().any(is_replaced) {
        return roster.shared_models();
    }
    let mut models = Vec::from_iter(roster.models().iter().filter(|model| !is_replaced(model)).cloned());
    models.extend(missing.into_iter().map(|(name, version)| ModelInfo {
        name: name.clone(),
        version,
        state: ModelState::Unavailable,
        reason: Some("no running node has loaded it".to_owned()),
        inputs: Vec::new(),
        outputs: Vec::new(),
        slots: 0,
        tasks: Vec::new(),
        engine: None,
    }));
    models.sort_by(|a, b| (&a.name, a.version).cmp(&(&b.name, b.version)));
    models.into()
}

/// The version that should serve, if it was pushed. A file in a repository may have been deleted on purpose.
fn pushed(DesiredModel { name, versions, history }: &DesiredModel) -> Option<(&ModelName, ModelVersion)> {
    let entry = versions.iter().rfind(|entry| entry.state != VersionState::RolledBack)?;
    let is_pushed =
        history.iter().any(|line| line.version == entry.version && line.action == ModelAction::Push);
    (entry.state == VersionState::Active && is_pushed).then_some((name, entry.version))
}

fn listed(row: &MemberRow) -> impl Iterator<Item = &ModelInfo> {
    row.member.iter().flat_map(|member| &member.models)
}

fn is_present(row: &MemberRow) -> bool {
    row.state.parse().is_ok_and(Standing::is_present)
}
