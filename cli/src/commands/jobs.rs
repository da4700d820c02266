//! `lineside jobs`: lists, submits, watches, cancels and retries jobs, which are stored requests that run
//! asynchronously.

mod engine;

use std::time::Duration;

use anyhow::anyhow;
use clap::{Args, Subcommand, ValueEnum};
use lineside_client::{AskError, Client};
use lineside_wire::method;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use self::engine::{Engine, EngineArgs};
use super::connect::{ConnectArgs, call_failed, members};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Table},
};

/// The duration of one long poll for a change. It is shorter than the timeout of a call to one member.
const LONG_POLL_MS: u64 = 1_500;

/// The backoff before polling again for a job that is temporarily unavailable.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Printed below the help text.
const EXAMPLES: &str = "\
Examples:
  lineside jobs submit add '{\"a\":[1,2],\"b\":[3,4]}' --watch
  lineside jobs --status failed
  lineside jobs retry --all
With --watch, the exit code is 0 for a job that succeeded, and 1 for one that failed or was cancelled.";

/// `lineside jobs`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
pub(crate) struct JobsArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// Only this job, with its result
    #[arg(conflicts_with = "status")]
    id: Option<String>,
    /// Wait for the job to finish, and print its status changes
    #[arg(short, long, requires = "id")]
    watch: bool,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Args)]
struct ListArgs {
    /// Only jobs in this state
    #[arg(long)]
    status: Option<State>,
    /// Maximum number of jobs to list
    #[arg(long, default_value_t = 20, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the jobs (the default)
    List(ListArgs),
    /// Submit a job
    Submit(SubmitArgs),
    /// Cancel an unfinished job
    Cancel(CancelArgs),
    /// Retry a failed or cancelled job, or all failed jobs
    Retry(RetryArgs),
    /// Show or configure job replication
    Engine(EngineArgs),
}

/// A job's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum State {
    Starting,
    Processing,
    Succeeded,
    Failed,
    Canceled,
}

