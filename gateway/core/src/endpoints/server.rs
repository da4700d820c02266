//! Operations about the gateway itself.

use super::{Endpoint, JSON, Operation, TEXT};
use crate::admission::auth::Permission;

const HTML: &str = "text/html";

pub(super) const OPERATIONS: &[Operation] = &[
    Operation::get(Endpoint::Live, "live", "Server", "live", &["/livez", "/v2/health/live"])
        .describe("Check liveness", "Independent of the state of the cluster.")
        .free()
        .with(&["Verbose"])
        .gives(&[(JSON, "Live"), (TEXT, "Text")]),
    Operation::get(Endpoint::Ready, "ready", "Server", "ready", &["/readyz", "/v2/health/ready"])
        .describe("Check readiness", "503 with the reason if the gateway is not ready.")
        .free()
        .with(&["Verbose", "Exclude", "VirtualIp"])
        .gives(&[(JSON, "Ready"), (TEXT, "Text")])
        .errors(&[503]),
    Operation::get(Endpoint::Health, "health", "Server", "health", &["/health"])
        .describe("Get health, with the reason and every check", "")
        .free()
        .gives(&[(JSON, "Health")])
        .errors(&[503]),
    Operation::get(Endpoint::Metrics, "metrics", "Server", "metrics", &["/metrics"])
        .describe(
            "Metrics",
            "In the OpenMetrics text format, or in that of Prometheus 0.0.4 with `Accept: text/plain`.",
        )
        .free()
        .gives(&[("application/openmetrics-text", "Text"), (TEXT, "Text")]),
    Operation::get(Endpoint::ServerMetadata, "server_metadata", "Server", "serverMetadata", &["/v2"])
        .describe("Get server metadata", "")
        .gives(&[(JSON, "ServerMetadata")]),
    Operation::get(Endpoint::Logging, "logging", "Server", "logSettings", &["/v2/logging"])
        .describe("Get log settings", "")
        .gives(&[(JSON, "LogSettings")])
        .errors(&[501]),
    Operation::post(Endpoint::Logging, "logging", "Server", "changeLogSettings", &["/v2/logging"])
        .describe(
            "Change log settings",
            "Applies to this gateway until it exits. Needs an API key, like loading a model.",
        )
        .needs(Permission::Logging)
        .checks_itself()
        .optional_body(&[(JSON, "LogChange")])
        .gives(&[(JSON, "LogSettings")])
        .errors(&[501]),
    Operation::get(Endpoint::OpenApi, "openapi", "Server", "openapi", &["/openapi.json"])
        .describe("Get this OpenAPI document", "Needs no API key, regardless of `gateway.keys`.")
        .public()
        .gives(&[(JSON, "Document")]),
    Operation::get(Endpoint::Docs, "docs", "Server", "docs", &["/docs"])
        .describe("View the API reference", "Needs no API key, regardless of `gateway.keys`.")
        .public()
        .gives(&[(HTML, "Text")]),
    Operation::get(Endpoint::Page, "page", "Server", "page", &["/", "/page/{file}"])
        .describe(
            "Open the web UI",
            "Shows machines, models, requests and jobs, and lets you try models. Loading the web UI needs no \
             API key; what it can show and do depends on the user's key.",
        )
        .public()
        .gives(&[
            (HTML, "Text"),
            ("text/javascript", "Text"),
            ("text/css", "Text"),
            ("image/svg+xml", "Text"),
        ])
        .also(&[(304, "The client's cached copy is current.")])
        .errors(&[404]),
    Operation::post(Endpoint::Login, "login", "Server", "logIn", &["/v1/login"])
        .describe(
            "Log in to the web UI",
            "Exchanges the single-use code of `lineside login` for a key in that code's role, which only this \
             gateway accepts.",
        )
        .public()
        .takes(&[(JSON, "LoginCode")])
        .gives(&[(JSON, "LoginSession")])
        .errors(&[401, 403]),
];
