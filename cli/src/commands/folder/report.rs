//! Prints a plan.

use std::collections::BTreeSet;

use lineside_wire::display::printable;
use serde_json::{Value, json};

use super::plan::{Action, Change, Id, Plan};
use crate::output::{self, Format};

/// Prints the changes with their old and new values.
pub(super) fn differences(plan: &Plan, format: Format) -> anyhow::Result<()> {
    let mut text = String::new();
    for change in plan.changes.values() {
        let sign = match change.action {
            Action::Create => '+',
            Action::Update => '~',
            Action::Remove => '-',
        };
        let mut lines = vec![format!("{sign} {}", change.name)];
        for (field, old, new) in fields(change) {
            let field = if field.is_empty() { String::new() } else { format!("{field}: ") };
            lines.push(match (change.action, old, new) {
                (Action::Create, _, Some(value)) | (Action::Remove, Some(value), _) => {
                    format!("    {field}{value}")
                }
                _ => format!("    {field}{} -> {}", old.unwrap_or("(none)"), new.unwrap_or("(none)")),
            });
        }
        lines.extend(change.conflict.iter().map(|conflict| format!("    conflict: {}", conflict.reason)));
        // Values come from other machines.
        text.extend(lines.iter().map(|line| printable(line) + "\n"));
    }
    format.write(text, &as_json(plan, None))?;
    kept(plan);
    Ok(())
}

/// Notes what differs from the folder and stays so.
pub(super) fn kept(plan: &Plan) {
    plan.kept.iter().for_each(|(name, why)| output::note(printable(&format!("note: {name}: {why}"))));
}

/// Returns a plan as JSON. After an `apply`, each change says whether it is `done`.
pub(super) fn as_json(plan: &Plan, done: Option<&BTreeSet<Id>>) -> Value {
    let change = |(id, change): (&Id, &Change)| {
        let fields = Vec::from_iter(
            fields(change).map(|(field, old, new)| json!({"field": field, "old": old, "new": new})),
        );
        let mut all = json!({"name": change.name, "action": change.action, "fields": fields, "conflict": change.conflict});
        if let Some(done) = done {
            all["done"] = done.contains(id).into();
        }
        all
    };
    let kept = plan.kept.iter().map(|(name, reason)| json!({"name": name, "reason": reason}));
    json!({"changes": Vec::from_iter(plan.changes.iter().map(change)), "kept": Vec::from_iter(kept)})
}

/// Lists the fields that differ, with their old and new values.
fn fields(Change { old, new, .. }: &Change) -> impl Iterator<Item = (&str, Option<&str>, Option<&str>)> {
    let names = BTreeSet::from_iter(old.keys().chain(new.keys()));
    let both = names
        .into_iter()
        .map(|it| (it.as_str(), old.get(it).map(String::as_str), new.get(it).map(String::as_str)));
    both.filter(|(_, old, new)| old != new)
}
