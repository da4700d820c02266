//! Sends webhooks about jobs, according to Standard Webhooks 1.0.0.
//!
//! The submitter of a job chooses the URL. Therefore only hosts that the settings list are called, redirects are not
//! followed, and a proxy is used only if a setting names one.

pub(crate) mod failures;
mod queue;

use std::{io, path::Path, time::Duration};

use aws_lc_rs::hmac;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::{Response, StatusCode, header};
use lineside_gateway_core::{errors::Rejection, gateway::shared::Shared};
use lineside_http::{ClientOptions, Url};
use lineside_jobs::{Job, Notice, Owner, PendingWebhook, Status, StoreError, UnixMs};
use lineside_wire::time;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until},
};

use self::{
    failures::Failure,
    queue::{Address, Entry, Queue, server_of},
};
use crate::{document::JobDocument, now, state::Jobs};

/// The timeout for a receiver's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The size from which a body counts as large.
const LARGE_BYTES: usize = 256 << 10;

/// The maximum number of large bodies that are sent at once. They share the memory budget with live requests.
const LARGE_BODIES_MAX: usize = 64;

/// The backoff after the job store has failed.
const STORE_BACKOFF: Duration = Duration::from_secs(5);

/// The shortest interval between two polls of the store for new webhooks.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The longest interval between two such polls.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The longest backoff between two attempts, whatever `Retry-After` asks for.
const BACKOFF_MAX: Duration = Duration::from_secs(86_400);

/// The backoffs that the standard recommends, three days in total. A webhook is deleted with its job, if that is
/// earlier.
const BACKOFFS_S: [u64; 9] = [5, 300, 1_800, 7_200, 18_000, 36_000, 50_400, 72_000, 86_400];

/// The key that signs webhooks.
pub(super) struct Secret(hmac::Key);

impl Secret {
    /// Reads the key from its file, or generates and saves one.
    pub(super) fn open(file: &Path) -> io::Result<Self> {
        /// A key is one line of text.
        const BYTES_MAX: u64 = 4096;
        let generate = || {
            let text = BASE64.encode(rand::random::<[u8; 32]>());
            lineside_disk::write_whole(file, text.as_bytes(), lineside_disk::SECRET_MODE)?;
            Ok::<_, io::Error>(text.into_bytes())
        };
        let bytes = lineside_disk::read(file, BYTES_MAX)?.map_or_else(generate, Ok)?;
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, bytes.trim_ascii())))
    }

    /// Returns the secret with which one owner verifies signatures. It cannot be used to forge another owner's
    /// webhooks.
    pub(super) fn of(&self, owner: Owner) -> String {
        format!("whsec_{}", BASE64.encode(self.raw(owner)))
    }

    fn raw(&self, owner: Owner) -> hmac::Tag {
        hmac::sign(&self.0, owner.as_bytes())
    }

    fn sign(&self, owner: Owner, id: &str, timestamp: u64, body: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.raw(owner).as_ref());
        let signed = format!("{id}.{timestamp}.{body}");
        format!("v1,{}", BASE64.encode(hmac::sign(&key, signed.as_bytes())))
    }
}

/// Parses the URL of a webhook, with the client's own parser: the host that is checked is the one that is called.
///
/// # Errors
/// The URL cannot be called, or its host is not listed.
fn allowed_url(url: &str, hosts: &[String]) -> Result<Url, String> {
    let url = Url::parse(url).map_err(|_| "it must be a URL such as http://mes.lan/done")?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err("it must begin with http:// or https://".to_owned());
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("it must not hold a user or a password".to_owned());
    }
    let host = url.host_str().ok_or("it names no host")?;
    let with_port = format!("{host}:{}", url.port_or_known_default().unwrap_or_default());
    if !hosts
        .iter()
        .any(|listed| listed.eq_ignore_ascii_case(host) || listed.eq_ignore_ascii_case(&with_port))
    {
        return Err(format!("{with_port} is not an allowed webhook host (jobs.webhook_hosts)"));
    }
    Ok(url)
}

