//! Manages API keys, and the policies of all clients. Each change reaches the members in a new trust list.

use std::time::{Duration, SystemTime};

use lineside_wire::{
    API_KEY_PATTERN_BYTES_MAX, API_KEY_PATTERNS_MAX, ApiKey, ClientPolicy, KeyLimit, NodeId, Role,
    allows_method,
};
use serde_bytes::ByteArray;

use super::{
    API_KEY_LIFETIME_MAX, API_KEY_METHODS, ApiKeyOrder, ApiKeyRow, Authority, AuthorityError, KeyRotation,
    check_name, registry::seconds, transaction::Draft,
};
use crate::{
    ApiKeyId, WholeApiKey,
    audit::{Event, Line},
    roles,
    trust::Revisions,
};

/// API keys for HTTP clients.
impl Authority {
    /// Creates an API key on behalf of `by`, and publishes its hash and permissions. Only the result has the secret.
    ///
    /// # Errors
    /// The name is taken, it or the policy or the lifetime is invalid, there are too many keys, or disk I/O fails.
    pub fn create_key(
        &self,
        by: &str,
        order: &ApiKeyOrder,
        now: SystemTime,
    ) -> Result<WholeApiKey, AuthorityError> {
        self.transact(now, |draft| draft.create_key(order, by))
    }

    /// Replaces the policy of an API key on behalf of `by`.
    ///
    /// # Errors
    /// The key is unknown, expired or revoked, the policy is invalid, or disk I/O fails.
    pub fn update_key(
        &self,
        by: &str,
        id: ApiKeyId,
        policy: &ClientPolicy,
        now: SystemTime,
    ) -> Result<(), AuthorityError> {
        self.transact(now, |draft| draft.update_key(id, policy, by))
    }

    /// Gives an API key a new secret on behalf of `by`. Its id stays, and with that all that belongs to the key.
    ///
    /// # Errors
    /// The key is unknown, expired or revoked, a time is out of range, or disk I/O fails.
    pub fn rotate_key(
        &self,
        by: &str,
        id: ApiKeyId,
        rotation: KeyRotation,
        now: SystemTime,
    ) -> Result<WholeApiKey, AuthorityError> {
        self.transact(now, |draft| draft.rotate_key(id, rotation, by))
    }

    /// Replaces the policy of the client whose certificates have the id `node`, on behalf of `by`.
    ///
    /// # Errors
    /// It is no client or is revoked, the policy is invalid, or disk I/O fails.
    pub fn update_holder(
        &self,
        by: &str,
        holder: (NodeId, String),
        policy: &ClientPolicy,
        now: SystemTime,
    ) -> Result<(), AuthorityError> {
        self.transact(now, |draft| draft.set_holder_policy(holder, policy, by))
    }

    /// Permanently revokes an API key, or removes an expired one. Returns `None` if no key has this id.
    ///
    /// # Errors
    /// Disk I/O fails.
    pub fn revoke_key(&self, id: ApiKeyId, now: SystemTime) -> Result<Option<ApiKeyRow>, AuthorityError> {
        self.transact(now, |draft| draft.revoke_key(id, None))
    }

    /// Revokes an API key on behalf of the gateway caller `by`, which is recorded in the audit log.
    ///
    /// # Errors
    /// Disk I/O fails.
    pub fn revoke_key_for(&self, by: &str, id: ApiKeyId, now: SystemTime) -> Result<(), AuthorityError> {
        self.transact(now, |draft| draft.revoke_key(id, Some(by)).map(drop))
    }

    /// Lists the API keys, newest first, followed by those revoked within the last day.
    ///
    /// # Errors
    /// The registry cannot be read.
    pub fn keys(&self, now: SystemTime) -> Result<Vec<ApiKeyRow>, AuthorityError> {
        Ok(self.snapshot()?.key_rows(now))
    }
}

