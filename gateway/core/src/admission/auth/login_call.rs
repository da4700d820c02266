//! The messages of `login.create`.

use lineside_certs::AccessRole;
use serde::{Deserialize, Serialize};

use crate::config::Tls;

/// The params of `login.create`. Not `Debug`: the passphrase is a secret.
#[derive(Serialize, Deserialize)]
pub struct LoginParams {
    /// The user's name, for the log and for corrections.
    pub name: String,
    /// The passphrase of the CA key, with which the session can create keys that outlast it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase: Option<String>,
    /// The role of the session.
    pub role: AccessRole,
}

/// The result of `login.create`. Not `Debug`: the code is a secret.
#[derive(Serialize, Deserialize)]
pub struct LoginResult {
    /// The single-use code for `POST /v1/login`.
    pub code: String,
    /// When the code expires, in seconds since 1970.
    pub expires: u64,
    /// The gateway's address for other machines.
    pub http: String,
    /// The source of the gateway's HTTPS certificate. Never `auto`.
    pub tls: Tls,
    /// Keys that the session creates end with it, for lack of the CA key's passphrase.
    #[serde(default)]
    pub lacks_passphrase: bool,
    /// The role of the session.
    pub role: AccessRole,
}