/// Checks that webhooks may be sent to this URL.
pub(super) fn check(url: &str, jobs: &Jobs) -> Result<(), Rejection> {
    let allowed = allowed_url(url, &jobs.config.load().webhook_hosts);
    allowed.map(drop).map_err(|why| Rejection::bad_request(format!("webhook: {why}")))
}

/// The outcome of a delivery attempt.
#[derive(Debug, PartialEq, Eq)]
enum Delivery {
    Accepted,
    /// The receiver wants no further attempt.
    Gone,
    /// The cause needs manual action, which may happen before the next attempt.
    Rejected(String),
    Failed {
        why: String,
        retry_after: Option<Duration>,
    },
}

/// Sends webhooks. Never returns.
pub(super) async fn deliver(shared: &Shared, jobs: &Jobs) {
    let mut changes = jobs.store.changes();
    let large = Semaphore::new(LARGE_BODIES_MAX);
    let (mut queue, mut requests) = (Queue::default(), FuturesUnordered::new());
    let (mut seen, mut poll_at) = (0, Instant::now());
    loop {
        if poll_at <= Instant::now() {
            let interval = load(jobs, &mut seen, &mut queue).await;
            poll_at = Instant::now() + interval;
        }
        let at = Instant::now();
        while let Some(entry) = queue.start(at) {
            let large = &large;
            requests.push(async move { (entry, attempt(shared, jobs, entry.id, large).await) });
        }
        let wake_at = queue.next_wake(at).map_or(poll_at, |wake_at| wake_at.min(poll_at));
        let soon = at + POLL_INTERVAL_MIN;
        tokio::select! {
            Some((entry, backoff)) = requests.next() => {
                queue.finish(entry);
                if let Some(backoff) = backoff {
                    queue.add(entry, Instant::now() + backoff);
                }
            }
            () = sleep_until(wake_at) => {}
            // Missed changes are still in the store, and one poll covers several changes.
            _ = changes.recv(), if soon < poll_at => {
                poll_at = soon;
                changes = changes.resubscribe();
            }
        }
    }
}

/// Queues the next page of the webhooks that were stored after the notice `seen`. Returns the time until the next poll.
async fn load(jobs: &Jobs, seen: &mut i64, queue: &mut Queue) -> Duration {
    match jobs.store.webhooks(*seen).await {
        Ok((added, last)) => {
            let (at, now) = (Instant::now(), now());
            for PendingWebhook { id, url, due_at } in added {
                let backoff = Duration::from_millis(due_at.saturating_sub(now)).min(BACKOFF_MAX);
                queue.add(Entry { id, to: Address::of(&url) }, at + backoff);
            }
            if std::mem::replace(seen, last) == last { POLL_INTERVAL_MAX } else { Duration::ZERO }
        }
        Err(error) => {
            tracing::warn!(%error, "webhooks are delayed: the job store does not respond");
            STORE_BACKOFF
        }
    }
}

