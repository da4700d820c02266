//! What is told of a job: the form of Replicate's predictions, with our fields behind it.

use lineside_gateway_core::time;
use lineside_jobs::{Answer, Job, Status};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::status_rows::{BrokerRow, ReplicationRow, WebhookRow};

/// Longest result that is in the document itself, in bytes; a longer one is at `urls.output`.
const OUTPUT_BYTES_MAX: usize = 8 << 20;

/// A job.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Job")]
pub(crate) struct Prediction {
    id: String,
    /// The model that it runs.
    model: String,
    /// Its version, where the request names one; else `latest`.
    version: String,
    /// `starting` while it waits.
    #[schemars(extend("enum" = ["starting", "processing", "succeeded", "failed", "canceled"]))]
    status: &'static str,
    /// Always null: what was sent is not told again.
    #[schemars(with = "Option<bool>")]
    input: Option<()>,
    /// The answer to its request, where that is JSON; any other is at `urls.output`.
    #[schemars(with = "serde_json::Value")]
    output: Option<Box<RawValue>>,
    /// Why it failed or was cancelled.
    error: Option<String>,
    /// Always empty.
    logs: &'static str,
    metrics: Metrics,
    created_at: String,
    started_at: Option<String>,
    completed_at: Option<String>,
    urls: Urls,
    /// How often it was tried.
    attempts: u32,
    /// What came of the tries that failed.
    failures: Vec<Failure>,
    /// The node that answered.
    node: Option<String>,
    /// Where it is kept: on the disk of one `machine`; there and on one NATS `server`; there and on the majority of
    /// three: `cluster`.
    #[schemars(extend("enum" = ["machine", "server", "cluster"]))]
    durability: &'static str,
    /// It does not run before.
    scheduled_at: Option<String>,
    /// It is cancelled then, if it has not ended.
    cancel_at: Option<String>,
    /// When it is deleted, with its result.
    expires_at: Option<String>,
    /// 1 is the highest; 0, of a request that names none, comes last.
    priority: u8,
    /// Jobs of its model that certainly start before it. Other keys and batches take turns with it.
    queue_position: Option<u64>,
    /// Another text after each change.
    revision: String,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct Metrics {
    /// Seconds from its first start to its end.
    #[serde(skip_serializing_if = "Option::is_none")]
    predict_time: Option<f64>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct Urls {
    get: String,
    cancel: String,
    /// The answer as the same request would have had it at once, byte for byte.
    output: String,
    /// Its changes, as server-sent events.
    events: String,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct Failure {
    attempt: u32,
    at: String,
    reason: String,
}

/// A list of jobs, the latest first.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Jobs")]
pub struct Predictions {
    /// Always null.
    #[schemars(with = "Option<String>")]
    pub(super) previous: Option<()>,
    /// Where the list goes on.
    pub(super) next: Option<String>,
    /// Without their results.
    #[schemars(with = "Vec<Prediction>")]
    pub(super) results: Vec<Box<RawValue>>,
    /// Members that are off, and whose jobs are therefore not in the list.
    pub(super) missing: Vec<String>,
    /// The servers that keep copies of jobs, as each gateway finds them; only admins and members see it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) engines: Vec<ReplicationRow>,
    /// Where requests come from beside HTTP; only admins and members see it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) brokers: Vec<BrokerRow>,
    /// Receivers whose webhooks do not arrive; only admins and members see it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) webhooks: Vec<WebhookRow>,
}

/// The path of a job.
pub(super) fn path(job: &Job) -> String {
    format!("/v1/predictions/{}", job.name())
}

/// Changes whenever the job does.
pub(super) fn revision(job: &Job) -> String {
    format!("{}.{}", job.attempt, job.status.as_str())
}

impl Prediction {
    /// The document of a job; with its answer, if that is there.
    pub(crate) fn of(job: &Job, answer: Option<&Answer>) -> Self {
        let path = path(job);
        let last = job.attempts.last();
        let is_over = matches!(job.status, Status::Failed | Status::Canceled);
        let ran_ms = job.ended_at.zip(job.started_at).map(|(end, start)| end.saturating_sub(start));
        let time = |at: Option<u64>| at.map(time::text);
        let node = answer.and_then(|answer| header(answer, "x-lineside-node"));
        Self {
            id: job.name().to_string(),
            model: job.model.clone(),
            version: job.version.clone().unwrap_or_else(|| "latest".to_owned()),
            status: status(job.status),
            input: None,
            output: answer.filter(|_| job.status == Status::Succeeded).and_then(output),
            error: last.filter(|_| is_over).map(|last| last.reason.clone()),
            logs: "",
            metrics: Metrics { predict_time: ran_ms.map(|ms| ms as f64 / 1000.0) },
            created_at: time::text(job.created_at),
            started_at: time(job.started_at),
            completed_at: time(job.ended_at),
            urls: Urls {
                cancel: format!("{path}/cancel"),
                output: format!("{path}/output"),
                events: format!("{path}/events"),
                get: path,
            },
            attempts: job.tries,
            failures: job
                .attempts
                .iter()
                .map(|one| Failure {
                    attempt: one.number,
                    at: time::text(one.ended_at),
                    reason: one.reason.clone(),
                })
                .collect(),
            node: node.map(ToOwned::to_owned),
            durability: durability(job.copies),
            scheduled_at: time(job.scheduled_at),
            cancel_at: time(job.cancel_at),
            expires_at: time(job.expires_at),
            priority: job.priority,
            queue_position: job.ahead,
            revision: revision(job),
        }
    }

    /// The same as JSON.
    pub(crate) fn json(&self) -> Box<RawValue> {
        serde_json::value::to_raw_value(self).expect("texts and numbers")
    }
}

/// What is promised of a job with so many copies. Two servers cannot outvote a failure, and promise no more than one.
const fn durability(copies: u8) -> &'static str {
    match copies {
        0 => "machine",
        1 | 2 => "server",
        _ => "cluster",
    }
}

/// The word that Replicate's clients know; they refuse any other.
pub(super) const fn status(status: Status) -> &'static str {
    match status {
        Status::Delayed | Status::Waiting => "starting",
        Status::Running => "processing",
        Status::Succeeded => "succeeded",
        Status::Failed => "failed",
        Status::Canceled => "canceled",
    }
}

fn header<'a>(answer: &'a Answer, name: &str) -> Option<&'a str> {
    answer.headers.iter().find(|(one, _)| one == name).map(|(_, value)| value.as_str())
}

/// The body of an answer that is one JSON document.
fn output(answer: &Answer) -> Option<Box<RawValue>> {
    let is_json = header(answer, "content-type").is_some_and(|media| media.starts_with("application/json"));
    let fits = answer.body.len() <= OUTPUT_BYTES_MAX;
    let text = std::str::from_utf8(&answer.body).ok().filter(|_| is_json && fits)?;
    RawValue::from_string(text.to_owned()).ok()
}
