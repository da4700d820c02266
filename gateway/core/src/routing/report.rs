//! The upstreams and routes of one gateway, as `upstreams.list`, the metrics, the web UI and `lineside status` show them.
//!
//! A report holds no URL, file name, key or proxy. Its enumerations are strings, so that a reader accepts the values of
//! a later release.

use std::{collections::BTreeMap, time::Duration};

use lineside_gateway_upstream::{
    UpstreamStatus,
    budget::BudgetStatus,
    config::{Protocol, UpstreamConfig},
};
use lineside_wire::{ModelName, duration::micros};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    cluster::Cluster,
    routing::{RouteStatus, Routing, TargetCheck, TargetStatus},
};

/// Longest time for `upstreams.check`: enough for a language model that its server loads at the first request.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// Replaces a message that may name any model.
const REDACTED: &str = "details are shown only to API keys that may use all models";

/// The problem of a route that no request can reach, as after a typo in its `model`.
const UNKNOWN_MODEL: &str =
    "no node has the route's model: push it, correct the name, or add \"missing\" to a target's `when`";

/// The values of [`UpstreamRow::state`].
pub mod state {
    /// No URL is available.
    pub(crate) const DOWN: &str = "down";
    /// A URL is available, and there is a problem, such as a rejected key.
    pub(crate) const FAILING: &str = "failing";
    /// Requests are rejected for lack of budget.
    pub(crate) const SPENT: &str = "spent";
    /// The upstream has responded, and has no problem.
    pub const UP: &str = "up";
    /// The upstream has not responded yet.
    pub(crate) const UNUSED: &str = "unused";
    /// All states, in order of precedence.
    pub const ALL: [&str; 5] = [DOWN, FAILING, SPENT, UP, UNUSED];
}

/// The result of `upstreams.list`. Counts are since the gateway's start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpstreamReport {
    pub upstreams: Vec<UpstreamRow>,
    pub routes: Vec<RouteRow>,
}

/// One upstream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Upstream")]
pub struct UpstreamRow {
    pub name: String,
    pub protocol: String,
    /// One of [`state`].
    #[schemars(extend("enum" = state::ALL))]
    pub state: String,
    pub in_flight: u64,
    /// The moving average latency of successful requests, in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latency_us: Option<u64>,
    /// Requests by result: `ok`, `cancelled`, or the name of a failure.
    pub results: BTreeMap<String, u64>,
    pub sent_bytes: u64,
    pub tokens: u64,
    /// The limits that are set.
    pub budgets: Vec<BudgetRow>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget_problem: Option<String>,
}

/// One daily limit of an upstream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Budget")]
pub struct BudgetRow {
    /// `requests`, `bytes` or `tokens`.
    #[schemars(extend("enum" = ["requests", "bytes", "tokens"]))]
    pub unit: String,
    /// The daily limit for the whole cluster.
    pub limit: u64,
    /// The amount that this gateway has used today.
    pub used: u64,
    /// The amount that this gateway can still use today without requesting more from another gateway.
    pub left: u64,
}

/// One route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Route")]
pub struct RouteRow {
    pub model: ModelName,
    /// Requests for the model, whether the edge or a target served them.
    pub requests: u64,
    pub targets: Vec<TargetRow>,
}

/// One target of a route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Target")]
pub struct TargetRow {
    /// The target's name, as in `X-Lineside-Source`.
    pub name: String,
    /// The target's upstream. Absent for a model of this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream: Option<String>,
    pub when: Vec<String>,
    /// Responses by reason, for every reason.
    pub responses: BTreeMap<String, u64>,
    /// Attempts without a usable response.
    pub failures: u64,
    /// Predictions that were compared with the edge's.
    pub comparisons: u64,
    pub disagreements: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The params of `upstreams.check`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckParams {
    /// Only the targets at this upstream; default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream: Option<String>,
}

/// The result of `upstreams.check`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CheckResult {
    pub checks: Vec<CheckRow>,
}

