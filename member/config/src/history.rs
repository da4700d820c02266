//! Builds the push that undoes a revision. Pure.

use std::collections::BTreeMap;

use lineside_wire::SettingsRevision;
use toml::{Table, Value};

use super::{
    draft,
    merge::{entries, id_key, merge, touched_keys},
    revisions::compact,
    tables::{REMOVE, SECTIONS},
};
use crate::{ChangeError, push_header::PushHeader};

/// Returns the revisions that remain in effect after all of `revisions` have been pushed, oldest first.
pub fn in_effect(revisions: &[SettingsRevision]) -> Vec<SettingsRevision> {
    compact(revisions.iter().map(|revision| (revision.header.id, revision.clone())).collect())
}

/// Returns the text that undoes `last` when it is pushed to the same members. `before` are the revisions that were in
/// effect before `last`.
///
/// # Errors
/// Members had different values, which one push cannot restore.
pub fn undo(last: &SettingsRevision, before: &[SettingsRevision]) -> Result<String, ChangeError> {
    let mut text = restoring_push(last, before)?;
    // A camera's secret that `last` replaced has been deleted, so the undo keeps the new one.
    for name in entries(&last.text).keys().filter_map(|key| key.strip_prefix("stations.")) {
        let table = |revisions| draft::pushed(revisions, name).map(|(_, keys)| keys);
        let Some((mut earlier, later)) = table(before).zip(table(std::slice::from_ref(last))) else {
            continue;
        };
        let replaced = draft::files(&earlier);
        draft::inherit_files(&mut earlier, &later);
        for (old, new) in replaced.iter().flatten().zip(draft::files(&earlier).iter().flatten()) {
            text = text.replace(old, new);
        }
    }
    Ok(text)
}

fn restoring_push(last: &SettingsRevision, before: &[SettingsRevision]) -> Result<String, ChangeError> {
    let is_common = |revision: &&SettingsRevision| [&None, &last.header.to].contains(&&revision.header.to);
    let (common, others): (Vec<_>, Vec<_>) = before.iter().partition(is_common);
    let state = common.iter().fold(String::new(), |state, revision| merge(&state, &revision.text));
    let (touched, mut previous) = (touched_keys(&last.text), entries(&state));
    let replaces_all =
        PushHeader::of(&last.text).replaces_all || touched.iter().any(|key| !key.contains('.'));
    // A removal also hides a table of the member's own file.
    if others.is_empty() && (replaces_all || touched.iter().any(|key| !previous.contains_key(key))) {
        return Ok(format!("{}{state}", PushHeader::REPLACE_ALL));
    }
    let differs = |revision: &&&SettingsRevision| !touched_keys(&revision.text).is_disjoint(&touched);
    if let Some(other) = others.iter().find(|other| replaces_all || differs(other)) {
        return Err(ChangeError::Conflict(format!(
            "revision {} was pushed only to {}, so members would need different settings",
            other.header.id,
            other.header.to.as_deref().unwrap_or_default()
        )));
    }
    let (mut unset, mut restored) = (Vec::new(), BTreeMap::new());
    for key in &touched {
        match previous.remove(key).or_else(|| removal(key)) {
            Some(value) => drop(restored.insert(key.as_str(), value)),
            None => unset.push(key.as_str()),
        }
    }
    Ok(format!("{}{}", PushHeader { replaces_all: false, unset }, text_of(restored)))
}

fn is_array(section: &str) -> bool {
    SECTIONS.iter().any(|(name, _)| *name == section)
}

pub(crate) fn removal(key: &str) -> Option<Value> {
    let (section, name) = key.split_once('.').filter(|(section, _)| is_array(section))?;
    Some(
        Table::from_iter([(id_key(section).to_owned(), name.into()), (REMOVE.to_owned(), true.into())])
            .into(),
    )
}

/// The inverse of [`entries`].
pub(crate) fn text_of(entries: BTreeMap<&str, Value>) -> String {
    let mut all = Table::new();
    for (key, value) in entries {
        let Some((section, name)) = key.split_once('.') else {
            all.insert(key.to_owned(), value);
            continue;
        };
        let empty = if is_array(section) { Value::Array(Vec::new()) } else { Table::new().into() };
        match all.entry(section).or_insert(empty) {
            Value::Array(tables) => tables.push(value),
            Value::Table(keys) => drop(keys.insert(name.to_owned(), value)),
            _ => unreachable!("a section has keys, tables or an empty array"),
        }
    }
    all.to_string()
}

#[cfg(test)]
mod tests {
    use crate::push_header::{REPLACES_ALL, UNSETS};
    use lineside_wire::RevisionId;
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    fn revision(counter: u64, to: Option<&str>, text: &str) -> SettingsRevision {
        let text = crate::Stamp { time: "2026-12-24T06:00:00Z", author: "anna\n[gateway]" }.append_to(text);
        SettingsRevision::unsigned(RevisionId { counter, id: 0 }, to.map(str::to_owned), text)
    }

    #[test]
    fn stamp_stays_one_comment() {
        let pushed = revision(1, None, "[log]\nlevel = \"warn\"");
        assert_eq!(
            crate::Stamp::of(&pushed.text),
            Some(crate::Stamp { time: "2026-12-24T06:00:00Z", author: "anna [gateway]" })
        );
        assert_eq!(entries(&pushed.text).len(), 1);
    }

    #[test]
    fn undo_restores_the_settings_before_any_push() {
        for seed in lineside_testing::seeds(300) {
            let mut random = StdRng::seed_from_u64(seed);
            let (mut all, mut state) = (Vec::new(), String::new());
            for counter in 1..8 {
                let [key, value] = [0; 2].map(|_| random.random_range(0..3));
                let text = match random.random_range(0..9) {
                    0 => format!("{REPLACES_ALL}[gateway]\nk{key} = {value}"),
                    1 => format!("[[stations]]\nname = \"s{key}\"\nremove = true"),
                    2 | 3 => format!("[[stations]]\nname = \"s{key}\"\nmodel = \"m{value}\""),
                    4 | 5 => format!("{UNSETS}gateway.k{key}\n{UNSETS}log.k{value}\n"),
                    _ => format!("[gateway]\nk{key} = {value}\n[log]\nk{value} = {key}"),
                };
                let last = revision(counter, None, &text);
                let after = merge(&state, &last.text);
                let undone = merge(&after, &undo(&last, &in_effect(&all)).unwrap());
                assert_eq!(entries(&undone), entries(&state), "seed {seed}");
                all.push(last);
                state = after;
            }
        }
    }

    #[test]
    fn undo_leaves_pushes_to_other_members_alone() {
        let before = [revision(1, Some("line=4"), "[gateway]\nburst = 4")];
        let added = revision(2, None, "[[stations]]\nname = \"a\"\nmodel = \"m\"");
        assert_eq!(undo(&added, &before).unwrap(), "[[stations]]\nname = \"a\"\nremove = true\n");
        assert_eq!(
            undo(&revision(2, None, "log.level = 'warn'"), &before),
            Ok(format!("{UNSETS}log.level\n"))
        );
        for text in ["[gateway]\nburst = 9", &format!("{UNSETS}gateway.burst\n"), REPLACES_ALL] {
            assert!(
                undo(&revision(2, None, text), &before).unwrap_err().to_string().contains("only to line=4")
            );
        }
    }
}
