//! `keys.list`, `keys.create`, `keys.update` and `keys.revoke`, within the bounds of the caller's own key.

use std::{num::NonZeroU32, time::Duration};

use lineside_certs::{AccessRole, ApiKeyId, ApiKeyRow, ApiKeyState};
use lineside_gateway_core::{
    admission::auth::{Account, Delegation},
    cluster::management::Management,
    gateway::shared::Shared,
};
use lineside_wire::{ClientPolicy, Fault, FaultCode, PolicyChange, Priority, Quota, Rate};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use super::{management, present};
use crate::{
    handler::{NoParams, Request},
    services::Shard,
};

/// The maximum wait for a change to take effect at this gateway. It is already on disk, so a timeout is not an error.
const IN_FORCE_TIMEOUT: Duration = Duration::from_secs(2);

/// The params of `keys.create`. A misspelt restriction must not be skipped.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CreateParams {
    /// The key's name, such as the machine or person that uses it.
    name: String,
    /// client, viewer, operator or engineer; default: client.
    #[schemars(with = "Option<String>")]
    role: Option<AccessRole>,
    /// Instead of role: the methods that it may call, as names or patterns with *.
    methods: Option<Vec<String>>,
    /// The models that it may use, likewise; default: the caller's.
    models: Option<Vec<String>>,
    /// Its lifetime; default: a year, or as long as the caller may grant.
    expires_in_s: Option<u64>,
    /// Its own rate limit, in requests per second or as text such as 100/min; default: the caller's.
    rate: Option<RateParam>,
    /// The burst size, with rate.
    burst: Option<NonZeroU32>,
    /// Keeps its requests from upstreams; default: as for the caller.
    local_only: Option<bool>,
    /// Its quotas, such as requests=1000/day, tokens=5000000/month or compute=2h/day; default: the caller's.
    #[schemars(with = "Option<Vec<String>>")]
    quota: Option<Vec<Quota>>,
    /// Its priority; default: the caller's.
    priority: Option<Priority>,
}

/// The params of `keys.update`. A field that is absent stays as it is, and `null` restores its default.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[expect(clippy::option_option, reason = "a field is kept, reset or set")]
pub(crate) struct UpdateParams {
    /// The id of the key.
    id: String,
    /// Its own rate limit, or null for the gateway's; default: unchanged.
    #[serde(default, deserialize_with = "present_field")]
    rate: Option<Option<RateParam>>,
    /// The burst size, or null for one second's worth; default: unchanged.
    #[serde(default, deserialize_with = "present_field")]
    burst: Option<Option<NonZeroU32>>,
    /// The methods that it may call; default: unchanged.
    methods: Option<Vec<String>>,
    /// The models that it may use; default: unchanged.
    models: Option<Vec<String>>,
    /// Keeps its requests from upstreams; default: unchanged.
    local_only: Option<bool>,
    /// All its quotas, or an empty list for none; default: unchanged.
    #[schemars(with = "Option<Vec<String>>")]
    quota: Option<Vec<Quota>>,
    /// Its priority; default: unchanged.
    priority: Option<Priority>,
}

/// A rate as a number of requests per second, or as text such as `100/min`.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("type" = ["number", "string"]))]
struct RateParam(#[schemars(with = "String")] Rate);

impl<'de> Deserialize<'de> for RateParam {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        let text = value.as_str().map(str::to_owned).or_else(|| Some(value.as_f64()?.to_string()));
        text.unwrap_or_default().parse().map(Self).map_err(D::Error::custom)
    }
}

fn present_field<'de, T: Deserialize<'de>, D: Deserializer<'de>>(field: D) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct RevokeParams {
    /// The id of the key.
    id: String,
}

pub(crate) async fn list(Request { shard, caller, .. }: Request<'_>, _: NoParams) -> Result<Value, Fault> {
    let authority = authority(shard)?;
    let (rows, is_locked) = (authority.keys().await?, authority.is_authority_locked().await);
    let bounds = shard.shared.auth.delegation(caller).with_ca_locked(is_locked);
    let listed = |row: &ApiKeyRow| {
        let mut key = row.describe();
        key["role"] = json!(AccessRole::of(&row.policy.methods.patterns));
        let obstacle = bounds.may_revoke(row).err();
        key["revocable"] = (row.state != ApiKeyState::Revoked && obstacle.is_none()).into();
        key["why_not_revocable"] = obstacle.map(|excess| excess.to_string()).into();
        let obstacle = bounds.may_update(row, &row.policy).err();
        key["updatable"] = (row.state == ApiKeyState::Live && obstacle.is_none()).into();
        key["why_not_updatable"] = obstacle.map(|excess| excess.to_string()).into();
        key
    };
    // `create` asks the same function, so a form can offer exactly what it will get.
    let default_expiry = |role: AccessRole| {
        let policy = bounds
            .inherited()
            .changed(PolicyChange { methods: Some(bounds.methods_of(role)), ..PolicyChange::default() });
        let (_, end) = bounds.order(String::new(), policy.ok()?, None).ok()?;
        Some((role.as_str().to_owned(), json!(end)))
    };
    let roles = [AccessRole::Client, AccessRole::Viewer, AccessRole::Operator, AccessRole::Engineer];
    let config = shard.shared.config();
    let default_limit = (config.client_rate() > 0.0)
        .then(|| json!({"per_second": config.client_rate(), "burst": config.burst}));
    Ok(json!({
        "default_limit": default_limit,
        "keys": rows.iter().filter(|row| bounds.sees(row)).map(listed).collect::<Vec<_>>(),
        "default_expires": roles.into_iter().filter_map(default_expiry).collect::<Map<_, _>>(),
    }))
}

