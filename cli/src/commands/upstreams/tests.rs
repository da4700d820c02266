use clap::Parser as _;
use lineside_gateway::upstream_report::{BudgetRow, RouteRow, TargetRow, UpstreamRow};

use super::*;
use crate::args::Cli;

fn gateway(name: &str, state: &str, answered: u64) -> GatewayReport {
    let upstream = UpstreamRow {
        name: "hq".to_owned(),
        protocol: "lineside".to_owned(),
        state: state.to_owned(),
        latency_us: Some(answered * 1_000),
        results: [("ok".to_owned(), answered), ("timeout".to_owned(), 1)].into(),
        budgets: vec![BudgetRow { unit: "requests".to_owned(), limit: 100, used: answered, left: 5 }],
        problem: (state == "down").then(|| "hq is down\u{1b}[2J".to_owned()),
        ..UpstreamRow::default()
    };
    let target = TargetRow {
        name: "hq/large".to_owned(),
        upstream: Some("hq".to_owned()),
        when: vec!["full".to_owned(), "unsure".to_owned()],
        responses: [("unsure".to_owned(), answered)].into(),
        failures: 1,
        comparisons: answered,
        disagreements: 2,
        problem: None,
    };
    let route = RouteRow { model: "part".parse().unwrap(), requests: 200, targets: vec![target] };
    GatewayReport::new(name.to_owned(), Ok(UpstreamReport { upstreams: vec![upstream], routes: vec![route] }))
}

/// The lines of a listing, with single spaces between the columns.
fn lines(listing: &Listing) -> Vec<String> {
    text::listing(listing).lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn gateways_are_listed_and_summed() {
    let listing = Listing::new(vec![gateway("press", "up", 10), gateway("weld", "down", 30)]);
    assert_eq!(
        lines(&listing),
        [
            "UPSTREAM GATEWAY PROTOCOL STATE LATENCY OK FAILED BUDGET TODAY",
            "hq press lineside up 10.0ms 10 1 10 of 100 requests",
            "hq weld lineside down 30.0ms 30 1 30 of 100 requests",
            "hq (all) lineside down 30.0ms 40 2 40 of 100 requests",
            "",
            "MODEL GATEWAY TARGET WHEN REQUESTS ANSWERED SHARE % FAILED DISAGREED",
            "part press hq/large full,unsure 200 10 5.0 1 2 of 10",
            "part weld hq/large full,unsure 200 30 15.0 1 2 of 30",
            "part (all) hq/large full,unsure 400 40 10.0 2 4 of 40",
            "",
            "problem weld: hq is down?[2J",
        ]
    );
    let json = serde_json::to_value(&listing).unwrap();
    assert_eq!(json["upstreams"][0]["results"]["ok"], 40);
    assert_eq!(json["gateways"][1]["upstreams"][0]["results"]["ok"], 30);
}

#[test]
fn a_silent_gateway_is_a_problem() {
    let silent = Listing::new(vec![GatewayReport::new("press".to_owned(), Err(AskError::NoMember))]);
    assert!(!silent.is_complete() && text::listing(&silent).starts_with("problem  press: it sent no report"));
}

#[test]
fn a_gateway_without_the_routes_of_the_others_is_noted() {
    let late = || GatewayReport::new("late".to_owned(), Ok(UpstreamReport::default()));
    assert_eq!(text::notes(&Listing::new(vec![late()])), "");
    let lines = lines(&Listing::new(vec![gateway("press", "up", 1), late()]));
    assert!(lines.last().unwrap().starts_with("note late: it has no routes"), "{lines:?}");
}

#[test]
fn a_check_of_nothing_says_what_is_missing() {
    let all = gateway("press", "up", 1).report;
    assert!(nothing_to_check(&all, Some("qh")).text().contains("no upstream \"qh\", only hq"));
    assert!(nothing_to_check(&all, Some("hq")).text().contains("no route has a target at hq"));
    assert!(nothing_to_check(&UpstreamReport::default(), None).text().contains("[[routes]]"));
}

#[test]
fn check_takes_an_optional_name() {
    let parses = |flags: &[&str]| Cli::try_parse_from([&["lineside", "upstreams"], flags].concat()).is_ok();
    assert!(
        parses(&["--check"]) && parses(&["--check", "--json"]) && parses(&["--check", "hq", "-o", "json"])
    );
    assert!(!parses(&["hq"]) && !parses(&["--json", "-o", "table"]));
}
