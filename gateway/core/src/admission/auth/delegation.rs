//! Decides which keys a caller may create, update and revoke: only those whose rights do not exceed its own. Pure.

use std::{num::NonZeroU32, sync::Arc, time::Duration};

use lineside_certs::{API_KEY_LIFETIME, ApiKeyOrder, ApiKeyRow};
use lineside_wire::time::unix_seconds;
use lineside_wire::{ApiKey, KeyLimit, KeyMethods, Rate, matches_pattern, method};

use super::{Auth, Caller, KeyRing, Who};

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
type Quota = (f64, u32);

/// How a key would exceed its caller's own.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Excess {
    /// It has more methods or models, or is not local-only.
    #[error("{0}")]
    Rights(String),
    /// It expires later.
    #[error("{0}")]
    Lifetime(String),
    /// It has a higher rate limit.
    #[error("{0}")]
    Rate(String),
}

/// The bounds of the keys that one caller manages.
pub struct Delegation {
    /// The caller's key. `None` for an admin's certificate, which has no bounds.
    own: Option<Arc<ApiKey>>,
    /// The exact limits of all keys.
    keys: Arc<KeyRing>,
    is_login: bool,
    /// Whether the caller is a login that was given the passphrase of the CA key.
    has_passphrase: bool,
    /// The CA key has a passphrase that the member lacks.
    is_ca_locked: bool,
    /// The gateway's limit for keys without their own.
    default_quota: Option<Quota>,
    /// The current time, in seconds since 1970.
    now: u64,
}

/// A request for a new key. Omitted fields default to those of the caller's own key.
#[derive(Debug, Default)]
pub struct KeyRequest {
    pub name: String,
    pub methods: Vec<String>,
    pub models: Option<Vec<String>>,
    pub lifetime: Option<Duration>,
    pub rate: Option<Rate>,
    pub burst: Option<u32>,
    pub local_only: Option<bool>,
}

