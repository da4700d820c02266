//! The gateways that may keep records. The member list drops one that left before a restart, or is down for a day, and a
//! search must still name it.

use std::{collections::BTreeMap, io, path::Path};

use lineside_wire::{MemberRow, NodeId, Standing};
use serde::{Deserialize, Serialize};

/// Below the state directory.
pub(super) const FILE: &str = "record-gateways.json";

/// Four times the members of a cluster. Beyond that, those seen longest ago are forgotten.
const GATEWAYS_MAX: usize = 1024;

/// Room for so many with the longest names.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Seen {
    name: String,
    /// In days since 1970, so that the file changes once a day.
    day: u64,
}

/// By id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownGateways(BTreeMap<String, Seen>);

impl KnownGateways {
    /// Blocks. A missing file is an empty list.
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let Some(bytes) = lineside_disk::read(path, FILE_BYTES_MAX)? else { return Ok(Self::default()) };
        Ok(serde_json::from_slice(&bytes)?)
    }

    /// Blocks.
    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        lineside_disk::write_whole(path, &serde_json::to_vec(self)?, 0o600)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes the other gateways that are present today.
    pub(super) fn note(&mut self, rows: &[MemberRow], own: NodeId, today: u64) {
        let is_present = |row: &&MemberRow| row.state.parse().is_ok_and(Standing::is_present);
        for row in rows.iter().filter(is_present) {
            let Some(member) = &row.member else { continue };
            // A machine that joined again has a new id, and still its records.
            self.0.retain(|_, seen| seen.name != row.name);
            if member.gateway && row.node != own {
                self.0.insert(row.node.to_string(), Seen { name: row.name.clone(), day: today });
            } else {
                self.0.remove(&row.node.to_string());
            }
        }
        while self.0.len() > GATEWAYS_MAX {
            let oldest = self.0.values().map(|seen| seen.day).min();
            self.0.retain(|_, seen| Some(seen.day) != oldest);
        }
    }

    /// Forgets those that are revoked, or whose records have all expired.
    pub(super) fn forget(&mut self, is_revoked: impl Fn(NodeId) -> bool, days_max: u32, today: u64) {
        self.0.retain(|id, seen| {
            today <= seen.day.saturating_add(days_max.into()) && id.parse().is_ok_and(|id| !is_revoked(id))
        });
    }

    /// The names of those that the member list does not have.
    pub(super) fn unlisted(&self, rows: &[MemberRow]) -> Vec<String> {
        let is_listed = |id: &str| rows.iter().any(|row| id.parse().is_ok_and(|id: NodeId| id == row.node));
        self.0.iter().filter(|(id, _)| !is_listed(id)).map(|(_, seen)| seen.name.clone()).collect()
    }
}
