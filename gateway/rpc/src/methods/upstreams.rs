//! `upstreams.check`: a test request to each target of this gateway's routes.

use lineside_gateway_core::{
    admission::auth::Caller,
    gateway::Gateway,
    routing::report::{CheckParams, CheckResult, CheckRow},
};
use lineside_wire::{Fault, FaultCode};
use tokio::time::Instant;

/// Rejects an API key that is limited to some models: a check runs the models of all routes.
pub(super) fn may_check(caller: &Caller) -> Result<(), Fault> {
    if caller.is_scoped() {
        let text = "upstreams.check runs the models of all routes, and this API key is limited to some models: \
                    use one that was created without --model";
        return Err(Fault::new(FaultCode::PermissionDenied, text));
    }
    Ok(())
}

/// Checks the targets. One that fails is a row of the result, not an error.
pub(super) async fn check(
    gateway: &Gateway,
    params: CheckParams,
    deadline: Instant,
) -> Result<CheckResult, Fault> {
    let upstreams = gateway.shared.routing.upstreams();
    let wanted = params.upstream.as_deref();
    if wanted.is_some_and(|name| upstreams.iter().all(|upstream| upstream.config().name != name)) {
        let text = "params: upstream: this gateway has no upstream of that name; upstreams.list lists them";
        return Err(Fault::new(FaultCode::InvalidParams, text));
    }
    // Boxed, so that the futures of all other calls stay small.
    let checks = gateway.check_targets(wanted, deadline).await;
    Ok(CheckResult { checks: checks.into_iter().map(CheckRow::from).collect() })
}
