//! `lineside explain`: what an error's code means, and what to do.

use clap::Args;
use lineside_gateway::status;
use lineside_wire::{Executed, FaultCode};
use serde::Serialize;

use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Table},
};

/// `lineside explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// A code such as MODEL_NOT_FOUND, or its number in JSON-RPC [default: all of them]
    #[arg(allow_negative_numbers = true)]
    code: Option<String>,
    #[command(flatten)]
    format: FormatArgs,
}

/// A code as it is told.
#[derive(Debug, Serialize)]
struct Row {
    code: &'static str,
    /// Of the answer over HTTP.
    status: u16,
    /// In JSON-RPC and between members; the gateway's own have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<i32>,
    executed: Executed,
    retryable: bool,
    means: &'static str,
    remedy: &'static str,
}

/// What only the gateway says, about requests that no node has seen.
const OF_THE_GATEWAY: [(&str, u16, &str, &str); 19] = [
    (
        "UNAUTHENTICATED",
        401,
        "a key is needed, or the one that was sent is not valid",
        "send one that `lineside keys create` printed, as X-Api-Key or as a bearer token",
    ),
    ("NOT_FOUND", 404, "nothing is served at this path", "look at /docs of the same address for the paths"),
    (
        "METHOD_NOT_ALLOWED",
        405,
        "the path takes another HTTP method",
        "use one that the header `allow` names",
    ),
    (
        "REQUEST_TIMEOUT",
        408,
        "the body of the request stopped coming, or came too slowly",
        "send as many bytes as Content-Length says; look at the network between",
    ),
    (
        "UNSUPPORTED_MEDIA_TYPE",
        415,
        "the body is compressed, or a picture, in a form that is not read",
        "send it as the message says",
    ),
    ("UPGRADE_REQUIRED", 426, "this path is for a WebSocket", "connect with a WebSocket client"),
    ("NOT_IMPLEMENTED", 501, "this process cannot do it", "see the message for what can"),
    (
        "CHANGE_FAILED",
        400,
        "a node could not load or unload the model",
        "`nodes` of the answer says which, and why",
    ),
    ("NOT_READY", 503, "this gateway can get no model served now", "`lineside status` says what is missing"),
    ("JOB_NOT_FOUND", 404, "the id is none of a job", "`lineside jobs` lists those there are"),
    (
        "JOB_GONE",
        410,
        "the job's time is over, or it is not one of yours",
        "fetch results sooner, or keep them longer (jobs.keep_results)",
    ),
    (
        "JOB_HAS_NO_ANSWER",
        409,
        "the job was cancelled, or failed without an answer",
        "`lineside jobs ID` says which, and why; `lineside jobs retry ID` runs a failed one again",
    ),
    (
        "REQUEST_IN_PROGRESS",
        409,
        "a request with this Idempotency-Key is being taken just now",
        "send it again: the answer is the same job",
    ),
    (
        "IDEMPOTENCY_KEY_REUSED",
        422,
        "this Idempotency-Key came with another body before",
        "give each request a key of its own",
    ),
    ("FILE_OF_BATCH", 409, "the file belongs to a batch", "it is deleted with the batch (jobs.keep_results)"),
    ("JOBS_OFF", 501, "this gateway takes no jobs", "ask another one, or set jobs.enabled"),
    (
        "STORE_FULL",
        503,
        "there is no room for another job",
        "free some of the disk, or raise jobs.count_max or jobs.bytes_max; requests without Prefer: respond-async are served",
    ),
    ("STORE_BROKEN", 503, "the store of jobs fails", "the log of the member says why: look at its disk"),
    (
        "COPIES_UNAVAILABLE",
        503,
        "too few of the servers with copies of jobs can be reached",
        "`lineside jobs engine` says how each of them is, and what to do",
    ),
];

