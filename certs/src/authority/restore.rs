//! The replacement of a member from its backup: the revocation of its old identity, and the hold on a restored CA.
//!
//! A restored CA lacks the changes since its backup. While it is *held* it renews certificates, so that survivors can
//! connect, but creates no trust list, token or admin.

use std::{collections::BTreeSet, path::Path, time::SystemTime};

use lineside_wire::{NodeId, RenewExpiredParams, SignedTrust};

use super::{Authority, AuthorityError, RenewRefusal, files::Files, transaction::Draft};
use crate::{
    ApiKeyId, Revoke, Trust,
    audit::{Event, Line},
    renewal_proof::replacement,
};

impl Authority {
    /// Holds the restored CA in `directory` until [`Authority::resume`], which revokes the node `replaced`. Revokes its
    /// open tokens. Needs no passphrase. Returns the other members that the CA knows.
    ///
    /// # Errors
    /// There is no CA, or its files cannot be used.
    pub fn hold(directory: &Path, replaced: NodeId, now: SystemTime) -> Result<Vec<NodeId>, AuthorityError> {
        let files = Files::at(directory);
        let mut registry = files.existing_registry()?;
        // The backup itself may be of a CA that was held.
        let mut nodes = files.replaced()?;
        nodes.insert(replaced);
        let mut lines = vec![Line { node: Some(replaced), ..Line::new(Event::CaRestored) }];
        // Revoke regardless of expiry: a clock that is ahead would leave the tokens open.
        let tokens = registry.revoke_unused_tokens(now);
        lines.extend(tokens.iter().map(|id| Line {
            token: Some(id.to_string()),
            reason: Some("the CA was restored".to_owned()),
            ..Line::new(Event::TokenRevoked)
        }));
        files.audit(&lines, now)?;
        files.write_secret(&files.hold_path(), &serde_json::json!(nodes).to_string())?;
        files.write_registry(&registry)?;
        let members = registry.issued().into_iter().filter(|row| row.role.is_member()).map(|row| row.node);
        Ok(members.filter(|node| !nodes.contains(node) && !registry.is_node_revoked(*node)).collect())
    }

    /// The last trust list of the CA in `directory`. Needs no passphrase.
    ///
    /// # Errors
    /// There is no CA, or its registry cannot be used.
    pub fn stored_trust(directory: &Path) -> Result<SignedTrust, AuthorityError> {
        Ok(Files::at(directory).existing_registry()?.trust.signed())
    }

    /// Merges the revocations of another backup's trust list, even while this CA is held.
    ///
    /// # Errors
    /// As [`Authority::merge`].
    pub fn keep_revocations(&self, other: &Trust, now: SystemTime) -> Result<(), AuthorityError> {
        let own = Trust::own(&self.trust()?)?;
        self.follow(now, |draft| {
            draft.is_held = false;
            if let Some(list) =
                other.signed().filter(|_| other.issuing_authority() == own.issuing_authority())
            {
                return draft.merge(list, true).map(drop);
            }
            // Following a rotation whose key this backup lacks would leave no CA that signs.
            for node in other.revoked_nodes.difference(&own.revoked_nodes) {
                draft.revoke(&Revoke::Node(*node))?;
            }
            let mut keys = own.keys().iter().filter(|key| other.revoked_keys.contains_key(&*key.id));
            keys.try_for_each(|key| draft.revoke_key(ApiKeyId(*key.id), Some("a later backup")).map(drop))
        })
    }

    /// Whether this CA was restored, and has not resumed yet.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.files.is_held()
    }

    /// Ends the hold: merges the newest trust list that is known, and revokes the replaced nodes. Returns them, or none
    /// if the CA was not held.
    ///
    /// # Errors
    /// As [`Authority::merge`]. The CA stays held.
    pub fn resume(
        &self,
        newest: Option<&SignedTrust>,
        now: SystemTime,
    ) -> Result<BTreeSet<NodeId>, AuthorityError> {
        let replaced = self.follow(now, |draft| {
            if !std::mem::take(&mut draft.is_held) {
                return Ok(BTreeSet::new());
            }
            if let Some(list) = newest {
                draft.merge(list, false)?;
            }
            let replaced = self.files.replaced()?;
            for node in &replaced {
                draft.revoke_replaced(*node, None)?;
            }
            draft
                .lines
                .push(Line { trust: Some(draft.registry.trust.number), ..Line::new(Event::CaResumed) });
            Ok(replaced)
        })?;
        // End the hold after the commit, so that a crash in between only repeats the transaction.
        self.files.remove(&self.files.hold_path())?;
        self.files.sync()?;
        Ok(replaced)
    }

    /// Serves `certs.replace`: revokes the node whose key made this proof for the member `by`.
    ///
    /// # Errors
    /// The proof is invalid, its certificate is revoked but its node is not, or disk I/O fails.
    pub fn replace(
        &self,
        by: NodeId,
        proof: &RenewExpiredParams,
        now: SystemTime,
    ) -> Result<(), RenewRefusal> {
        self.transact(now, |draft| {
            let old = draft.authenticate_holder(proof, &replacement(by)).ok_or(RenewRefusal::Unknown)?;
            // A revoked certificate may be stolen, so it cannot authorise the revocation of its node.
            if !draft.registry.is_node_revoked(old.node) && draft.registry.is_revoked(old.node, &old.serial) {
                return Err(RenewRefusal::Revoked);
            }
            draft.revoke_replaced(old.node, Some(by)).map_err(RenewRefusal::from)
        })
    }
}

impl Draft<'_> {
    pub(super) fn check_not_held(&self) -> Result<(), AuthorityError> {
        if self.is_held { Err(AuthorityError::Held) } else { Ok(()) }
    }

    /// Unlike `revoke`, also works during a rotation whose new key is not here: the retiring key still signs lists.
    fn revoke_replaced(&mut self, node: NodeId, by: Option<NodeId>) -> Result<(), AuthorityError> {
        if self.registry.revoke_node(node, self.now)?.changed {
            let trust = Some(self.publish()?);
            self.lines.push(Line {
                node: Some(node),
                from: by.map(|by| by.to_string()),
                reason: Some("it was replaced from its backup".to_owned()),
                trust,
                ..Line::new(Event::NodeRevoked)
            });
        }
        Ok(())
    }
}
