//! The JSON document of a job: Replicate's prediction format, followed by Lineside's own fields.

use lineside_jobs::{Answer, Job, Status};
use lineside_wire::time;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::status_rows::{BrokerRow, ReplicationRow, WebhookRow};

/// The largest result that is embedded in the document, in bytes. A larger one is available at `urls.output`.
const OUTPUT_BYTES_MAX: usize = 8 << 20;

/// A job.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Job")]
pub(crate) struct JobDocument {
    id: String,
    /// The model that it runs.
    model: String,
    /// Its version, where the request names one; else `latest`.
    version: String,
    /// `starting` while it waits.
    #[schemars(extend("enum" = ["starting", "processing", "succeeded", "failed", "canceled"]))]
    status: &'static str,
    /// Always null: the input is not echoed.
    #[schemars(with = "Option<bool>")]
    input: Option<()>,
    /// The response to the job's request, if it is JSON. Any other response is at `urls.output`.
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
    /// The number of attempts.
    attempts: u32,
    /// The attempts that failed.
    failures: Vec<Failure>,
    /// The node that answered.
    node: Option<String>,
    /// Where the job is stored: on the disk of one `machine`; also on one NATS `server`; or also on the majority of a
    /// `cluster` of three.
    #[schemars(extend("enum" = ["machine", "server", "cluster"]))]
    durability: &'static str,
    /// The job does not start before this time.
    scheduled_at: Option<String>,
    /// The job is cancelled at this time, unless it has finished.
    cancel_at: Option<String>,
    /// When it is deleted, with its result.
    expires_at: Option<String>,
    /// 1 is the highest. 0 means that the request named none, and is the lowest.
    priority: u8,
    /// The number of jobs of the same model that will certainly start first. Other API keys and batches are scheduled
    /// in turn with it.
    queue_position: Option<u64>,
    /// An opaque value that changes whenever the job does.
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
    /// The response that a synchronous request would have got, byte for byte.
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
    /// The URL of the next page.
    pub(super) next: Option<String>,
    /// The jobs, without their results.
    #[schemars(with = "Vec<JobDocument>")]
    pub(super) results: Vec<Box<RawValue>>,
    /// The members that are offline, whose jobs are therefore not listed.
    pub(super) missing: Vec<String>,
    /// The replication servers, as each gateway sees them; only admins and members see this.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) engines: Vec<ReplicationRow>,
    /// The brokers and watched folders; only admins and members see this.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) brokers: Vec<BrokerRow>,
    /// Receivers whose webhooks do not arrive; only admins and members see it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) webhooks: Vec<WebhookRow>,
}

/// Returns a job's URL path.
pub(super) fn path(job: &Job) -> String {
    format!("/v1/predictions/{}", job.name())
}

/// Returns a value that changes whenever the job does.
pub(super) fn revision(job: &Job) -> String {
    format!("{}.{}", job.attempt, job.status.as_str())
}

impl JobDocument {
    /// Builds a job's document, with its response if there is one.
    pub(crate) fn of(job: &Job, answer: Option<&Answer>) -> Self {
        let path = path(job);
        let last = job.attempts.last();
        let is_unsuccessful = matches!(job.status, Status::Failed | Status::Canceled);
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
            error: last.filter(|_| is_unsuccessful).map(|last| last.reason.clone()),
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

    /// Returns the document as JSON.
    pub(crate) fn json(&self) -> Box<RawValue> {
        serde_json::value::to_raw_value(self).expect("texts and numbers")
    }
}

/// Returns the durability of a job with this many replicas. Two servers have no quorum after a failure, so they
/// guarantee no more than one.
const fn durability(copies: u8) -> &'static str {
    match copies {
        0 => "machine",
        1 | 2 => "server",
        _ => "cluster",
    }
}

/// Returns Replicate's name for a status. Its clients reject any other.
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

/// Returns a response's body, if it is JSON and small enough to embed.
fn output(answer: &Answer) -> Option<Box<RawValue>> {
    let is_json = header(answer, "content-type").is_some_and(|media| media.starts_with("application/json"));
    let fits = answer.body.len() <= OUTPUT_BYTES_MAX;
    let text = std::str::from_utf8(&answer.body).ok().filter(|_| is_json && fits)?;
    RawValue::from_string(text.to_owned()).ok()
}
