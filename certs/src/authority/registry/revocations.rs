//! Revocation of nodes and certificates.

use std::time::{Duration, SystemTime};

use lineside_wire::{NodeId, REVOKED_MAX};

use super::{DAY, ListFull, Registry, RevokedSerial, seconds};
use crate::{PeerIdentity, authority::IssuedRow};

/// The number of list entries up to which revoking a node also lists its certificates' serial numbers.
const NODES_SERIALS_MAX: usize = REVOKED_MAX / 2;

/// The outcome of a revocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::authority) struct Revoked {
    /// The certificates that were revoked.
    pub(in crate::authority) rows: Vec<IssuedRow>,
    /// Whether there is anything to publish.
    pub(in crate::authority) changed: bool,
}

impl Registry {
    /// Returns whether a certificate or its node is revoked.
    pub(in crate::authority) fn is_revoked(&self, node: NodeId, serial: &str) -> bool {
        self.is_node_revoked(node) || self.revoked_serials.contains_key(serial)
    }

    pub(in crate::authority) fn is_node_revoked(&self, node: NodeId) -> bool {
        self.revoked_nodes.contains_key(&node)
    }

    /// Permanently revokes a node id, along with its unexpired certificates.
    pub(in crate::authority) fn revoke_node(
        &mut self,
        node: NodeId,
        now: SystemTime,
    ) -> Result<Revoked, ListFull> {
        self.prune_expired(now);
        let now = seconds(now);
        let live = |row: &&IssuedRow| row.node == node && now < row.not_after && row.revoked.is_none();
        let rows: Vec<IssuedRow> = self.issued.iter().rev().filter(live).cloned().collect();
        let is_new = !self.is_node_revoked(node);
        self.ensure_capacity(usize::from(is_new), now)?;
        self.revoked_nodes.entry(node).or_insert(now);
        // The revoked id covers all of these certificates. Listing their serial numbers also fails their handshakes,
        // but may use only half of the list, so that a node with many certificates cannot block later revocations.
        let capacity =
            NODES_SERIALS_MAX.saturating_sub(self.revoked_nodes.len() + self.revoked_serials.len());
        let revoked = rows.into_iter().zip(1..).map(|(row, count)| {
            if count <= capacity { self.add_to_crl(row, now) } else { self.mark_revoked(row, now) }
        });
        let mut rows: Vec<IssuedRow> = revoked.collect();
        rows.reverse();
        Ok(Revoked { changed: is_new || !rows.is_empty(), rows })
    }

    /// Returns whether a certificate of the node was revoked after the one with `serial` was issued.
    ///
    /// The latter may have been obtained with the revoked one, so it must not be renewed. A certificate that an
    /// operator issued later may be. Once expired, a revoked certificate counts only against other expired ones, which
    /// were valid at the same time.
    pub(in crate::authority) fn is_in_doubt(&self, node: NodeId, serial: &str, now: SystemTime) -> bool {
        let now = seconds(now);
        let of_node = || self.issued.iter().filter(|row| row.node == node);
        let (issued, is_expired) = of_node()
            .find(|row| row.serial == serial)
            .map_or((0, false), |row| (row.issued, row.not_after <= now));
        of_node().any(|row| (is_expired || now < row.not_after) && row.revoked.is_some_and(|at| issued <= at))
    }

    /// Returns a certificate's record, or `None` if it was issued elsewhere or has been pruned.
    pub(in crate::authority) fn find(&self, node: NodeId, serial: &str) -> Option<&IssuedRow> {
        self.issued.iter().rev().find(|row| row.node == node && row.serial == serial)
    }

