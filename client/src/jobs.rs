//! Jobs: requests that the cluster takes now and answers later, also when this program has ended meanwhile.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use lineside_wire::method;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{AskError, Client};

/// How long one question waits for a change: less than one member may take for any.
const WATCHED_MS: u64 = 1_500;

/// Before a job is asked for again that could not be asked for.
const PAUSE: Duration = Duration::from_secs(1);

/// The jobs of a client; see [`Client::jobs`].
#[derive(Clone, Debug)]
pub struct Jobs {
    client: Client,
}

/// A job that is to be handed in.
#[derive(Clone, Debug, Default, Serialize)]
#[must_use = "it is handed in by `Jobs::submit`"]
pub struct NewJob {
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    input: Option<BTreeMap<String, Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scheduled_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cancel_after: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    webhook: Option<String>,
}

impl NewJob {
    /// Runs a model, named as `NAME` or `NAME:VERSION`.
    pub fn new(model: impl Into<String>) -> Self {
        Self { model: Some(model.into()), input: Some(BTreeMap::new()), ..Self::default() }
    }

    /// Stands for any request over HTTP that runs a model, such as `/v1/chat/completions` with its JSON.
    pub fn request(path: impl Into<String>, body: Value) -> Self {
        Self { url: Some(path.into()), body: Some(body), ..Self::default() }
    }

    /// Adds an input of the model: numbers or texts, nested as its shape is.
    pub fn input(mut self, name: impl Into<String>, value: impl Into<Value>) -> Self {
        self.input.get_or_insert_default().insert(name.into(), value.into());
        self
    }

    /// Names the job: handed in again under the same name, also by another run of this program, it is the same job.
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        Self { idempotency_key: Some(key.into()), ..self }
    }

    /// Does not run it before.
    pub fn not_before(self, at: SystemTime) -> Self {
        let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        let seconds = since.as_secs() + u64::from(since.subsec_nanos() > 0);
        Self { scheduled_at: Some(seconds.to_string()), ..self }
    }

    /// Cancels it after this time, if it has not ended.
    pub fn cancel_after(self, time: Duration) -> Self {
        // Without a part of a millisecond, and never at once.
        let ms = time.as_millis().max(1);
        Self { cancel_after: Some(format!("{}s{}ms", ms / 1000, ms % 1000)), ..self }
    }

    /// Before others of the same model: 1 is the highest.
    pub fn priority(self, priority: u8) -> Self {
        Self { priority: Some(priority), ..self }
    }

    /// Has this address told of the job. The gateway's settings must list its host.
    pub fn webhook(self, url: impl Into<String>) -> Self {
        Self { webhook: Some(url.into()), ..self }
    }
}

/// How far a job is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobStatus {
    /// It waits for its turn.
    Starting,
    /// A node works on it.
    Processing,
    /// Its result is there.
    Succeeded,
    /// The reason is in [`Job::error`].
    Failed,
    /// By its owner, or because its time was over.
    Canceled,
}

impl JobStatus {
    /// Whether nothing more happens to the job by itself.
    #[must_use]
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Canceled)
    }
}

/// A job as its gateway tells it.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct Job {
    /// Names it at every gateway.
    pub id: String,
    /// The model that it runs.
    pub model: String,
    /// How far it is.
    pub status: JobStatus,
    /// The answer to its request, where that is JSON; lists are without.
    #[serde(default)]
    pub output: Option<Value>,
    /// Why it failed or was cancelled.
    #[serde(default)]
    pub error: Option<String>,
    /// How often it was tried.
    pub attempts: u32,
    /// When it was handed in, as RFC 3339 has it.
    pub created_at: String,
    /// When it ended.
    #[serde(default)]
    pub completed_at: Option<String>,
    /// When it is deleted, with its result.
    #[serde(default)]
    pub expires_at: Option<String>,
    /// Jobs of its model whose turn comes before.
    #[serde(default)]
    pub queue_position: Option<u64>,
    /// Another text after each change.
    pub revision: String,
}

/// A part of the list of jobs, the latest first.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct JobList {
    /// The jobs, without their results.
    pub results: Vec<Job>,
    /// Where the list goes on, for [`Jobs::list_behind`].
    #[serde(default)]
    pub next: Option<String>,
    /// Members that are off, and whose jobs are therefore not in the list.
    #[serde(default)]
    pub missing: Vec<String>,
}

/// Why a job has no result.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// Nobody could be asked for it, or there is no such job.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// It failed, or was cancelled.
    #[error("job {} has failed: {}", .0.id, .0.error.as_deref().unwrap_or("it was cancelled"))]
    Failed(Box<Job>),
    /// Its result is something else.
    #[error("the job's result has an unexpected format: {0}")]
    Form(#[from] serde_json::Error),
}

impl Client {
    /// The jobs of this client: requests that are answered later.
    ///
    /// ```no_run
    /// # async fn run(client: lineside_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use lineside_client::NewJob;
    ///
    /// let job = client.jobs().submit(NewJob::new("add").input("a", [1.0, 2.0]).input("b", [3.0, 4.0])).await?;
    /// // Now, or after a restart of this program:
    /// let sums: serde_json::Value = client.jobs().result(&job.id).await?;
    /// println!("{}", sums["sum"]);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn jobs(&self) -> Jobs {
        Jobs { client: self.clone() }
    }
}

