//! Responses to liveness and readiness probes. Pure.
//!
//! Without a query the response is JSON. `?verbose` gives a line for each check, as those who run Kubernetes know them, and
//! `?exclude=NAME` leaves a check out: for a probe that must not follow what an operator does on purpose.
//! `?virtual-ip` asks for keepalived's checks in place of a load balancer's.

use http::{HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{cluster::Check, transport::response::HttpResponse};

/// How text for people is sent.
const TEXT: &str = "text/plain; charset=utf-8";

/// Checks that a request can leave out: more than there are.
const EXCLUDED_MAX: usize = 16;

/// What the query of a probe asks for.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ProbeQuery<'a> {
    /// Whether keepalived asks.
    pub is_for_virtual_ip: bool,
    verbose: bool,
    excluded: Vec<&'a str>,
}

impl<'a> ProbeQuery<'a> {
    /// Reads the query. What it does not know it passes over: probes are written once, for many servers.
    pub fn of(query: Option<&'a str>) -> Self {
        let mut asked = Self::default();
        for part in query.unwrap_or_default().split('&') {
            match part.split_once('=').unwrap_or((part, "")) {
                ("verbose", value) => asked.verbose = !matches!(value, "0" | "false"),
                ("virtual-ip", value) => asked.is_for_virtual_ip = !matches!(value, "0" | "false"),
                ("exclude", name) if asked.excluded.len() < EXCLUDED_MAX => asked.excluded.push(name),
                _ => {}
            }
        }
        asked
    }

    fn excludes(&self, check: &Check) -> bool {
        self.excluded.contains(&check.name)
    }

    /// The first check that counts and failed.
    fn failure<'c>(&self, checks: &'c [Check]) -> Option<&'c str> {
        checks.iter().filter(|check| !self.excludes(check)).find_map(Check::hindrance)
    }
}

/// What `/livez` answers.
#[derive(Serialize, JsonSchema)]
pub struct Live {
    #[schemars(extend("const" = true))]
    live: bool,
}

/// What `/readyz` answers.
#[derive(Serialize, JsonSchema)]
pub struct Ready {
    ready: bool,
}

/// What `/health` answers.
#[derive(Serialize, JsonSchema)]
pub struct Health<'a> {
    #[schemars(extend("const" = true))]
    live: bool,
    ready: bool,
    /// Why it is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    /// What readiness is made of.
    checks: Vec<CheckRow<'a>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct CheckRow<'a> {
    /// The check, for `?exclude=` of `/readyz`.
    name: &'static str,
    ok: bool,
    /// Why it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
}

/// `/livez`: the process answers, and that is all there is to it.
pub fn live(asked: &ProbeQuery<'_>) -> HttpResponse {
    if asked.verbose {
        HttpResponse::text(StatusCode::OK, TEXT, lines("livez", &[Check::new("ping", Ok(()))], asked))
    } else {
        HttpResponse::json(StatusCode::OK, &Live { live: true })
    }
}

/// `/readyz`.
pub fn ready(checks: &[Check], asked: &ProbeQuery<'_>, id: &HeaderValue) -> HttpResponse {
    let failure = asked.failure(checks);
    if asked.verbose {
        HttpResponse::text(status(failure), TEXT, lines("readyz", checks, asked))
    } else {
        readiness(failure, id, &Ready { ready: failure.is_none() })
    }
}

/// `/health`: everything, for people and for what draws it.
pub fn health(checks: &[Check], id: &HeaderValue) -> HttpResponse {
    let reason = ProbeQuery::default().failure(checks);
    let rows = checks.iter().map(|check| CheckRow {
        name: check.name,
        ok: check.failure.is_none(),
        reason: check.failure.as_deref(),
    });
    let whole = Health { live: true, ready: reason.is_none(), reason, checks: rows.collect() };
    readiness(reason, id, &whole)
}

