//! Tells others of jobs, by Standard Webhooks 1.0.0.
//!
//! Whoever hands in a job names the address, so only hosts are called that the settings list, no redirect is
//! followed, and a proxy is used only where a setting names one.

use std::{collections::BTreeMap, io, path::Path, time::Duration};

use aws_lc_rs::hmac;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::{Response, StatusCode, header};
use lineside_gateway_core::{errors::Rejection, rfc3339, shared::Shared};
use lineside_http::{ClientOptions, Url};
use lineside_jobs::{Job, Notice, Owner, Status, StoreError, UnixMs};
use tokio::time::{Instant, sleep_until};

use crate::{Jobs, document::Prediction, now};

/// How long a receiver has to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// Calls that run at one time.
const CALLS_MAX: usize = 64;

/// Calls to one receiver from which on others go first: one that does not answer holds up itself alone.
const CALLS_OF_ONE_MAX: usize = 8;

/// When a notice is told again whose teller has vanished.
const AGAIN: Duration = Duration::from_secs(60);

/// Shortest time between two looks at what there is to tell.
const LOOK: Duration = Duration::from_millis(50);

/// Longest time without one.
const LOOK_MAX: Duration = Duration::from_secs(60);

/// The pauses between tries that the standard recommends: three days together. What there is to tell of a job is deleted with
/// it, if that is earlier.
const PAUSES_S: [u64; 9] = [5, 300, 1_800, 7_200, 18_000, 36_000, 50_400, 72_000, 86_400];

/// Signs what is told.
pub(super) struct Secret(hmac::Key);

impl Secret {
    /// Reads the key from its file, or makes one.
    pub(super) fn open(file: &Path) -> io::Result<Self> {
        /// A key is a line.
        const BYTES_MAX: u64 = 4096;
        let made = || {
            let text = BASE64.encode(rand::random::<[u8; 32]>());
            lineside_disk::write_whole(file, text.as_bytes(), lineside_disk::SECRET_MODE)?;
            Ok::<_, io::Error>(text.into_bytes())
        };
        let bytes = lineside_disk::read(file, BYTES_MAX)?.map_or_else(made, Ok)?;
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, bytes.trim_ascii())))
    }

    /// The secret that one owner checks signatures with. Who knows it can forge notices for nobody else.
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
/// It is no URL that can be called, or its host is not listed.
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

/// Whether somebody may be told there.
pub(super) fn check(url: &str, jobs: &Jobs) -> Result<(), Rejection> {
    let allowed = allowed_url(url, &jobs.config.load().webhook_hosts);
    allowed.map(drop).map_err(|why| Rejection::bad_request(format!("webhook: {why}")))
}

/// What became of a try.
#[derive(Debug, PartialEq, Eq)]
enum Delivery {
    Yes,
    /// It wants to hear no more.
    Never,
    No {
        why: String,
        again_in: Option<Duration>,
    },
}

