//! Jobs: requests that the cluster stores and runs asynchronously, even after the client has exited.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use lineside_wire::{method, time::since_epoch};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{AskError, Client};

/// Duration of one long poll. Must be shorter than the pool's timeout for one attempt, which is two seconds.
const LONG_POLL_MS: u64 = 1_500;

/// Delay before a failed poll is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A handle for submitting and managing jobs. Created by [`Client::jobs`].
#[derive(Clone, Debug)]
pub struct Jobs {
    client: Client,
}

/// A builder for a job, to be passed to [`Jobs::submit`].
#[derive(Clone, Debug, Default, Serialize)]
#[must_use = "a job does nothing until it is passed to `Jobs::submit`"]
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
    /// Creates a job that runs `model`, given as `NAME` or `NAME:VERSION`.
    pub fn new(model: impl Into<String>) -> Self {
        Self { model: Some(model.into()), input: Some(BTreeMap::new()), ..Self::default() }
    }

    /// Creates a job from the path and JSON body of an HTTP inference request, such as `/v1/chat/completions`.
    pub fn request(path: impl Into<String>, body: Value) -> Self {
        Self { url: Some(path.into()), body: Some(body), ..Self::default() }
    }

    /// Adds a model input: numbers or strings, in arrays nested according to its shape.
    pub fn input(mut self, name: impl Into<String>, value: impl Into<Value>) -> Self {
        self.input.get_or_insert_default().insert(name.into(), value.into());
        self
    }

    /// Sets the input of an image model: the contents of a JPEG, PNG, BMP or TIFF file.
    pub fn image(self, file: &[u8]) -> Self {
        self.input("image", format!("data:application/octet-stream;base64,{}", BASE64_STANDARD.encode(file)))
    }

    /// Sets the idempotency key. Submitting the same key again, even after a restart, returns the existing job.
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        Self { idempotency_key: Some(key.into()), ..self }
    }

    /// Sets the earliest start time, rounded up to a whole second.
    pub fn not_before(self, at: SystemTime) -> Self {
        let since = since_epoch(at);
        let seconds = since.as_secs() + u64::from(since.subsec_nanos() > 0);
        Self { scheduled_at: Some(seconds.to_string()), ..self }
    }

    /// Cancels the job if it has not finished within `time`.
    pub fn cancel_after(self, time: Duration) -> Self {
        // Round down to milliseconds, but never to zero.
        let ms = time.as_millis().max(1);
        Self { cancel_after: Some(format!("{}s{}ms", ms / 1000, ms % 1000)), ..self }
    }

    /// Sets the priority among the jobs of the same model. 1 is the highest.
    pub fn priority(self, priority: u8) -> Self {
        Self { priority: Some(priority), ..self }
    }

    /// Sets a URL to notify about the job. The gateway's settings must allow its host.
    pub fn webhook(self, url: impl Into<String>) -> Self {
        Self { webhook: Some(url.into()), ..self }
    }
}

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobStatus {
    /// The job is queued.
    Starting,
    /// A node is running the job.
    Processing,
    /// The result is available.
    Succeeded,
    /// The job failed; see [`Job::error`].
    Failed,
    /// The job was cancelled by its owner, or timed out.
    Canceled,
}

impl JobStatus {
    /// Returns whether the job has finished, successfully or not.
    #[must_use]
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Canceled)
    }
}

/// A snapshot of a job.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct Job {
    /// The job's id, valid at every gateway.
    pub id: String,
    /// The model that the job runs.
    pub model: String,
    /// The job's state.
    pub status: JobStatus,
    /// The response, if it is JSON. Omitted in a [`JobList`].
    #[serde(default)]
    pub output: Option<Value>,
    /// Why the job failed or was cancelled.
    #[serde(default)]
    pub error: Option<String>,
    /// The number of attempts so far.
    pub attempts: u32,
    /// When the job was submitted, in RFC 3339 format.
    pub created_at: String,
    /// When the job finished.
    #[serde(default)]
    pub completed_at: Option<String>,
    /// When the job and its result will be deleted.
    #[serde(default)]
    pub expires_at: Option<String>,
    /// The number of jobs for the same model that are ahead in the queue.
    #[serde(default)]
    pub queue_position: Option<u64>,
    /// An opaque value that changes whenever the job does.
    pub revision: String,
}

/// One page of jobs, newest first.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct JobList {
    /// The jobs, without their results.
    pub results: Vec<Job>,
    /// The cursor of the next page, which [`Jobs::list_behind`] fetches.
    #[serde(default)]
    pub next: Option<String>,
    /// Unreachable members, whose jobs are missing from the list.
    #[serde(default)]
    pub missing: Vec<String>,
}

/// The error of [`Jobs::result`].
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// No gateway responded, or the job does not exist.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// The job failed or was cancelled.
    #[error("job {} has failed: {}", .0.id, .0.error.as_deref().unwrap_or("it was cancelled"))]
    Failed(Box<Job>),
    /// The result cannot be deserialized into the requested type.
    #[error("the job's result has an unexpected format: {0}")]
    Form(#[from] serde_json::Error),
}

