//! The ledger of the members that store records, the *keepers*. Pure.
//!
//! The member list eventually forgets a machine, but its records are still missing. Every member therefore has this
//! ledger, and merges the other members' ledgers into it. A keeper opens its own entry. The entry is closed when
//! another member has its records, or when an operator accepts their loss.

use std::collections::BTreeMap;

use lineside_diagnosis::subject;
use lineside_wire::{Diagnostic, MemberRow, NodeId, Severity, Standing};
use serde::{Deserialize, Serialize};

/// The maximum number of entries: four times the members of a cluster. Beyond it, closed entries are evicted first, and
/// then the oldest.
const ENTRIES_MAX: usize = 1024;

/// The longest name in an entry.
const NAME_CHARS_MAX: usize = 64;

/// The largest ledger as JSON. It fits [`ENTRIES_MAX`] entries with the longest names.
pub(super) const BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    name: String,
    /// When the entry was last confirmed, in days since 1970, so that it changes only once a day.
    day: u64,
    /// The keeper's retention in days, counted from `day`. 0 if it is not stored.
    days: u32,
    /// Counts the entry's changes, which orders them without a clock.
    revision: u64,
    closed: bool,
}

impl Entry {
    /// Returns the entry's merge order: the greater entry wins. Of two concurrent changes, the open one is greater.
    fn rank(&self) -> (u64, bool, u64, u32, &str) {
        (self.revision, !self.closed, self.day, self.days, self.name.as_str())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger(BTreeMap<NodeId, Entry>);

impl Ledger {
    /// Records that `node` retains records for `days`. Returns whether the entry changed.
    pub(super) fn open(&mut self, node: NodeId, name: &str, days: u32, today: u64) -> bool {
        let entry = self.0.entry(node).or_default();
        // Neither number decreases, so two members that record the same keeper do not undo each other's change.
        let (day, days) = (entry.day.max(today), entry.days.max(days));
        let new = Entry { name: truncate_name(name), day, days, revision: entry.revision, closed: false };
        let is_change = new != *entry;
        *entry = Entry { revision: new.revision.saturating_add(is_change.into()), ..new };
        is_change
    }

    /// Records that no records of `node` are missing. Returns whether its entry was open.
    pub(super) fn close(&mut self, node: NodeId) -> bool {
        let Some(entry) = self.0.get_mut(&node).filter(|entry| !entry.closed) else { return false };
        (entry.closed, entry.revision) = (true, entry.revision.saturating_add(1));
        true
    }

    pub(super) fn is_closed(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|entry| entry.closed)
    }

    /// Iterates over the open entries.
    pub(super) fn keepers(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.0.iter().filter(|(_, entry)| !entry.closed).map(|(node, entry)| (*node, entry.name.as_str()))
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (node, entry) in other.0 {
            let entry = Entry { name: truncate_name(&entry.name), ..entry };
            if self.0.get(&node).is_none_or(|own| own.rank() < entry.rank()) {
                self.0.insert(node, entry);
            }
        }
    }

    /// Drops the members whose records have all expired. `days` applies to entries without their own retention.
    pub(super) fn expire(&mut self, days: u32, today: u64) {
        self.0.retain(|_, entry| {
            let days = if entry.days == 0 { days } else { entry.days };
            today <= entry.day.saturating_add(days.into())
        });
        let excess = self.0.len().saturating_sub(ENTRIES_MAX);
        let mut order: Vec<_> =
            self.0.iter().map(|(node, entry)| (!entry.closed, entry.day, *node)).collect();
        order.sort_unstable();
        for (_, _, node) in &order[..excess] {
            self.0.remove(node);
        }
    }

    /// Returns the keepers whose records no gateway serves.
    fn missing(&self, rows: &[MemberRow]) -> Vec<(NodeId, String)> {
        let is_served = |node: NodeId| {
            rows.iter().any(|row| row.node == node && is_present(row) && may_keep_records(row))
        };
        let missing = self.keepers().filter(|(node, _)| !is_served(*node));
        missing.map(|(node, name)| (node, name.to_owned())).collect()
    }

    /// Reports each keeper whose records are missing.
    pub(super) fn diagnostics(&self, rows: &[MemberRow]) -> Vec<Diagnostic> {
        let diagnostic = |(node, name): (NodeId, String)| {
            // A planned stop does not degrade the cluster.
            let has_left = rows.iter().any(|row| row.node == node && row.state == Standing::Left.as_str());
            let severity = if has_left { Severity::Warning } else { Severity::Problem };
            let message = format!(
                "the records of {name} are missing from searches and exports: start its gateway, restore its \
                 backup, or give them up with `lineside records accept-loss {}`",
                node.short()
            );
            Diagnostic { severity, about: subject::MISSING_RECORDS.to_owned(), model: None, message }
        };
        self.missing(rows).into_iter().map(diagnostic).collect()
    }

    /// Closes the entry of the missing member with this name or id prefix, and returns that member.
    ///
    /// # Errors
    /// No member whose records are missing matches, or several do.
    pub(super) fn accept_loss(
        &mut self,
        name_or_id: &str,
        rows: &[MemberRow],
        days: u32,
        today: u64,
    ) -> Result<(NodeId, String), String> {
        let mut missing = self.missing(rows);
        // A search also reports a listed gateway that is absent, because it may have started recording unnoticed.
        let unrecorded = rows
            .iter()
            .filter(|row| may_keep_records(row) && !is_present(row) && !self.0.contains_key(&row.node));
        missing.extend(unrecorded.map(|row| (row.node, row.name.clone())));
        let all: Vec<_> = missing.iter().map(|(node, name)| format!("{name} ({})", node.short())).collect();
        let is_named = missing.iter().any(|(_, name)| name == name_or_id);
        missing.retain(|(node, name)| {
            !name_or_id.is_empty()
                && if is_named { name == name_or_id } else { node.to_string().starts_with(name_or_id) }
        });
        let all = lineside_diagnosis::name_list(&all);
        match missing.as_slice() {
            [(node, name)] => {
                // Date the entry today, so that it outlasts the member's row and other members' open entries.
                self.open(*node, name, days, today);
                self.close(*node);
                Ok((*node, name.clone()))
            }
            [] if all.is_empty() => Err("no member's records are missing".to_owned()),
            [] => Err(format!("only the records of {all} are missing")),
            _ => Err(format!("several members match: pass the id of one of {all}")),
        }
    }
}

pub(super) fn is_present(row: &MemberRow) -> bool {
    row.state.parse().is_ok_and(Standing::is_present)
}

/// Whether a search queries this member.
pub(super) fn may_keep_records(row: &MemberRow) -> bool {
    row.state != Standing::Revoked.as_str() && row.member.as_ref().is_none_or(|member| member.gateway)
}

fn truncate_name(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use lineside_wire::{
        MemberState,
        testing::{member, node_id, row_of},
    };

    use super::*;

    const TODAY: u64 = 20_000;

    fn gateway(name: &str, state: &str) -> MemberRow {
        let row = row_of(MemberState { gateway: true, ..member(name, Vec::new()) });
        MemberRow { state: state.to_owned(), ..row }
    }

    fn with_weld() -> Ledger {
        let mut ledger = Ledger::default();
        assert!(ledger.open(node_id("weld"), "weld", 30, TODAY));
        ledger
    }

    #[test]
    fn records_are_missing_until_their_keeper_has_a_gateway_again() {
        let severities = |rows: &[MemberRow]| -> Vec<Severity> {
            with_weld().diagnostics(rows).iter().map(|diagnostic| diagnostic.severity).collect()
        };
        assert!(severities(&[gateway("weld", "alive")]).is_empty());
        assert_eq!(severities(&[gateway("weld", "left")]), [Severity::Warning]);
        let namesake = MemberRow { node: node_id("new"), ..gateway("weld", "alive") };
        let plain_node = row_of(member("weld", Vec::new()));
        for row in [gateway("weld", "down"), gateway("weld", "revoked"), namesake, plain_node] {
            assert_eq!(severities(&[row]), [Severity::Problem]);
        }
    }

    #[test]
    fn accepted_loss_spreads_and_a_keeper_that_returns_undoes_it() {
        let (mut here, mut other, mut keeper) = (with_weld(), with_weld(), with_weld());
        assert!(here.accept_loss("weld", &[gateway("weld", "alive")], 30, TODAY).is_err());
        assert!(here.accept_loss("", &[], 30, TODAY).is_err());
        assert_eq!(here.accept_loss("weld", &[], 30, TODAY), Ok((node_id("weld"), "weld".to_owned())));
        here.merge(other.clone());
        other.merge(here.clone());
        assert!(here == other && other.diagnostics(&[]).is_empty());

        assert!(!keeper.open(node_id("weld"), "weld", 30, TODAY));
        keeper.merge(here.clone());
        assert!(keeper.open(node_id("weld"), "weld", 30, TODAY));
        here.merge(keeper);
        assert_eq!(here.diagnostics(&[]).len(), 1);
    }

    #[test]
    fn ambiguous_name_needs_an_id() {
        let mut ledger = with_weld();
        ledger.open(node_id("new"), "weld", 30, TODAY);
        assert!(ledger.accept_loss("weld", &[], 30, TODAY).unwrap_err().contains("several"));
        ledger.accept_loss(&node_id("new").short(), &[], 30, TODAY).unwrap();
        assert_eq!(ledger.keepers().collect::<Vec<_>>(), [(node_id("weld"), "weld")]);
    }

    #[test]
    fn entry_lasts_as_long_as_its_keeper_would_have_kept_records() {
        let released = format!(r#"{{"{}":{{"name":"paint","day":{TODAY}}}}}"#, node_id("paint"));
        let mut ledger = with_weld();
        ledger.merge(serde_json::from_str(&released).unwrap());
        for (passed, count) in [(7, 2), (8, 1), (30, 1), (31, 0)] {
            ledger.expire(7, TODAY + passed);
            assert_eq!(ledger.keepers().count(), count, "after {passed} days");
        }
    }

    #[test]
    fn largest_ledger_fits_its_file() {
        let mut ledger = Ledger::default();
        for number in 0..2 * ENTRIES_MAX as u128 {
            ledger.open(NodeId::from_bytes(number.to_be_bytes()), &"\u{1}".repeat(999), u32::MAX, u64::MAX);
        }
        ledger.expire(30, TODAY);
        assert_eq!(ledger.keepers().count(), ENTRIES_MAX);
        assert!(serde_json::to_vec(&ledger).unwrap().len() as u64 <= BYTES_MAX);
    }
}