#[derive(Debug, Args)]
struct SubmitArgs {
    /// The model, as NAME or NAME:VERSION
    model: String,
    /// Its inputs by name, as a JSON object
    #[arg(value_parser = object)]
    input: Map<String, Value>,
    /// Wait for the job to finish, and print its status changes
    #[arg(short, long)]
    watch: bool,
    /// The earliest time to run it, for example 2026-12-24T06:00:00Z
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Cancel it if it has not finished after this duration, for example 6m
    #[arg(long, value_name = "TIME")]
    cancel_after: Option<String>,
    /// Its priority among the model's jobs; 1 is the highest
    #[arg(long, value_name = "N")]
    priority: Option<u8>,
    /// A URL to notify; its host must be in jobs.webhook_hosts
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
struct CancelArgs {
    /// The job id
    id: String,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
struct RetryArgs {
    /// The job id
    #[arg(required_unless_present = "all")]
    id: Option<String>,
    /// All failed jobs
    #[arg(long, conflicts_with = "id")]
    all: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// The displayed fields of a job.
#[derive(Deserialize)]
struct Job {
    id: String,
    model: String,
    status: String,
    attempts: u32,
    created_at: String,
    completed_at: Option<String>,
    #[serde(default)]
    error: Option<String>,
    revision: String,
}

/// The displayed fields of a broker or watched folder.
#[derive(Deserialize)]
struct Broker {
    gateway: String,
    name: String,
    kind: String,
    model: String,
    connected: bool,
    error: Option<String>,
    #[serde(default)]
    warnings: Vec<String>,
    taken: u64,
    refused: u64,
    answered: u64,
}

fn object(text: &str) -> anyhow::Result<Map<String, Value>> {
    serde_json::from_str(text)
        .map_err(|error| anyhow!("{error}: write a JSON object, for example {{\"a\":[1,2]}}"))
}

impl JobsArgs {
    /// Runs the subcommand. Without one, lists the jobs or shows one.
    pub(crate) fn run(self) -> Outcome {
        let Self { action, id, watch, list } = self;
        let output = list.format.output;
        match (action, id) {
            (Some(Action::List(args)), _) => args.run(),
            (Some(Action::Submit(args)), _) => submit(args),
            (Some(Action::Cancel(args)), _) => args.connect.run(async move |client| {
                let job = call(client, method::JOBS_CANCEL, &json!({"id": args.id})).await?;
                show(&job, args.format.output).map(|_| Exit::Ok)
            }),
            (Some(Action::Retry(args)), _) => retry(args),
            (Some(Action::Engine(args)), _) => args.run(),
            (None, Some(id)) => list.connect.run(async move |client| {
                let mut job = call(client, method::JOBS_GET, &json!({"id": id})).await?;
                explain_waiting(client, [&mut job]).await?;
                if watch {
                    watch_job(client, job, output).await
                } else {
                    show(&job, output).map(|_| Exit::Ok)
                }
            }),
            (None, None) => list.run(),
        }
    }
}

impl ListArgs {
    fn run(self) -> Outcome {
        let Self { status, limit, connect, format: FormatArgs { output } } = self;
        connect.run(async move |client| {
            let mut params = json!({"limit": limit});
            if let Some(status) = status.and_then(|status| status.to_possible_value()) {
                params["status"] = status.get_name().into();
            }
            let mut jobs = call(client, method::JOBS_LIST, &params).await?;
            explain_waiting(client, jobs["results"].as_array_mut().into_iter().flatten()).await?;
            list(&jobs, output)
        })
    }
}

async fn call(client: &Client, method: &'static str, params: &Value) -> Result<Value, Failure> {
    client.ask(method, params).await.map_err(|error| call_failed(&error))
}

/// Sets the `error` field of jobs that wait for a model that no node has.
async fn explain_waiting(client: &Client, jobs: impl IntoIterator<Item = &mut Value>) -> Result<(), Failure> {
    let mut waiting = jobs.into_iter().filter(|job| job["status"] == "starting").peekable();
    if waiting.peek().is_none() {
        return Ok(());
    }
    let rows = members(client).await?.members;
    let known = || rows.iter().filter_map(|row| row.member.as_ref()).flat_map(|member| &member.models);
    let listed = client.models().await.unwrap_or_default();
    for job in waiting {
        let name =
            job["model"].as_str().and_then(|model| model.split(':').next()).unwrap_or_default().to_owned();
        if known().any(|model| model.name.as_str() == name) {
            continue;
        }
        let reason = if listed.iter().any(|model| model.name.as_str() == name) {
            "it waits for a target of its route: see `lineside upstreams`".to_owned()
        } else {
            format!("no node has the model {name}")
        };
        job["error"] = reason.into();
    }
    Ok(())
}

fn submit(args: SubmitArgs) -> Outcome {
    let SubmitArgs { model, input, watch, at, cancel_after, priority, webhook, connect, format } = args;
    let mut params = json!({"model": model, "input": input});
    let options = [
        ("scheduled_at", at.map(Value::from)),
        ("cancel_after", cancel_after.map(Value::from)),
        ("priority", priority.map(Value::from)),
        ("webhook", webhook.map(Value::from)),
        // A call whose response is lost is retried. The key keeps that from creating a second job.
        ("idempotency_key", Some(format!("{:032x}", rand::random::<u128>()).into())),
    ];
    for (name, value) in options {
        if let Some(value) = value {
            params[name] = value;
        }
    }
    connect.run(async move |client| {
        let job = call(client, method::JOBS_SUBMIT, &params).await?;
        if watch {
            watch_job(client, job, format.output).await
        } else {
            show(&job, format.output).map(|_| Exit::Ok)
        }
    })
}

fn retry(args: RetryArgs) -> Outcome {
    let RetryArgs { id, connect, format: FormatArgs { output }, .. } = args;
    connect.run(async move |client| {
        if let Some(id) = id {
            let job = call(client, method::JOBS_RETRY, &json!({"id": id})).await?;
            if job["status"] == "succeeded" {
                return Err(Failure::new(
                    Exit::Failure,
                    "the job cannot be retried",
                    "it has succeeded",
                    "`lineside jobs ID` shows its result; submit it again for a new one",
                ));
            }
            return show(&job, output).map(|_| Exit::Ok);
        }
        // List all jobs before retrying any. Otherwise a job that fails again at once would be listed again, without
        // end.
        let mut failed = Vec::new();
        let mut params = json!({"limit": 1000, "status": "failed"});
        loop {
            let mut page = call(client, method::JOBS_LIST, &params).await?;
            if let Some(results) = page["results"].as_array_mut() {
                failed.append(results);
            }
            let next = page["next"].as_str().unwrap_or_default();
            let cursor = next.split(['?', '&']).find_map(|pair| pair.strip_prefix("cursor="));
            let Some(cursor) = cursor else { break };
            params["cursor"] = cursor.into();
        }
        let mut retried = Vec::new();
        for id in failed.iter().filter_map(|job| job["id"].as_str()) {
            retried.push(call(client, method::JOBS_RETRY, &json!({"id": id})).await?);
        }
        match output {
            Format::Json => output::json(&retried)?,
            Format::Table => output::data(format_args!("{} jobs run again\n", retried.len()))?,
        }
        Ok(Exit::Ok)
    })
}

fn read(job: &Value) -> Result<Job, Failure> {
    Job::deserialize(job).map_err(|error| {
        let fix = "upgrade the cluster and this program to the same release";
        Failure::new(Exit::Failure, "the response is not a job", error, fix)
    })
}

/// Prints a job's status changes until it has finished.
async fn watch_job(client: &Client, mut document: Value, output: Format) -> Outcome {
    loop {
        let job = read(&document)?;
        if job.completed_at.is_some() {
            return show(&document, output);
        }
        output::note(format_args!("{}: {}", job.id, job.status));
        let mut revision = job.revision.clone();
        while revision == job.revision {
            let params = json!({"id": job.id, "revision": revision, "wait_ms": LONG_POLL_MS});
            match client.ask::<_, Value>(method::JOBS_WATCH, &params).await {
                Ok(next) => {
                    revision = read(&next)?.revision;
                    document = next;
                }
                // The job's gateway is temporarily down, and still has the job on its disk.
                Err(AskError::Refused { fault, .. }) if fault.retryable => sleep(RETRY_BACKOFF).await,
                Err(AskError::Late { .. }) => sleep(RETRY_BACKOFF).await,
                Err(error) => return Err(call_failed(&error)),
            }
        }
    }
}

/// Prints one job. The exit code is a failure if the job failed or was cancelled.
fn show(document: &Value, output: Format) -> Outcome {
    let job = read(document)?;
    match output {
        Format::Json => output::json(document)?,
        Format::Table => {
            output::data(table([&job]))?;
            if !document["output"].is_null() {
                output::json(&document["output"])?;
            }
        }
    }
    let has_failed = matches!(job.status.as_str(), "failed" | "canceled");
    Ok(if has_failed { Exit::Failure } else { Exit::Ok })
}

fn list(document: &Value, output: Format) -> Outcome {
    if output == Format::Json {
        output::json(document)?;
        return Ok(Exit::Ok);
    }
    let jobs: Vec<Job> =
        document["results"].as_array().into_iter().flatten().map(read).collect::<Result<_, _>>()?;
    if jobs.is_empty() {
        output::note("no jobs found: `lineside jobs submit --help` shows how to submit one");
    } else {
        output::data(table(&jobs))?;
    }
    let missing: Vec<_> =
        document["missing"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    if !missing.is_empty() {
        output::note(format_args!("without the jobs of {}, which did not respond", missing.join(", ")));
    }
    let engines = document["engines"].as_array().into_iter().flatten();
    for engine in engines.filter_map(|engine| Engine::deserialize(engine).ok()) {
        output::note(engine.summary());
    }
    let brokers = document["brokers"].as_array().into_iter().flatten().map(Broker::deserialize);
    let brokers: Vec<_> = brokers.filter_map(Result::ok).collect();
    if !brokers.is_empty() {
        output::data(format_args!("\n{}", broker_table(&brokers)))?;
    }
    for webhook in document["webhooks"].as_array().into_iter().flatten() {
        let [gateway, error] = ["gateway", "error"].map(|field| webhook[field].as_str().unwrap_or_default());
        output::data(format_args!("\n{gateway}: {error}\n"))?;
    }
    Ok(Exit::Ok)
}

fn table<'a>(jobs: impl IntoIterator<Item = &'a Job>) -> Table {
    let mut table = Table::new(["ID", "MODEL", "STATUS", "TRIES", "CREATED", "REASON"]).right([3]);
    for Job { id, model, status, attempts, created_at, error, .. } in jobs {
        let created = created_at.get(..19).unwrap_or(created_at).replace('T', " ");
        let cells = [id.clone(), model.clone(), status.clone(), attempts.to_string(), created];
        let [id, model, status, attempts, created] = cells;
        table.row([id, model, status, attempts, created, error.clone().unwrap_or_default()]);
    }
    table
}

/// Returns the table of job sources other than HTTP: brokers and watched folders.
fn broker_table(brokers: &[Broker]) -> Table {
    let heads = ["BROKER", "KIND", "GATEWAY", "MODEL", "STATUS", "TAKEN", "REFUSED", "ANSWERED", "REASON"];
    let mut table = Table::new(heads).right([5, 6, 7]);
    for Broker { gateway, name, kind, model, connected, error, warnings, taken, refused, answered } in brokers
    {
        let status = if *connected { "connected" } else { "connecting" };
        let counts = [taken, refused, answered].map(u64::to_string);
        let [taken, refused, answered] = counts;
        let [name, kind, gateway, model] = [name, kind, gateway, model].map(String::clone);
        let reason = error.iter().chain(warnings).map(String::as_str).collect::<Vec<_>>().join("; ");
        table.row([name, kind, gateway, model, status.to_owned(), taken, refused, answered, reason]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_says_why_a_job_failed() {
        let job = json!({
            "id": "07-1", "model": "add", "status": "failed", "attempts": 5, "created_at": "2026-12-24T06:00:00.250Z",
            "completed_at": "2026-12-24T06:00:09Z", "error": "every node is lost", "revision": "5.failed",
        });
        let text = table([&read(&job).expect("a job")]).to_string();
        let head = "ID    MODEL  STATUS  TRIES  CREATED              REASON\n";
        let row = "07-1  add    failed      5  2026-12-24 06:00:00  every node is lost\n";
        assert_eq!(text, format!("{head}{row}"));
    }
}
