//! `usage.query`, which adds up the usage at all gateways, and `usage.forward`, by which it asks each of them.

use lineside_gateway_core::{
    admission::auth::Permission,
    usage::{UsageQuery, UsageReport, client_of},
};
use lineside_wire::Fault;

use crate::{handler::Request, services::Shard};

pub(super) async fn query(request: Request<'_>, mut query: UsageQuery) -> Result<UsageReport, Fault> {
    let Request { shard, caller, .. } = request;
    if let Some(model) = &query.model {
        shard.shared.auth.may(caller, Permission::Models, Some(model))?;
    }
    // Names can repeat, so the rows are filtered by id below as well.
    let own = (!shard.shared.auth.sees_clients(caller)).then(|| client_of(caller));
    if own.is_some() {
        shard.shared.auth.may(caller, Permission::Infer, None)?;
        query.client.clone_from(&own);
    }
    let elsewhere = async {
        let Some(management) = shard.cluster.management() else { return Ok(Vec::new()) };
        management.usage_elsewhere(query.clone(), request.deadline()).await
    };
    let (mut report, others) = tokio::try_join!(here(shard, &query), elsewhere)?;
    report.missing.extend(others.iter().filter(|(_, part)| part.is_none()).map(|(name, _)| name.clone()));
    let mut report = report.with(others.into_iter().filter_map(|(_, part)| part).collect())?;
    let is_visible = |client: &String| own.as_ref().is_none_or(|own| own == client);
    report.rows.retain(|row| is_visible(&row.client));
    report.quotas.retain(|row| is_visible(&row.client));
    // A row of rejections tells whether the model that was asked for exists.
    let hidden = report.rows.iter_mut().filter(|row| !caller.sees_model(&row.model));
    hidden.for_each(|row| row.model.clear());
    report.with(Vec::new())
}

/// Returns this gateway's part of a report.
pub(crate) async fn here(shard: &Shard, query: &UsageQuery) -> Result<UsageReport, Fault> {
    let shared = &shard.shared;
    shared
        .usage
        .report(query, &shared.auth, |name| shared.has_model(&*shard.cluster, name), shared.now_ms())
        .await
}
