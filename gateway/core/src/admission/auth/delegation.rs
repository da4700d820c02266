//! Decides which keys a caller may create, update and revoke: only those whose rights do not exceed its own. Pure.

use std::time::Duration;

use lineside_certs::{API_KEY_LIFETIME, AccessRole, ApiKeyOrder, ApiKeyRow};
use lineside_wire::{ClientPolicy, KeyLimit, KeyMethods, Quota, matches_pattern, method, time::unix_seconds};

use super::{Auth, Caller, Who};

/// The methods allowed to a key that outlives the login that created it, so that an intercepted login cannot leave an
/// operator's key behind.
const LASTING_METHODS: [&str; 7] = [
    method::INFER,
    method::MODELS_LIST,
    method::MODELS_GET,
    method::MODELS_STATISTICS,
    method::CLUSTER_MEMBERS,
    method::CLUSTER_STATUS,
    method::CLUSTER_WATCH,
];

/// A rate in requests per second, and a burst.
type Allowance = (f64, u32);

/// How a key would exceed its caller's own.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Excess {
    /// It has more methods or models, or is not local-only.
    #[error("{0}")]
    Rights(String),
    /// It expires later.
    #[error("{0}")]
    Lifetime(String),
    /// It has a higher rate limit, quota or priority.
    #[error("{0}")]
    Rate(String),
}

/// The bounds of the keys that one caller manages.
pub struct Delegation {
    /// The policy of the caller's key. `None` for an admin's certificate, which has no bounds.
    own: Option<ClientPolicy>,
    /// When the caller's key expires.
    own_expiry: Option<u64>,
    is_login: bool,
    /// Whether the caller is a login that was given the passphrase of the CA key.
    has_passphrase: bool,
    /// The CA key has a passphrase that the member lacks.
    is_ca_locked: bool,
    /// The gateway's limit for keys without their own.
    default_limit: Option<Allowance>,
    /// The current time, in seconds since 1970.
    now: u64,
}

impl Auth {
    /// The bounds of a caller that may manage keys.
    pub fn delegation(&self, caller: &Caller) -> Delegation {
        let key = match &caller.who {
            Who::Key(key) => Some(key),
            Who::Anonymous(_) | Who::Certificate(_) | Who::Internal { .. } => None,
        };
        let config = self.config.get();
        Delegation {
            is_login: key.is_some_and(|key| self.is_login(key)),
            has_passphrase: self.has_passphrase(caller),
            is_ca_locked: false,
            own: caller.policy(ClientPolicy::clone),
            own_expiry: key.and_then(|key| key.expires),
            default_limit: (config.client_rate() > 0.0).then_some((config.client_rate(), config.burst)),
            now: unix_seconds(self.clock.now()),
        }
    }
}

impl Delegation {
    /// Sets whether the CA key has a passphrase that the member lacks.
    #[must_use]
    pub fn with_ca_locked(self, is_ca_locked: bool) -> Self {
        Self { is_ca_locked, ..self }
    }

    /// The policy of a new key, as far as its request does not say otherwise: the caller's own.
    pub fn inherited(&self) -> ClientPolicy {
        self.own.clone().unwrap_or_default()
    }

    /// The methods of a new key in this role. It reads logs only if the caller may.
    pub fn methods_of(&self, role: AccessRole) -> Vec<String> {
        let (mut methods, logs) = (role.methods(), lineside_wire::gateway_method::LOGS_READ);
        methods
            .retain(|method| method != logs || self.own.as_ref().is_none_or(|own| own.methods.allows(logs)));
        methods
    }

    /// Fills in the lifetime of a new key. Also returns its expiry, in seconds since 1970.
    ///
    /// # Errors
    /// The key's rights would exceed the caller's.
    pub fn order(
        &self,
        name: String,
        policy: ClientPolicy,
        lifetime: Option<Duration>,
    ) -> Result<(ApiKeyOrder, u64), Excess> {
        let latest = self.latest_expiry(&policy.methods);
        let end = match lifetime {
            Some(lifetime) => self.now.saturating_add(lifetime.as_secs()),
            None => (self.now + API_KEY_LIFETIME.as_secs()).min(latest.unwrap_or(u64::MAX)),
        };
        self.check_rights(&policy)?;
        self.check_expiry(&policy.methods, end)?;
        let lifetime = Some(Duration::from_secs(end.saturating_sub(self.now)));
        Ok((ApiKeyOrder { name, policy, lifetime }, end))
    }

    /// Whether the caller may see a key, which must name no model outside the caller's scope.
    pub fn sees(&self, row: &ApiKeyRow) -> bool {
        self.own
            .as_ref()
            .is_none_or(|own| row.policy.models.iter().all(|pattern| covers_models(own, pattern)))
    }

