//! The codes of `lineside login`, and the sessions that they are exchanged for. Pure; times are seconds since 1970.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use lineside_certs::AccessRole;
use lineside_wire::ApiKey;

/// How long a code is valid: the time to carry a link to a browser.
pub const CODE_LIFETIME: Duration = Duration::from_secs(5 * 60);

/// How long a session lasts: a long shift.
pub const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// Maximum number of unused codes. A further one evicts the oldest.
const CODES_MAX: usize = 16;

/// Maximum number of sessions. A further one evicts the oldest.
const SESSIONS_MAX: usize = 64;

/// The user that a code was issued to.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct User {
    /// The user's name, for the log and for corrections.
    pub(super) name: String,
    pub(super) role: AccessRole,
    /// `lineside login` was given the passphrase of the CA key.
    pub(super) has_passphrase: bool,
}

struct Code {
    secret: u128,
    user: User,
    expires: u64,
}

/// The codes and sessions of one gateway, oldest first.
#[derive(Default)]
pub(super) struct Sessions {
    codes: VecDeque<Code>,
    /// Each session's key, and whether its user has the passphrase.
    keys: VecDeque<(Arc<ApiKey>, bool)>,
}

impl Sessions {
    /// Adds a code for a user, and returns when it expires.
    pub(super) fn add_code(&mut self, secret: u128, user: User, now: u64) -> u64 {
        let expires = now + CODE_LIFETIME.as_secs();
        self.codes.push_back(Code { secret, user, expires });
        if self.codes.len() > CODES_MAX {
            self.codes.pop_front();
        }
        expires
    }

    /// Consumes a valid code, and returns its user.
    pub(super) fn take_code(&mut self, secret: u128, now: u64) -> Option<User> {
        let at = self.codes.iter().position(|code| code.secret == secret)?;
        self.codes.remove(at).filter(|code| now < code.expires).map(|code| code.user)
    }

    pub(super) fn begin(&mut self, key: ApiKey, has_passphrase: bool) {
        self.keys.push_back((Arc::new(key), has_passphrase));
        if self.keys.len() > SESSIONS_MAX {
            self.keys.pop_front();
        }
    }

    pub(super) fn get(&self, id: [u8; 8], now: u64) -> Option<Arc<ApiKey>> {
        self.keys.iter().map(|(key, _)| key).find(|key| *key.id == id && !key.is_over(now)).cloned()
    }

    pub(super) fn has_passphrase(&self, id: [u8; 8]) -> bool {
        self.keys.iter().any(|(key, has_passphrase)| *key.id == id && *has_passphrase)
    }

    pub(super) fn end(&mut self, id: [u8; 8]) {
        self.keys.retain(|(key, _)| *key.id != id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str) -> User {
        User { name: name.to_owned(), has_passphrase: false, role: AccessRole::Operator }
    }

    #[test]
    fn a_code_works_once_and_for_five_minutes() {
        let mut sessions = Sessions::default();
        sessions.add_code(1, user("anna"), 100);
        sessions.add_code(2, user("ben"), 100);
        assert_eq!(sessions.take_code(3, 100), None);
        assert_eq!(sessions.take_code(1, 399), Some(user("anna")));
        assert_eq!(sessions.take_code(1, 399), None);
        assert_eq!(sessions.take_code(2, 400), None);
    }

    #[test]
    fn the_oldest_codes_and_sessions_make_room_and_a_session_expires() {
        let mut sessions = Sessions::default();
        for number in 0..=64 {
            sessions.add_code(number.into(), user(""), 0);
            sessions.begin(
                ApiKey {
                    id: [number; 8].into(),
                    hash: [0; 32].into(),
                    name: String::new(),
                    models: Vec::new(),
                    methods: Vec::new().into(),
                    expires: Some(10),
                    rate: None,
                    burst: None,
                },
                false,
            );
        }
        assert!(sessions.take_code(48, 0).is_none() && sessions.take_code(49, 0).is_some());
        assert!(sessions.get([0; 8], 9).is_none() && sessions.get([1; 8], 9).is_some());
        assert!(sessions.get([1; 8], 10).is_none());
    }
}
