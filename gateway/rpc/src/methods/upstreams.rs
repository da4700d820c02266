//! The methods that show and test this gateway's upstreams.

use lineside_gateway_core::{
    cluster::deadline::shorter,
    routing::report::{CHECK_TIMEOUT, CheckParams, CheckResult, CheckRow, UpstreamReport},
};
use lineside_wire::{Fault, FaultCode};

use crate::handler::{NoParams, Request};

pub(super) async fn list(
    Request { shard, caller, .. }: Request<'_>,
    _: NoParams,
) -> Result<UpstreamReport, Fault> {
    let mut report = UpstreamReport::of(&shard.shared.routing, &*shard.cluster);
    if caller.is_scoped() {
        report.restrict(|model| caller.sees_model(model));
    }
    Ok(report)
}

/// Sends a test request to each target. One that fails is a row of the result, not an error.
pub(super) async fn check(request: Request<'_>, params: CheckParams) -> Result<CheckResult, Fault> {
    if request.caller.is_scoped() {
        let text = "upstreams.check runs the models of all routes, and this API key is limited to some models: \
                    use one that was created without --model";
        return Err(Fault::new(FaultCode::PermissionDenied, text));
    }
    let gateway = &request.shard.gateway;
    let upstreams = gateway.shared.routing.upstreams();
    let wanted = params.upstream.as_deref();
    if wanted.is_some_and(|name| upstreams.iter().all(|upstream| upstream.config().name != name)) {
        let text = "params: upstream: this gateway has no upstream of that name; upstreams.list lists them";
        return Err(Fault::new(FaultCode::InvalidParams, text));
    }
    let deadline = gateway.shared.deadline(request.begun, shorter(request.timeout, Some(CHECK_TIMEOUT)));
    let checks = gateway.check_targets(wanted, deadline).await;
    Ok(CheckResult { checks: checks.into_iter().map(CheckRow::from).collect() })
}
