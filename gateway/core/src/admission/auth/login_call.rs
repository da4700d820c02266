//! The messages of `login.create`.

use lineside_certs::AccessRole;
use serde::{Deserialize, Serialize};

use crate::config::Tls;

/// The params of `login.create`. Not `Debug`: the passphrase is a secret.
#[derive(Serialize, Deserialize)]
#[non_exhaustive]
pub struct LoginRequest {
    /// The user's name, for the log and for corrections.
    pub name: String,
    /// The passphrase of the CA key, with which the session can create keys that outlast it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase: Option<String>,
    #[serde(flatten)]
    pub(super) role: WireRole,
}

/// The result of `login.create`. Not `Debug`: the code is a secret.
#[derive(Serialize, Deserialize)]
#[non_exhaustive]
pub struct LoginResponse {
    /// The single-use code for `POST /v1/login`.
    pub code: String,
    /// When the code expires, in seconds since 1970.
    pub expires: u64,
    /// The gateway's address for other machines.
    pub http: String,
    /// The source of the gateway's HTTPS certificate. Never `auto`, which 0.7.0 cannot read.
    pub tls: Tls,
    /// Keys that the session creates end with it, for lack of the CA key's passphrase.
    #[serde(default)]
    pub lacks_passphrase: bool,
    #[serde(flatten)]
    pub(super) role: WireRole,
}

impl LoginRequest {
    /// Requests a login without the passphrase.
    pub fn new(name: String, role: AccessRole) -> Self {
        Self { name, passphrase: None, role: role.into() }
    }

    /// The requested role.
    pub fn role(&self) -> AccessRole {
        self.role.get()
    }
}

impl LoginResponse {
    /// The granted role. Compare it with the requested one: up to 0.5.0, a member grants operator for an unknown role.
    pub fn role(&self) -> AccessRole {
        self.role.get()
    }
}

/// A role in both of its encodings. Releases up to 0.5.0 read and write only the flag.
#[derive(Serialize, Deserialize)]
pub(super) struct WireRole {
    role: Option<AccessRole>,
    #[serde(default)]
    is_engineer: bool,
}

impl WireRole {
    fn get(&self) -> AccessRole {
        self.role.unwrap_or(if self.is_engineer { AccessRole::Engineer } else { AccessRole::Operator })
    }
}

impl From<AccessRole> for WireRole {
    fn from(role: AccessRole) -> Self {
        Self { role: Some(role), is_engineer: role == AccessRole::Engineer }
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "a released peer uses these types")]
mod tests {
    use lineside_wire::decode_part;
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::{
        admission::auth::{LoginCode, LoginParams},
        config::GatewayConfig,
        gateway::shared::Shared,
    };

    fn send<T: DeserializeOwned>(message: &impl Serialize) -> T {
        decode_part(&rmp_serde::to_vec_named(message).unwrap()).unwrap()
    }

    #[test]
    fn a_role_crosses_the_wire_and_a_released_peer_keeps_those_that_it_knows() {
        use AccessRole::{Client, Engineer, Operator};
        let auth = &Shared::new(GatewayConfig::default()).auth;
        for (role, at_released_peer) in [(Operator, Operator), (Engineer, Engineer), (Client, Operator)] {
            let request = LoginRequest::new("anna".to_owned(), role);
            assert_eq!(send::<LoginRequest>(&request).role(), role);
            assert_eq!(send::<LoginRequest>(&send::<LoginParams>(&request)).role(), at_released_peer);

            let response = auth.issue_login_code(request.name, role, false, ([127, 0, 0, 1], 80).into());
            assert_eq!(send::<LoginResponse>(&response).role(), role);
            assert_eq!(send::<LoginResponse>(&send::<LoginCode>(&response)).role(), at_released_peer);
        }
    }
}
