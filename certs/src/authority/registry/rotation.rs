//! Rotation from one CA generation to the next.

use std::{collections::BTreeMap, time::SystemTime};

use lineside_wire::{NodeId, Role};

use super::{Generation, Registry, seconds};
use crate::{
    TokenId,
    authority::{IssuedRow, Rotation},
};

impl Registry {
    /// The generation that is being retired, if a rotation is in progress.
    pub(in crate::authority) fn retiring(&self) -> Option<u32> {
        match &self.generations[..] {
            [retiring, _] => Some(retiring.number),
            _ => None,
        }
    }

    /// Adds the next generation, which becomes the issuing one.
    ///
    /// # Panics
    /// A rotation is already in progress. The caller must check [`Registry::retiring`].
    pub(in crate::authority) fn begin_rotation(&mut self, fingerprint: [u8; 32]) -> u32 {
        assert!(self.retiring().is_none(), "one rotation at a time");
        let number = self.issuing().number + 1;
        self.generations.push(Generation { number, fingerprint, crl_number: 0, held: true });
        number
    }

    /// Removes all generations but the issuing one, with their revocations. Returns the tokens that this revoked.
    pub(in crate::authority) fn finish_rotation(&mut self, now: SystemTime) -> Vec<TokenId> {
        let issuing = self.issuing().clone();
        self.generations = vec![issuing];
        self.prune_retired_generations(seconds(now))
    }

    /// Removes the revocations of retired generations, whose certificates are untrusted anyway. Revokes their open
    /// tokens, and returns them.
    pub(super) fn prune_retired_generations(&mut self, now: u64) -> Vec<TokenId> {
        let generations: Vec<u32> = self.generations.iter().map(|generation| generation.number).collect();
        self.revoked_serials
            .retain(|_, revoked| revoked.generation.is_none_or(|of| generations.contains(&of)));
        self.revoke_tokens_without_authority(now)
    }

    /// Returns the progress of a rotation.
    pub(in crate::authority) fn rotation(&self, now: SystemTime) -> Rotation {
        let retiring = self.retiring();
        let waiting = retiring.map(|retiring| self.newest_of(retiring, seconds(now))).unwrap_or_default();
        Rotation { issuing: self.issuing().number, retiring, waiting }
    }

    /// Returns each holder's newest valid certificate if it is from `generation`. Omits admins, which do not renew.
    fn newest_of(&self, generation: u32, now: u64) -> Vec<IssuedRow> {
        let mut newest: BTreeMap<NodeId, &IssuedRow> = BTreeMap::new();
        let is_valid = |row: &&IssuedRow| {
            row.role != Role::Admin && now < row.not_after && !self.is_revoked(row.node, &row.serial)
        };
        for row in self.issued.iter().filter(is_valid) {
            newest.insert(row.node, row);
        }
        newest.into_values().filter(|row| row.generation == generation).cloned().collect()
    }
}