impl Client {
    /// Returns a handle to this client's jobs: requests that the cluster stores and runs asynchronously.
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
    /// Submits a job, and returns once a gateway has written it to disk.
    ///
    /// # Errors
    /// No gateway responded, or the job was rejected. Without a response, the job may still have been accepted: set an
    /// [`idempotency_key`](NewJob::idempotency_key) to resubmit it safely.
    pub async fn submit(&self, mut job: NewJob) -> Result<Job, AskError> {
        // The pool resubmits after an invalid response, although the job may exist. The key prevents a duplicate.
        job.idempotency_key.get_or_insert_with(|| format!("{:032x}", rand::random::<u128>()));
        self.client.ask(method::JOBS_SUBMIT, &job).await
    }

    /// Fetches a job, including its result.
    ///
    /// # Errors
    /// No gateway responded, or this client has no such job.
    pub async fn get(&self, id: &str) -> Result<Job, AskError> {
        self.client.ask(method::JOBS_GET, &json!({"id": id})).await
    }

    /// Lists up to `limit` jobs, newest first, optionally filtered by `status`.
    ///
    /// # Errors
    /// No gateway responded.
    pub async fn list(&self, limit: u32, status: Option<JobStatus>) -> Result<JobList, AskError> {
        let mut params = json!({"limit": limit});
        if let Some(status) = status {
            params["status"] = json!(status);
        }
        self.client.ask(method::JOBS_LIST, &params).await
    }

    /// Fetches the page after `list`. Returns `None` if `list` is the last page.
    ///
    /// # Errors
    /// No gateway responded.
    pub async fn list_behind(&self, list: &JobList) -> Result<Option<JobList>, AskError> {
        let Some((_, query)) = list.next.as_ref().and_then(|next| next.split_once('?')) else {
            return Ok(None);
        };
        let params: BTreeMap<_, _> = query.split('&').filter_map(|pair| pair.split_once('=')).collect();
        self.client.ask(method::JOBS_LIST, &params).await.map(Some)
    }

    /// Cancels a job. Has no effect on a finished job.
    ///
    /// # Errors
    /// No gateway responded, or this client has no such job.
    pub async fn cancel(&self, id: &str) -> Result<Job, AskError> {
        self.client.ask(method::JOBS_CANCEL, &json!({"id": id})).await
    }

    /// Requeues a failed or cancelled job.
    ///
    /// # Errors
    /// No gateway responded, or this client has no such job.
    pub async fn retry(&self, id: &str) -> Result<Job, AskError> {
        self.client.ask(method::JOBS_RETRY, &json!({"id": id})).await
    }

    /// Waits until the job differs from the snapshot `job`, and returns it. Returns at once if the job has finished.
    ///
    /// There is no timeout: the wait continues while the gateway that stores the job is down.
    ///
    /// # Errors
    /// The job no longer exists, or no member is available.
    pub async fn watch(&self, job: &Job) -> Result<Job, AskError> {
        loop {
            let params = json!({"id": job.id, "revision": job.revision, "wait_ms": LONG_POLL_MS});
            match self.client.ask::<_, Job>(method::JOBS_WATCH, &params).await {
                Ok(latest) if latest.revision != job.revision || latest.status.is_final() => {
                    return Ok(latest);
                }
                Ok(_) => {}
                Err(AskError::Refused { fault, .. }) if fault.retryable => sleep(RETRY_DELAY).await,
                Err(AskError::Late { .. } | AskError::Broken { .. }) => sleep(RETRY_DELAY).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits for a job to finish, and deserializes its result. Like [`Self::watch`], it has no timeout.
    ///
    /// # Errors
    /// The job failed, was cancelled or does not exist, or its result is not a `T`.
    pub async fn result<T: DeserializeOwned>(&self, id: &str) -> Result<T, JobError> {
        let mut job = self.get(id).await?;
        while !job.status.is_final() {
            job = self.watch(&job).await?;
        }
        if job.status != JobStatus::Succeeded {
            return Err(JobError::Failed(Box::new(job)));
        }
        // The gateway omits a result that is large, or is not JSON.
        let missing_output = || {
            <serde_json::Error as serde::de::Error>::custom(
                "it is not JSON, or too long: get /v1/predictions/ID/output",
            )
        };
        Ok(serde_json::from_value(job.output.ok_or_else(missing_output)?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_handed_in_with_what_was_said_of_it_and_no_more() {
        let plain = NewJob::new("add").input("a", [1.0]).input("b", [2.0]);
        assert_eq!(json!(plain), json!({"model": "add", "input": {"a": [1.0], "b": [2.0]}}));
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(6_001);
        let all = NewJob::request("/v2/models/add/infer", json!({"inputs": []})).not_before(at);
        let all = all.cancel_after(Duration::from_millis(90_250)).priority(1).idempotency_key("part-7");
        let expected = json!({
            "url": "/v2/models/add/infer", "body": {"inputs": []}, "scheduled_at": "7", "cancel_after": "90s250ms",
            "priority": 1, "idempotency_key": "part-7",
        });
        assert_eq!(json!(all), expected);
    }
}
