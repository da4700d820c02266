//! Join tokens, each valid for one machine, one role and a short time.

use std::time::SystemTime;

use lineside_wire::{ClientPolicy, NodeId, Role};
use serde::{Deserialize, Serialize};

use super::{CLOSED_TOKENS_MAX, DAY, OPEN_TOKENS_MAX, Registry, seconds};
use crate::{
    TokenId,
    authority::{TokenRow, TokenState},
    encoding::{base64, hex},
};

/// A stored token. It has the key that verifies proofs, but not the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Entry {
    #[serde(with = "hex")]
    id: [u8; 8],
    #[serde(with = "hex")]
    key: [u8; 32],
    role: Role,
    name: Option<String>,
    /// The CA generation that the token pins.
    generation: u32,
    created: u64,
    expires: u64,
    end: Option<End>,
    /// The policy of the client that joins, until it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    policy: Option<ClientPolicy>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
enum End {
    Used(Used),
    Revoked { at: u64 },
}

/// The result of the join that consumed a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::authority) struct Used {
    /// In seconds since 1970.
    pub(in crate::authority) at: u64,
    /// The id that the joiner was assigned.
    pub(in crate::authority) node: NodeId,
    /// The SHA-256 of the joiner's SPKI.
    #[serde(with = "hex")]
    pub(in crate::authority) key: [u8; 32],
    /// The serial number of the issued certificate.
    pub(in crate::authority) serial: String,
    /// The chain in the response, leaf first.
    pub(in crate::authority) certificates: Vec<Certificate>,
}

/// A certificate, DER.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(in crate::authority) struct Certificate(#[serde(with = "base64")] pub(in crate::authority) Vec<u8>);

#[derive(Clone, Debug)]
pub(in crate::authority) struct NewToken {
    pub(in crate::authority) id: TokenId,
    /// The key that verifies proofs.
    pub(in crate::authority) key: [u8; 32],
    pub(in crate::authority) role: Role,
    pub(in crate::authority) name: Option<String>,
    /// In seconds since 1970.
    pub(in crate::authority) expires: u64,
    pub(in crate::authority) policy: Option<ClientPolicy>,
}

/// The reason why a token is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::authority) enum TokenRefusal {
    Unknown,
    Expired,
    /// Used or revoked.
    Used,
    OtherRole(Role),
}

/// The limit of open tokens is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::authority) struct TooManyTokens;

impl Entry {
    fn state(&self, now: u64) -> TokenState {
        match &self.end {
            Some(End::Used(_)) => TokenState::Used,
            Some(End::Revoked { .. }) => TokenState::Revoked,
            None if self.expires <= now => TokenState::Expired,
            None => TokenState::Open,
        }
    }

    fn row(&self, now: u64) -> TokenRow {
        let used_by = match &self.end {
            Some(End::Used(used)) => Some(used.node),
            Some(End::Revoked { .. }) | None => None,
        };
        TokenRow {
            id: TokenId(self.id),
            role: self.role,
            name: self.name.clone(),
            expires: self.expires,
            state: self.state(now),
            used_by,
        }
    }
}

impl Registry {
    /// Adds a token for the issuing generation.
    pub(in crate::authority) fn add_token(
        &mut self,
        token: NewToken,
        now: SystemTime,
    ) -> Result<(), TooManyTokens> {
        let now = seconds(now);
        self.prune_tokens(now);
        let open = self.tokens.iter().filter(|entry| entry.state(now) == TokenState::Open).count();
        if open >= OPEN_TOKENS_MAX {
            return Err(TooManyTokens);
        }
        let NewToken { id: TokenId(id), key, role, name, expires, policy } = token;
        let generation = self.issuing().number;
        self.tokens.push(Entry { id, key, role, name, generation, created: now, expires, end: None, policy });
        Ok(())
    }

    /// Returns the key that verifies a token's proofs.
    pub(in crate::authority) fn token_key(&self, id: TokenId) -> Option<[u8; 32]> {
        self.entry(id).map(|entry| entry.key)
    }

    /// Checks that a token with a verified proof is valid for `role`. Returns the name that the token fixes, if any.
    ///
    /// A used token passes until it expires, since the response may have been lost: see [`Registry::previous_use`].
    pub(in crate::authority) fn admit(
        &self,
        id: TokenId,
        role: Role,
        now: SystemTime,
    ) -> Result<Option<String>, TokenRefusal> {
        let entry = self.entry(id).ok_or(TokenRefusal::Unknown)?;
        let is_expired = entry.expires <= seconds(now);
        // A node may run a gateway too, so the gateway role grants no extra permissions.
        let has_role = entry.role == role || (entry.role, role) == (Role::Node, Role::Gateway);
        match (&entry.end, is_expired) {
            (Some(End::Revoked { .. }), _) | (Some(End::Used(_)), true) => Err(TokenRefusal::Used),
            (None, true) => Err(TokenRefusal::Expired),
            (Some(End::Used(_)) | None, false) if !has_role => Err(TokenRefusal::OtherRole(entry.role)),
            (Some(End::Used(_)) | None, false) => Ok(entry.name.clone()),
        }
    }

