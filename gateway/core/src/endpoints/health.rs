//! Responses to liveness and readiness probes. Pure.
//!
//! Without a query the response is JSON. `?verbose` gives a line for each check, as in Kubernetes. `?exclude=NAME`
//! omits a check, for a probe that must ignore an operator's deliberate action. `?virtual-ip` selects keepalived's
//! checks instead of a load balancer's.

use http::{HeaderValue, StatusCode};
use lineside_wire::display::printable;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{cluster::Check, transport::response::HttpResponse};

const TEXT: &str = "text/plain; charset=utf-8";

/// Maximum number of checks that a request can exclude: more than exist.
const EXCLUDED_MAX: usize = 16;

/// The query parameters of a probe.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ProbeQuery<'a> {
    /// Whether the probe is keepalived's.
    pub is_for_virtual_ip: bool,
    verbose: bool,
    excluded: Vec<&'a str>,
}

impl<'a> ProbeQuery<'a> {
    /// Parses the query. Unknown parameters are ignored, since one probe definition serves many kinds of server.
    pub fn of(query: Option<&'a str>) -> Self {
        let mut probe = Self::default();
        for part in query.unwrap_or_default().split('&') {
            match part.split_once('=').unwrap_or((part, "")) {
                ("verbose", value) => probe.verbose = !matches!(value, "0" | "false"),
                ("virtual-ip", value) => probe.is_for_virtual_ip = !matches!(value, "0" | "false"),
                ("exclude", name) if probe.excluded.len() < EXCLUDED_MAX => probe.excluded.push(name),
                _ => {}
            }
        }
        probe
    }

    fn excludes(&self, check: &Check) -> bool {
        self.excluded.contains(&check.name)
    }

    /// Returns the first failure that affects readiness and is not excluded.
    fn failure<'c>(&self, checks: &'c [Check]) -> Option<&'c str> {
        checks.iter().filter(|check| !self.excludes(check)).find_map(Check::hindrance)
    }
}

/// The response of `/livez`.
#[derive(Serialize, JsonSchema)]
pub struct Live {
    #[schemars(extend("const" = true))]
    live: bool,
}

/// The response of `/readyz`.
#[derive(Serialize, JsonSchema)]
pub struct Ready {
    ready: bool,
}

/// The response of `/health`.
#[derive(Serialize, JsonSchema)]
pub struct Health<'a> {
    #[schemars(extend("const" = true))]
    live: bool,
    ready: bool,
    /// Why the gateway is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    /// The individual readiness checks.
    checks: Vec<CheckRow<'a>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct CheckRow<'a> {
    /// The check's name, for `?exclude=` of `/readyz`.
    name: &'static str,
    ok: bool,
    /// Why the check failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
}

/// Responds to `/livez`, which always succeeds.
pub fn live(probe: &ProbeQuery<'_>) -> HttpResponse {
    if probe.verbose {
        HttpResponse::text(StatusCode::OK, TEXT, lines("livez", &[Check::new("ping", Ok(()))], probe))
    } else {
        HttpResponse::json(StatusCode::OK, &Live { live: true })
    }
}

/// Responds to `/readyz`.
pub fn ready(checks: &[Check], probe: &ProbeQuery<'_>, id: &HeaderValue) -> HttpResponse {
    let failure = probe.failure(checks);
    if probe.verbose {
        HttpResponse::text(status(failure), TEXT, lines("readyz", checks, probe))
    } else {
        readiness(failure, id, &Ready { ready: failure.is_none() })
    }
}

/// Responds to `/health` with every check, for people and dashboards.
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

/// Responds with `body`, adding the usual error fields if the gateway is not ready.
fn readiness<T: Serialize>(failure: Option<&str>, id: &HeaderValue, body: &T) -> HttpResponse {
    #[derive(Serialize)]
    struct NotReady<'a, T> {
        error: &'a str,
        code: &'static str,
        request_id: &'a str,
        #[serde(flatten)]
        said: &'a T,
    }
    let Some(error) = failure else { return HttpResponse::json(status(failure), body) };
    let request_id = id.to_str().unwrap_or_default();
    HttpResponse::json(status(failure), &NotReady { error, code: "NOT_READY", request_id, said: body })
}

/// Formats a line for each check, and one for the overall result.
fn lines(endpoint: &str, checks: &[Check], probe: &ProbeQuery<'_>) -> String {
    let mut text = String::new();
    for check in checks {
        let line = match &check.failure {
            _ if probe.excludes(check) => format!("[+]{} excluded: ok", check.name),
            None => format!("[+]{} ok", check.name),
            Some(reason) if !check.counts => {
                format!("[-]{} failed, and does not count: {reason}", check.name)
            }
            Some(reason) => format!("[-]{} failed: {reason}", check.name),
        };
        // Names in the reason come from other machines.
        text.push_str(&printable(&line));
        text.push('\n');
    }
    let unknown = |name: &&&str| !checks.iter().any(|check| check.name == **name);
    for name in probe.excluded.iter().filter(unknown) {
        text.extend(format!("warn: there is no check {name:?} to leave out\n").chars());
    }
    let verdict = if probe.failure(checks).is_none() { "passed" } else { "failed" };
    text.push_str(&format!("{endpoint} check {verdict}\n"));
    text
}

#[cfg(test)]
mod tests {
    use lineside_wire::NotReady;

    use super::*;

    fn checks() -> [Check; 3] {
        [
            Check::new("certificate", Ok(())),
            Check::new("models", Err(NotReady::Member("2 of 3 are\nloaded".to_owned()))),
            Check::new("nodes", Ok(())),
        ]
    }

    #[test]
    fn each_check_has_its_line_and_what_is_left_out_does_not_count() {
        let render = |query| lines("readyz", &checks(), &ProbeQuery::of(Some(query)));
        assert_eq!(
            render("verbose"),
            "[+]certificate ok\n[-]models failed: 2 of 3 are?loaded\n[+]nodes ok\nreadyz check failed\n"
        );
        assert_eq!(
            render("verbose&exclude=models"),
            "[+]certificate ok\n[+]models excluded: ok\n[+]nodes ok\nreadyz check passed\n"
        );
        assert!(render("exclude=etcd").contains("warn: there is no check \"etcd\""));
    }

    #[test]
    fn a_check_that_is_only_told_is_named_and_leaves_the_gateway_ready() {
        let id = HeaderValue::from_static("7");
        let checks = [
            Check::new("nodes", Ok(())),
            Check::told("authority", Err(NotReady::Member("it is gone".to_owned()))),
        ];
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
        let probe = |query| ready(&checks(), &ProbeQuery::of(query), &id).status;
        assert_eq!(probe(None), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(probe(Some("exclude=models")), StatusCode::OK);
        assert_eq!(probe(Some("exclude=nodes&verbose")), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(health(&checks(), &id).status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(live(&ProbeQuery::of(Some("verbose"))).status, StatusCode::OK);
    }
}
