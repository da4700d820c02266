//! Merges a push into the settings that were pushed before. Pure.
//!
//! Keys replace keys, and the tables of an array replace whole tables of the same name. So a pushed upstream never
//! inherits a key file.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};

use super::{
    push_header::PushHeader,
    tables::{REMOVE, SECTIONS},
};

/// Lists what a push sets or removes, in the units of [`entries`].
pub fn touched_keys(push: &str) -> BTreeSet<String> {
    entries(push).into_keys().chain(PushHeader::of(push).unset.into_iter().map(str::to_owned)).collect()
}

/// Returns the marker line of pushed settings whose tables are merged with those of the member's own file. Without it,
/// they hide all of those tables.
fn merged_mark(section: &str) -> String {
    format!("# These [[{section}]] tables are merged by name with those of the member's own file.")
}

/// Whether a section's tables in these pushed settings are merged with those of the member's own file.
pub(super) fn is_merged(settings: &str, section: &str) -> bool {
    let mark = merged_mark(section);
    settings.lines().any(|line| line == mark)
}

/// Returns the pushed settings after one more push. Invalid TOML is returned unchanged, for the loader to report.
pub fn merge(before: &str, push: &str) -> String {
    let Ok(new) = push.parse::<Table>() else { return push.to_owned() };
    let before = if PushHeader::of(push).replaces_all { "" } else { before };
    let mut all = before.parse::<Table>().unwrap_or_default();
    let unset = PushHeader::of(push).unset;
    for (section, key) in unset.iter().filter_map(|key| key.split_once('.')) {
        if let Some(Value::Table(keys)) = all.get_mut(section) {
            keys.remove(key);
            if keys.is_empty() {
                all.remove(section);
            }
        }
    }
    if all.is_empty()
        && unset.is_empty()
        && !new.keys().any(|section| SECTIONS.iter().any(|(name, _)| name == section))
    {
        // Nothing to merge, so the administrator's comments can stay.
        return push.to_owned();
    }
    let hides_own = |section: &&str| {
        // `brokers = []` stops all brokers, including those of the member's own file.
        let is_emptied = new.get(*section).and_then(Value::as_array).is_some_and(Vec::is_empty);
        is_emptied || all.contains_key(*section) && !is_merged(before, section)
    };
    let (hiding, merged): (Vec<_>, Vec<_>) =
        SECTIONS.into_iter().map(|(section, _)| section).partition(hides_own);
    for (section, entries) in new {
        let entries = match (all.remove(&section), entries) {
            (Some(Value::Table(mut before)), Value::Table(entries)) => {
                before.extend(entries);
                Value::Table(before)
            }
            (Some(Value::Array(before)), Value::Array(tables)) if !tables.is_empty() => {
                Value::Array(merge_by_id(id_key(&section), before, tables))
            }
            (_, entries) => entries,
        };
        all.insert(section, entries);
    }
    for section in hiding {
        if let Some(Value::Array(tables)) = all.get_mut(section) {
            // No table of the member's own file is left for a removal to hide.
            tables.retain(|table| table.get(REMOVE) != Some(&Value::Boolean(true)));
        }
    }
    let Ok(text) = toml::to_string(&all) else { return push.to_owned() };
    let marks = merged.into_iter().filter(|section| all.contains_key(*section));
    marks.map(|section| merged_mark(section) + "\n").chain([text]).collect()
}

/// Lists what a text sets, in the units that a push replaces: `gateway.burst`, `routes.MODEL`, and `brokers` for `brokers = []`.
pub fn entries(settings: &str) -> BTreeMap<String, Value> {
    let mut entries = BTreeMap::new();
    for (section, value) in settings.parse::<Table>().unwrap_or_default() {
        match value {
            Value::Table(keys) => {
                entries.extend(keys.into_iter().map(|(key, value)| (format!("{section}.{key}"), value)));
            }
            Value::Array(tables) if !tables.is_empty() => entries.extend(tables.into_iter().map(|table| {
                let name = table.get(id_key(&section)).and_then(Value::as_str).unwrap_or_default();
                (format!("{section}.{name}"), table)
            })),
            other => drop(entries.insert(section, other)),
        }
    }
    entries
}

/// Returns the key that identifies the tables of a section.
pub(crate) fn id_key(section: &str) -> &'static str {
    SECTIONS.into_iter().find(|(name, _)| *name == section).map_or("name", |(_, id)| id)
}

