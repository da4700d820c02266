//! `lineside explain`: shows the meaning of an error code, and how to fix the error.

mod stations;

use clap::Args;
use lineside_gateway::status;
use lineside_wire::{Executed, FaultCode, spelling};
use serde::Serialize;
use serde_json::json;

use self::stations::StationRow;
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{FormatArgs, Table},
};

/// `lineside explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// A code such as MODEL_NOT_FOUND, its number in JSON-RPC, or a station's error code or name [default: all of them]
    #[arg(allow_negative_numbers = true)]
    code: Option<String>,
    #[command(flatten)]
    format: FormatArgs,
}

/// The explanation of one error code.
#[derive(Debug, Serialize)]
struct Row {
    code: &'static str,
    /// The HTTP status.
    status: u16,
    /// The number in JSON-RPC and between members. The gateway's own codes have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<i32>,
    executed: Executed,
    retryable: bool,
    means: &'static str,
    remedy: &'static str,
}

/// The gateway's own error codes, for requests that reached no node: code, HTTP status, meaning and remedy.
const GATEWAY_CODES: [(&str, u16, &str, &str); 36] = [
    (
        "UNAUTHENTICATED",
        401,
        "the API key is missing or invalid",
        "send a key from `lineside keys create` as X-Api-Key or as a bearer token",
    ),
    ("NOT_FOUND", 404, "unknown path", "see /docs on the same address for the paths"),
    ("METHOD_NOT_ALLOWED", 405, "wrong HTTP method", "use one that the `allow` header names"),
    (
        "REQUEST_TIMEOUT",
        408,
        "the body stalled for 10 s, was slower than 64 KiB/s, or outlasted a set `gateway.deadline`",
        "send as many bytes as Content-Length says, and check the network",
    ),
    (
        "UNSUPPORTED_MEDIA_TYPE",
        415,
        "unsupported compression or image format",
        "use a format that the message names",
    ),
    ("UPGRADE_REQUIRED", 426, "the path needs a WebSocket", "connect with a WebSocket client"),
    (
        "NOT_IMPLEMENTED",
        501,
        "this process does not support the request",
        "see the message for an alternative",
    ),
    ("CHANGE_FAILED", 400, "a load or unload failed", "see `nodes` in the response"),
    ("NOT_READY", 503, "a health check failed", "`lineside status` shows what is missing"),
    ("RECORD_NOT_FOUND", 404, "unknown record, or it has no image", "search again: old records are deleted"),
    (
        "IMAGE_CHECK_FAILED",
        400,
        "the model passes the part, but the image is too dark, too bright, blank or out of focus",
        "treat the part as not OK; check the light and the lens",
    ),
    ("STATION_NOT_FOUND", 404, "unknown station", "`lineside stations` lists the stations"),
    (
        "TRIGGER_REJECTED",
        409,
        "the station is busy, or a PLC or its camera triggers it",
        "treat the part as not OK; wait for each result",
    ),
    (
        "SWITCH_REJECTED",
        409,
        "the station has no standby, or that did not take over",
        "`lineside stations` says whether it is ready",
    ),
    ("JOB_NOT_FOUND", 404, "unknown job id", "`lineside jobs` lists the jobs"),
    (
        "JOB_GONE",
        410,
        "the job has expired or is not yours",
        "fetch results sooner, or raise `jobs.keep_results`",
    ),
    (
        "JOB_HAS_NO_ANSWER",
        409,
        "the job was cancelled, or failed without a response",
        "`lineside jobs ID` shows why, and `lineside jobs retry ID` runs it again",
    ),
    (
        "REQUEST_IN_PROGRESS",
        409,
        "a request with this `Idempotency-Key` is still being accepted",
        "retry: the response is the same job",
    ),
    (
        "IDEMPOTENCY_KEY_REUSED",
        422,
        "the `Idempotency-Key` was already used with a different body",
        "give each request its own key",
    ),
    (
        "FILE_OF_BATCH",
        409,
        "the file belongs to a batch",
        "wait: it is deleted with the batch, after `jobs.keep_results`",
    ),
    ("JOBS_OFF", 501, "jobs are disabled on this gateway", "use another gateway, or set `jobs.enabled`"),
    (
        "STORE_FULL",
        503,
        "the job store is full",
        "free disk space, or raise `jobs.count_max` or `jobs.bytes_max`; synchronous requests still work",
    ),
    ("STORE_BROKEN", 503, "the job store has failed", "check the member's log and disk"),
    (
        "COPIES_UNAVAILABLE",
        503,
        "too few job replication servers are reachable",
        "`lineside jobs engine` shows each server's state and a fix",
    ),
    (
        "CAMERA_UNREACHABLE",
        502,
        "the tested camera does not respond, or fails in another way",
        "check its address, power and cable",
    ),
    ("CAMERA_LOGIN", 502, "the tested camera rejects the login", "check the user and the password"),
    (
        "CAMERA_CERTIFICATE",
        502,
        "the tested camera's certificate is not trusted",
        "add the camera's certificate, or that of its CA, to the station",
    ),
    ("CAMERA_NO_PASSWORD", 502, "the tested camera's machine lacks its password", "enter the password again"),
    (
        "CAMERA_CLOCK",
        502,
        "the tested camera's clock runs at the wrong speed",
        "set `camera_trigger` to `software`, or to an input line",
    ),
    ("CAMERA_REDIRECT", 502, "the tested camera redirects to another address", "enter that address instead"),
    (
        "CAMERA_NOT_AN_IMAGE",
        502,
        "the tested camera's response is not an image",
        "enter the address of its snapshot or stream, not of its web page",
    ),
    (
        "CAMERA_NO_IMAGE",
        502,
        "the tested camera sent no image in time",
        "test it again; if it has a trigger wire, trigger it",
    ),
    (
        "CAMERA_FROZEN",
        502,
        "the tested camera repeats one image",
        "restart the camera; for a synthetic source, set `camera_allow_frozen`",
    ),
    (
        "CAMERA_IN_USE",
        502,
        "a station has the tested camera open with other settings",
        "use that station's camera settings, or another camera",
    ),
    (
        "CAMERA_MISSING_SOFTWARE",
        502,
        "the tested camera needs ffmpeg or Aravis",
        "install it on the station's machine",
    ),
    (
        "context_length_exceeded",
        400,
        "the prompt exceeds the model's context (OpenAI API)",
        "shorten the prompt, or start a new chat",
    ),
];

