//! Extracts one station's history from the revisions of the pushed settings, with the changes of each. Pure.

use std::{collections::BTreeSet, fmt};

use lineside_wire::SettingsRevision;
use serde::Serialize;
use serde_json::{Value, json};

use super::{
    draft::{self, Keys},
    recipes,
};
use crate::{Stamp, push_header::PushHeader};

/// The keys of a table that [`changes`] compares as recipes.
const RECIPE_KEYS: [&str; 5] = ["model", "version", "threshold", "recipe_name", "recipes"];

/// A revision that changed the station.
#[derive(Debug)]
pub struct Entry<'a> {
    pub revision: &'a SettingsRevision,
    pub changes: Vec<Change>,
    /// The table that restores this revision; `None` if the revision removed the station.
    pub keys: Option<Keys>,
}

/// One key's change. No value is a secret.
#[derive(Debug, PartialEq, Serialize)]
pub struct Change {
    pub recipe: Option<u16>,
    pub key: String,
    pub from: Value,
    pub to: Value,
}

impl Entry<'_> {
    /// Returns the entry as JSON: revision, time, author, changes, settings and recipes.
    pub fn described(&self) -> Value {
        let (time, author) = Stamp::of(&self.revision.text).map(|stamp| (stamp.time, stamp.author)).unzip();
        let all = self.keys.iter().flat_map(recipes::of_table);
        let all: Keys = all.map(|(number, recipe)| (number.to_string(), recipe.described())).collect();
        json!({
            "revision": self.revision.header.id.to_string(),
            "time": time,
            "author": author,
            "changes": self.changes,
            "settings": self.keys.clone().map(draft::shown),
            "recipes": all,
        })
    }
}

/// Returns the history of a station, newest first. `revisions` are oldest first.
pub fn of<'a>(revisions: &'a [SettingsRevision], name: &str) -> Vec<Entry<'a>> {
    let mut entries = Vec::<Entry<'_>>::new();
    for revision in revisions {
        let keys = match draft::table(revision, name) {
            Some(keys) => keys,
            None if PushHeader::of(&revision.text).replaces_all => None,
            None => continue,
        };
        // A replaced secret is deleted, so no revision can restore it, and replacing it does not count as a change.
        if let Some(later) = &keys {
            entries
                .iter_mut()
                .flat_map(|entry| &mut entry.keys)
                .for_each(|it| draft::inherit_files(it, later));
        }
        let before = entries.last().and_then(|last| last.keys.as_ref());
        if before != keys.as_ref() {
            entries.push(Entry { revision, changes: changes(before, keys.as_ref()), keys });
        }
    }
    entries.reverse();
    for at in 1..entries.len() {
        if let [Entry { keys: Some(later), .. }, Entry { keys: Some(keys), .. }] = &mut entries[at - 1..=at] {
            crate::migrate::inherit_camera_delay(keys, later);
        }
        let later = entries[at - 1].keys.as_ref().map(recipes::of_table).unwrap_or_default();
        let pins = Vec::from_iter(entries[at - 1].changes.iter().map(Change::pinned_recipe));
        // This revision followed the newest model version, and the next one only pinned the version that was serving.
        // Without that pin, restoring this revision would select a version that it never used.
        if let (Some(keys), Some(pins)) =
            (&mut entries[at].keys, pins.into_iter().collect::<Option<Vec<_>>>())
        {
            for (number, version) in
                pins.into_iter().filter_map(|number| Some((number, later.get(&number)?.version?)))
            {
                recipes::pin(keys, number, version);
            }
        }
    }
    entries
}

/// Returns the differences between two tables of a station. `None` means that the station does not exist.
pub fn changes(before: Option<&Keys>, after: Option<&Keys>) -> Vec<Change> {
    let mut found = Vec::new();
    let mut note = |recipe, key: &str, from: Value, to: Value| {
        if from != to {
            found.push(Change { recipe, key: key.to_owned(), from, to });
        }
    };
    let (Some(before), Some(after)) = (before, after) else {
        let name = |keys: Option<&Keys>| json!(keys.and_then(|keys| keys.get("name")));
        note(None, "station", name(before), name(after));
        return found;
    };
    let [old, new] = [before, after].map(recipes::of_table);
    for number in BTreeSet::from_iter(old.keys().chain(new.keys()).copied()) {
        let [from, to] = [&old, &new].map(|all| json!(all.get(&number)));
        if from.is_null() || to.is_null() {
            note(Some(number), "recipe", from["model"].clone(), to["model"].clone());
            continue;
        }
        for key in ["name", "model", "version", "region", "threshold"] {
            note(Some(number), key, from[key].clone(), to[key].clone());
        }
    }
    let is_recipe_key = |key: &str| RECIPE_KEYS.contains(&key) || key == "region" && !new.is_empty();
    let [before, after] = [before, after].map(|keys| draft::shown(keys.clone()));
    for key in BTreeSet::from_iter(before.keys().chain(after.keys())) {
        if !is_recipe_key(key) {
            note(None, key, json!(before.get(key)), json!(after.get(key)));
        }
    }
    found
}

