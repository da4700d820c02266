//! Applies the policy of a client's certificate to the calls that do not pass through a gateway.

use lineside_certs::roles;
use lineside_gateway::{Permission, check_policy, redact_members};
use lineside_mesh::{Incoming, Served};
use lineside_wire::{
    ClientPolicy, Fault, FaultCode, MembersResult, ModelName, ModelsResult, decode_part, method, timing,
};
use serde::Deserialize;

use super::service::{MemberService, reject, respond};

/// The part of any params that names a model.
#[derive(Deserialize)]
struct OfModel {
    model: Option<ModelName>,
}

impl MemberService {
    /// Serves a call with a client's certificate.
    pub(super) fn serve_client(&self, mut call: Incoming) -> Served {
        let identity = self.credentials.identity();
        let policy = match identity.trust().policy_of(&call.peer) {
            Ok(policy) => policy,
            // A client fetches the trust list and renews its certificate whatever its policy.
            Err(_)
                if matches!(call.method.as_str(), method::TRUST_GET | method::CERTS_RENEW | method::PING) =>
            {
                None
            }
            Err(unknown) => return reject(call, &unknown.into()),
        };
        call.context.client_priority = policy.map(|policy| policy.priority).unwrap_or_default();
        let Some(policy) = policy else { return self.dispatch(call) };
        let has_gateway = self.gateway.get().is_some();
        if let Err(fault) = check(policy, &call, has_gateway) {
            return reject(call, &fault);
        }
        match (call.method.as_str(), self.cluster_state.get().filter(|_| !has_gateway)) {
            (method::CLUSTER_MEMBERS, Some(cluster_state)) => {
                respond(call, &visible(Some(policy), cluster_state.members()))
            }
            (method::MODELS_LIST, Some(_)) => {
                let mut models = self.local.state().models.clone();
                models.retain(|model| policy.may_use(model.name.as_str()));
                respond(call, &ModelsResult { models })
            }
            _ => self.dispatch(call),
        }
    }
}

/// Returns the member list as a client with this policy may see it.
pub(super) fn visible(policy: Option<&ClientPolicy>, mut members: MembersResult) -> MembersResult {
    policy.inspect(|policy| redact_members(policy, &mut members));
    members
}

/// Checks a call, unless this member's gateway will.
fn check(policy: &ClientPolicy, call: &Incoming, has_gateway: bool) -> Result<(), Fault> {
    let denied =
        |why: &str| Err(Fault::new(FaultCode::PermissionDenied, format!("{} {why}", call.method.as_str())));
    let permission = match call.method.as_str() {
        roles::MEMBER_HOLDINGS if policy.is_scoped() => {
            return denied("is not for a client that is limited to some models");
        }
        timing::MODELS_PROBE | timing::GATEWAY_PREDICTIONS => Permission::Infer,
        _ if has_gateway => return Ok(()),
        method::INFER | method::GENERATE_TEXT => Permission::Infer,
        method::MODELS_GET => Permission::Models,
        method::MODELS_STATISTICS => Permission::Statistics,
        method::MODELS_LIST => {
            return check_policy(policy, (&call.peer.name, None), Permission::Models, None);
        }
        _ => return Ok(()),
    };
    let OfModel { model } = decode_part(&call.params)?;
    if model.is_none() && policy.is_scoped() {
        return denied("needs a model, at a node and for a client that is limited to some");
    }
    check_policy(policy, (&call.peer.name, None), permission, model.as_ref().map(ModelName::as_str))?;
    if policy.needs_gateway() && matches!(call.method.as_str(), method::INFER | method::GENERATE_TEXT) {
        let text =
            "this certificate has a rate or a quota, which only a gateway counts, and none accepts the call";
        return Err(Fault::new(FaultCode::Unreachable, text));
    }
    Ok(())
}