/// What a fault means, and what whoever sees it does. Without a catch-all, so that a new one stops at the compiler.
const fn of_fault(code: FaultCode) -> (&'static str, &'static str) {
    match code {
        FaultCode::ParseError => {
            ("the request is no JSON or MessagePack", "send it as UTF-8; a JSON linter finds the place")
        }
        FaultCode::InvalidRequest => {
            ("the request lacks what every request has", "see the message, and /docs for an example")
        }
        FaultCode::MethodNotFound => {
            ("there is no such method here", "`rpc.discover` lists them; releases may differ")
        }
        FaultCode::InvalidParams => (
            "the inputs or parameters do not fit the model",
            "`lineside models NAME` tells names, types and shapes",
        ),
        FaultCode::Internal => {
            ("a defect of Lineside", "look for the request's id in the log of the member, and report it")
        }
        FaultCode::PermissionDenied => (
            "the key or certificate may not do this",
            "`lineside keys list` and `lineside certs roles` say who may",
        ),
        FaultCode::ModelNotFound => {
            ("no node has this model or version", "`lineside models` lists those there are")
        }
        FaultCode::ModelUnavailable => (
            "the model is known and does not serve now",
            "`lineside models` says why; while it loads, try again",
        ),
        FaultCode::Busy => {
            ("no node has room", "try again after `retry_after_ms`; more nodes, or larger batches, help")
        }
        FaultCode::DeadlineExceeded => {
            ("the time ran out before the model ran", "give it more time, or more nodes")
        }
        FaultCode::DeadlineExceededRunning => {
            ("the time ran out while the model ran", "give it more time than the model takes")
        }
        FaultCode::Cancelled => {
            ("the caller called it off", "nothing, unless nobody did: then a proxy closed the connection")
        }
        FaultCode::Draining => ("the node is leaving", "try again: another one answers"),
        FaultCode::LimitExceeded => {
            ("something is larger than a stated limit", "send less, or raise the limit that is named")
        }
        FaultCode::InferenceFailed => {
            ("the model ran and failed on this input", "see the message; the input is at fault")
        }
        FaultCode::Lost => {
            ("the node was lost before its answer", "try again, unless running it twice does harm")
        }
        FaultCode::Unreachable => {
            ("no member could be reached", "`lineside members` says who is there; look at the network")
        }
        FaultCode::RateLimited => {
            ("this caller asks too often", "wait as long as Retry-After says; gateway.rate_per_second")
        }
        FaultCode::ModelRejected => {
            ("the file is no model that may run", "`lineside models check DIRECTORY` says why")
        }
        FaultCode::SequenceLost => {
            ("the state of the sequence is gone", "begin it again with sequence_start")
        }
    }
}

fn rows() -> Vec<Row> {
    let faults = FaultCode::ALL.iter().map(|code| {
        let (means, remedy) = of_fault(*code);
        let executed = code.executed();
        let retryable = code.retryable();
        let status = status(*code).as_u16();
        let number = Some(code.number());
        Row { code: code.name(), status, number, executed, retryable, means, remedy }
    });
    let of_gateway = OF_THE_GATEWAY.map(|(code, status, means, remedy)| {
        let (executed, retryable) = match code {
            "CHANGE_FAILED" => (Executed::Maybe, true),
            "NOT_READY" | "REQUEST_IN_PROGRESS" | "STORE_FULL" | "STORE_BROKEN" | "COPIES_UNAVAILABLE" => {
                (Executed::No, true)
            }
            _ => (Executed::No, false),
        };
        Row { code, status, number: None, executed, retryable, means, remedy }
    });
    faults.chain(of_gateway).collect()
}

impl ExplainArgs {
    /// Explains one code, or lists all.
    pub(crate) fn run(self) -> Outcome {
        let mut rows = rows();
        if let Some(wanted) = &self.code {
            let is_meant = |row: &Row| {
                row.code.eq_ignore_ascii_case(wanted)
                    || row.number.is_some_and(|number| number.to_string() == *wanted)
            };
            let wanted_code = wanted.to_uppercase();
            let distance = |row: &&Row| strsim::damerau_levenshtein(row.code, &wanted_code);
            let nearest = rows.iter().min_by_key(distance).filter(|row| distance(row) <= wanted.len() / 3);
            let all = "`lineside explain` lists all";
            let remedy =
                nearest.map_or_else(|| all.to_owned(), |row| format!("did you mean {}? {all}", row.code));
            rows.retain(is_meant);
            if rows.is_empty() {
                let what = format!("{wanted:?} is no code of an error");
                return Err(Failure::new(Exit::Usage, what, "", remedy));
            }
        }
        match (self.format.output, &rows[..]) {
            (Format::Json, _) => output::json(&rows)?,
            (Format::Table, [row]) => output::data(text(row))?,
            (Format::Table, rows) => output::data(table(rows))?,
        }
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
    let again =
        if *retryable { "the same request can succeed later" } else { "the same request would fail again" };
    format!("{code} (HTTP {status}{number}): {means}\n  the model {ran}; {again}\n  fix: {remedy}\n")
}

fn table(rows: &[Row]) -> Table {
    let mut table = Table::new(["CODE", "HTTP", "MEANS"]).right([1]);
    for Row { code, status, means, .. } in rows {
        table.row([(*code).to_owned(), status.to_string(), (*means).to_owned()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_code_of_the_documentation_is_explained_with_its_status() {
        let document = include_str!("../../../docs/reference/errors.md");
        let errors = document.split("\n## Errors\n").nth(1).unwrap().split("\n## ").next().unwrap();
        let mut told = BTreeSet::new();
        for line in errors.lines().filter(|line| line.starts_with("| ")) {
            let mut cells = line.split('|').skip(1);
            let statuses = cells.next().unwrap();
            for code in cells.next().unwrap().split('`').skip(1).step_by(2) {
                let row = rows().into_iter().find(|row| row.code == code);
                let row = row.unwrap_or_else(|| panic!("{code} is not explained"));
                // A path that is too long has a status of its own.
                let fits = statuses.contains(&row.status.to_string()) || code == "INVALID_REQUEST";
                assert!(fits, "{code} has {statuses}, not {}", row.status);
                told.insert(code);
            }
        }
        for row in rows() {
            assert!(told.contains(row.code), "{} is in no row of the document", row.code);
        }
    }
}
