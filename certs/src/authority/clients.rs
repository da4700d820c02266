//! All clients as data without secrets: read from one CA, and stated to the same or another one.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use lineside_wire::{ApiKey, ClientPolicy, ContentHash, KeyLimit, NodeId, Role};
use serde::{Deserialize, Serialize};

use super::{
    API_KEY_METHODS, Authority, AuthorityError,
    api_keys::{check_lifetime, check_policy},
    check_name,
    registry::seconds,
    transaction::Draft,
};
use crate::{
    ApiKeyId, Trust,
    audit::{Event, Line},
};

/// API keys, and the clients that have a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clients {
    /// The keys, live or not.
    pub keys: Vec<StatedKey>,
    /// The holders of certificates that are not revoked.
    pub certificates: Vec<StatedCertificate>,
}

/// An API key by its hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatedKey {
    /// The key's public id.
    pub id: ApiKeyId,
    /// The display name. Empty for a revoked key that this CA never had.
    pub name: String,
    /// When it expires, or would have, in seconds since 1970.
    pub expires: Option<u64>,
    /// `None` if the key is revoked.
    pub grant: Option<KeyGrant>,
}

/// What identifies the holder of a key, and what it may do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyGrant {
    /// See [`ApiKey::hash`].
    pub hash: ContentHash,
    /// The hash of the secret before a rotation and its expiry, while that secret is valid.
    pub previous: Option<(ContentHash, u64)>,
    /// Its rights and limits.
    pub policy: ClientPolicy,
}

/// A client that has a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatedCertificate {
    /// The id in its certificates.
    pub node: NodeId,
    /// The name in its certificates.
    pub name: String,
    /// Its rights and limits.
    pub policy: ClientPolicy,
}

impl Authority {
    /// Returns all clients, including those of other CA hosts that the trust list has.
    ///
    /// # Errors
    /// The registry cannot be read.
    pub fn clients(&self, now: SystemTime) -> Result<Clients, AuthorityError> {
        let trust = Trust::own(&self.trust()?)?;
        let issued = self.issued()?.into_iter();
        let issued = issued.filter(|row| row.role == Role::Client && !trust.has_revoked(row.node));
        let issued = issued.map(|row| (row.node, (row.name, ClientPolicy::default())));
        let listed = trust.clients().filter_map(|it| Some((it.holder?, (it.name, it.policy))));
        let all: BTreeMap<_, _> = issued.chain(listed).collect();
        let certificates =
            all.into_iter().map(|(node, (name, policy))| StatedCertificate { node, name, policy });
        Ok(Clients { keys: self.snapshot()?.stated_keys(seconds(now)), certificates: certificates.collect() })
    }

    /// Gives these clients their stated form on behalf of `by`: all of them, or none. Others stay as they are. Returns
    /// the number of the trust list that has them. A dry run only checks them.
    ///
    /// # Errors
    /// A client is invalid, a key would be renamed or return from its revocation, there are too many keys, or disk I/O
    /// fails.
    pub fn apply_clients(
        &self,
        by: &str,
        clients: &Clients,
        is_dry_run: bool,
        now: SystemTime,
    ) -> Result<u64, AuthorityError> {
        self.transact(now, |draft| {
            // The audit log gets the lines of a transaction that fails too, so these wait until all is checked.
            let lines = draft.state_clients(clients)?;
            if is_dry_run || lines.is_empty() {
                return Ok(draft.registry.trust.number);
            }
            let trust = draft.publish()?;
            let from = Some(by.to_owned());
            draft.lines.extend(lines.into_iter().map(|line| Line {
                trust: Some(trust),
                from: from.clone(),
                ..line
            }));
            Ok(trust)
        })
    }
}