    /// # Errors
    /// The key's rights exceed the caller's.
    pub fn may_revoke(&self, row: &ApiKeyRow) -> Result<(), Excess> {
        // A role is the same with and without this method.
        let mut policy = row.policy.clone();
        policy.methods.patterns.retain(|method| method != lineside_wire::gateway_method::LOGS_READ);
        self.check_rights(&policy)?;
        // A login is shorter than nearly every key, and must be able to revoke one that leaked.
        let own_expiry = self.own_expiry.filter(|_| !self.is_login);
        if own_expiry.is_some_and(|own| row.expires.is_none_or(|end| own < end)) {
            return Err(Excess::Lifetime("it expires later than the caller's key".to_owned()));
        }
        Ok(())
    }

    /// Checks that the caller could create this key, both as it is and with the new `policy`.
    ///
    /// # Errors
    /// The key's rights exceed the caller's.
    pub fn may_update(&self, row: &ApiKeyRow, policy: &ClientPolicy) -> Result<(), Excess> {
        [&row.policy, policy].into_iter().try_for_each(|policy| {
            self.check_rights(policy)?;
            self.check_expiry(&policy.methods, row.expires.unwrap_or(u64::MAX))
        })
    }

    fn check_expiry(&self, methods: &KeyMethods, end: u64) -> Result<(), Excess> {
        let Some(latest) = self.latest_expiry(methods).filter(|latest| *latest < end) else { return Ok(()) };
        let left = latest.saturating_sub(self.now);
        Err(if self.lacks_passphrase() {
            Excess::Lifetime(format!(
                "it must expire with the login, within {left} s, because the CA key has a passphrase that \
                 `lineside login` was not given"
            ))
        } else {
            Excess::Lifetime(format!("with these methods it must expire within {left} s"))
        })
    }

    const fn lacks_passphrase(&self) -> bool {
        self.is_login && self.is_ca_locked && !self.has_passphrase
    }

    fn latest_expiry(&self, methods: &KeyMethods) -> Option<u64> {
        if self.is_login
            && !self.lacks_passphrase()
            && methods.patterns.iter().all(|entry| LASTING_METHODS.contains(&entry.as_str()))
        {
            return Some(self.now + API_KEY_LIFETIME.as_secs());
        }
        self.own_expiry
    }

    fn check_rights(&self, policy: &ClientPolicy) -> Result<(), Excess> {
        let ClientPolicy { models, methods, limit, quotas, priority } = policy;
        let Some(own) = &self.own else { return Ok(()) };
        // A `*` in an entry is matched as text, and so only by a `*` of the caller's.
        if let Some(entry) = methods.patterns.iter().find(|entry| !own.methods.allows(entry)) {
            return Err(Excess::Rights(format!("the caller may not call {entry:?}")));
        }
        if let Some(pattern) = models.iter().find(|pattern| !covers_models(own, pattern)) {
            return Err(Excess::Rights(format!("the caller may not use the models {pattern:?}")));
        }
        if own.methods.local_only && !methods.local_only {
            return Err(Excess::Rights("the caller is local-only, and this key is not".to_owned()));
        }
        let is_kept =
            |own: &&Quota| quotas.iter().any(|quota| quota.is_like(own) && quota.amount <= own.amount);
        if let Some(quota) = own.quotas.iter().find(|own| !is_kept(own)) {
            return Err(Excess::Rate(format!("the caller is limited to the quota {quota}")));
        }
        // A login has no priority of its own, since it is a person's.
        if *priority < own.priority && !self.is_login {
            return Err(Excess::Rate(format!("the caller's own priority is {}", own.priority)));
        }
        let (own_limit, requested) = (own.limit.map(allowance), limit.map(allowance));
        let Some((rate, burst)) = own_limit.or(self.default_limit) else { return Ok(()) };
        // A key without a limit of its own has that of each gateway, which can be higher.
        if requested.map_or(own_limit.is_some(), |requested| rate < requested.0 || burst < requested.1) {
            return Err(Excess::Rate(format!(
                "the caller is limited to a rate of {rate} and a burst of {burst}"
            )));
        }
        Ok(())
    }
}

fn allowance(limit: KeyLimit) -> Allowance {
    (limit.rate.per_second(), limit.burst_size().get())
}

fn covers_models(own: &ClientPolicy, pattern: &str) -> bool {
    own.models.iter().any(|own| matches_pattern(own, pattern))
}

#[cfg(test)]
mod tests {
    use lineside_certs::{ApiKeyId, ApiKeyState};
    use lineside_wire::Priority;

    use super::*;

    const NOW: u64 = 1_000;
    const HOUR: u64 = 3_600;

    fn policy(models: &[&str], methods: &[&str]) -> ClientPolicy {
        let texts = |texts: &[&str]| Vec::from_iter(texts.iter().map(|text| (*text).to_owned()));
        ClientPolicy { models: texts(models), methods: texts(methods).into(), ..ClientPolicy::default() }
    }

    fn limited(rate: &str, burst: u32) -> ClientPolicy {
        let limit = rate.parse().ok().map(|rate| KeyLimit::new(rate, burst.try_into().ok()));
        ClientPolicy { limit, ..policy(&["*"], &["infer"]) }
    }

    fn of(own: ClientPolicy) -> Delegation {
        Delegation {
            own: Some(own),
            own_expiry: Some(NOW + HOUR),
            is_login: false,
            has_passphrase: false,
            is_ca_locked: false,
            default_limit: None,
            now: NOW,
        }
    }

