//! How a day's limit is divided among the holders.

use lineside_wire::NodeId;
use serde::{Deserialize, Serialize};

use super::Usage;

/// The member that this gateway runs in.
#[derive(Clone, Debug)]
pub struct Host {
    pub node: NodeId,
    pub name: String,
    /// Whether it created the cluster, which makes it the holder where the settings name none.
    pub is_founder: bool,
}

/// A holder's part of any limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Share {
    /// `budget_holders`, sorted. Empty is the founder alone.
    holders: Vec<String>,
    /// The entries that name this holder: two, if it is listed by name and by id.
    positions: Vec<u64>,
}

impl Share {
    /// The share of `host`, if it is a holder.
    pub(super) fn of(host: &Host, holders: &[String]) -> Option<Self> {
        let mut holders = holders.to_vec();
        holders.sort();
        holders.dedup();
        let positions: Vec<u64> = if holders.is_empty() {
            host.is_founder.then_some(0).into_iter().collect()
        } else {
            let own = (0..).zip(&holders).filter(|(_, holder)| names(holder, host.node, &host.name));
            own.map(|(position, _)| position).collect()
        };
        (!positions.is_empty()).then_some(Self { holders, positions })
    }

    /// The share of `host` in the same division, which is nothing if it is not among the holders.
    pub(super) fn beside(&self, host: &Host) -> Self {
        let none = || Self { holders: self.holders.clone(), positions: Vec::new() };
        Self::of(host, &self.holders).unwrap_or_else(none)
    }

    /// The shares of all holders add up to exactly `limit`, and none shrinks when `limit` grows.
    pub(super) fn amount(&self, limit: Usage) -> Usage {
        let count = self.holders.len().max(1) as u64;
        let part = |position: &u64| limit.map(|limit| limit / count + u64::from(*position < limit % count));
        self.positions.iter().map(part).sum()
    }

    /// Whether two gateways with these shares could together have more than the limit.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.holders != other.holders || self.positions.iter().any(|own| other.positions.contains(own))
    }
}

/// Whether an entry of `budget_holders` is this member's name, id or short id.
pub(super) fn names(holder: &str, node: NodeId, name: &str) -> bool {
    holder == name || holder == node.to_string() || holder == node.short()
}