/// The codes that the OpenAI API renames, each with its own name. That API writes the others in lower case.
const OPENAI_ALIASES: [(&str, &str); 2] =
    [("invalid_api_key", "UNAUTHENTICATED"), ("rate_limit_exceeded", "RATE_LIMITED")];

/// Returns a fault's meaning and remedy. The match has no wildcard, so a new code does not compile until it is added.
const fn explain_fault(code: FaultCode) -> (&'static str, &'static str) {
    match code {
        FaultCode::ParseError => {
            ("the request is not valid JSON or MessagePack", "check its syntax, and send JSON as UTF-8")
        }
        FaultCode::InvalidRequest => {
            ("the request is malformed", "see the message, and /docs for an example")
        }
        FaultCode::MethodNotFound => ("unknown method", "`rpc.discover` lists the methods of this release"),
        FaultCode::InvalidParams => (
            "the inputs or parameters do not fit the model",
            "`lineside models NAME` shows names, types and shapes",
        ),
        FaultCode::Internal => ("internal error", "find the `request_id` in the member's log, and report it"),
        FaultCode::PermissionDenied => (
            "the key or role does not allow this, or the host or origin is not listed",
            "`lineside keys list` and `lineside certs roles` show the permissions; `gateway.allowed_origins` lists hosts",
        ),
        FaultCode::ModelNotFound => ("unknown model or version", "`lineside models` lists the models"),
        FaultCode::ModelUnavailable => (
            "no node can serve the model now, or the gateway is still discovering nodes",
            "`lineside models` shows why; retry while it loads",
        ),
        FaultCode::Busy => (
            "the nodes, their links or the gateway are full",
            "retry after `retry_after_ms`; more nodes or larger batches help",
        ),
        FaultCode::DeadlineExceeded => ("timed out before the model ran", "raise the timeout, or add nodes"),
        FaultCode::DeadlineExceededRunning => {
            ("timed out while the model ran", "raise the timeout above the model's run time")
        }
        FaultCode::Cancelled => (
            "the request was cancelled",
            "if the client did not cancel it, check whether a proxy closed the connection",
        ),
        FaultCode::Draining => ("the node is shutting down", "retry: another node responds"),
        FaultCode::LimitExceeded => {
            ("the request exceeds a size limit", "send less, or raise the limit that the message names")
        }
        FaultCode::InferenceFailed => {
            ("the model failed on this input", "see the message, and check the input")
        }
        FaultCode::Lost => {
            ("the node was lost and may have run the request", "retry, unless running it twice does harm")
        }
        FaultCode::Unreachable => ("no member is reachable", "check `lineside members` and the network"),
        FaultCode::RateLimited => {
            ("a rate limit was exceeded", "wait for Retry-After, or raise `gateway.rate_per_second`")
        }
        FaultCode::ModelRejected => {
            ("the model failed validation", "`lineside models check DIRECTORY` shows why")
        }
        FaultCode::SequenceLost => ("the sequence's state is gone", "restart it with `sequence_start`"),
    }
}

