//! The methods that pass a call on to the service of jobs, records, stations or commissioning.

use lineside_gateway_core::admission::auth::Permission;
use lineside_gateway_jobs::rpc::JobMethod;
use lineside_wire::Fault;
use serde_json::{Map, Value};

use crate::{
    commissioning::{Call, backend, engineer},
    handler::{NoParams, Request},
    records,
    stations::{self, StationList, SwitchParams, TriggerParams, request_part},
};

pub(super) async fn job(
    request: Request<'_>,
    (method, params): (JobMethod, Map<String, Value>),
) -> Result<Value, Fault> {
    let call = method.read(params)?;
    call.call(&request.shard.job_service(request.caller).under(request.base()?)).await
}

pub(super) async fn record(request: Request<'_>, call: records::Call) -> Result<Value, Fault> {
    request.shard.record_service(request.caller).call(call, request.deadline()).await
}

pub(super) async fn list_stations(request: Request<'_>, _: NoParams) -> Result<StationList, Fault> {
    Ok(stations::list(request.shard, request.caller, request.deadline()).await)
}

pub(super) async fn trigger(request: Request<'_>, mut params: TriggerParams) -> Result<Value, Fault> {
    if let Some(headers) = request.headers {
        params.part = request_part(params.part, request.query, headers)?;
    }
    stations::trigger(request.shard, request.caller, params).await
}

pub(super) async fn switch(request: Request<'_>, params: SwitchParams) -> Result<Value, Fault> {
    stations::switch(request.shard, request.caller, params).await
}

pub(super) async fn commission(
    Request { shard, caller, .. }: Request<'_>,
    call: Call,
) -> Result<Value, Fault> {
    if matches!(&call, Call::Publish(_)) || matches!(&call, Call::Apply(change) if !change.taught.is_empty())
    {
        shard.shared.auth.may(caller, Permission::Push, None)?;
    }
    backend(shard)?.call(call, engineer(shard, caller)).await
}