const fn status(failure: Option<&str>) -> StatusCode {
    match failure {
        None => StatusCode::OK,
        Some(_) => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// What is `said`; with an error like any other where the gateway is not ready.
fn readiness<T: Serialize>(failure: Option<&str>, id: &HeaderValue, said: &T) -> HttpResponse {
    #[derive(Serialize)]
    struct NotReady<'a, T> {
        error: &'a str,
        code: &'static str,
        request_id: &'a str,
        #[serde(flatten)]
        said: &'a T,
    }
    let Some(error) = failure else { return HttpResponse::json(status(failure), said) };
    let request_id = id.to_str().unwrap_or_default();
    HttpResponse::json(status(failure), &NotReady { error, code: "NOT_READY", request_id, said })
}

/// A line for each check, and one for all together.
fn lines(what: &str, checks: &[Check], asked: &ProbeQuery<'_>) -> String {
    let mut text = String::new();
    for check in checks {
        let line = match &check.failure {
            _ if asked.excludes(check) => format!("[+]{} excluded: ok", check.name),
            None => format!("[+]{} ok", check.name),
            Some(reason) if !check.counts => {
                format!("[-]{} failed, and does not count: {reason}", check.name)
            }
            Some(reason) => format!("[-]{} failed: {reason}", check.name),
        };
        // Names in the reason come from other machines.
        text.extend(line.chars().map(|c| if c.is_control() { '?' } else { c }));
        text.push('\n');
    }
    let unknown = |name: &&&str| !checks.iter().any(|check| check.name == **name);
    for name in asked.excluded.iter().filter(unknown) {
        text.extend(format!("warn: there is no check {name:?} to leave out\n").chars());
    }
    let verdict = if asked.failure(checks).is_none() { "passed" } else { "failed" };
    text.push_str(&format!("{what} check {verdict}\n"));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checks() -> [Check; 3] {
        [
            Check::new("certificate", Ok(())),
            Check::new("models", Err("2 of 3 are\nloaded".to_owned())),
            Check::new("nodes", Ok(())),
        ]
    }

    #[test]
    fn each_check_has_its_line_and_what_is_left_out_does_not_count() {
        let told = |query| lines("readyz", &checks(), &ProbeQuery::of(Some(query)));
        assert_eq!(
            told("verbose"),
            "[+]certificate ok\n[-]models failed: 2 of 3 are?loaded\n[+]nodes ok\nreadyz check failed\n"
        );
        assert_eq!(
            told("verbose&exclude=models"),
            "[+]certificate ok\n[+]models excluded: ok\n[+]nodes ok\nreadyz check passed\n"
        );
        assert!(told("exclude=etcd").contains("warn: there is no check \"etcd\""));
    }

    #[test]
    fn a_check_that_is_only_told_is_named_and_leaves_the_gateway_ready() {
        let id = HeaderValue::from_static("7");
        let checks = [Check::new("nodes", Ok(())), Check::told("authority", Err("it is gone".to_owned()))];
        assert_eq!(
            lines("readyz", &checks, &ProbeQuery::of(Some("verbose"))),
            "[+]nodes ok\n[-]authority failed, and does not count: it is gone\nreadyz check passed\n"
        );
        assert_eq!(ready(&checks, &ProbeQuery::of(None), &id).status, StatusCode::OK);
        assert_eq!(health(&checks, &id).status, StatusCode::OK);
    }

    #[test]
    fn a_query_asks_in_the_ways_that_probes_do() {
        for verbose in ["verbose", "verbose=", "verbose=1", "verbose=true", "x=1&verbose"] {
            assert!(ProbeQuery::of(Some(verbose)).verbose, "{verbose}");
        }
        for brief in [None, Some(""), Some("verbose=0"), Some("verbose=false"), Some("verbosely")] {
            assert!(!ProbeQuery::of(brief).verbose, "{brief:?}");
        }
        let many = "exclude=x&".repeat(1_000);
        assert_eq!(ProbeQuery::of(Some(&many)).excluded.len(), EXCLUDED_MAX);
    }

    #[test]
    fn the_first_failure_that_counts_decides() {
        let id = HeaderValue::from_static("7");
        let asked = |query| ready(&checks(), &ProbeQuery::of(query), &id).status;
        assert_eq!(asked(None), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(asked(Some("exclude=models")), StatusCode::OK);
        assert_eq!(asked(Some("exclude=nodes&verbose")), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(health(&checks(), &id).status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(live(&ProbeQuery::of(Some("verbose"))).status, StatusCode::OK);
    }
}
