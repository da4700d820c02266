//! The rows of the methods in [`manage`](crate::manage).

use lineside_certs::roles;
use lineside_gateway_core::admission::auth::Permission;
use lineside_wire::method;

use super::{JSON, Method, MethodSpec, Param, handled_by, needed, optional, params::MODEL, row};
use crate::{manage::ManageMethod, methods::handlers};

const CREATE_KEY: &[Param] = &[
    needed("name", "Text", "The key's name, such as the machine or person that uses it."),
    optional("role", "Text", "client, viewer, operator or engineer; default: client."),
    optional("methods", "Patterns", "Instead of role: the methods that it may call."),
    optional("models", "Patterns", "The models that it may use; default: the caller's."),
    optional("expires_in_s", "Count", "Its lifetime; default: a year, or as long as the caller may grant."),
    optional("rate", "Rate", "Its own rate limit; default: the caller's."),
    optional("burst", "Count", "The burst size, with rate."),
    optional("local_only", "Flag", "Keeps its requests from upstreams; default: as for the caller."),
];

const UPDATE_KEY: &[Param] = &[
    needed("id", "Text", "The id of the key."),
    optional("rate", "NewRate", "Its own rate limit, or null for the gateway's; default: unchanged."),
    optional("burst", "NewBurst", "The burst size, or null for one second's worth; default: unchanged."),
];

const ROLLBACK: &[Param] =
    &[MODEL, optional("to", "ModelVersion", "The version to serve; default: the previous one.")];

const fn of(
    method: ManageMethod,
    name: &'static str,
    permission: Option<Permission>,
    takes: &'static [Param],
    gives: &'static str,
    summary: &'static str,
) -> MethodSpec {
    MethodSpec { wires: JSON, ..row(Method::Manage(method), name, permission, takes, gives, summary) }
}

pub(super) const ROWS: &[MethodSpec] = &[
    of(
        ManageMethod::ListGateways,
        "gateways.list",
        Some(Permission::Infer),
        &[],
        "Gateways",
        "Lists the HTTP addresses of the running gateways, for failover.",
    ),
    of(
        ManageMethod::History,
        "models.history",
        Some(Permission::Models),
        &[MODEL],
        "ModelHistory",
        "Lists the versions of a model and the changes to them, newest first.",
    ),
    of(
        ManageMethod::Rollback,
        method::MODELS_ROLLBACK,
        Some(Permission::Push),
        ROLLBACK,
        "Rollback",
        "Puts another version of a model into service.",
    ),
    of(
        ManageMethod::CheckRollback,
        roles::MODELS_CHECK_ROLLBACK,
        Some(Permission::Push),
        ROLLBACK,
        "RollbackCheck",
        "Loads that version on trial, and names the pipelines and stations that a rollback would break.",
    ),
    of(
        ManageMethod::InstallSamples,
        "samples.install",
        Some(Permission::Push),
        &[],
        "InstalledSamples",
        "Pushes the sample models that the cluster lacks.",
    ),
    of(
        ManageMethod::ListKeys,
        "keys.list",
        Some(Permission::Keys),
        &[],
        "Keys",
        "Lists the API keys; only on a CA host.",
    ),
    of(
        ManageMethod::CreateKey,
        "keys.create",
        Some(Permission::Keys),
        CREATE_KEY,
        "NewKey",
        "Creates an API key within the caller's own rights; only on a CA host.",
    ),
    MethodSpec {
        wires: JSON,
        ..handled_by(
            handlers::update_key,
            "keys.update",
            Some(Permission::Keys),
            UPDATE_KEY,
            "UpdatedKey",
            "Changes the rate limit of an API key that the caller could create; only on a CA host.",
        )
    },
    of(
        ManageMethod::RevokeKey,
        "keys.revoke",
        Some(Permission::Keys),
        &[needed("id", "Text", "The id of the key.")],
        "Done",
        "Revokes an API key within the caller's own rights; only on a CA host.",
    ),
    of(ManageMethod::WhoAmI, "auth.whoami", None, &[], "Caller", "Returns the caller's name and rights."),
    of(
        ManageMethod::LogOut,
        "auth.logout",
        None,
        &[],
        "Done",
        "Ends the caller's login. An API key stays valid.",
    ),
];