    /// Returns whether an unknown certificate is newer than the node's known ones, and is still within the renewal
    /// period.
    ///
    /// While an older certificate is retained, a revocation of this one would be too. Without any, both may have been
    /// pruned under a shorter renewal period.
    pub(in crate::authority) fn may_be_newest(&self, peer: &PeerIdentity, now: SystemTime) -> bool {
        let ends = seconds(peer.not_after);
        let mut known = self.issued.iter().filter(|row| row.node == peer.node).peekable();
        seconds(now) < ends.saturating_add(self.renewable_for)
            && known.peek().is_some()
            && known.all(|row| row.not_after < ends && row.revoked.is_none())
    }

    /// Returns whether a certificate expired too long ago to be renewed.
    pub(in crate::authority) fn is_beyond_renewal(&self, row: &IssuedRow, now: SystemTime) -> bool {
        row.not_after.saturating_add(self.renewable_for) <= seconds(now)
    }

    /// Counts the certificates that were issued to a node during the last `within`.
    pub(in crate::authority) fn issued_within(
        &self,
        node: NodeId,
        within: Duration,
        now: SystemTime,
    ) -> usize {
        let since = seconds(now).saturating_sub(within.as_secs());
        self.issued.iter().filter(|row| row.node == node && since < row.issued).count()
    }

    /// Revokes one certificate. An unknown one is assumed to expire at most `longest` from now.
    pub(in crate::authority) fn revoke_serial(
        &mut self,
        serial: &str,
        longest: Duration,
        now: SystemTime,
    ) -> Result<Revoked, ListFull> {
        self.prune_expired(now);
        let now = seconds(now);
        if self.revoked_serials.contains_key(serial) {
            return Ok(Revoked::default());
        }
        match self.issued.iter().find(|row| row.serial == serial).cloned() {
            // An expired certificate needs revoking for as long as it can be renewed.
            Some(row) if row.not_after.saturating_add(self.renewable_for) <= now => Ok(Revoked::default()),
            Some(row) => {
                self.ensure_capacity(1, now)?;
                Ok(Revoked { rows: vec![self.add_to_crl(row, now)], changed: true })
            }
            None => {
                self.ensure_capacity(1, now)?;
                let ends = now.saturating_add(longest.as_secs());
                let revoked = RevokedSerial { generation: None, at: now, ends };
                self.revoked_serials.insert(serial.to_owned(), revoked);
                Ok(Revoked { rows: Vec::new(), changed: true })
            }
        }
    }

    /// Returns the serial numbers in a generation's CRL, with their revocation times.
    pub(super) fn serials_of(&self, generation: u32) -> Vec<(String, u64)> {
        let own = |revoked: &RevokedSerial| revoked.generation.is_none_or(|of| of == generation);
        let serials = self.revoked_serials.iter().filter(|(_, revoked)| own(revoked));
        serials.map(|(serial, revoked)| (serial.clone(), revoked.at)).collect()
    }

    /// Ensures capacity for `more` revocations, evicting those of expired certificates if necessary. The host that
    /// issued such a certificate still records it as revoked.
    pub(super) fn ensure_capacity(&mut self, more: usize, now: u64) -> Result<(), ListFull> {
        let has_capacity = |registry: &Self| {
            registry.revoked_nodes.len() + registry.revoked_serials.len() + more <= REVOKED_MAX
        };
        if !has_capacity(self) {
            self.revoked_serials.retain(|_, revoked| now < revoked.ends.saturating_add(DAY));
        }
        if has_capacity(self) { Ok(()) } else { Err(ListFull) }
    }

    /// Adds a known certificate to its generation's CRL, and marks it as revoked.
    fn add_to_crl(&mut self, row: IssuedRow, now: u64) -> IssuedRow {
        let revoked = RevokedSerial { generation: Some(row.generation), at: now, ends: row.not_after };
        self.revoked_serials.entry(row.serial.clone()).or_insert(revoked);
        self.mark_revoked(row, now)
    }

    fn mark_revoked(&mut self, row: IssuedRow, now: u64) -> IssuedRow {
        for known in self.issued.iter_mut().filter(|known| known.serial == row.serial) {
            known.revoked = Some(now);
        }
        IssuedRow { revoked: Some(now), ..row }
    }
}