fn rows() -> Vec<Row> {
    let faults = FaultCode::ALL.iter().map(|code| {
        let (means, remedy) = explain_fault(*code);
        let executed = code.executed();
        let retryable = code.retryable();
        let status = status(*code).as_u16();
        let number = Some(code.number());
        Row { code: code.name(), status, number, executed, retryable, means, remedy }
    });
    let gateway_rows = GATEWAY_CODES.map(|(code, status, means, remedy)| {
        let (executed, retryable) = match code {
            "CHANGE_FAILED" => (Executed::Maybe, true),
            "NOT_READY" | "REQUEST_IN_PROGRESS" | "STORE_FULL" | "STORE_BROKEN" | "COPIES_UNAVAILABLE" => {
                (Executed::No, true)
            }
            _ => (Executed::No, false),
        };
        Row { code, status, number: None, executed, retryable, means, remedy }
    });
    faults.chain(gateway_rows).collect()
}

impl ExplainArgs {
    /// Explains one code, or lists all.
    pub(crate) fn run(self) -> Outcome {
        let (mut rows, mut station_rows) = (rows(), stations::rows());
        let Some(wanted) = &self.code else {
            // Programs expect each element of the JSON to have an HTTP status.
            self.format
                .output
                .write(format_args!("{}\n{}", table(&rows), stations::table(&station_rows)), &rows)?;
            return Ok(Exit::Ok);
        };
        let alias = OPENAI_ALIASES.iter().find(|(alias, _)| alias.eq_ignore_ascii_case(wanted));
        let wanted = alias.map_or(wanted.as_str(), |(_, code)| *code);
        let names = rows.iter().map(|row| row.code).chain(station_rows.iter().map(|row| row.code));
        let distance = |name: &&str| spelling::edits(&name.to_lowercase(), &wanted.to_lowercase());
        let nearest = names.min_by_key(distance).filter(|name| distance(name) <= wanted.len() / 3);
        let is_match = |code: &str, number: Option<i32>| {
            code.eq_ignore_ascii_case(wanted) || number.is_some_and(|number| number.to_string() == wanted)
        };
        rows.retain(|row| is_match(row.code, row.number));
        // Two names are codes of both requests and stations. Only their case distinguishes them.
        let is_request_code = rows.iter().any(|row| row.code == wanted);
        station_rows.retain(|row| !is_request_code && is_match(row.code, Some(row.station_code.into())));
        if rows.is_empty() && station_rows.is_empty() {
            let all = "`lineside explain` lists all";
            let remedy = nearest.map_or_else(|| all.to_owned(), |name| format!("did you mean {name}? {all}"));
            return Err(Failure::new(Exit::Usage, format!("{wanted:?} is not an error code"), "", remedy));
        }
        let texts: String = rows.iter().map(text).chain(station_rows.iter().map(StationRow::text)).collect();
        let all: Vec<_> =
            rows.iter().map(|row| json!(row)).chain(station_rows.iter().map(|row| json!(row))).collect();
        self.format.output.write(texts, &all)?;
        Ok(Exit::Ok)
    }
}

fn text(row: &Row) -> String {
    let Row { code, status, number, executed, retryable, means, remedy } = row;
    let number = number.map(|number| format!(", {number} in JSON-RPC")).unwrap_or_default();
    let ran = match executed {
        Executed::No => "did not run",
        Executed::Maybe => "may have run",
        Executed::Yes => "has run",
    };
    let retry_advice =
        if *retryable { "the same request can succeed later" } else { "the same request would fail again" };
    format!("{code} (HTTP {status}{number}): {means}\n  the model {ran}; {retry_advice}\n  fix: {remedy}\n")
}

fn table(rows: &[Row]) -> Table {
    let mut table = Table::new(["CODE", "HTTP", "MEANING"]).right([1]);
    for Row { code, status, means, .. } in rows {
        table.row([(*code).to_owned(), status.to_string(), (*means).to_owned()]);
    }
    table
}