impl Draft<'_> {
    fn state_clients(
        &mut self,
        Clients { keys, certificates }: &Clients,
    ) -> Result<Vec<Line>, AuthorityError> {
        self.check_current()?;
        self.check_not_held()?;
        let now = seconds(self.now);
        let known = self.registry.stated_keys(now);
        let mut lines = Vec::new();
        // Revocations come first, since they make room.
        let (revoked, granted): (Vec<_>, Vec<_>) = keys.iter().partition(|key| key.grant.is_none());
        for key in revoked.into_iter().chain(granted) {
            let stated = self.state_key(key, known.iter().find(|known| known.id == key.id));
            lines.extend(stated.map_err(|why| AuthorityError::ApiKey(format!("{:?}: {why}", key.name)))?);
        }
        let mut all = self.registry.stated_keys(now);
        all.retain(|key| key.grant.is_some() && key.expires.is_none_or(|end| now < end));
        let is_taken = |key: &&StatedKey| all.iter().filter(|other| other.name == key.name).count() > 1;
        if let Some(key) = keys.iter().filter(|key| key.grant.is_some()).find(is_taken) {
            return Err(AuthorityError::KeyNameTaken(key.name.clone()));
        }
        for StatedCertificate { node, name, policy } in certificates {
            lines.push(self.revise_holder((*node, name.clone()), policy)?);
        }
        self.registry.check_key_room().map_err(|_| AuthorityError::TooManyKeys)?;
        Ok(lines)
    }

    /// Returns a line for each change to a key that was `before`.
    fn state_key(&mut self, key: &StatedKey, before: Option<&StatedKey>) -> Result<Vec<Line>, String> {
        let (&StatedKey { id, expires, .. }, now) = (key, seconds(self.now));
        let line = |event| Line {
            key: Some(id.to_string()),
            name: Some(key.name.clone()),
            ends: expires,
            ..Line::new(event)
        };
        let Some(grant @ KeyGrant { hash, policy, .. }) = &key.grant else {
            let is_new = before.is_none_or(|before| before.grant.is_some());
            if is_new && self.registry.revoke_key(id, self.now).is_none() {
                self.registry.revoke_unknown_key(id, expires, now);
            }
            return Ok(Vec::from_iter(is_new.then(|| line(Event::ApiKeyRevoked))));
        };
        check_name(&key.name).map_err(|error| error.to_string())?;
        check_policy(policy, &API_KEY_METHODS)?;
        check_lifetime(expires.map(|end| Duration::from_secs(end.saturating_sub(now).max(1))))?;
        let (mut lines, previous) = (Vec::new(), grant.previous.filter(|(_, end)| now < *end));
        let has_new_secret = match before {
            Some(StatedKey { grant: None, .. }) => return Err("it is revoked, and never returns".to_owned()),
            Some(before) if before.name != key.name => {
                return Err(format!("its name is {:?}, which cannot change", before.name));
            }
            Some(StatedKey { grant: Some(old), expires: old_expires, .. }) => {
                let difference = Some(old.policy.difference(policy));
                lines.extend(
                    (old.policy != *policy)
                        .then(|| Line { reason: difference, ..line(Event::ApiKeyUpdated) }),
                );
                if old.hash != *hash {
                    lines.push(line(Event::ApiKeyRotated));
                } else if (*old_expires, old.previous) != (expires, previous) {
                    lines.push(Line { reason: Some("expiry".to_owned()), ..line(Event::ApiKeyUpdated) });
                }
                (old.hash, *old_expires, old.previous) != (*hash, expires, previous)
            }
            None => {
                let ((rate, burst), name) = (KeyLimit::to_whole(policy.limit), key.name.clone());
                let (models, methods) = (policy.models.clone(), policy.methods.clone());
                let (id, hash) = (id.0.into(), (*hash.as_bytes()).into());
                let new = ApiKey { id, hash, name, models, methods, expires, rate, burst };
                self.registry.add_key(&new, self.now).map_err(|_| AuthorityError::TooManyKeys.to_string())?;
                lines.push(line(Event::ApiKeyCreated));
                previous.is_some()
            }
        };
        self.registry.revise_any_key(id, |revisions, key| {
            revisions.set_policy_of(key, policy, now);
            if has_new_secret {
                let (old, end) = previous.unwrap_or((ContentHash::from_bytes([0; 32]), 0));
                let old = ApiKey { hash: (*old.as_bytes()).into(), ..key.clone() };
                revisions.rotate(&old, (*hash.as_bytes(), expires), end.min(expires.unwrap_or(end)), now);
            }
        });
        Ok(lines)
    }
}