fn after(time: Duration) -> UnixMs {
    now().saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

/// Makes one attempt, and returns the time until the next one, if there is one.
async fn attempt(shared: &Shared, jobs: &Jobs, id: i64, large: &Semaphore) -> Option<Duration> {
    let mut notice = match jobs.store.begin_notice(id).await {
        Ok(notice) => notice?,
        Err(error) => {
            tracing::warn!(%error, "a webhook is delayed: the job store does not respond");
            return Some(STORE_BACKOFF);
        }
    };
    let backoff = if notice.is_end && !notice.job.status.is_final() {
        // The job is running again, and its next completion gets a separate webhook.
        None
    } else {
        // The settings may have changed since the job was submitted, and may change again.
        let allowed = allowed_url(&notice.url, &jobs.config.load().webhook_hosts);
        let delivery = match allowed {
            Ok(to) => post(shared, jobs, &notice, to, large).await,
            Err(why) => Ok(Delivery::Rejected(why)),
        };
        if notice.is_end && matches!(delivery, Ok(Delivery::Accepted)) {
            jobs.mark_delivered(&mut notice.job).await;
        }
        record(jobs, &notice, delivery.unwrap_or_else(|why| Delivery::Failed { why, retry_after: None }))
    };
    if let Err(error) = jobs.store.settle(id, backoff.map(after)).await {
        tracing::warn!(job = %notice.job.id, %error, "a webhook may be sent twice: the job store does not respond");
    }
    backoff
}

/// Reports the outcome of an attempt, and returns the time until the next one, if there is one.
fn record(jobs: &Jobs, notice: &Notice, delivery: Delivery) -> Option<Duration> {
    let Notice { job, url, attempt, .. } = notice;
    let scheduled = BACKOFFS_S.get(*attempt as usize - 1).map(|seconds| Duration::from_secs(*seconds));
    let (reason, is_rejection, backoff) = match delivery {
        Delivery::Accepted => {
            jobs.webhook_failures().succeeded(url);
            return None;
        }
        Delivery::Gone => (format!("it responded with {}", StatusCode::GONE), true, None),
        Delivery::Rejected(why) => (why, true, scheduled),
        Delivery::Failed { why, retry_after } => {
            (why, false, scheduled.map(|backoff| retry_after.unwrap_or_default().clamp(backoff, BACKOFF_MAX)))
        }
    };
    // A webhook is deleted with its job.
    let backoff = backoff.filter(|backoff| job.expires_at.is_none_or(|at| after(*backoff) < at));
    let (job, is_given_up) = (job.name().to_string(), backoff.is_none());
    tracing::warn!(
        job,
        to = server_of(url),
        attempt,
        why = reason,
        is_given_up,
        "a webhook was not delivered"
    );
    let failure = Failure { url, reason: &reason, attempt: *attempt, is_rejection, backoff };
    jobs.webhook_failures().failed(failure, Instant::now());
    backoff
}

async fn post(
    shared: &Shared,
    jobs: &Jobs,
    notice: &Notice,
    to: Url,
    large: &Semaphore,
) -> Result<Delivery, String> {
    let read = || async { body(jobs, notice).await.map_err(|error| error.to_string()) };
    let mut body = read().await?;
    let _permit = if body.len() < LARGE_BYTES {
        None
    } else if let Ok(permit) = large.try_acquire() {
        Some(permit)
    } else {
        // Free the body while waiting for a permit.
        drop(body);
        let permit = large.acquire().await.ok();
        body = read().await?;
        permit
    };
    let _reservation = shared.bodies.reserve(body.len()).map_err(|fault| fault.message)?;
    let id = message_id(notice);
    let timestamp = now() / 1000;
    let config = jobs.config.load_full();
    let options =
        ClientOptions { ca_file: config.webhook_ca.as_deref(), proxy: config.webhook_proxy.as_deref() };
    let request = jobs
        .webhook_client
        .post(to, options)
        .map_err(|error| error.to_string())?
        .timeout(RESPONSE_TIMEOUT)
        .header(header::CONTENT_TYPE, "application/json")
        .header("webhook-id", &id)
        .header("webhook-timestamp", timestamp)
        .header("webhook-signature", jobs.secret.sign(notice.job.owner, &id, timestamp, &body))
        .body(body);
    let response = lineside_http::send(request).await.map_err(|error| error.to_string())?;
    Ok(classify(&response))
}

/// Returns the `webhook-id`. It is the same whichever gateway sends it, because one that takes a job over may report
/// its start and end again. The end after a manual retry is a separate event.
fn message_id(Notice { job, is_end, retried_at, .. }: &Notice) -> String {
    if *is_end { format!("msg_{}_{retried_at}", job.name()) } else { format!("msg_{}_start", job.name()) }
}

fn classify(response: &Response<()>) -> Delivery {
    let status = response.status();
    let why = format!("it responded with {status}");
    let is_transient = matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
    match status {
        _ if status.is_success() => Delivery::Accepted,
        StatusCode::GONE => Delivery::Gone,
        _ if status.is_redirection() => Delivery::Rejected(format!(
            "{why}, and no redirect is followed: name the address that it leads to"
        )),
        _ if status.is_client_error() && !is_transient => Delivery::Rejected(why),
        _ => Delivery::Failed { why, retry_after: lineside_http::retry_after(response.headers()) },
    }
}

/// Returns the job's document plus `type` and `timestamp`, which is valid for both Replicate's handlers and Standard
/// Webhooks handlers.
///
/// # Errors
/// The result cannot be read now.
async fn body(jobs: &Jobs, notice: &Notice) -> Result<String, StoreError> {
    let Notice { job, is_end, .. } = notice;
    // Report the job as running even if it has finished since, because that is a separate event.
    let started = || Job { status: Status::Running, ended_at: None, ..job.clone() };
    let job = if *is_end { job } else { &started() };
    let answer = match job.status {
        Status::Succeeded => jobs.store.answer(job.id).await?,
        _ => None,
    };
    let kind = if *is_end { "prediction.completed" } else { "prediction.started" };
    let at = time::text(event_time(job, *is_end));
    let document = JobDocument::of(job, answer.as_ref()).json();
    Ok(format!("{{\"type\":\"{kind}\",\"timestamp\":\"{at}\",{}", &document.get()[1..]))
}

/// Returns the time of the reported event.
fn event_time(job: &Job, is_end: bool) -> UnixMs {
    let at = if is_end { job.ended_at } else { job.started_at };
    at.unwrap_or(job.created_at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hosts_that_are_listed_are_called() {
        let hosts = ["mes.lan".to_owned(), "127.0.0.1:81".to_owned(), "[::1]:82".to_owned()];
        let port = |url: &str| allowed_url(url, &hosts).ok()?.port_or_known_default();
        assert_eq!(port("http://MES.lan/done?x"), Some(80));
        assert_eq!(port("https://mes.lan"), Some(443));
        assert_eq!((port("http://127.0.0.1:81/"), port("http://[::1]:82/")), (Some(81), Some(82)));
        for url in [
            "http://127.0.0.1/",
            "http://mes.lan.evil.example/",
            "http://mes.lan@evil.example/",
            "http://evil.example\\@mes.lan/",
            "http://evil.example/mes.lan",
            "ftp://mes.lan/",
            "/done",
            "mes.lan",
            "",
        ] {
            assert_eq!(port(url), None, "{url}");
        }
    }

    #[test]
    fn signature_follows_standard_webhooks() {
        let home = tempfile::tempdir().expect("a directory");
        let file = home.path().join("webhook.key");
        let secret = Secret::open(&file).expect("writable");
        let owner = Owner::Key([1; 8]);
        let owner_secret = secret.of(owner);
        assert_eq!(
            Secret::open(&file).expect("readable").of(owner),
            owner_secret,
            "the same after a restart"
        );
        assert_ne!(secret.of(Owner::Loopback), owner_secret);
        let raw = BASE64.decode(owner_secret.strip_prefix("whsec_").expect("the mark")).expect("base64");
        let key = hmac::Key::new(hmac::HMAC_SHA256, &raw);
        let signature = secret.sign(owner, "msg_1", 7, "{}");
        let signature = BASE64.decode(signature.strip_prefix("v1,").expect("the version")).expect("base64");
        assert!(hmac::verify(&key, b"msg_1.7.{}", &signature).is_ok());
    }

    #[test]
    fn response_status_decides_the_delivery_outcome() {
        let delivery =
            |status: u16| classify(&Response::builder().status(status).body(()).expect("a status"));
        assert_eq!(
            [delivery(200), delivery(204), delivery(410)],
            [Delivery::Accepted, Delivery::Accepted, Delivery::Gone]
        );
        for status in [301, 400, 404] {
            assert!(matches!(delivery(status), Delivery::Rejected(_)), "{status}");
        }
        for status in [429, 500, 503] {
            assert!(matches!(delivery(status), Delivery::Failed { .. }), "{status}");
        }
    }
}
