//! The table of all task kinds, and the settings that follow from it.

use std::{collections::BTreeMap, sync::LazyLock};

use lineside_node_repository::{
    Signature,
    scan::{GraphAnalysis, ScannedModel},
    settings::{
        Folder, SettingError, Settings, TaskSchema, TaskSection,
        effective::{self, Section},
    },
};

use crate::{
    ModelContext,
    classify::Classify,
    embed::Embed,
    kind::{Kind, LoadedTask},
    predict::Predict,
    rerank::Rerank,
    table::Table,
};

/// Every task kind, in the order of their sections in the sample file.
pub(crate) const KINDS: &[Kind] = &[
    Kind::of::<Predict>(),
    Kind::of::<Rerank>(),
    Kind::of::<Classify>(),
    Kind::of::<Embed>(),
    Kind::of::<Table>(),
];

/// The sections of all task kinds, for reading a settings file.
#[must_use]
pub fn schema() -> TaskSchema {
    static SCHEMA: LazyLock<Vec<TaskSection>> =
        LazyLock::new(|| KINDS.iter().map(|kind| kind.section).collect());
    &SCHEMA
}

/// Checks that the sections of tasks in a settings file can be combined.
///
/// # Errors
/// Two of them share a task on the wire, so a request could not say which one it means.
pub fn check_sections(settings: &Settings) -> Result<(), SettingError> {
    check_kinds(KINDS, settings)
}

pub(crate) fn check_kinds(kinds: &[Kind], settings: &Settings) -> Result<(), SettingError> {
    let mut first = BTreeMap::new();
    for kind in kinds.iter().filter(|kind| settings.tasks.contains_key(kind.section.name)) {
        let name = kind.section.name;
        if let Some(other) = first.insert(kind.task, name) {
            let reason =
                format!("[{other}] and [{name}] both serve /{}: remove one of them", kind.task.as_str());
            return Err(SettingError::new(name, reason));
        }
    }
    Ok(())
}

/// A model's settings as TOML: every key, those without a value as a comment.
#[must_use]
pub fn effective_settings(settings: &Settings) -> String {
    effective::to_toml(&sections(settings, &[]))
}

/// A model's settings file with every key, its default and its meaning.
#[must_use]
pub fn sample_settings() -> String {
    effective::sample(sections(&Settings::default(), &[]))
}

/// All sections of a settings file; those of loaded tasks as the model's own file completed them.
pub(crate) fn sections(settings: &Settings, loaded: &[LoadedTask]) -> Vec<Section> {
    let of_tasks =
        KINDS.iter().flat_map(|kind| match loaded.iter().find(|own| own.section == kind.section.name) {
            Some(own) => own.sections.clone(),
            None => (kind.sections)(settings.tasks.get(kind.section.name)),
        });
    effective::sections(settings).into_iter().chain(of_tasks).collect()
}

/// Adds the task that a model's own file asks for to settings that name none. Returns its inputs, for messages: "images".
pub(crate) fn imply_task(
    settings: &mut Settings,
    signature: &Signature,
    folder: &Folder,
    graph: &ScannedModel,
) -> Option<&'static str> {
    let model = ModelContext { signature, folder, graph, analysis: &GraphAnalysis::default() };
    let kind = KINDS.iter().find(|kind| settings.tasks.is_empty() && (kind.is_implied)(model))?;
    settings.tasks.insert(kind.section.name, toml::Table::new().into());
    Some(kind.inputs)
}

#[cfg(test)]
pub(crate) mod tests;
