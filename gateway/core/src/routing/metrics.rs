//! Metrics of upstreams, their budgets and routes, collected at scrape time.

use std::{collections::BTreeMap, fmt};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{
        MetricType::{self, Counter, Gauge},
        counter::ConstCounter,
        gauge::ConstGauge,
    },
    registry::Registry,
};

use super::report::{BudgetRow, RouteRow, TargetRow, UpstreamReport, UpstreamRow, state};
use crate::telemetry::metrics::label_value;

type Labels = Vec<(&'static str, String)>;

/// Adds the metrics of a report to those of one scrape.
pub fn register_upstreams(registry: &mut Registry, report: UpstreamReport) {
    registry.register_collector(Box::new(Snapshot(report)));
}

#[derive(Debug)]
struct Snapshot(UpstreamReport);

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        upstreams(&mut encoder, &self.0.upstreams)?;
        budgets(&mut encoder, &self.0.upstreams)?;
        routes(&mut encoder, &self.0.routes)
    }
}

fn upstreams(encoder: &mut DescriptorEncoder<'_>, rows: &[UpstreamRow]) -> fmt::Result {
    let each = |value: fn(&UpstreamRow) -> u64| rows.iter().map(move |row| (of_upstream(row), value(row)));
    let help = "1 while the circuit breaker of at least one URL is closed";
    family(encoder, ("lineside_upstream_up", help, Gauge), each(|row| (row.state != state::DOWN).into()))?;
    let help = "Requests in progress at the upstream";
    family(encoder, ("lineside_upstream_in_flight", help, Gauge), each(|row| row.in_flight))?;
    let help = "Bytes of request bodies sent to the upstream";
    family(encoder, ("lineside_upstream_sent_bytes", help, Counter), each(|row| row.sent_bytes))?;
    let help = "Tokens of prompts and completions at the upstream";
    family(encoder, ("lineside_upstream_tokens", help, Counter), each(|row| row.tokens))?;
    let help = "Requests for the upstream. The result is ok, cancelled or the kind of failure";
    let results = rows.iter().flat_map(|row| by("result", of_upstream(row), &row.results));
    family(encoder, ("lineside_upstream_requests", help, Counter), results)?;

    let help =
        "Moving average of successful requests, for generations until the first token, or 0 if unknown";
    let mut latency = encoder.encode_descriptor("lineside_upstream_latency_seconds", help, None, Gauge)?;
    for row in rows {
        // Far below 2^53 microseconds.
        let seconds = row.latency_us.unwrap_or(0) as f64 / 1e6;
        ConstGauge::new(seconds).encode(latency.encode_family(&of_upstream(row))?)?;
    }
    Ok(())
}

fn budgets(encoder: &mut DescriptorEncoder<'_>, rows: &[UpstreamRow]) -> fmt::Result {
    let each = |value: fn(&BudgetRow) -> u64| {
        let budgets = rows.iter().flat_map(|row| row.budgets.iter().map(move |budget| (row, budget)));
        budgets.map(move |(row, budget)| (with(of_upstream(row), "unit", &budget.unit), value(budget)))
    };
    let help = "The whole cluster's daily budget in requests, bytes or tokens";
    family(encoder, ("lineside_upstream_budget_limit", help, Gauge), each(|budget| budget.limit))?;
    let help = "Budget that this gateway has used today";
    family(encoder, ("lineside_upstream_budget_used", help, Gauge), each(|budget| budget.used))?;
    let help = "Budget that this gateway can still use today without asking another";
    family(encoder, ("lineside_upstream_budget_left", help, Gauge), each(|budget| budget.left))
}