/// The result of a test request to one target.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TargetCheck")]
pub struct CheckRow {
    /// The route's model.
    pub model: ModelName,
    pub target: String,
    pub ok: bool,
    pub took_us: u64,
    /// A summary of the test, or the error.
    pub message: String,
}

impl UpstreamReport {
    /// Reads the current state. It sends nothing.
    pub fn of(routing: &Routing, cluster: &dyn Cluster) -> Self {
        let upstreams = routing.upstreams().into_iter().map(|upstream| {
            let budget = upstream.budget();
            UpstreamRow::new(upstream.config(), upstream.status(), budget.status(), budget.is_spent())
        });
        let routes = routing.status(cluster).into_iter().map(|route| {
            let is_known = routing
                .models_for(cluster, route.model.as_str())
                .iter()
                .any(|model| model.name == route.model);
            let mut row = RouteRow::from(route);
            if !is_known && let Some(target) = row.targets.first_mut() {
                target.problem = Some(UNKNOWN_MODEL.to_owned());
            }
            row
        });
        Self { upstreams: upstreams.collect(), routes: routes.collect() }
    }

    /// Returns whether there is neither an upstream nor a route.
    pub const fn is_empty(&self) -> bool {
        self.upstreams.is_empty() && self.routes.is_empty()
    }

    /// Returns whether a route has a target at this upstream.
    pub fn uses(&self, upstream: &str) -> bool {
        uses(&self.routes, upstream)
    }

    /// Restricts the report for an API key that is limited to some models: keeps their routes, and those routes'
    /// upstreams.
    pub fn restrict(&mut self, sees_model: impl Fn(&str) -> bool) {
        self.routes.retain(|route| sees_model(route.model.as_str()));
        self.upstreams.retain(|upstream| uses(&self.routes, &upstream.name));
        // An upstream's last error can be about any model.
        for message in self.upstreams.iter_mut().filter_map(|upstream| upstream.problem.as_mut()) {
            REDACTED.clone_into(message);
        }
    }
}

impl UpstreamRow {
    fn new(config: &UpstreamConfig, status: UpstreamStatus, budget: BudgetStatus, is_spent: bool) -> Self {
        let state = match status {
            UpstreamStatus { urls_available: 0, .. } => state::DOWN,
            UpstreamStatus { problem: Some(_), .. } => state::FAILING,
            _ if is_spent => state::SPENT,
            UpstreamStatus { has_responded: true, .. } => state::UP,
            UpstreamStatus { has_responded: false, .. } => state::UNUSED,
        };
        let protocol = match config.protocol {
            Protocol::Lineside => "lineside",
            Protocol::Oip => "oip",
            Protocol::OpenAi => "openai",
        };
        let BudgetStatus { limits, used, left, problem, .. } = budget;
        let budgets = [
            ("requests", limits.requests, used.requests, left.requests),
            ("bytes", limits.bytes, used.bytes, left.bytes),
            ("tokens", limits.tokens, used.tokens, left.tokens),
        ];
        let budgets = budgets.into_iter().filter_map(|(unit, limit, used, left)| {
            Some(BudgetRow { unit: unit.to_owned(), limit: limit?, used, left })
        });
        Self {
            name: config.name.clone(),
            protocol: protocol.to_owned(),
            state: state.to_owned(),
            in_flight: status.in_flight.into(),
            latency_us: status.latency.map(micros),
            results: status.outcomes.into_iter().map(|(name, count)| (name.to_owned(), count)).collect(),
            sent_bytes: status.sent_bytes,
            tokens: status.tokens,
            budgets: budgets.collect(),
            problem: status.problem,
            budget_problem: problem.map(|problem| format!("upstream {}: {problem}", config.name)),
        }
    }
}

impl From<RouteStatus> for RouteRow {
    fn from(route: RouteStatus) -> Self {
        let targets = route.targets.into_iter().map(TargetRow::from).collect();
        Self { model: route.model, requests: route.requests, targets }
    }
}

