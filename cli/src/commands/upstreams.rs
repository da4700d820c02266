//! `lineside upstreams`: shows each gateway's upstreams and routes, and sends test requests to them.

mod sum;
mod text;

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use lineside_client::{AskError, Client, Standing};
use lineside_gateway::upstream_report::{CHECK_TIMEOUT, CheckParams, CheckResult, CheckRow, UpstreamReport};
use lineside_mesh::Destination;
use lineside_wire::{Empty, MemberRow, method};
use serde::Serialize;
use tokio::time::Instant;

use super::connect::{ConnectArgs, label, members};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs},
    shared_args::ListWord,
};

/// Added to the gateway's own check timeout, so that its report of an unresponsive upstream still arrives.
const CHECK_GRACE: Duration = Duration::from_secs(5);

/// The hint for a cluster without upstreams.
const HOW_TO_ADD: &str =
    "add [[upstreams]] and [[routes]] to a gateway's settings: see docs/guides/upstreams.md";

/// `lineside upstreams`.
#[derive(Debug, Args)]
#[command(after_help = "Exits with 1 if a check fails, and with 3 if a gateway does not respond.")]
pub(crate) struct UpstreamsArgs {
    #[command(flatten)]
    _list: ListWord,
    /// Send a test request from each gateway to each target, or to those at this upstream; it counts against budgets
    #[arg(long, value_name = "NAME")]
    #[expect(clippy::option_option, reason = "clap's type of a flag with an optional value")]
    check: Option<Option<String>>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// One gateway's report.
#[derive(Debug, Serialize)]
struct GatewayReport {
    name: String,
    #[serde(flatten)]
    report: UpstreamReport,
    /// Why there is no report.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// The reports of all gateways.
#[derive(Debug, Serialize)]
struct Listing {
    /// Summed over the gateways.
    #[serde(flatten)]
    sum: UpstreamReport,
    gateways: Vec<GatewayReport>,
}

/// The test requests of one gateway.
#[derive(Debug, Serialize)]
struct GatewayChecks {
    name: String,
    checks: Vec<CheckRow>,
    /// Why there are no results.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl UpstreamsArgs {
    /// Lists or checks the upstreams.
    pub(crate) fn run(self) -> Outcome {
        let Self { check, connect, format, .. } = self;
        let format = format.output;
        connect.run_for(check.is_some().then_some(method::UPSTREAMS_CHECK), async move |client| {
            let rows = members(client).await?.members;
            let gateways: Vec<_> = rows.iter().filter(|row| is_gateway(row)).collect();
            let reports = join_all(gateways.iter().map(|row| report(client, &rows, row))).await;
            let listing = Listing::new(reports);
            output::note_if_unoptimised();
            match check {
                Some(upstream) => check_all(client, &gateways, &listing, upstream, format).await,
                None => {
                    format.write(text::listing(&listing), &listing)?;
                    Ok(if listing.is_complete() { Exit::Ok } else { Exit::Degraded })
                }
            }
        })
    }
}

impl Listing {
    fn new(gateways: Vec<GatewayReport>) -> Self {
        Self { sum: sum::sum(gateways.iter().map(|gateway| &gateway.report)), gateways }
    }

    fn is_complete(&self) -> bool {
        self.gateways.iter().all(|gateway| gateway.error.is_none())
    }
}

impl GatewayReport {
    fn new(name: String, response: Result<UpstreamReport, AskError>) -> Self {
        let error = response.as_ref().err().map(ToString::to_string);
        Self { name, report: response.unwrap_or_default(), error }
    }
}

fn is_gateway(row: &MemberRow) -> bool {
    row.state.parse().is_ok_and(Standing::is_present)
        && row.member.as_ref().is_some_and(|member| member.gateway)
}

/// Returns whether a gateway has a route for this model. A command on a member's machine uses that member's identity,
/// so its calls go straight to a node unless they are marked with [`lineside_wire::CallMark::ViaGateway`].
pub(super) async fn has_route(client: &Client, model: &str) -> bool {
    let report: Result<UpstreamReport, _> = client.ask(method::UPSTREAMS_LIST, &Empty {}).await;
    report.is_ok_and(|report| report.routes.iter().any(|route| route.model.as_str() == model))
}

async fn report(client: &Client, rows: &[MemberRow], row: &MemberRow) -> GatewayReport {
    GatewayReport::new(label(rows, row), client.ask_member(row.node, method::UPSTREAMS_LIST, &Empty {}).await)
}

/// Makes each gateway check its targets. `rows` must be in the order of `listing`.
async fn check_all(
    client: &Client,
    rows: &[&MemberRow],
    listing: &Listing,
    upstream: Option<String>,
    format: Format,
) -> Outcome {
    let has_targets = |report: &UpstreamReport| match &upstream {
        Some(name) => report.uses(name),
        None => !report.routes.is_empty(),
    };
    if listing.is_complete() && !has_targets(&listing.sum) {
        return Err(nothing_to_check(&listing.sum, upstream.as_deref()));
    }
    let params = CheckParams { upstream: upstream.clone() };
    let gateways = rows.iter().zip(&listing.gateways);
    let selected = gateways.filter(|(_, gateway)| gateway.error.is_some() || has_targets(&gateway.report));
    let gateways = join_all(selected.map(|(row, gateway)| check(client, row, gateway, &params))).await;
    let exit = if gateways.iter().flat_map(|gateway| &gateway.checks).any(|check| !check.ok) {
        Exit::Failure
    } else if gateways.iter().any(|gateway| gateway.error.is_some()) {
        Exit::Degraded
    } else {
        Exit::Ok
    };
    match format {
        Format::Json => output::json(&serde_json::json!({"ok": exit == Exit::Ok, "gateways": gateways}))?,
        Format::Table => output::data(text::checks(&gateways).to_string() + &text::notes(listing))?,
    }
    Ok(exit)
}

async fn check(
    client: &Client,
    row: &MemberRow,
    gateway: &GatewayReport,
    params: &CheckParams,
) -> GatewayChecks {
    let mut result =
        GatewayChecks { name: gateway.name.clone(), checks: Vec::new(), error: gateway.error.clone() };
    if result.error.is_none() {
        let to = Destination::from(row);
        let deadline = Instant::now() + CHECK_TIMEOUT + CHECK_GRACE;
        match client.pool().ask_at(to, method::UPSTREAMS_CHECK, params, deadline).await {
            Ok(CheckResult { checks }) => result.checks = checks,
            Err(error) => result.error = Some(error.to_string()),
        }
    }
    result
}

/// Returns the failure for a check without targets, which must not look like a success.
fn nothing_to_check(all: &UpstreamReport, upstream: Option<&str>) -> Failure {
    let names: Vec<_> = all.upstreams.iter().map(|upstream| upstream.name.clone()).collect();
    let (why, remedy) = match upstream {
        Some(name) if names.iter().any(|known| known == name) => {
            (format!("no route has a target at {name}"), "add one under [[routes.targets]]")
        }
        Some(name) if !names.is_empty() => (
            format!("there is no upstream {name:?}, only {}", output::abbreviated_list(&names)),
            "name one of them, or none to check all",
        ),
        Some(_) | None => ("no gateway has a route".to_owned(), HOW_TO_ADD),
    };
    Failure::new(Exit::Failure, "there is nothing to check", why, remedy)
}

#[cfg(test)]
mod tests;