fn routes(encoder: &mut DescriptorEncoder<'_>, rows: &[RouteRow]) -> fmt::Result {
    let of_route = |route: &RouteRow| vec![("model", route.model.to_string())];
    let targets: Vec<(Labels, &TargetRow)> = rows
        .iter()
        .flat_map(|route| route.targets.iter().map(move |target| (route, target)))
        .map(|(route, target)| (with(of_route(route), "target", &target.name), target))
        .collect();
    let each = |value: fn(&TargetRow) -> u64| {
        targets.iter().map(move |(labels, target)| (labels.clone(), value(target)))
    };
    let help = "Requests for a model with a route, whoever answered";
    let requests = rows.iter().map(|route| (of_route(route), route.requests));
    family(encoder, ("lineside_route_requests", help, Counter), requests)?;
    let help = "Responses of the target, by the reason for which it was asked";
    let responses =
        targets.iter().flat_map(|(labels, target)| by("reason", labels.clone(), &target.responses));
    family(encoder, ("lineside_route_responses", help, Counter), responses)?;
    let help = "Attempts at the target without a usable response";
    family(encoder, ("lineside_route_failures", help, Counter), each(|target| target.failures))?;
    let help = "Predictions of the target that were compared with the edge's";
    family(encoder, ("lineside_route_comparisons", help, Counter), each(|target| target.comparisons))?;
    let help = "Predictions of the target that differed from the edge's";
    family(encoder, ("lineside_route_disagreements", help, Counter), each(|target| target.disagreements))
}

fn of_upstream(row: &UpstreamRow) -> Labels {
    with(Vec::new(), "upstream", &row.name)
}

fn with(mut labels: Labels, name: &'static str, value: &str) -> Labels {
    labels.push((name, label_value(value)));
    labels
}

/// Returns one sample for each count, with its key as a further label.
fn by(
    name: &'static str,
    labels: Labels,
    counts: &BTreeMap<String, u64>,
) -> impl Iterator<Item = (Labels, u64)> {
    counts.iter().map(move |(key, count)| (with(labels.clone(), name, key), *count))
}

fn family(
    encoder: &mut DescriptorEncoder<'_>,
    (name, help, kind): (&str, &str, MetricType),
    samples: impl Iterator<Item = (Labels, u64)>,
) -> fmt::Result {
    // A route can name a target twice, and long names are truncated: a series must still appear only once.
    let mut sums = BTreeMap::<Labels, u64>::new();
    for (labels, value) in samples {
        let sum = sums.entry(labels).or_default();
        *sum = sum.saturating_add(value);
    }
    let mut family = encoder.encode_descriptor(name, help, None, kind)?;
    for (labels, value) in sums {
        let metric = family.encode_family(&labels)?;
        match kind {
            Counter => ConstCounter::new(value).encode(metric)?,
            _ => ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(metric)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text;

    use super::*;

    #[test]
    fn a_report_becomes_series_that_are_unique_and_quoted() {
        let upstream = UpstreamRow {
            name: "hq".to_owned(),
            state: state::DOWN.to_owned(),
            latency_us: Some(12_500),
            results: [("ok".to_owned(), 7)].into(),
            budgets: vec![BudgetRow { unit: "tokens".to_owned(), limit: 90, used: 20, left: 25 }],
            ..UpstreamRow::default()
        };
        let target = TargetRow {
            name: "hq/a\"b".to_owned(),
            responses: [("full".to_owned(), 3)].into(),
            disagreements: 1,
            ..TargetRow::default()
        };
        let route = RouteRow { model: "add".parse().unwrap(), requests: 9, targets: vec![target; 2] };
        let (mut registry, mut text) = (Registry::default(), String::new());
        register_upstreams(&mut registry, UpstreamReport { upstreams: vec![upstream], routes: vec![route] });
        text::encode(&mut text, &registry).unwrap();
        for line in [
            r#"lineside_upstream_up{upstream="hq"} 0"#,
            r#"lineside_upstream_latency_seconds{upstream="hq"} 0.0125"#,
            r#"lineside_upstream_requests_total{upstream="hq",result="ok"} 7"#,
            r#"lineside_upstream_budget_used{upstream="hq",unit="tokens"} 20"#,
            r#"lineside_route_requests_total{model="add"} 9"#,
            r#"lineside_route_responses_total{model="add",target="hq/a_b",reason="full"} 6"#,
            r#"lineside_route_disagreements_total{model="add",target="hq/a_b"} 2"#,
        ] {
            assert!(text.lines().any(|there| there == line), "no {line} in\n{text}");
        }
    }
}
