//! The roles of API keys and logins.

use std::collections::BTreeSet;

use lineside_wire::{gateway_method, method};

use crate::API_KEY_PUSH;

/// A predefined set of methods for an API key or a login. The key stores the methods, not the role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum AccessRole {
    /// Lists and runs models.
    #[default]
    Client,
    /// Uses the web UI, but can neither admit a machine nor shut one down.
    Operator,
    /// Has an operator's permissions, and also adds and changes stations.
    Engineer,
    /// Views stations and parts, but can neither change nor run anything. Intended for a panel at the line.
    Viewer,
}

impl AccessRole {
    /// The role that has exactly these methods. An operator or an engineer may lack `logs.read`.
    #[must_use]
    pub fn of(methods: &[String]) -> Option<Self> {
        let mut all = [Self::Client, Self::Viewer, Self::Operator, Self::Engineer].into_iter();
        all.find(|role| {
            let mut own = role.methods();
            own.retain(|method| methods.contains(method) || method != gateway_method::LOGS_READ);
            BTreeSet::from_iter(&own) == BTreeSet::from_iter(methods)
        })
    }

    /// The role's name on the command line and on the wire.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Operator => "operator",
            Self::Engineer => "engineer",
            Self::Viewer => "viewer",
        }
    }

    /// The methods of a key in this role.
    #[must_use]
    pub fn methods(self) -> Vec<String> {
        let methods: &[&str] = match self {
            Self::Client => &[method::INFER, method::MODELS_LIST, method::MODELS_GET],
            Self::Viewer => &[
                method::MODELS_LIST,
                method::MODELS_GET,
                method::MODELS_STATISTICS,
                "cluster.*",
                gateway_method::RECORDS,
            ],
            Self::Operator | Self::Engineer => &[
                method::INFER,
                "models.*",
                "cluster.*",
                method::MEMBER_CORDON,
                gateway_method::REQUESTS_GET,
                API_KEY_PUSH,
                gateway_method::RECORDS,
                gateway_method::RECORDS_CORRECT,
                gateway_method::KEYS_MANAGE,
                gateway_method::JOBS_ALL,
                gateway_method::LOGS_READ,
            ],
        };
        let stations = (self == Self::Engineer).then_some(&gateway_method::STATIONS_MANAGE);
        methods.iter().chain(stations).map(|method| (*method).to_owned()).collect()
    }
}