pub(crate) async fn create(
    Request { shard, caller, .. }: Request<'_>,
    params: CreateParams,
) -> Result<Value, Fault> {
    let authority = authority(shard)?;
    let CreateParams { name, role, methods, models, expires_in_s, rate, burst, local_only, quota, priority } =
        params;
    let bounds = shard.shared.auth.delegation(caller).with_ca_locked(authority.is_authority_locked().await);
    let methods = match (role, methods) {
        (Some(_), Some(_)) => return Err(invalid("give role or methods, not both")),
        (None, Some(methods)) => methods,
        (role, None) => bounds.methods_of(role.unwrap_or_default()),
    };
    // A rate of its own does not inherit the caller's burst.
    let (rate, burst) = (rate.map(|rate| Some(rate.0)), burst.map(Some));
    let burst = burst.or(rate.map(|_| None));
    let change =
        PolicyChange { models, methods: Some(methods), local_only, rate, burst, quotas: quota, priority };
    let policy = bounds.inherited().changed(change).map_err(|why| invalid(&why))?;
    let order = bounds.order(name, policy, expires_in_s.map(Duration::from_secs));
    let (order, end) = order.map_err(|why| exceeds("create", &why.to_string()))?;
    let key = authority.create_key(order.clone(), end, caller.to_string()).await?;
    until_in_force(&shard.shared, || shard.shared.auth.key_of(key.id().0).is_some()).await;
    let mut created = describe(key.id(), &order.name, &order.policy);
    (created["key"], created["expires"]) = (key.to_string().into(), end.into());
    Ok(created)
}

fn describe(id: ApiKeyId, name: &str, policy: &ClientPolicy) -> Value {
    let mut key = json!(policy.describe());
    (key["id"], key["name"]) = (id.to_string().into(), name.into());
    key
}

pub(crate) async fn update(
    Request { shard, caller, .. }: Request<'_>,
    params: UpdateParams,
) -> Result<Value, Fault> {
    let (authority, auth) = (authority(shard)?, &shard.shared.auth);
    let (rows, is_locked) = (authority.keys().await?, authority.is_authority_locked().await);
    let bounds = auth.delegation(caller).with_ca_locked(is_locked);
    let row = find(&rows, &params.id, &bounds)?;
    let UpdateParams { rate, burst, methods, models, local_only, quota: quotas, priority, .. } = params;
    let rate = rate.map(|rate| rate.map(|rate| rate.0));
    let change = PolicyChange { models, methods, local_only, rate, burst, quotas, priority };
    if change == PolicyChange::default() {
        return Err(invalid("give what is to change, such as a rate"));
    }
    let policy = row.policy.clone().changed(change).map_err(|why| invalid(&why))?;
    bounds.may_update(row, &policy).map_err(|why| exceeds("update", &why.to_string()))?;
    authority.update_key(row.id, policy.clone(), caller.to_string()).await?;
    let has_it = |account: &Account| account.id == row.id.0 && account.terms().policy == policy;
    until_in_force(&shard.shared, || auth.keys.load().accounts().any(|(_, account)| has_it(account))).await;
    Ok(describe(row.id, &row.name, &policy))
}

pub(crate) async fn revoke(
    Request { shard, caller, .. }: Request<'_>,
    params: RevokeParams,
) -> Result<Value, Fault> {
    let authority = authority(shard)?;
    let (rows, bounds) = (authority.keys().await?, shard.shared.auth.delegation(caller));
    let row = find(&rows, &params.id, &bounds)?;
    bounds.may_revoke(row).map_err(|why| exceeds("revoke", &why.to_string()))?;
    authority.revoke_key(row.id, caller.to_string()).await?;
    until_in_force(&shard.shared, || shard.shared.auth.key_of(row.id.0).is_none()).await;
    Ok(json!({}))
}

fn find<'a>(rows: &'a [ApiKeyRow], id: &str, bounds: &Delegation) -> Result<&'a ApiKeyRow, Fault> {
    let row = rows.iter().find(|row| row.id.to_string() == id && bounds.sees(row));
    // The error does not quote the id, which may be a whole key.
    row.ok_or_else(|| invalid("id: there is no key with this id; keys.list shows them"))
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

/// Waits until this gateway has applied a change of its keys, so that the caller's next request sees it.
async fn until_in_force(shared: &Shared, is_applied: impl Fn() -> bool + Send + Sync) {
    let mut changes = shared.auth.keys_changed.subscribe();
    let in_force = changes.wait_for(|_| is_applied());
    drop(timeout(IN_FORCE_TIMEOUT, in_force).await);
}

fn invalid(text: &str) -> Fault {
    Fault::new(FaultCode::InvalidParams, format!("params: {text}"))
}

fn exceeds(verb: &str, why: &str) -> Fault {
    let text = format!("cannot {verb} this key: {why}; `lineside keys {verb}` on the CA host can");
    Fault::new(FaultCode::PermissionDenied, text)
}
