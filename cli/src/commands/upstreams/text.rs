//! Upstreams, routes and checks as tables. Pure.

use std::collections::BTreeMap;

use lineside_gateway::upstream_report::{BudgetRow, UpstreamReport, UpstreamRow};
use lineside_wire::display::printable;

use super::{GatewayChecks, HOW_TO_ADD, Listing};
use crate::output::{Table, percent, size, time_us};

/// Replaces the gateway's name in the rows of sums.
const ALL: &str = "(all)";

pub(super) fn listing(listing: &Listing) -> String {
    let gateways = listing.gateways.iter().filter(|gateway| !gateway.report.is_empty());
    let mut reports: Vec<_> = gateways.map(|gateway| (gateway.name.as_str(), &gateway.report)).collect();
    if reports.len() > 1 {
        reports.push((ALL, &listing.sum));
    }
    let mut parts = Vec::new();
    if !listing.sum.upstreams.is_empty() {
        parts.push(upstreams(&listing.sum, &reports).to_string());
    }
    if !listing.sum.routes.is_empty() {
        parts.push(routes(&listing.sum, &reports).to_string());
    }
    if listing.sum.is_empty() && listing.is_complete() {
        parts.push(format!(
            "There are no upstreams, so no request leaves the cluster.\nTo use one, {HOW_TO_ADD}\n"
        ));
    }
    parts.push(remarks(listing));
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

pub(super) fn checks(gateways: &[GatewayChecks]) -> Table {
    let mut table = Table::new(["GATEWAY", "MODEL", "TARGET", "RESULT", "TIME", "DETAILS"]).right([4]);
    for GatewayChecks { name, checks, error } in gateways {
        for check in checks {
            let result = if check.ok { "ok" } else { "FAILED" };
            let (model, time) = (check.model.as_str(), time_us(check.took_us));
            table.row([name, model, &check.target, result, &time, &check.message].map(str::to_owned));
        }
        if let Some(error) = error {
            table.row([name, "", "", "unknown", "", error].map(str::to_owned));
        }
    }
    table
}

fn upstreams(all: &UpstreamReport, reports: &[(&str, &UpstreamReport)]) -> Table {
    let head = ["UPSTREAM", "GATEWAY", "PROTOCOL", "STATE", "LATENCY", "OK", "FAILED", "BUDGET TODAY"];
    let mut table = Table::new(head).right([4, 5, 6]);
    for UpstreamRow { name, .. } in &all.upstreams {
        for (gateway, report) in reports {
            let Some(row) = report.upstreams.iter().find(|row| row.name == *name) else { continue };
            let [ok, cancelled] =
                ["ok", "cancelled"].map(|result| row.results.get(result).copied().unwrap_or(0));
            table.row([
                name.clone(),
                (*gateway).to_owned(),
                row.protocol.clone(),
                row.state.clone(),
                row.latency_us.map(time_us).unwrap_or_default(),
                ok.to_string(),
                (total(&row.results) - ok).saturating_sub(cancelled).to_string(),
                row.budgets.iter().map(budget).collect::<Vec<_>>().join(", "),
            ]);
        }
    }
    table
}

fn budget(BudgetRow { unit, limit, used, .. }: &BudgetRow) -> String {
    if unit == "bytes" {
        format!("{} of {}", size(*used), size(*limit))
    } else {
        format!("{used} of {limit} {unit}")
    }
}

fn routes(all: &UpstreamReport, reports: &[(&str, &UpstreamReport)]) -> Table {
    let head =
        ["MODEL", "GATEWAY", "TARGET", "WHEN", "REQUESTS", "ANSWERED", "SHARE %", "FAILED", "DISAGREED"];
    let mut table = Table::new(head).right([4, 5, 6, 7, 8]);
    for model in all.routes.iter().map(|route| &route.model) {
        for (gateway, report) in reports {
            let Some(route) = report.routes.iter().find(|route| route.model == *model) else { continue };
            for target in &route.targets {
                let responses = total(&target.responses);
                let disagreed = format!("{} of {}", target.disagreements, target.comparisons);
                table.row([
                    model.to_string(),
                    (*gateway).to_owned(),
                    target.name.clone(),
                    target.when.join(","),
                    route.requests.to_string(),
                    responses.to_string(),
                    percent(responses, route.requests),
                    target.failures.to_string(),
                    if target.comparisons == 0 { String::new() } else { disagreed },
                ]);
            }
        }
    }
    table
}

/// Returns one line for each problem, and for each gateway without a report.
fn remarks(listing: &Listing) -> String {
    let mut text = String::new();
    for gateway in &listing.gateways {
        let mut line = |kind: &str, message: &str| {
            // Names and messages come from other machines, and must not control the terminal.
            let line = printable(&format!("{kind:<7}  {}: {message}", gateway.name));
            text.extend([line.as_str(), "\n"]);
        };
        for row in &gateway.report.upstreams {
            row.problem.iter().chain(&row.budget_problem).for_each(|problem| line("problem", problem));
        }
        for route in &gateway.report.routes {
            for target in &route.targets {
                let Some(problem) = &target.problem else { continue };
                line(
                    "problem",
                    &format!("the route of {} cannot use {}: {problem}", route.model, target.name),
                );
            }
        }
        if let Some(error) = &gateway.error {
            line("problem", &format!("it sent no report: {error}"));
        }
    }
    text + &notes(listing)
}

/// Returns one line for each gateway that routes nothing, and so has no row in a table.
pub(super) fn notes(listing: &Listing) -> String {
    let mut text = String::new();
    for gateway in &listing.gateways {
        let note = if gateway.error.is_none()
            && gateway.report.routes.is_empty()
            && !listing.sum.routes.is_empty()
        {
            "it has no routes, unlike other gateways: `lineside status` shows whether it missed a push"
        } else {
            continue;
        };
        let line = printable(&format!("note     {}: {note}", gateway.name));
        text.extend([line.as_str(), "\n"]);
    }
    text
}

fn total(counts: &BTreeMap<String, u64>) -> u64 {
    counts.values().fold(0, |sum, count| sum.saturating_add(*count))
}