    fn row(policy: ClientPolicy, expires: Option<u64>) -> ApiKeyRow {
        let (id, name) = (ApiKeyId([3; 8]), "mes".to_owned());
        ApiKeyRow {
            id,
            name,
            policy,
            created: None,
            expires,
            previous_expires: None,
            state: ApiKeyState::Live,
        }
    }

    impl Delegation {
        fn end_of(&self, policy: ClientPolicy) -> Option<u64> {
            self.order(String::new(), policy, None).ok().map(|(_, end)| end)
        }

        fn grants(&self, policy: ClientPolicy) -> bool {
            self.end_of(policy).is_some()
        }
    }

    #[test]
    fn what_is_left_out_is_the_callers_own() {
        let own =
            ClientPolicy { limit: limited("5", 0).limit, ..policy(&["weld-*"], &["infer", "local-only"]) };
        let caller = of(own.clone());
        assert_eq!((caller.inherited(), caller.end_of(own.clone())), (own, Some(NOW + HOUR)));
    }

    #[test]
    fn a_pattern_is_covered_only_by_one_that_matches_all_that_it_matches() {
        let own = of(policy(&["weld-*", "*-v2"], &["infer", "models.*"]));
        let with = |model: &&str| own.grants(policy(&[model], &["infer"]));
        assert!(["weld-a", "weld-*", "weld-a*", "a*-v2"].iter().all(with));
        assert!(!["*", "weld*", "*weld-a", "*-v*"].iter().any(with));
        assert!(own.grants(policy(&["weld-a"], &["models.l*"])) && !own.grants(policy(&["weld-a"], &["*"])));
        assert!(!of(ClientPolicy::default()).grants(policy(&["*"], &["records"])));
    }

    #[test]
    fn a_rate_of_its_own_does_not_lift_that_of_the_gateway() {
        let own = Delegation { default_limit: Some((10.0, 20)), ..of(limited("", 0)) };
        assert!(own.grants(limited("", 0)) && own.grants(limited("10", 20)));
        assert!(!own.grants(limited("11", 0)) && !own.grants(limited("1", 21)));
    }

    #[test]
    fn a_fraction_bounds_new_keys_and_updates_exactly() {
        let own = of(limited("30/min", 0));
        assert!(own.grants(limited("0.5", 0)) && !own.grants(limited("31/min", 0)));

        let child = row(limited("10/min", 0), Some(NOW + HOUR));
        assert_eq!((own.may_revoke(&child), own.may_update(&child, &limited("30/min", 0))), (Ok(()), Ok(())));
        assert!(["31/min", ""].iter().all(|rate| own.may_update(&child, &limited(rate, 0)).is_err()));
        let (faster, lasting) = (row(limited("1", 0), child.expires), row(child.policy, None));
        assert!([faster, lasting].iter().all(|row| own.may_update(row, &limited("1/min", 0)).is_err()));
    }

    #[test]
    fn a_key_gives_no_more_quota_or_priority_than_it_has() {
        let with = |quotas: &[&str], priority| {
            let quotas = quotas.iter().map(|quota| quota.parse().unwrap()).collect();
            ClientPolicy { quotas, priority, ..ClientPolicy::default() }
        };
        let own = of(with(&["100/day"], Priority::Normal));
        assert!(own.grants(with(&["100/day", "tokens=5/month"], Priority::Low)));
        for quotas in [&[][..], &["101/day"], &["100/month"], &["tokens=100/day"]] {
            assert!(!own.grants(with(quotas, Priority::Normal)), "{quotas:?}");
        }
        assert!(!own.grants(with(&["100/day"], Priority::High)));
        assert!(Delegation { is_login: true, ..own }.grants(with(&["100/day"], Priority::High)));
    }

    #[test]
    fn only_a_clients_key_outlives_a_login_which_revokes_keys_of_any_age() {
        let (client, reader) = (|| policy(&["*"], &["infer"]), || policy(&["*"], &["infer", "records"]));
        let (key, lasting) = (of(reader()), row(reader(), None));
        assert!(key.may_revoke(&lasting).is_err());
        let login = Delegation { is_login: true, ..key };
        assert_eq!(login.may_revoke(&lasting), Ok(()));
        assert_eq!(
            [client(), reader()].map(|it| login.end_of(it)),
            [Some(NOW + 365 * 24 * HOUR), Some(NOW + HOUR)]
        );
        let longer = Some(Duration::from_secs(HOUR + 1));
        assert!(login.order(String::new(), reader(), longer).is_err());
        let locked = login.with_ca_locked(true);
        assert_eq!(locked.end_of(client()), Some(NOW + HOUR));
        assert!(
            locked.order(String::new(), client(), longer).unwrap_err().to_string().contains("passphrase")
        );
        let trusted = Delegation { has_passphrase: true, ..locked };
        assert_eq!(trusted.end_of(client()), Some(NOW + 365 * 24 * HOUR));
    }
}