/// Tells what there is to tell. Never ends.
pub(super) async fn tell(shared: &Shared, jobs: &Jobs) {
    let mut changes = jobs.store.changes();
    let mut calls = FuturesUnordered::new();
    // Calls that run, by the beginning of their URLs.
    let mut busy: BTreeMap<String, usize> = BTreeMap::new();
    let mut look_at = Instant::now();
    loop {
        if calls.len() < CALLS_MAX && look_at <= Instant::now() {
            let full = busy.iter().filter(|(_, calls)| **calls >= CALLS_OF_ONE_MAX);
            let full = full.map(|(receiver, _)| receiver.clone()).collect();
            let due = match jobs.store.notices(None, now(), after(AGAIN), full, Vec::new()).await {
                Ok((notices, next)) => {
                    let due = next.map(|next| Duration::from_millis(next.saturating_sub(now())));
                    let due =
                        if notices.is_empty() { due.unwrap_or(LOOK_MAX).max(LOOK) } else { Duration::ZERO };
                    for notice in notices {
                        let receiver = receiver(&notice.url).to_owned();
                        *busy.entry(receiver.clone()).or_default() += 1;
                        calls.push(async move {
                            one(shared, jobs, &notice).await;
                            receiver
                        });
                    }
                    due.min(LOOK_MAX)
                }
                Err(error) => {
                    tracing::warn!(%error, "webhooks wait: the job store does not respond");
                    LOOK_MAX
                }
            };
            look_at = Instant::now() + due;
            continue;
        }
        // Past a receiver that takes no more, each look reads all that waits for it.
        let is_full = busy.values().any(|calls| *calls >= CALLS_OF_ONE_MAX);
        let soon = Instant::now() + if is_full { LOOK * 20 } else { LOOK };
        tokio::select! {
            Some(receiver) = calls.next() => {
                let left = busy.remove(&receiver).unwrap_or_default().saturating_sub(1);
                if left > 0 {
                    busy.insert(receiver, left);
                }
                // There may be more for the same one.
                look_at = look_at.min(soon);
            }
            () = sleep_until(look_at), if calls.len() < CALLS_MAX => {}
            // Whatever was missed is in the store. Several changes are looked for at once.
            _ = changes.recv(), if soon < look_at => {
                look_at = soon;
                changes = changes.resubscribe();
            }
        }
    }
}

/// Scheme, host and port of a URL.
fn receiver(url: &str) -> &str {
    let host_at = url.find("://").map_or(0, |at| at + 3);
    let end = url[host_at..].find(['/', '?', '#']).map_or(url.len(), |at| host_at + at);
    &url[..end]
}

