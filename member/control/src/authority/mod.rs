//! Certificates: the local CA, this member's identity, and HTTPS. Also the logins and API keys that operators obtain
//! through this member's gateway.

pub mod ca_key;
pub mod ca_worker;
pub mod clients;
pub mod hosts;
pub mod https_certificate;
pub mod login;
pub(crate) mod passphrase_guard;
pub mod restore;
pub mod trust_agent;
pub mod trust_metrics;