impl From<TargetStatus> for TargetRow {
    fn from(target: TargetStatus) -> Self {
        let responses = target.answered.iter().map(|(reason, count)| (reason.name().to_owned(), *count));
        Self {
            name: target.config.to_string(),
            when: target.config.when.iter().map(|reason| reason.name().to_owned()).collect(),
            upstream: target.config.upstream,
            responses: responses.collect(),
            failures: target.failed,
            comparisons: target.compared,
            disagreements: target.disagreed,
            problem: target.problem,
        }
    }
}

impl From<TargetCheck> for CheckRow {
    fn from(check: TargetCheck) -> Self {
        let ok = check.outcome.is_ok();
        let (Ok(message) | Err(message)) = check.outcome;
        Self {
            model: check.model,
            target: check.target.to_string(),
            ok,
            took_us: micros(check.took),
            message,
        }
    }
}

fn uses(routes: &[RouteRow], upstream: &str) -> bool {
    routes.iter().flat_map(|route| &route.targets).any(|target| target.upstream.as_deref() == Some(upstream))
}

#[cfg(test)]
mod tests {
    use lineside_gateway_upstream::budget::{Limits, Usage};

    use super::*;

    fn responding() -> UpstreamStatus {
        UpstreamStatus { urls_available: 1, has_responded: true, ..UpstreamStatus::default() }
    }

    #[test]
    fn the_state_names_what_keeps_requests_from_an_upstream_first() {
        let state = |status, is_spent| {
            UpstreamRow::new(&UpstreamConfig::default(), status, BudgetStatus::default(), is_spent).state
        };
        let rejected = UpstreamStatus { problem: Some("401".to_owned()), ..responding() };
        assert_eq!(state(UpstreamStatus { urls_available: 0, ..rejected.clone() }, true), "down");
        assert_eq!(state(rejected, true), "failing");
        assert_eq!(state(responding(), true), "spent");
        assert_eq!(state(responding(), false), "up");
        assert_eq!(state(UpstreamStatus { has_responded: false, ..responding() }, false), "unused");
    }

    #[test]
    fn a_row_has_the_limits_that_are_set_and_no_url_file_or_proxy() {
        let config = UpstreamConfig {
            urls: vec!["https://secret.example".to_owned()],
            key_file: Some("/secret.key".into()),
            proxy: Some("http://me:secret@proxy.example".to_owned()),
            ..UpstreamConfig::default()
        };
        let budget = BudgetStatus {
            limits: Limits { bytes: Some(90), ..Limits::default() },
            used: Usage { requests: 1, bytes: 20, tokens: 3, compute_us: 0 },
            left: Usage { bytes: 25, ..Usage::default() },
            ..BudgetStatus::default()
        };
        let row = UpstreamRow::new(&config, responding(), budget, false);
        assert_eq!(row.budgets, [BudgetRow { unit: "bytes".to_owned(), limit: 90, used: 20, left: 25 }]);
        assert!(!format!("{row:?}").contains("secret"), "{row:?}");
    }

    #[test]
    fn a_limited_key_sees_the_routes_of_its_models_and_their_upstreams() {
        let problem = Some("it does not have secret".to_owned());
        let upstream = |name: &str| UpstreamRow {
            name: name.to_owned(),
            problem: problem.clone(),
            ..Default::default()
        };
        let route = |model: &str, upstream: &str| RouteRow {
            model: model.parse().unwrap(),
            requests: 0,
            targets: vec![TargetRow { upstream: Some(upstream.to_owned()), ..TargetRow::default() }],
        };
        let mut report = UpstreamReport {
            upstreams: vec![upstream("hq"), upstream("secret-site")],
            routes: vec![route("weld", "hq"), route("secret", "secret-site")],
        };
        report.restrict(|model| model == "weld");
        assert_eq!((report.routes.len(), report.upstreams.len()), (1, 1));
        assert!(report.upstreams[0].problem.is_some() && !format!("{report:?}").contains("secret"));
    }
}
