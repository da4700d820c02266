//! The gateways of the cluster, also those that are away.
//!
//! The member list forgets them, but each holds a share of the quotas and a part of the usage. So the gateways keep this
//! list on disk and merge each other's, which makes it the same everywhere.

use std::collections::BTreeMap;

use lineside_wire::{MemberRow, MemberState, NodeId, Standing};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Days after which a gateway that is away no longer holds shares, since nobody can use those meanwhile.
const HOLDER_DAYS: u64 = 7;

/// Four times the members of a cluster. Beyond it, those that have been away longest are forgotten.
const ENTRIES_MAX: usize = 1024;

pub(crate) type Sightings = BTreeMap<NodeId, Sighting>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Sighting {
    /// When the gateway last ran, in days since 1970.
    pub(crate) day: u64,
    /// The member's start counter.
    epoch: u64,
    /// False once the member has started as a node only.
    is_gateway: bool,
    pub(crate) name: String,
}

/// The gateways that one gateway knows of.
#[derive(Default)]
pub(crate) struct KnownGateways(Mutex<Sightings>);

impl KnownGateways {
    pub(crate) fn all(&self) -> Sightings {
        self.0.lock().clone()
    }

    /// Enters the gateways that run `today`, and forgets those that are revoked.
    pub(crate) fn observe(
        &self,
        own: &MemberState,
        rows: &[MemberRow],
        is_revoked: impl Fn(NodeId) -> bool,
        today: u64,
    ) {
        let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
        let others = present.filter_map(|row| row.member.as_ref()).filter(|other| other.node != own.node);
        let was_gateway = |node| self.0.lock().get(&node).is_some_and(|known| known.is_gateway);
        let seen = others.chain([own]).filter(|it| it.gateway || was_gateway(it.node)).map(|it| {
            (it.node, Sighting { day: today, epoch: it.epoch, is_gateway: it.gateway, name: it.name.clone() })
        });
        self.merge(seen.collect());
        self.0.lock().retain(|node, _| !is_revoked(*node));
    }

    pub(crate) fn merge(&self, other: Sightings) {
        let mut own = self.0.lock();
        for (node, sighting) in other {
            if own.get(&node) < Some(&sighting) {
                own.insert(node, sighting);
            }
        }
        while own.len() > ENTRIES_MAX {
            let oldest = own.iter().min_by_key(|(_, sighting)| sighting.day).map(|(node, _)| *node);
            oldest.and_then(|node| own.remove(&node));
        }
    }

    /// Returns the gateways that hold a share of the quotas `today`.
    pub(crate) fn holders(&self, today: u64) -> Sightings {
        let mut all = self.all();
        all.retain(|_, sighting| sighting.is_gateway && today <= sighting.day.saturating_add(HOLDER_DAYS));
        all
    }
}
