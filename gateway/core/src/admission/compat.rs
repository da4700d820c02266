//! Released types that cannot grow, as views of their successors.

#![expect(deprecated, reason = "these items refer to each other")]

use std::net::SocketAddr;

use governor::clock::Clock;
use lineside_certs::AccessRole;
use lineside_wire::{ApiKey, KeyLimit};
use serde::{Deserialize, Serialize};

use super::{
    auth::{Auth, KeyRing, LoginResponse},
    limit::{Allowance, Allowances, ClientKey, Cost, Limiter, Limits, RateLimited},
};
use crate::config::Tls;

#[deprecated(note = "renamed to `Allowance`")]
#[doc(hidden)]
pub type Left = Allowance;

/// The fields of [`LoginRequest`](crate::admission::auth::LoginRequest) in 0.5.0.
#[deprecated(note = "use `LoginRequest`")]
#[derive(Serialize, Deserialize)]
pub struct LoginParams {
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase: Option<String>,
    #[serde(default)]
    pub is_engineer: bool,
}

/// The fields of [`LoginResponse`] in 0.5.0.
#[deprecated(note = "use `LoginResponse`")]
#[derive(Serialize, Deserialize)]
pub struct LoginCode {
    pub code: String,
    pub expires: u64,
    pub http: String,
    pub tls: Tls,
    #[serde(default)]
    pub lacks_passphrase: bool,
    #[serde(default)]
    pub is_engineer: bool,
}

/// The user that a code was issued to.
#[deprecated(note = "use `Auth::issue_login_code`")]
#[derive(Debug, PartialEq, Eq)]
pub struct Operator {
    /// The user's name, for the log and for corrections.
    pub name: String,
    /// `lineside login` was given the passphrase of the CA key.
    pub has_passphrase: bool,
    /// Whether the session may change stations, too.
    pub is_engineer: bool,
}

impl Auth {
    /// A view of [`Self::issue_login_code`].
    #[deprecated(note = "use `issue_login_code`")]
    pub fn make_login_code(&self, operator: Operator, http: SocketAddr) -> LoginCode {
        let Operator { name, has_passphrase, is_engineer } = operator;
        let role = if is_engineer { AccessRole::Engineer } else { AccessRole::Operator };
        let LoginResponse { code, expires, http, tls, lacks_passphrase, .. } =
            self.issue_login_code(name, role, has_passphrase, http);
        LoginCode { code, expires, http, tls, lacks_passphrase, is_engineer }
    }
}

impl<C: Clock + Clone> Limits<C> {
    /// Charges a request that is not part of a batch, and records the remaining quotas in `allowances`.
    ///
    /// `key_limiter` replaces the default client limiter. `model_key` maps a model name to its key; its second
    /// argument tests whether a key already has a bucket.
    #[deprecated(note = "use `charge_in_batch`")]
    pub fn charge(
        &self,
        client: ClientKey,
        key_limiter: Option<&Limiter<C>>,
        cost: Cost<'_>,
        model_key: impl FnOnce(&str, &dyn Fn(ClientKey) -> bool) -> ClientKey,
        allowances: &mut Allowances,
    ) -> Result<(), RateLimited> {
        self.charge_in_batch(client, key_limiter, None, cost, model_key, allowances)
    }
}

impl KeyRing {
    /// A view of [`Self::with_limits`], for keys whose rates are whole numbers.
    #[deprecated(note = "use `with_limits`")]
    pub fn new(keys: Vec<ApiKey>, before: &Self) -> Self {
        let with_limit = |key: ApiKey| {
            let limit = KeyLimit::of_whole(key.rate, key.burst);
            (key, limit)
        };
        Self::with_limits(keys.into_iter().map(with_limit), before)
    }
}