impl Auth {
    /// The bounds of a caller that may manage keys.
    pub fn delegation(&self, caller: &Caller) -> Delegation {
        let own = match &caller.who {
            Who::Key(key) => Some(Arc::clone(key)),
            Who::Anonymous(_) | Who::Certificate(_) | Who::Internal { .. } => None,
        };
        let config = self.config.get();
        Delegation {
            is_login: own.as_ref().is_some_and(|key| self.is_login(key)),
            has_passphrase: self.has_passphrase(caller),
            is_ca_locked: false,
            own,
            keys: self.keys.load_full(),
            default_quota: (config.client_rate() > 0.0).then_some((config.client_rate(), config.burst)),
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

    /// Fills in a request's defaults. Also returns the key's expiry, in seconds since 1970.
    ///
    /// # Errors
    /// The key's rights would exceed the caller's.
    pub fn order(&self, request: KeyRequest) -> Result<(ApiKeyOrder, u64), Excess> {
        let KeyRequest { name, methods, models, lifetime, rate, burst, local_only } = request;
        let own = self.own.as_deref();
        let mut methods = KeyMethods::from(methods);
        methods.local_only |= local_only.unwrap_or_else(|| own.is_some_and(|own| own.methods.local_only));
        let models = models.or_else(|| Some(own?.models.clone())).unwrap_or_else(|| vec!["*".to_owned()]);
        let (rate, burst) = match (rate, self.own_limit()) {
            (None, Some(own)) => (Some(own.rate), burst.or(own.burst.map(NonZeroU32::get))),
            _ => (rate, burst),
        };
        let limit = rate.map(|rate| KeyLimit::new(rate, burst.and_then(NonZeroU32::new)));
        let latest = self.latest_expiry(&methods);
        let end = match lifetime {
            Some(lifetime) => self.now.saturating_add(lifetime.as_secs()),
            None => (self.now + API_KEY_LIFETIME.as_secs()).min(latest.unwrap_or(u64::MAX)),
        };
        self.check_rights(&models, &methods, limit)?;
        self.check_expiry(&methods, end)?;
        let lifetime = Some(Duration::from_secs(end.saturating_sub(self.now)));
        Ok((ApiKeyOrder { name, models, methods, lifetime, rate, burst }, end))
    }

    /// Whether the caller may see a key, which must name no model outside the caller's scope.
    pub fn sees(&self, row: &ApiKeyRow) -> bool {
        self.own.as_ref().is_none_or(|own| row.models.iter().all(|pattern| covers_models(own, pattern)))
    }

    /// # Errors
    /// The key's rights exceed the caller's.
    pub fn may_revoke(&self, row: &ApiKeyRow) -> Result<(), Excess> {
        self.check_rights(&row.models, &row.methods, self.limit_of(row))?;
        // A login is shorter than nearly every key, and must be able to revoke one that leaked.
        let own_expiry = self.own.as_ref().and_then(|own| own.expires).filter(|_| !self.is_login);
        if own_expiry.is_some_and(|own| row.expires.is_none_or(|end| own < end)) {
            return Err(Excess::Lifetime("it expires later than the caller's key".to_owned()));
        }
        Ok(())
    }

    /// Checks that the caller could create this key, both as it is and with the new `limit`.
    ///
    /// # Errors
    /// The key's rights exceed the caller's.
    pub fn may_update(&self, row: &ApiKeyRow, limit: Option<KeyLimit>) -> Result<(), Excess> {
        self.check_rights(&row.models, &row.methods, self.limit_of(row))?;
        self.check_rights(&row.models, &row.methods, limit)?;
        self.check_expiry(&row.methods, row.expires.unwrap_or(u64::MAX))
    }

    fn limit_of(&self, row: &ApiKeyRow) -> Option<KeyLimit> {
        self.keys.limit(row.id.0, KeyLimit::of_whole(row.rate, row.burst))
    }

    fn own_limit(&self) -> Option<KeyLimit> {
        let own = self.own.as_ref()?;
        self.keys.limit(*own.id, KeyLimit::of_whole(own.rate, own.burst))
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
        self.own.as_ref()?.expires
    }

    fn check_rights(
        &self,
        models: &[String],
        methods: &KeyMethods,
        requested: Option<KeyLimit>,
    ) -> Result<(), Excess> {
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
        let (own_quota, requested) = (self.own_limit().map(quota), requested.map(quota));
        let Some((rate, burst)) = own_quota.or(self.default_quota) else { return Ok(()) };
        // A key without a limit of its own has that of each gateway, which can be higher.
        if requested.map_or(own_quota.is_some(), |requested| rate < requested.0 || burst < requested.1) {
            return Err(Excess::Rate(format!(
                "the caller is limited to a rate of {rate} and a burst of {burst}"
            )));
        }
        Ok(())
    }
}

fn quota(limit: KeyLimit) -> Quota {
    (limit.rate.per_second(), limit.burst_size().get())
}

fn covers_models(own: &ApiKey, pattern: &str) -> bool {
    own.models.iter().any(|own| matches_pattern(own, pattern))
}

#[cfg(test)]
mod tests {
    use lineside_certs::{ApiKeyId, ApiKeyState};

    use super::*;

    const NOW: u64 = 1_000;
    const HOUR: u64 = 3_600;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    fn of(models: &[&str], methods: &[&str], rate: Option<u32>) -> Delegation {
        let own = ApiKey {
            id: [1; 8].into(),
            hash: [2; 32].into(),
            name: "anna".to_owned(),
            models: texts(models),
            methods: texts(methods).into(),
            expires: Some(NOW + HOUR),
            rate,
            burst: None,
        };
        Delegation {
            own: Some(Arc::new(own)),
            keys: Arc::default(),
            is_login: false,
            has_passphrase: false,
            is_ca_locked: false,
            default_quota: None,
            now: NOW,
        }
    }

    fn key_request(methods: &[&str]) -> KeyRequest {
        KeyRequest { methods: texts(methods), ..KeyRequest::default() }
    }

    #[test]
    fn what_is_left_out_is_the_callers_own() {
        let own = of(&["weld-*"], &["infer", "local-only"], Some(5));
        let (order, end) = own.order(key_request(&["infer"])).unwrap();
        assert_eq!(
            (order.models, order.methods),
            (texts(&["weld-*"]), texts(&["infer", "local-only"]).into())
        );
        assert_eq!((order.rate, end), ("5".parse().ok(), NOW + HOUR));
    }

    #[test]
    fn a_pattern_is_covered_only_by_one_that_matches_all_that_it_matches() {
        let own = of(&["weld-*", "*-v2"], &["infer", "models.*"], None);
        let with =
            |model: &str| own.order(KeyRequest { models: Some(texts(&[model])), ..key_request(&["infer"]) });
        assert!(["weld-a", "weld-*", "weld-a*", "a*-v2"].iter().all(|model| with(model).is_ok()));
        assert!(["*", "weld*", "*weld-a", "*-v*"].iter().all(|model| with(model).is_err()));
        assert!(own.order(key_request(&["models.l*"])).is_ok() && own.order(key_request(&["*"])).is_err());
        assert!(of(&["*"], &["*"], None).order(key_request(&["records"])).is_err());
    }

    #[test]
    fn a_rate_of_its_own_does_not_lift_that_of_the_gateway() {
        let own = Delegation { default_quota: Some((10.0, 20)), ..of(&["*"], &["infer"], None) };
        let with = |rate: Option<&str>, burst| {
            own.order(KeyRequest {
                rate: rate.map(|rate| rate.parse().unwrap()),
                burst,
                ..key_request(&["infer"])
            })
            .is_ok()
        };
        assert!(with(None, None) && with(Some("10"), Some(20)));
        assert!(!with(Some("11"), None) && !with(Some("1"), Some(21)));
    }

    #[test]
    fn a_fraction_is_inherited_and_bounds_new_keys_and_updates_exactly() {
        let limit = |rate: &str| Some(KeyLimit::new(rate.parse().unwrap(), None));
        let own = of(&["*"], &["infer"], Some(1));
        let key = ApiKey::clone(own.own.as_ref().unwrap());
        let child = ApiKey { id: [3; 8].into(), ..key.clone() };
        let keys = KeyRing::new([(key, limit("30/min")), (child, limit("10/min"))], &KeyRing::default());
        let own = Delegation { keys: Arc::new(keys), ..own };
        let order = |rate: Option<&str>| {
            let rate = rate.map(|rate| rate.parse().unwrap());
            own.order(KeyRequest { rate, ..key_request(&["infer"]) })
                .ok()
                .map(|(order, _)| order.rate.unwrap().to_string())
        };
        assert_eq!(order(None), Some("30/min".to_owned()));
        assert_eq!([order(Some("0.5")).is_some(), order(Some("31/min")).is_some()], [true, false]);

        let row = ApiKeyRow {
            id: ApiKeyId([3; 8]),
            name: "mes".to_owned(),
            models: texts(&["*"]),
            methods: texts(&["infer"]).into(),
            created: None,
            expires: Some(NOW + HOUR),
            rate: Some(1),
            burst: None,
            state: ApiKeyState::Live,
        };
        assert_eq!((own.may_revoke(&row), own.may_update(&row, limit("30/min"))), (Ok(()), Ok(())));
        assert!(own.may_update(&row, limit("31/min")).is_err() && own.may_update(&row, None).is_err());
        let faster = ApiKeyRow { id: ApiKeyId([4; 8]), ..row.clone() };
        let lasting = ApiKeyRow { expires: None, ..row };
        assert!([faster, lasting].iter().all(|row| own.may_update(row, limit("1/min")).is_err()));
    }

    #[test]
    fn only_a_clients_key_outlives_a_login_which_revokes_keys_of_any_age() {
        let key = of(&["*"], &["infer", "records"], None);
        let row = ApiKeyRow {
            id: ApiKeyId([3; 8]),
            name: "mes".to_owned(),
            models: texts(&["*"]),
            methods: texts(&["records"]).into(),
            created: None,
            expires: None,
            rate: None,
            burst: None,
            state: ApiKeyState::Live,
        };
        assert!(key.may_revoke(&row).is_err());
        let login = Delegation { is_login: true, ..key };
        assert_eq!(login.may_revoke(&row), Ok(()));
        assert_eq!(login.order(key_request(&["infer"])).unwrap().1, NOW + 365 * 24 * HOUR);
        assert_eq!(login.order(key_request(&["infer", "records"])).unwrap().1, NOW + HOUR);
        let longer = Some(Duration::from_secs(HOUR + 1));
        assert!(login.order(KeyRequest { lifetime: longer, ..key_request(&["records"]) }).is_err());
        let locked = login.with_ca_locked(true);
        assert_eq!(locked.order(key_request(&["infer"])).unwrap().1, NOW + HOUR);
        let lasting = KeyRequest { lifetime: Some(Duration::from_secs(2 * HOUR)), ..key_request(&["infer"]) };
        assert!(locked.order(lasting).unwrap_err().to_string().contains("passphrase"));
        let trusted = Delegation { has_passphrase: true, ..locked };
        assert_eq!(trusted.order(key_request(&["infer"])).unwrap().1, NOW + 365 * 24 * HOUR);
    }
}
