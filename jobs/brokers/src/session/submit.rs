//! Finds or stores the job of a message.
//!
//! A repeated message maps to the same job, unless that job's result is from a different model than the one that serves
//! now.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use aws_lc_rs::digest;
use bytes::Bytes;
use lineside_jobs::{Job, NewJob, Status, StoreError, Webhook};
use tokio::time::{Instant, sleep};

use super::{Response, STORE_RETRY_DELAY, SessionState, after, now, response::with_id};
use crate::{
    Kind, MODEL_IDENTITY, field,
    request::{self, Content, ParsedMessage},
};

/// How long a repeated message waits to learn the serving version: brokers redeliver right at startup, before the
/// models are listed. After the timeout, the message runs again.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the version is polled meanwhile.
const VERSION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The status key under which a store that rejects jobs is reported.
const STORE_PROBLEM: &str = "store";

/// The policy for a message that arrives while the store is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WhenFull {
    Wait,
    Fail,
}

/// Returns the request in a message, or the error response to it.
pub(super) fn read(content: Content, state: &SessionState<'_>) -> Result<ParsedMessage, Response> {
    let model = &state.config.model;
    let source = content.source_of_id();
    request::read(model, content, state.bytes_max, state.models.takes_text(model)).map_err(|invalid| {
        state.health.refused.fetch_add(1, Relaxed);
        tracing::warn!(broker = state.config.name, why = %invalid, "a message is not a request");
        let (status, body) = invalid.to_response();
        with_id(Response { job: None, status, body }, &source)
    })
}

/// Submits a request that is never acknowledged or redelivered. It has no idempotency key, so every copy runs.
///
/// # Errors
/// The error response, if the body is not a valid request.
pub(crate) async fn submit_untracked(
    body: Bytes,
    reply_to: String,
    state: &SessionState<'_>,
) -> Result<(), Response> {
    let job = new_job(read(Content::Whole(body), state)?, None, Some(reply_to), None, state);
    let _waits_instead_of_failing =
        submit(NewJob { idempotency_key: None, ..job }, WhenFull::Wait, state).await;
    Ok(())
}

pub(super) fn new_job(
    parsed: ParsedMessage,
    id: Option<Vec<u8>>,
    reply_to: Option<String>,
    expires_in: Option<Duration>,
    state: &SessionState<'_>,
) -> NewJob {
    let ParsedMessage { mut request, priority, id: own_id, part } = parsed;
    request.headers.extend(part.as_deref().and_then(request::part_header));
    let id = id.or_else(|| own_id.map(String::into_bytes));
    // Some senders give all messages the same id, so the idempotency key covers the content too.
    let key = id.map(|id| {
        let mut key = digest::Context::new(&digest::SHA256);
        let reply_to = reply_to.as_deref().unwrap_or_default();
        let texts = [&state.config.name, reply_to, &request.target].map(str::as_bytes);
        // The part number is included, since the store rejects a known key for a request with other headers.
        for bytes in texts.into_iter().chain([&*id, &*request.body]).chain(part.as_deref().map(str::as_bytes))
        {
            key.update(&bytes.len().to_le_bytes());
            key.update(bytes);
        }
        hex::encode(key.finish().as_ref())
    });
    let broker = Some(state.config.name.clone());
    NewJob {
        owner: state.owner,
        model: state.config.model.clone(),
        request,
        priority,
        cancel_at: expires_in.map(after),
        idempotency_key: key,
        webhook: reply_to.map(|url| Webhook { url, broker, at_end: true, ..Webhook::default() }),
        ..NewJob::default()
    }
}

/// Returns the job for a request: a new one, or the existing one of a repeated message.
///
/// # Errors
/// The store is full, with [`WhenFull::Fail`].
pub(super) async fn submit(
    mut new: NewJob,
    when_full: WhenFull,
    state: &SessionState<'_>,
) -> Result<Job, StoreError> {
    let mut job = store(&new, when_full, state).await?;
    if job.status == Status::Succeeded {
        let version = serving_version(state).await;
        let identity = state.models.identity(&state.config.model);
        // With the model's identity in the key, the message is one job for each model. That job's result may be from
        // yet another model, so the last attempt has no key.
        let key = new
            .idempotency_key
            .take()
            .map(|key| format!("{key}@{}", identity.as_deref().unwrap_or_default()));
        let serving = version.zip(identity);
        for key in [key, None] {
            if job.status != Status::Succeeded || is_from(&job, serving.as_ref(), state).await {
                break;
            }
            new.idempotency_key = key;
            job = store(&new, when_full, state).await?;
        }
    }
    state.health.taken.fetch_add(1, Relaxed);
    Ok(retry_if_failed(job, state).await)
}

async fn serving_version(state: &SessionState<'_>) -> Option<String> {
    let deadline = Instant::now() + VERSION_TIMEOUT;
    loop {
        let version = state.models.version(&state.config.model);
        if version.is_some() || deadline <= Instant::now() {
            return version;
        }
        sleep(VERSION_POLL_INTERVAL).await;
    }
}

/// Whether a job's result is from the model of this version and identity.
async fn is_from(job: &Job, serving: Option<&(String, String)>, state: &SessionState<'_>) -> bool {
    let Some((version, identity)) = serving else { return false };
    let Ok(Some(response)) = state.store.answer(job.id).await else { return false };
    // During a rollout, another version than the listed one may have run.
    field::top_level(&response.body, "model_version").is_none_or(|ran| ran.as_str() == Some(version.as_str()))
        && response.headers.iter().any(|(name, ran)| name == MODEL_IDENTITY && ran == identity)
}

/// Stores a job, and retries for as long as it takes, unless the store is full and `when_full` is `Fail`. Until then
/// the broker keeps the message.
async fn store(job: &NewJob, when_full: WhenFull, state: &SessionState<'_>) -> Result<Job, StoreError> {
    let mut is_logged = false;
    loop {
        let error = match state.store.submit(job.clone(), now()).await {
            Err(error) if when_full == WhenFull::Wait || !matches!(error, StoreError::Full(_)) => error,
            stored => {
                state.health.problem(STORE_PROBLEM, None);
                return stored;
            }
        };
        let risk = match state.config.kind {
            Kind::Mqtt | Kind::Mqtt3 => {
                ". The broker drops those beyond its queue limit (max_queued_messages in Mosquitto)"
            }
            Kind::Folder | Kind::RabbitMq | Kind::Redis | Kind::Kafka => "",
        };
        state.health.problem(STORE_PROBLEM, Some(format!("messages wait: {error}{risk}")));
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!(broker = state.config.name, %error, "a message waits for the job store");
        }
        sleep(STORE_RETRY_DELAY).await;
    }
}

/// Retries a failed or cancelled job: a sender who repeats its message wants a new attempt, not the old error.
async fn retry_if_failed(job: Job, state: &SessionState<'_>) -> Job {
    if !matches!(job.status, Status::Failed | Status::Canceled) {
        return job;
    }
    match state.store.retry(job.id, now()).await {
        Ok(retried) => retried.unwrap_or(job),
        Err(error) => {
            tracing::warn!(job = %job.id, %error, "a resubmitted job cannot be retried");
            job
        }
    }
}