fn after(time: Duration) -> UnixMs {
    now().saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

async fn one(shared: &Shared, jobs: &Jobs, notice: &Notice) {
    let Notice { id, job, url, attempt, is_end } = notice;
    if *is_end && !job.status.is_final() {
        // It runs again: its next end has a notice of its own.
        if let Err(error) = jobs.store.settle(*id, None).await {
            tracing::debug!(job = %job.id, %error, "an old notice stays");
        }
        return;
    }
    let allowed = allowed_url(url, &jobs.config.load().webhook_hosts);
    let told = match allowed {
        Ok(to) => {
            post(shared, jobs, notice, to).await.unwrap_or_else(|why| Delivery::No { why, again_in: None })
        }
        // The settings have changed since it was handed in, and may change again.
        Err(why) => Delivery::No { why, again_in: None },
    };
    let again_at = match told {
        Delivery::Yes | Delivery::Never => {
            jobs.webhook_failures().succeeded(receiver(url));
            None
        }
        Delivery::No { why, again_in } => {
            let pause = PAUSES_S.get(*attempt as usize - 1).map(|seconds| Duration::from_secs(*seconds));
            tracing::warn!(job = %job.id, url, attempt, why, "a webhook was not delivered");
            // Without the path and the query, which can hold a client's secret.
            jobs.webhook_failures().failed(
                receiver(url),
                &why,
                *attempt,
                pause.unwrap_or_default(),
                Instant::now(),
            );
            pause.map(|pause| after(pause.max(again_in.unwrap_or_default())))
        }
    };
    if let Err(error) = jobs.store.settle(*id, again_at).await {
        tracing::warn!(job = %job.id, %error, "a webhook may be sent twice: the job store does not respond");
    }
}

async fn post(shared: &Shared, jobs: &Jobs, notice: &Notice, to: Url) -> Result<Delivery, String> {
    let body = body(jobs, notice).await.map_err(|error| error.to_string())?;
    let _room = shared.bodies.reserve(body.len()).map_err(|fault| fault.message)?;
    let id = message_id(notice);
    let timestamp = now() / 1000;
    let config = jobs.config.load_full();
    let options =
        ClientOptions { ca_file: config.webhook_ca.as_deref(), proxy: config.webhook_proxy.as_deref() };
    let request = jobs
        .webhook_client
        .post(to, options)?
        .timeout(ANSWER_WITHIN)
        .header(header::CONTENT_TYPE, "application/json")
        .header("webhook-id", &id)
        .header("webhook-timestamp", timestamp)
        .header("webhook-signature", jobs.secret.sign(notice.job.owner, &id, timestamp, &body))
        .body(body);
    let response = lineside_http::send(request).await?;
    Ok(judge(&response))
}

/// The same whichever gateway tells it: one that takes a job over tells its start again. Each end of a job that ran again is
/// another one.
fn message_id(Notice { job, is_end, .. }: &Notice) -> String {
    if *is_end {
        format!("msg_{}_{}", job.name(), job.ended_at.unwrap_or_default())
    } else {
        format!("msg_{}_start", job.name())
    }
}

fn judge(response: &Response<()>) -> Delivery {
    match response.status() {
        status if status.is_success() => Delivery::Yes,
        StatusCode::GONE => Delivery::Never,
        status if status.is_redirection() => {
            let why = format!(
                "it responded with {status}, and no redirect is followed: name the address that it leads to"
            );
            Delivery::No { why, again_in: None }
        }
        status => Delivery::No {
            why: format!("it responded with {status}"),
            again_in: lineside_http::retry_after(response.headers()),
        },
    }
}

/// The document of the job, with what a webhook has beside it: valid for Replicate's handlers and for those of the standard.
///
/// # Errors
/// The result cannot be read now.
async fn body(jobs: &Jobs, notice: &Notice) -> Result<String, StoreError> {
    let Notice { job, is_end, .. } = notice;
    // By now it may have ended, which is another message.
    let started = || Job { status: Status::Running, ended_at: None, ..job.clone() };
    let job = if *is_end { job } else { &started() };
    let answer = match job.status {
        Status::Succeeded => jobs.store.answer(job.id).await?,
        _ => None,
    };
    let kind = if *is_end { "prediction.completed" } else { "prediction.started" };
    let at = rfc3339::text(at(job, *is_end));
    let document = Prediction::of(job, answer.as_ref()).json();
    Ok(format!("{{\"type\":\"{kind}\",\"timestamp\":\"{at}\",{}", &document.get()[1..]))
}

/// When it happened that is told.
fn at(job: &Job, is_end: bool) -> UnixMs {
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
        for wrong in [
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
            assert_eq!(port(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn calls_are_counted_by_host_and_port() {
        for (url, of) in [
            ("http://mes.lan:81/done?part=7", "http://mes.lan:81"),
            ("https://mes.lan", "https://mes.lan"),
            ("http://[::1]?x=/", "http://[::1]"),
        ] {
            assert_eq!(receiver(url), of);
        }
    }

    #[test]
    fn a_signature_is_the_one_of_the_standard() {
        let home = tempfile::tempdir().expect("a directory");
        let file = home.path().join("webhook.key");
        let secret = Secret::open(&file).expect("writable");
        let owner = Owner::Key([1; 8]);
        let shown = secret.of(owner);
        assert_eq!(Secret::open(&file).expect("readable").of(owner), shown, "the same after a restart");
        assert_ne!(secret.of(Owner::Anybody), shown);
        let raw = BASE64.decode(shown.strip_prefix("whsec_").expect("the mark")).expect("base64");
        let key = hmac::Key::new(hmac::HMAC_SHA256, &raw);
        let signature = secret.sign(owner, "msg_1", 7, "{}");
        let signature = BASE64.decode(signature.strip_prefix("v1,").expect("the version")).expect("base64");
        assert!(hmac::verify(&key, b"msg_1.7.{}", &signature).is_ok());
    }

    #[test]
    fn only_what_was_taken_is_not_told_again() {
        let told = |status: u16| judge(&Response::builder().status(status).body(()).expect("a status"));
        assert_eq!([told(200), told(204), told(410)], [Delivery::Yes, Delivery::Yes, Delivery::Never]);
        for status in [301, 400, 500, 503] {
            assert!(matches!(told(status), Delivery::No { .. }), "{status}");
        }
    }
}
