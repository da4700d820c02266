//! Logins to the web UI: keys that only this gateway accepts. They are in no trust list, and end with the process.
//!
//! The *startup login* is created at each start for a browser on the same machine: a user who can read that terminal
//! can also stop the process. The others are sessions with a role, each issued for a single-use code of
//! `lineside login`.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use http::{HeaderMap, StatusCode};
use lineside_certs::{AccessRole, WholeApiKey};
use lineside_wire::time::unix_seconds;
use lineside_wire::{ApiKey, NAMED_METHODS};
use parking_lot::{Mutex, MutexGuard};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    Auth, Caller, LoginResult, Origin, UNAUTHENTICATED, Who,
    sessions::{SESSION_LIFETIME, Sessions, User},
};
use crate::{config::Tls, errors::Rejection, transport::proxies};

/// The lifetime of the startup login: long enough to set up a cluster, and too short to be a risk in a browser's
/// history.
pub const LOGIN_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// The prefix of every login code; 32 hexadecimal digits follow.
const CODE_PREFIX: &str = "lsc_";

/// The logins of one gateway.
#[derive(Default)]
pub(crate) struct Logins {
    startup: OnceLock<Arc<ApiKey>>,
    is_startup_ended: AtomicBool,
    /// Locked only for keys that are in no trust list.
    sessions: Mutex<Sessions>,
}

/// The response of `POST /v1/login`.
// Not `Debug`: the key is a secret.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LoginSession")]
pub struct Session {
    /// The session key, which is used like an API key.
    key: String,
    /// When the session expires, in seconds since 1970.
    expires: u64,
}

impl Logins {
    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock()
    }

    fn startup(&self, id: [u8; 8], now: u64) -> Option<Arc<ApiKey>> {
        let is_valid = |key: &&Arc<ApiKey>| *key.id == id && !key.is_over(now);
        self.startup.get().filter(is_valid).filter(|_| !self.is_startup_ended.load(Relaxed)).cloned()
    }

    /// Whether the session with this id was given the passphrase of the CA key.
    pub(super) fn has_passphrase(&self, id: [u8; 8]) -> bool {
        self.sessions().has_passphrase(id)
    }

    /// The login with this id, if it is valid now.
    pub(super) fn get(&self, id: [u8; 8], now: u64) -> Option<Arc<ApiKey>> {
        self.startup(id, now).or_else(|| self.sessions().get(id, now))
    }
}

impl Auth {
    /// Creates the startup login, which is valid for 15 minutes. Only the first call returns a valid key.
    pub fn make_login(&self) -> WholeApiKey {
        let methods = ["*"].iter().chain(&NAMED_METHODS).map(|method| (*method).to_owned()).collect();
        let expires = unix_seconds(self.clock.now() + LOGIN_LIFETIME);
        let (key, known) = new_key("the login of this start".to_owned(), methods, expires);
        let _already_set = self.login.startup.set(Arc::new(known));
        key
    }

    /// Issues a single-use code for a session at this gateway, whose address is `http`.
    pub fn issue_login_code(
        &self,
        name: String,
        role: AccessRole,
        has_passphrase: bool,
        http: SocketAddr,
    ) -> LoginResult {
        let (secret, user) = (rand::random::<u128>(), User { name, role, has_passphrase });
        let expires = self.login.sessions().add_code(secret, user, unix_seconds(self.clock.now()));
        let code = format!("{CODE_PREFIX}{secret:032x}");
        LoginResult {
            code,
            expires,
            http: http.to_string(),
            tls: Some(self.config.get().tls).filter(|tls| *tls != Tls::Auto).unwrap_or(Tls::Cluster),
            lacks_passphrase: false,
            role,
        }
    }

    /// Exchanges a code for a session.
    ///
    /// # Errors
    /// 401 if the code is invalid. 429 if the address has presented too many invalid codes.
    pub fn log_in(&self, code: &str, address: IpAddr) -> Result<Session, Rejection> {
        let now = unix_seconds(self.clock.now());
        let secret = code.strip_prefix(CODE_PREFIX).and_then(|digits| u128::from_str_radix(digits, 16).ok());
        let Some(User { name, role, has_passphrase }) =
            secret.and_then(|secret| self.login.sessions().take_code(secret, now))
        else {
            self.count_invalid_key(address)?;
            let text = "this login link was used, has expired or is for another machine: `lineside login` \
                        prints a new one";
            return Err(Rejection::new(StatusCode::UNAUTHORIZED, UNAUTHENTICATED, text));
        };
        let expires = now + SESSION_LIFETIME.as_secs();
        let (key, known) = new_key(name, role.methods(), expires);
        tracing::info!(name = known.name, id = %key.id(), ?role, from = %address, "an operator logged in");
        self.login.sessions().begin(known, has_passphrase);
        Ok(Session { key: key.to_string(), expires })
    }

    /// Ends the caller's login, if it has one.
    pub fn log_out(&self, caller: &Caller) {
        let Who::Key(key) = &caller.who else { return };
        self.login.sessions().end(*key.id);
        if self.login.startup.get().is_some_and(|login| login.hash == key.hash) {
            self.login.is_startup_ended.store(true, Relaxed);
        }
    }

    /// Returns the valid login that matches `text`. The startup login is accepted only from this machine.
    pub(super) fn find_login(
        &self,
        text: &[u8],
        origin: &Origin,
        headers: &HeaderMap,
    ) -> Option<Arc<ApiKey>> {
        let presented: WholeApiKey = std::str::from_utf8(text).ok()?.parse().ok()?;
        let (id, now) = (presented.id().0, unix_seconds(self.clock.now()));
        let startup = self
            .login
            .startup(id, now)
            .filter(|_| proxies::is_from_here(&self.config.get(), origin.address, headers));
        startup.or_else(|| self.login.sessions().get(id, now)).filter(|known| presented.is(known))
    }

    /// Whether the caller's login was given the passphrase of the CA key.
    pub fn has_passphrase(&self, caller: &Caller) -> bool {
        matches!(&caller.who, Who::Key(key) if self.login.has_passphrase(*key.id))
    }

    /// Whether `key` is a login that is still valid.
    pub fn is_login(&self, key: &ApiKey) -> bool {
        self.login.get(*key.id, unix_seconds(self.clock.now())).is_some_and(|login| login.hash == key.hash)
    }
}

fn new_key(name: String, methods: Vec<String>, expires: u64) -> (WholeApiKey, ApiKey) {
    let key = WholeApiKey::random();
    let known = ApiKey {
        id: key.id().0.into(),
        hash: key.hash().into(),
        name,
        models: vec!["*".to_owned()],
        methods: methods.into(),
        expires: Some(expires),
        rate: None,
        burst: None,
    };
    (key, known)
}