impl Jobs {
    /// Hands in a job. It is on the disk of a gateway when this returns.
    ///
    /// # Errors
    /// Nobody answered, or it was refused. After no answer it may have been taken all the same: with an
    /// [`idempotency_key`](NewJob::idempotency_key) it can be handed in again.
    pub async fn submit(&self, mut job: NewJob) -> Result<Job, AskError> {
        // A question whose answer is lost is asked again: it is the same job then.
        job.idempotency_key.get_or_insert_with(|| format!("{:032x}", rand::random::<u128>()));
        self.client.ask(method::JOBS_SUBMIT, &job).await
    }

    /// A job as it is now, with its result.
    ///
    /// # Errors
    /// Nobody answered, or there is no such job of this client.
    pub async fn get(&self, id: &str) -> Result<Job, AskError> {
        self.client.ask(method::JOBS_GET, &json!({"id": id})).await
    }

    /// The latest jobs, `limit` at most; of one status, or of all.
    ///
    /// # Errors
    /// Nobody answered.
    pub async fn list(&self, limit: u32, status: Option<JobStatus>) -> Result<JobList, AskError> {
        let mut params = json!({"limit": limit});
        if let Some(status) = status {
            params["status"] = json!(status);
        }
        self.client.ask(method::JOBS_LIST, &params).await
    }

    /// The same list where the one before stopped. `None` after the last one.
    ///
    /// # Errors
    /// Nobody answered.
    pub async fn list_behind(&self, list: &JobList) -> Result<Option<JobList>, AskError> {
        let Some((_, query)) = list.next.as_ref().and_then(|next| next.split_once('?')) else {
            return Ok(None);
        };
        let params: BTreeMap<_, _> = query.split('&').filter_map(|pair| pair.split_once('=')).collect();
        self.client.ask(method::JOBS_LIST, &params).await.map(Some)
    }

    /// Cancels a job that has not ended; one that has stays as it is.
    ///
    /// # Errors
    /// Nobody answered, or there is no such job of this client.
    pub async fn cancel(&self, id: &str) -> Result<Job, AskError> {
        self.client.ask(method::JOBS_CANCEL, &json!({"id": id})).await
    }

    /// Runs a job again that failed or was cancelled.
    ///
    /// # Errors
    /// Nobody answered, or there is no such job of this client.
    pub async fn retry(&self, id: &str) -> Result<Job, AskError> {
        self.client.ask(method::JOBS_RETRY, &json!({"id": id})).await
    }

    /// The job once it is no longer as it was, or at once if it has ended. Waits as long as that takes, also while the
    /// gateway that keeps it is off.
    ///
    /// # Errors
    /// There is no such job of this client any more, or nobody is left to ask.
    pub async fn watch(&self, job: &Job) -> Result<Job, AskError> {
        loop {
            let params = json!({"id": job.id, "revision": job.revision, "wait_ms": WATCHED_MS});
            match self.client.ask::<_, Job>(method::JOBS_WATCH, &params).await {
                Ok(now) if now.revision != job.revision || now.status.is_final() => return Ok(now),
                Ok(_) => {}
                Err(AskError::Refused { fault, .. }) if fault.retryable => sleep(PAUSE).await,
                Err(AskError::Late { .. } | AskError::Broken { .. }) => sleep(PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// The result of a job, once it has ended: the answer to its request, as its type. Waits as [`Self::watch`] does.
    ///
    /// # Errors
    /// It failed or was cancelled; there is no such job; or its result has another form.
    pub async fn result<T: DeserializeOwned>(&self, id: &str) -> Result<T, JobError> {
        let mut job = self.get(id).await?;
        while !job.status.is_final() {
            job = self.watch(&job).await?;
        }
        if job.status != JobStatus::Succeeded {
            return Err(JobError::Failed(Box::new(job)));
        }
        // A long one, or one that is no JSON, is not in the document of its job.
        let none = || {
            <serde_json::Error as serde::de::Error>::custom(
                "it is not JSON, or too long: get /v1/predictions/ID/output",
            )
        };
        Ok(serde_json::from_value(job.output.ok_or_else(none)?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_handed_in_with_what_was_said_of_it_and_no_more() {
        let plain = NewJob::new("add").input("a", [1.0]).input("b", [2.0]);
        assert_eq!(json!(plain), json!({"model": "add", "input": {"a": [1.0], "b": [2.0]}}));
        let at = UNIX_EPOCH + Duration::from_millis(6_001);
        let all = NewJob::request("/v2/models/add/infer", json!({"inputs": []})).not_before(at);
        let all = all.cancel_after(Duration::from_millis(90_250)).priority(1).idempotency_key("part-7");
        let expected = json!({
            "url": "/v2/models/add/infer", "body": {"inputs": []}, "scheduled_at": "7", "cancel_after": "90s250ms",
            "priority": 1, "idempotency_key": "part-7",
        });
        assert_eq!(json!(all), expected);
    }
}
