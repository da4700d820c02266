//! The text that identifies a model's settings among members: what one decides about a canary holds for all that have
//! the same files and the same text.
//!
//! Members keep its hash on disk. So its form is frozen in `identity.txt`, with its keys, defaults and comments, and
//! it holds what `model.toml` says rather than what a release makes of the other files.

use std::fmt::Write as _;

use lineside_node_repository::settings::{
    Settings,
    effective::{self, Section},
};

use crate::kind::LoadedTask;

const TEMPLATE: &str = include_str!("identity.txt");

/// The keys that the identity takes from the metadata of an Ultralytics export.
const EXPORTED: [&str; 4] = ["size", "resize", "labels", "boxes"];

/// Returns the identity of the settings that `tasks` were loaded with.
pub(crate) fn text(settings: &Settings, tasks: &[LoadedTask], is_known_export: bool) -> String {
    let mut sections = effective::sections(settings);
    for task in tasks {
        let is_export = is_known_export && task.section == lineside_wire::TaskInfo::PREDICT;
        if settings.tasks.contains_key(task.section) || is_export {
            sections.extend(task.sections.iter().map(|section| as_written(task, section, is_export)));
        }
    }
    sections.iter().filter(|section| section.is_there).map(render).collect::<Vec<_>>().join("\n")
}

fn as_written(task: &LoadedTask, section: &Section, is_export: bool) -> Section {
    let mut section = section.clone();
    let name = section.name;
    section.rows.retain(|row| {
        let is_exported = is_export && EXPORTED.contains(&row.key);
        // The labels of a file replace those of the export.
        let is_replaced = row.key == "labels" && task.is_written(name, "labels_file");
        task.is_written(name, row.key) || (is_exported && !is_replaced)
    });
    section
}

/// Whether a graph's metadata is that of an export whose keys are part of the identity.
pub(crate) fn is_known_export(metadata: &std::collections::BTreeMap<String, String>) -> bool {
    let get = |key: &str| metadata.get(key).map_or("", String::as_str);
    let is_known = match get("task") {
        "" => metadata.contains_key("stride"),
        task => matches!(task, "detect" | "segment" | "pose" | "classify"),
    };
    let is_transformer = get("head").contains("RTDETR") || get("description").contains("rtdetr");
    is_known && !is_transformer && metadata.contains_key("names")
}

/// The template's lines for a section with the values that it has, then its values for keys that came later.
fn render(section: &Section) -> String {
    let head = if section.name.is_empty() { String::new() } else { format!("[{}]\n", section.name) };
    let frozen = TEMPLATE.split("\n\n").find_map(|block| block.strip_prefix(&head)).unwrap_or_default();
    let mut values: Vec<_> =
        section.rows.iter().filter_map(|row| Some((row.key, row.value.as_ref()?))).collect();
    let mut text = head;
    for line in frozen.lines() {
        let key = line.trim_start_matches("# ").split([' ', ':']).next();
        // Writing to a String cannot fail.
        let _ = match values.iter().position(|(own, _)| Some(*own) == key).map(|at| values.remove(at)) {
            Some((key, value)) => writeln!(text, "{key} = {value}"),
            None => writeln!(text, "{line}"),
        };
    }
    values.into_iter().fold(text, |text, (key, value)| format!("{text}{key} = {value}\n"))
}
