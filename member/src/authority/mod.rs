//! Certificates: the cluster's authority where its key is here, this member's own, and those of HTTPS. Also the logins
//! and API keys that operators get through this member's gateway.

pub(crate) mod ca_key;
pub(crate) mod ca_worker;
pub(crate) mod https_certificate;
pub(crate) mod login;
mod management;
mod passphrase_guard;
pub(crate) mod trust_agent;
pub(crate) mod trust_metrics;