    pub(in crate::authority) fn token_policy(&self, id: TokenId) -> Option<ClientPolicy> {
        self.entry(id)?.policy.clone()
    }

    pub(in crate::authority) fn is_used(&self, id: TokenId) -> bool {
        self.entry(id).is_some_and(|entry| matches!(entry.end, Some(End::Used(_))))
    }

    /// Returns the result of an earlier join with this token and key, or `None` if the token is open. Fails if it was
    /// used with another key.
    pub(in crate::authority) fn previous_use(
        &self,
        id: TokenId,
        key: &[u8; 32],
    ) -> Result<Option<&Used>, TokenRefusal> {
        match &self.entry(id).ok_or(TokenRefusal::Unknown)?.end {
            None => Ok(None),
            Some(End::Used(used)) if used.key == *key && !self.is_revoked(used.node, &used.serial) => {
                Ok(Some(used))
            }
            Some(End::Used(_) | End::Revoked { .. }) => Err(TokenRefusal::Used),
        }
    }

    /// Consumes an open token.
    pub(in crate::authority) fn use_token(&mut self, id: TokenId, used: Used) -> Result<(), TokenRefusal> {
        let entry = self.tokens.iter_mut().find(|entry| entry.id == id.0).ok_or(TokenRefusal::Unknown)?;
        match entry.end {
            None => (entry.end, entry.policy) = (Some(End::Used(used)), None),
            Some(_) => return Err(TokenRefusal::Used),
        }
        Ok(())
    }

    /// Revokes a token. Returns `false` if it is not open.
    pub(in crate::authority) fn revoke_token(&mut self, id: TokenId, now: SystemTime) -> bool {
        let now = seconds(now);
        let open = |entry: &&mut Entry| entry.id == id.0 && entry.state(now) == TokenState::Open;
        match self.tokens.iter_mut().find(open) {
            Some(entry) => entry.end = Some(End::Revoked { at: now }),
            None => return false,
        }
        true
    }

    /// Revokes all unused tokens, and returns them.
    pub(in crate::authority) fn revoke_unused_tokens(&mut self, now: SystemTime) -> Vec<TokenId> {
        let mut revoked = Vec::new();
        for entry in self.tokens.iter_mut().filter(|entry| entry.end.is_none()) {
            entry.end = Some(End::Revoked { at: seconds(now) });
            revoked.push(TokenId(entry.id));
        }
        revoked
    }

    /// Revokes the open tokens that pin a retired generation, and returns them.
    pub(super) fn revoke_tokens_without_authority(&mut self, now: u64) -> Vec<TokenId> {
        let generations: Vec<u32> = self.generations.iter().map(|generation| generation.number).collect();
        let mut revoked = Vec::new();
        for entry in self.tokens.iter_mut().filter(|entry| !generations.contains(&entry.generation)) {
            if entry.state(now) == TokenState::Open {
                entry.end = Some(End::Revoked { at: now });
                revoked.push(TokenId(entry.id));
            }
        }
        revoked
    }

    /// The tokens that are known, newest first.
    pub(in crate::authority) fn token_rows(&self, now: SystemTime) -> Vec<TokenRow> {
        let now = seconds(now);
        let known = self.tokens.iter().rev().filter(|entry| now < entry.expires.saturating_add(DAY));
        known.map(|entry| entry.row(now)).collect()
    }

    pub(super) fn prune_tokens(&mut self, now: u64) {
        // Rebase tokens that were created while the clock was ahead, so that they last only their intended lifetime.
        for entry in self.tokens.iter_mut().filter(|entry| now.saturating_add(DAY) < entry.created) {
            entry.expires = now.saturating_add(entry.expires.saturating_sub(entry.created));
            entry.created = now;
        }
        self.tokens.retain(|entry| now < entry.expires.saturating_add(DAY));
        let closed = self.tokens.iter().filter(|entry| entry.state(now) != TokenState::Open).count();
        let mut too_many = closed.saturating_sub(CLOSED_TOKENS_MAX);
        self.tokens.retain(|entry| {
            let is_evicted = too_many > 0 && entry.state(now) != TokenState::Open;
            too_many -= usize::from(is_evicted);
            !is_evicted
        });
    }

    fn entry(&self, id: TokenId) -> Option<&Entry> {
        self.tokens.iter().find(|entry| entry.id == id.0)
    }
}