impl Change {
    /// Returns the recipe's number, if this change pins a recipe that had no version.
    fn pinned_recipe(&self) -> Option<u16> {
        self.recipe.filter(|_| self.key == "version" && self.from.is_null())
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { recipe, key, from, to } = self;
        if let Some(number) = recipe.filter(|number| *number > 0 || key == "recipe") {
            write!(f, "recipe {number}: ")?;
        }
        // Values are written as JSON, so that none can inject terminal control characters.
        match (key.as_str(), from, to) {
            ("station", Value::Null, _) => f.write_str("added"),
            ("station", ..) => f.write_str("removed"),
            ("recipe", Value::Null, _) => write!(f, "added with the model {to}"),
            ("recipe", ..) => write!(f, "removed with the model {from}"),
            (_, Value::Null, _) => write!(f, "{key} set to {to}"),
            (_, _, Value::Null) => write!(f, "{key} unset, from {from}"),
            _ => write!(f, "{key} from {from} to {to}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::push_header::REPLACES_ALL;
    use lineside_wire::RevisionId;

    use super::*;

    #[test]
    fn earlier_revisions_get_a_new_password_only_for_the_same_user() {
        let table = |model, user, file| {
            format!(
                "model = '{model}'\ncamera_user = '{user}'\ncamera_password_file = 'camera-{file}.password'"
            )
        };
        let tables = [table("a", "old", 1), table("a", "new", 2), table("b", "new", 2), table("b", "new", 3)];
        let revisions = pushed(&tables.each_ref().map(String::as_str));
        let file = |entry: Entry<'_>| draft::files(&entry.keys.unwrap())[0].clone().unwrap();
        assert_eq!(
            Vec::from_iter(of(&revisions, "cell").into_iter().map(file)),
            [3, 3, 1].map(|file| format!("camera-{file}.password"))
        );
    }

    #[test]
    fn earlier_revisions_get_the_delay_of_the_same_http_camera() {
        let revisions = pushed(&[
            "camera = 'http://old/'",
            "camera = 'http://new/'\nmodel = 'caps'",
            "camera = 'http://new/'",
            "camera = 'http://new/'\ncamera_delay = '80ms'",
        ]);
        let has_delay = |entry: Entry<'_>| entry.keys.unwrap().contains_key("camera_delay");
        assert_eq!(
            Vec::from_iter(of(&revisions, "cell").into_iter().map(has_delay)),
            [true, true, true, false]
        );
    }

    fn pushed(texts: &[&str]) -> Vec<SettingsRevision> {
        let revision = |(counter, text): (u64, &&str)| {
            let text = if text.starts_with(['#', '[']) {
                (*text).to_owned()
            } else {
                format!("[[stations]]\nname = 'cell'\n{text}")
            };
            SettingsRevision::unsigned(RevisionId { counter, id: 0 }, None, text)
        };
        (1..).zip(texts).map(revision).collect()
    }

    #[test]
    fn history_has_only_the_stations_own_changes() {
        let revisions = pushed(&[
            "recipes = { 1 = 'caps' }",
            "[[stations]]\nname = 'other'",
            "recipes = { 1 = 'caps' }",
            "deadline = '2s'\nrecipes = { 1 = { model = 'caps', threshold = 0.4 }, 2 = 'lids' }",
            "remove = true",
            "model = 'caps'",
            REPLACES_ALL,
        ]);
        let summary =
            |entry: &Entry<'_>| Vec::from_iter(entry.changes.iter().map(Change::to_string)).join("; ");
        let changed =
            r#"recipe 1: threshold set to 0.4; recipe 2: added with the model "lids"; deadline set to "2s""#;
        assert_eq!(
            Vec::from_iter(of(&revisions, "cell").iter().map(summary)),
            ["removed", "added", "removed", changed, "added"]
        );
    }

    #[test]
    fn unpinned_revision_is_restored_with_the_version_that_it_used() {
        let first_version = |next: &str| {
            let revisions = pushed(&["model = 'caps'", next]);
            recipes::of_table(of(&revisions, "cell")[1].keys.as_ref().unwrap())[&0].version
        };
        assert_eq!(first_version("model = 'caps'\nversion = 3"), Some(3));
        assert_eq!(first_version("model = 'caps'\nversion = 4\nregion = [0, 0, 9, 9]"), None);
    }
}