/// Replaces tables in place, so that pushing the same table again changes nothing, and appends the new ones.
fn merge_by_id(id: &str, before: Vec<Value>, mut new: Vec<Value>) -> Vec<Value> {
    let replace = |old: Value| {
        let same_name = new.iter().position(|table| table.get(id) == old.get(id));
        same_name.map_or(old, |index| new.remove(index))
    };
    let mut tables: Vec<_> = before.into_iter().map(replace).collect();
    tables.append(&mut new);
    tables
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::push_header::REPLACES_ALL;
    use crate::{ConfigSource, InvalidConfig};

    fn folder(name: &str, model: &str) -> String {
        format!(
            "[[brokers]]\nname = \"{name}\"\nkind = \"folder\"\nurl = \"/srv/{name}\"\nmodel = \"{model}\"\n"
        )
    }

    fn removal(name: &str) -> String {
        format!("[[brokers]]\nname = \"{name}\"\nremove = true\n")
    }

    /// Lists the brokers, as `name:model`, of a member with this file and these stored settings after some pushes.
    fn brokers(own: &str, stored: &str, pushes: &[&str]) -> Result<String, InvalidConfig> {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("own.toml");
        std::fs::write(&file, own).unwrap();
        let pushed = pushes.iter().fold(stored.to_owned(), |before, push| merge(&before, push));
        let loaded = ConfigSource { file: Some(file), flags: Vec::new() }.settings_with(pushed.as_bytes())?;
        let names = loaded.config.brokers.iter().map(|broker| format!("{}:{}", broker.name, broker.model));
        Ok(names.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn pushed_brokers_are_merged_by_name() {
        let own = folder("a", "add") + &folder("b", "add");
        let pushes =
            [&folder("c", "add"), "[log]\nlevel = \"warn\"", &folder("a", "new"), &folder("c", "new")];
        assert_eq!(brokers(&own, "", &pushes).unwrap(), "a:new b:add c:new");
        let replacement = format!("{REPLACES_ALL}{}", folder("d", "add"));
        assert_eq!(brokers(&own, "", &[pushes[0], &replacement]).unwrap(), "a:add b:add d:add");
    }

    #[test]
    fn a_removal_stops_one_broker_and_an_empty_list_stops_all() {
        let (own, pushed) = (folder("a", "add"), folder("b", "add"));
        assert_eq!(brokers(&own, "", &[&pushed, &removal("a")]).unwrap(), "b:add");
        assert_eq!(brokers(&own, "", &[&pushed, &removal("b")]).unwrap(), "a:add");
        assert_eq!(brokers(&own, "", &[&removal("a"), &folder("a", "new")]).unwrap(), "a:new");
        assert_eq!(brokers(&own, "", &[&pushed, "brokers = []"]).unwrap(), "");
        assert_eq!(brokers(&own, "", &["brokers = []", &pushed]).unwrap(), "b:add");
    }

    #[test]
    fn brokers_stored_by_an_earlier_release_still_hide_those_of_the_own_file() {
        let (own, stored) = (folder("a", "add"), folder("b", "add"));
        assert_eq!(brokers(&own, &stored, &[]).unwrap(), "b:add");
        assert_eq!(brokers(&own, &stored, &[&folder("c", "add")]).unwrap(), "b:add c:add");
        assert_eq!(brokers(&own, &stored, &[&removal("b")]).unwrap(), "");
        assert_eq!(brokers(&own, &stored, &[REPLACES_ALL]).unwrap(), "a:add");
    }

    #[test]
    fn conflicting_tables_and_invalid_removals_are_rejected() {
        let own = folder("a", "add");
        let same_folder = folder("b", "add").replace("/srv/b", "/srv/a");
        let too_many: String = (0..64).map(|number| folder(&format!("n{number}"), "add")).collect();
        for push in [
            same_folder.clone(),
            too_many,
            removal("a") + "model = \"add\"\n",
            removal("a").replace("true", "false"),
            removal("a") + &own,
            "[[brokers]]\nremove = true\n".to_owned(),
        ] {
            assert!(brokers(&own, "", &[&push]).is_err(), "{push}");
        }
        assert_eq!(brokers(&own, "", &[&(same_folder + &removal("a"))]).unwrap(), "b:add", "a rename");
        assert!(brokers(&removal("a"), "", &[]).is_err(), "the own file has nothing to remove");
    }
}