impl Draft<'_> {
    fn create_key(&mut self, order: &ApiKeyOrder, by: &str) -> Result<WholeApiKey, AuthorityError> {
        let ApiKeyOrder { name, policy, lifetime } = order;
        check_name(name)?;
        check_policy(policy, &API_KEY_METHODS)
            .and(check_lifetime(*lifetime))
            .map_err(AuthorityError::ApiKey)?;
        self.check_current()?;
        if self.registry.has_live_key(name, self.now) {
            return Err(AuthorityError::KeyNameTaken(name.clone()));
        }
        let (key, now) = (WholeApiKey::random(), seconds(self.now));
        let expires = lifetime.map(|lifetime| seconds(self.now + lifetime));
        let (rate, burst) = KeyLimit::to_whole(policy.limit);
        let known = ApiKey {
            id: ByteArray::new(key.id.0),
            hash: ByteArray::new(key.hash()),
            name: name.clone(),
            models: policy.models.clone(),
            methods: policy.methods.clone(),
            expires,
            rate,
            burst,
        };
        self.registry.add_key(&known, self.now).map_err(|_| AuthorityError::TooManyKeys)?;
        self.revise_key(key.id, |revisions, key| revisions.set_policy_of(key, policy, now))?;
        let trust = Some(self.publish()?);
        self.lines.push(Line {
            key: Some(key.id.to_string()),
            name: Some(order.name.clone()),
            ends: expires,
            trust,
            from: Some(by.to_owned()),
            ..Line::new(Event::ApiKeyCreated)
        });
        Ok(key)
    }

    fn update_key(&mut self, id: ApiKeyId, policy: &ClientPolicy, by: &str) -> Result<(), AuthorityError> {
        check_policy(policy, &API_KEY_METHODS).map_err(AuthorityError::ApiKey)?;
        let now = seconds(self.now);
        let before = self.revise_key(id, |revisions, key| revisions.set_policy_of(key, policy, now))?;
        let trust = Some(self.publish()?);
        self.lines.push(Line {
            key: Some(id.to_string()),
            name: Some(before.name),
            reason: Some(before.policy.difference(policy)),
            trust,
            from: Some(by.to_owned()),
            ..Line::new(Event::ApiKeyUpdated)
        });
        Ok(())
    }

    fn rotate_key(
        &mut self,
        id: ApiKeyId,
        rotation: KeyRotation,
        by: &str,
    ) -> Result<WholeApiKey, AuthorityError> {
        let KeyRotation { grace, lifetime } = rotation;
        check_lifetime(lifetime.flatten()).map_err(AuthorityError::ApiKey)?;
        let (new, now) = (WholeApiKey { id, ..WholeApiKey::random() }, seconds(self.now));
        let expires = |before| lifetime.map_or(before, |lifetime| lifetime.map(|it| now + it.as_secs()));
        let before = self.revise_key(id, |revisions, key| {
            let ends = [key.expires, expires(key.expires)].into_iter().flatten();
            let previous_expires = ends.fold(now.saturating_add(grace.as_secs()), u64::min);
            revisions.rotate(key, (new.hash(), expires(key.expires)), previous_expires, now);
        })?;
        let trust = Some(self.publish()?);
        self.lines.push(Line {
            key: Some(id.to_string()),
            name: Some(before.name),
            ends: expires(before.expires),
            trust,
            from: Some(by.to_owned()),
            ..Line::new(Event::ApiKeyRotated)
        });
        Ok(new)
    }

    /// Revises a live key, and returns it as it was.
    fn revise_key(
        &mut self,
        id: ApiKeyId,
        revise: impl FnOnce(&mut Revisions, &ApiKey),
    ) -> Result<ApiKeyRow, AuthorityError> {
        self.check_current()?;
        let unknown = || AuthorityError::ApiKey(format!("the key {id} is unknown, expired or revoked"));
        let before = self.registry.revise_key(id, self.now, revise).ok_or_else(unknown)?;
        self.registry.check_key_room().map_err(|_| AuthorityError::TooManyKeys)?;
        Ok(before)
    }

    pub(super) fn set_holder_policy(
        &mut self,
        holder: (NodeId, String),
        policy: &ClientPolicy,
        by: &str,
    ) -> Result<(), AuthorityError> {
        let line = self.revise_holder(holder, policy)?;
        let trust = Some(self.publish()?);
        self.lines.push(Line { trust, from: Some(by.to_owned()), ..line });
        Ok(())
    }

    /// Sets the policy of a certificate's holder in the registry, and returns the line for the audit log.
    pub(super) fn revise_holder(
        &mut self,
        (node, name): (NodeId, String),
        policy: &ClientPolicy,
    ) -> Result<Line, AuthorityError> {
        check_holder_policy(policy)?;
        self.check_current()?;
        if self.registry.is_node_revoked(node) {
            return Err(AuthorityError::RevokedNode(node));
        }
        if let Some(other) =
            self.registry.issued().iter().find(|row| row.node == node && row.role != Role::Client)
        {
            return Err(AuthorityError::Policy(format!(
                "only a client has one, and {name} is a {}",
                other.role
            )));
        }
        let before = self.registry.set_holder_policy((node, name.clone()), policy.clone(), self.now);
        self.registry.check_key_room().map_err(|_| AuthorityError::TooManyKeys)?;
        let reason = Some(before.difference(policy));
        Ok(Line { node: Some(node), name: Some(name), reason, ..Line::new(Event::PolicyUpdated) })
    }

    pub(super) fn revoke_key(
        &mut self,
        id: ApiKeyId,
        by: Option<&str>,
    ) -> Result<Option<ApiKeyRow>, AuthorityError> {
        self.check_current()?;
        let Some(row) = self.registry.revoke_key(id, self.now) else { return Ok(None) };
        let trust = Some(self.publish()?);
        self.lines.push(Line {
            key: Some(id.to_string()),
            name: Some(row.name.clone()),
            trust,
            from: by.map(str::to_owned),
            ..Line::new(Event::ApiKeyRevoked)
        });
        Ok(Some(row))
    }
}

