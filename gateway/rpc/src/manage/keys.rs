//! `keys.list`, `keys.create` and `keys.revoke`, within the bounds of the caller's own key.

use std::time::Duration;

use lineside_certs::{AccessRole, ApiKeyId, ApiKeyRow, ApiKeyState};
use lineside_gateway_core::{
    admission::auth::{Caller, KeyRequest},
    cluster::management::Management,
    gateway::shared::Shared,
};
use lineside_wire::{API_KEY_LOCAL_ONLY, Fault, FaultCode};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use super::{management, present};
use crate::services::Shard;

/// The maximum wait for a change to take effect at this gateway. It is already on disk, so a timeout is not an error.
const IN_FORCE_TIMEOUT: Duration = Duration::from_secs(2);

/// The params of `keys.create`. A misspelt restriction must not be skipped.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateParams {
    name: String,
    role: Option<AccessRole>,
    methods: Option<Vec<String>>,
    models: Option<Vec<String>>,
    expires_in_s: Option<u64>,
    rate: Option<u32>,
    burst: Option<u32>,
    local_only: Option<bool>,
}

#[derive(Debug, Deserialize)]
pub struct RevokeParams {
    id: String,
}

pub(super) async fn list(shard: &Shard, caller: &Caller) -> Result<Value, Fault> {
    let authority = authority(shard)?;
    let (rows, is_locked) = (authority.keys().await?, authority.is_authority_locked().await);
    let bounds = shard.shared.auth.delegation(caller).with_ca_locked(is_locked);
    let listed = |row: &ApiKeyRow| {
        let (methods, local_only) = split(&row.methods);
        let mut key = json!(row);
        key["methods"] = methods;
        key["local_only"] = local_only.into();
        key["role"] = json!(role_of(&row.methods));
        let obstacle = bounds.may_revoke(row).err();
        key["revocable"] = (row.state != ApiKeyState::Revoked && obstacle.is_none()).into();
        key["why_not_revocable"] = obstacle.into();
        key
    };
    // `create` asks the same function, so a form can offer exactly what it will get.
    let default_expiry = |role: AccessRole| {
        let (_, end) = bounds.order(KeyRequest { methods: role.methods(), ..KeyRequest::default() }).ok()?;
        Some((role.as_str().to_owned(), json!(end)))
    };
    let roles = [AccessRole::Client, AccessRole::Viewer, AccessRole::Operator, AccessRole::Engineer];
    Ok(json!({
        "keys": rows.iter().filter(|row| bounds.sees(row)).map(listed).collect::<Vec<_>>(),
        "default_expires": roles.into_iter().filter_map(default_expiry).collect::<Map<_, _>>(),
    }))
}

/// The role of a key with these entries, whether or not it is local-only.
pub(super) fn role_of(entries: &[String]) -> Option<AccessRole> {
    AccessRole::of(&Vec::from_iter(entries.iter().filter(|entry| *entry != API_KEY_LOCAL_ONLY).cloned()))
}

pub(super) async fn create(shard: &Shard, caller: &Caller, params: CreateParams) -> Result<Value, Fault> {
    let authority = authority(shard)?;
    let CreateParams { name, role, methods, models, expires_in_s, rate, burst, local_only } = params;
    let methods = match (role, methods) {
        (Some(_), Some(_)) => return Err(invalid("give role or methods, not both")),
        (None, Some(methods)) => methods,
        (role, None) => role.unwrap_or_default().methods(),
    };
    let lifetime = expires_in_s.map(Duration::from_secs);
    let request = KeyRequest { name, methods, models, lifetime, rate, burst, local_only };
    let is_locked = authority.is_authority_locked().await;
    let (order, end) = shard
        .shared
        .auth
        .delegation(caller)
        .with_ca_locked(is_locked)
        .order(request)
        .map_err(|why| exceeds("create", &why))?;
    let key = authority.create_key(order.clone(), end, caller.to_string()).await?;
    until_in_force(&shard.shared, key.id(), true).await;
    let (methods, local_only) = split(&order.methods);
    Ok(json!({
        "key": key.to_string(),
        "id": key.id().to_string(),
        "name": order.name,
        "models": order.models,
        "methods": methods,
        "expires": end,
        "local_only": local_only,
    }))
}

pub(super) async fn revoke(shard: &Shard, caller: &Caller, params: &RevokeParams) -> Result<Value, Fault> {
    let authority = authority(shard)?;
    let (rows, bounds) = (authority.keys().await?, shard.shared.auth.delegation(caller));
    // Errors do not quote the id, which may be a whole key.
    let row = rows.iter().find(|row| row.id.to_string() == params.id && bounds.sees(row));
    let row = row.ok_or_else(|| invalid("id: there is no key with this id; keys.list shows them"))?;
    bounds.may_revoke(row).map_err(|why| exceeds("revoke", &why))?;
    authority.revoke_key(row.id, caller.to_string()).await?;
    until_in_force(&shard.shared, row.id, false).await;
    Ok(json!({}))
}

/// Returns the management backend if this is a CA host.
///
/// Calls are not forwarded to a CA host, which would have to trust any member about the caller's identity.
fn authority(shard: &Shard) -> Result<&dyn Management, Fault> {
    let management = management(shard)?;
    if management.has_authority() {
        return Ok(management);
    }
    let members = shard.cluster.members();
    let remedy = match present(&members).find(|member| member.authority) {
        Some(host) => match host.http {
            Some(http) => format!("use the gateway of {} at {http}", host.name),
            None => format!("run `lineside keys` on {}", host.name),
        },
        None => "no CA host is running; run `lineside keys` where the CA key is".to_owned(),
    };
    Err(Fault::new(FaultCode::PermissionDenied, format!("keys are managed on a CA host only: {remedy}")))
}

/// Waits until this gateway accepts a key, or rejects it, so that the caller's next request sees the change.
async fn until_in_force(shared: &Shared, id: ApiKeyId, is_valid: bool) {
    let mut changes = shared.auth.keys_changed.subscribe();
    let in_force = changes.wait_for(|_| shared.auth.key_of(id.0).is_some() == is_valid);
    drop(timeout(IN_FORCE_TIMEOUT, in_force).await);
}

/// The methods of a key, and whether it is local-only.
fn split(entries: &[String]) -> (Value, bool) {
    let methods: Vec<_> = entries.iter().filter(|entry| *entry != API_KEY_LOCAL_ONLY).collect();
    (json!(methods), methods.len() < entries.len())
}

fn invalid(text: &str) -> Fault {
    Fault::new(FaultCode::InvalidParams, format!("params: {text}"))
}

fn exceeds(verb: &str, why: &str) -> Fault {
    let text = format!("cannot {verb} this key: {why}; `lineside keys {verb}` on the CA host can");
    Fault::new(FaultCode::PermissionDenied, text)
}
