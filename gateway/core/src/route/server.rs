//! Operations about the gateway itself.

use super::{Endpoint, JSON, Operation, TEXT};
use crate::auth::Permission;

const HTML: &str = "text/html";

pub(super) const OPERATIONS: &[Operation] = &[
    Operation::get(Endpoint::Live, "live", "Server", "live", &["/livez", "/v2/health/live"])
        .says("Whether the process answers", "Whatever the cluster does.")
        .free()
        .with(&["Verbose"])
        .gives(&[(JSON, "Live"), (TEXT, "Text")]),
    Operation::get(Endpoint::Ready, "ready", "Server", "ready", &["/readyz", "/v2/health/ready"])
        .says("Whether new work is taken", "503 with the reason where it is not.")
        .free()
        .with(&["Verbose", "Exclude"])
        .gives(&[(JSON, "Ready"), (TEXT, "Text")])
        .refuses(&[503]),
    Operation::get(Endpoint::Health, "health", "Server", "health", &["/health"])
        .says("Both, with the reason and every check", "")
        .free()
        .gives(&[(JSON, "Health")])
        .refuses(&[503]),
    Operation::get(Endpoint::Metrics, "metrics", "Server", "metrics", &["/metrics"])
        .says(
            "Metrics",
            "In the text form of OpenMetrics; in that of Prometheus 0.0.4 with `Accept: text/plain`.",
        )
        .free()
        .gives(&[("application/openmetrics-text", "Text"), (TEXT, "Text")]),
    Operation::get(Endpoint::ServerMetadata, "server_metadata", "Server", "serverMetadata", &["/v2"])
        .says("Name, version, extensions", "")
        .gives(&[(JSON, "ServerMetadata")]),
    Operation::get(Endpoint::Logging, "logging", "Server", "logSettings", &["/v2/logging"])
        .says("What is logged", "")
        .gives(&[(JSON, "LogSettings")])
        .refuses(&[501]),
    Operation::post(Endpoint::Logging, "logging", "Server", "changeLogSettings", &["/v2/logging"])
        .says("Change what is logged", "At this gateway, until it ends. Needs a key as loading models does.")
        .needs(Permission::Logging)
        .checks_itself()
        .may_take(&[(JSON, "LogChange")])
        .gives(&[(JSON, "LogSettings")])
        .refuses(&[501]),
    Operation::get(Endpoint::OpenApi, "openapi", "Server", "openapi", &["/openapi.json"])
        .says("This document", "No key is asked for, whatever `gateway.keys` says.")
        .public()
        .gives(&[(JSON, "Document")]),
    Operation::get(Endpoint::Docs, "docs", "Server", "docs", &["/docs"])
        .says("The page that shows it", "No key is asked for, whatever `gateway.keys` says.")
        .public()
        .gives(&[(HTML, "Text")]),
    Operation::get(Endpoint::Page, "page", "Server", "page", &["/", "/page/{file}"])
        .says(
            "The cluster for people",
            "A page that shows machines, models, requests and jobs, and tries models. The page itself needs no key; what it \
             shows and does goes by that of whoever looks at it.",
        )
        .public()
        .gives(&[(HTML, "Text"), ("text/javascript", "Text"), ("text/css", "Text"), ("image/svg+xml", "Text")])
        .also(&[(304, "It is what the client has already.")])
        .refuses(&[404]),
];