/// Validates the policy of a certificate, which can only narrow the rights of its role.
pub(super) fn check_holder_policy(policy: &ClientPolicy) -> Result<(), AuthorityError> {
    let of_role =
        Vec::from_iter(API_KEY_METHODS.into_iter().filter(|method| roles::may(Role::Client, method)));
    check_policy(policy, &of_role).map_err(AuthorityError::Policy)
}

/// Validates a policy whose methods must be among those `available`.
pub(super) fn check_policy(policy: &ClientPolicy, available: &[&str]) -> Result<(), String> {
    let methods = &policy.methods.patterns;
    // Members reject a trust list in which a key has more entries, whatever they mean.
    let methods_max = API_KEY_PATTERNS_MAX - usize::from(policy.methods.local_only);
    for (what, count, max) in
        [("models", policy.models.len(), API_KEY_PATTERNS_MAX), ("methods", methods.len(), methods_max)]
    {
        if !(1..=max).contains(&count) {
            return Err(format!("got {count} {what}, but a client needs 1 to {max}"));
        }
    }
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-' | b'*');
    let usable = |pattern: &&String| {
        !pattern.is_empty() && pattern.len() <= API_KEY_PATTERN_BYTES_MAX && pattern.bytes().all(legal)
    };
    if let Some(wrong) = policy.models.iter().find(|pattern| !usable(pattern)) {
        let wrong: String = wrong.chars().take(160).collect();
        return Err(format!("{wrong:?} is neither a model name nor a pattern such as defect*"));
    }
    let none = |pattern: &&String| {
        !usable(pattern) || !available.iter().any(|method| allows_method(pattern, method))
    };
    if let Some(wrong) = methods.iter().find(none) {
        let wrong: String = wrong.chars().take(160).collect();
        return Err(format!(
            "there is no method {wrong:?}: use {}, or patterns with *",
            available.join(", ")
        ));
    }
    match policy.limit.filter(|limit| !limit.is_in_range()) {
        Some(limit) => Err(format!("{limit} would take over a century to replenish")),
        None => Ok(()),
    }
}

pub(super) fn check_lifetime(lifetime: Option<Duration>) -> Result<(), String> {
    if lifetime.is_some_and(|time| time < Duration::from_secs(1) || time > API_KEY_LIFETIME_MAX) {
        let days = API_KEY_LIFETIME_MAX.as_secs() / 86_400;
        return Err(format!("its lifetime must be 1 s to {days} days, or unlimited"));
    }
    Ok(())
}
