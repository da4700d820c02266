//! API key management. Each change reaches the gateways in a new trust list.

use std::num::NonZeroU32;
use std::time::{Duration, SystemTime};

use lineside_wire::{API_KEY_PATTERN_BYTES_MAX, API_KEY_PATTERNS_MAX, ApiKey, KeyLimit, allows_method};
use serde_bytes::ByteArray;

use super::{
    API_KEY_LIFETIME_MAX, API_KEY_METHODS, ApiKeyOrder, ApiKeyRow, Authority, AuthorityError, check_name,
    registry::seconds, transaction::Draft,
};
use crate::{
    ApiKeyId, WholeApiKey,
    audit::{Event, Line},
};

/// API keys for HTTP clients.
impl Authority {
    /// Creates an API key on behalf of `by`, and publishes its hash and permissions. Only the result has the secret.
    ///
    /// # Errors
    /// The name, a pattern, the lifetime or a limit is invalid, there are too many keys, or disk I/O fails.
    pub fn create_key(
        &self,
        by: &str,
        order: &ApiKeyOrder,
        now: SystemTime,
    ) -> Result<WholeApiKey, AuthorityError> {
        self.transact(now, |draft| draft.create_key(order, by))
    }

    /// Sets the rate limit of an API key on behalf of `by`, and changes nothing else. `None` gives it the gateway's.
    ///
    /// # Errors
    /// The key is unknown, expired or revoked, the burst is too large for the rate, or disk I/O fails.
    pub fn update_key(
        &self,
        by: &str,
        id: ApiKeyId,
        limit: Option<KeyLimit>,
        now: SystemTime,
    ) -> Result<(), AuthorityError> {
        self.transact(now, |draft| draft.update_key(id, limit, by))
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
        check(order)?;
        self.check_current()?;
        let key = WholeApiKey::random();
        let expires = order.lifetime.map(|lifetime| seconds(self.now + lifetime));
        let exact = order.rate.map(|rate| KeyLimit::new(rate, order.burst.and_then(NonZeroU32::new)));
        let (rate, burst) = KeyLimit::to_whole(exact);
        let known = ApiKey {
            id: ByteArray::new(key.id.0),
            hash: ByteArray::new(key.hash()),
            name: order.name.clone(),
            models: order.models.clone(),
            methods: order.methods.clone(),
            expires,
            rate,
            burst,
        };
        self.registry.add_key(&known, self.now).map_err(|_| AuthorityError::TooManyKeys)?;
        if exact != KeyLimit::of_whole(rate, burst) {
            check_limit(exact)?;
            self.registry.set_key_limit(key.id, exact, self.now);
            self.registry.check_key_room().map_err(|_| AuthorityError::TooManyKeys)?;
        }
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

    fn update_key(&mut self, id: ApiKeyId, limit: Option<KeyLimit>, by: &str) -> Result<(), AuthorityError> {
        check_limit(limit)?;
        self.check_current()?;
        let Some((name, before)) = self.registry.set_key_limit(id, limit, self.now) else {
            return Err(AuthorityError::ApiKey(format!("the key {id} is unknown, expired or revoked")));
        };
        self.registry.check_key_room().map_err(|_| AuthorityError::TooManyKeys)?;
        let [before, after] = [before, limit].map(|it| it.map_or("default".to_owned(), |it| it.to_string()));
        let trust = Some(self.publish()?);
        self.lines.push(Line {
            key: Some(id.to_string()),
            name: Some(name),
            reason: Some(format!("limit {before} -> {after}")),
            trust,
            from: Some(by.to_owned()),
            ..Line::new(Event::ApiKeyUpdated)
        });
        Ok(())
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

fn check_limit(limit: Option<KeyLimit>) -> Result<(), AuthorityError> {
    match limit.filter(|limit| !limit.is_in_range()) {
        Some(limit) => Err(AuthorityError::ApiKey(format!("{limit} would take over a century to replenish"))),
        None => Ok(()),
    }
}

/// Validates the options of a new API key.
fn check(order: &ApiKeyOrder) -> Result<(), AuthorityError> {
    let refused = |text: String| Err(AuthorityError::ApiKey(text));
    check_name(&order.name)?;
    let methods = &order.methods.patterns;
    // Members reject a trust list in which a key has more entries, whatever they mean.
    let methods_max = API_KEY_PATTERNS_MAX - usize::from(order.methods.local_only);
    for (what, count, max) in
        [("models", order.models.len(), API_KEY_PATTERNS_MAX), ("methods", methods.len(), methods_max)]
    {
        if !(1..=max).contains(&count) {
            return refused(format!("got {count} {what}, but a key needs 1 to {max}"));
        }
    }
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-' | b'*');
    let usable = |pattern: &&String| {
        !pattern.is_empty() && pattern.len() <= API_KEY_PATTERN_BYTES_MAX && pattern.bytes().all(legal)
    };
    if let Some(wrong) = order.models.iter().find(|pattern| !usable(pattern)) {
        let wrong: String = wrong.chars().take(160).collect();
        return refused(format!("{wrong:?} is neither a model name nor a pattern such as defect*"));
    }
    let none = |pattern: &&String| {
        !usable(pattern) || !API_KEY_METHODS.iter().any(|method| allows_method(pattern, method))
    };
    if let Some(wrong) = methods.iter().find(none) {
        let wrong: String = wrong.chars().take(160).collect();
        return refused(format!(
            "there is no method {wrong:?}: use {}, or patterns with *",
            API_KEY_METHODS.join(", ")
        ));
    }
    if order.lifetime.is_some_and(|time| time < Duration::from_secs(1) || time > API_KEY_LIFETIME_MAX) {
        let days = API_KEY_LIFETIME_MAX.as_secs() / 86_400;
        return refused(format!("its lifetime must be 1 s to {days} days, or unlimited"));
    }
    match (order.rate, order.burst) {
        (_, Some(0)) => refused("a burst of 0 would reject everything".to_owned()),
        (None, Some(_)) => refused("a burst requires a rate".to_owned()),
        _ => Ok(()),
    }
}
