//! Decides which superseded revisions are retained, for `config undo` and for the history of each station. Pure.

use std::collections::BTreeMap;

use lineside_wire::SettingsRevision;

use crate::{merge::entries, push_header::PushHeader, revisions::bytes};

/// The maximum number of recent revisions that are retained whatever they set, and the limit on their total text.
const RECENT_MAX: usize = 128;
const RECENT_BYTES_MAX: usize = 640 << 10;

/// The maximum number of changes of one station that are retained beyond the recent revisions.
const CHANGES_MAX: usize = 256;

/// The maximum number of bytes for all stations. Beyond it, the stations with the longest histories lose their oldest
/// changes first.
const CHANGES_BYTES_MAX: usize = 8 << 20;

/// Drops the revisions that are not retained. `superseded` is in the order in which they were superseded.
pub fn trim_superseded(superseded: &mut Vec<SettingsRevision>) {
    let mut text_bytes = 0;
    let recent = superseded.iter().rev().take(RECENT_MAX).take_while(|revision| {
        text_bytes += revision.text.len();
        text_bytes <= RECENT_BYTES_MAX
    });
    let older = superseded.len() - recent.count();
    if older == 0 {
        return;
    }
    let mut is_retained = Vec::from_iter((0..superseded.len()).map(|at| older <= at));
    let (histories, mut total) = (changes(superseded), 0);
    // Retain the newest change of each station first, then the second newest, and so on.
    for at in (0..CHANGES_MAX)
        .flat_map(|age| histories.iter().filter_map(move |all| all.iter().nth_back(age).copied()))
    {
        if !is_retained[at] {
            total += bytes(&superseded[at..=at]);
            is_retained[at] = total <= CHANGES_BYTES_MAX;
        }
    }
    let mut is_retained = is_retained.into_iter();
    superseded.retain(|_| is_retained.next() == Some(true));
}

/// Returns, for each station, the indexes of the revisions that changed its table, oldest first.
fn changes(revisions: &[SettingsRevision]) -> Vec<Vec<usize>> {
    let mut order = Vec::from_iter(0..revisions.len());
    order.sort_by_key(|at| revisions[*at].header.id);
    let mut stations = BTreeMap::<String, (Option<toml::Value>, Vec<usize>)>::new();
    for at in order {
        let mut tables = entries(&revisions[at].text);
        let removes_others =
            PushHeader::of(&revisions[at].text).replaces_all || tables.contains_key("stations");
        for key in tables.keys().filter(|key| key.starts_with("stations.")) {
            stations.entry(key.clone()).or_default();
        }
        for (key, (last, changes)) in &mut stations {
            let table = tables.remove(key);
            // A file for the whole plant repeats the tables that it does not change.
            if (table.is_some() || removes_others) && table != *last {
                *last = table;
                changes.push(at);
            }
        }
    }
    stations.into_values().map(|(_, changes)| changes).collect()
}

#[cfg(test)]
mod tests {
    use lineside_wire::RevisionId;

    use super::*;

    #[test]
    fn changes_of_one_station_evict_only_its_own() {
        let table =
            |name: &str, deadline: u64| format!("[[stations]]\nname = '{name}'\ndeadline = '{deadline}ms'\n");
        let push = |counter: u64| {
            let text = table("brakes", counter.min(2)) + &table("caps", counter);
            SettingsRevision::unsigned(RevisionId { counter, id: 0 }, None, text)
        };
        let mut all = Vec::from_iter((1..=400).map(push));
        trim_superseded(&mut all);
        assert!(all.iter().map(|it| it.header.id.counter).eq((1..=2).chain(145..=400)));
    }
}
