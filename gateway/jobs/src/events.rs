//! Streams a job's changes as server-sent events. Each event has the whole document, so missing one is harmless.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderName, StatusCode};
use lineside_gateway_core::{errors::Rejection, transport::response::HttpResponse};
use lineside_jobs::JobId;
use serde::Deserialize;

use crate::{
    JobService,
    request::{JobRequest, Watch},
};

/// After this long without a change, a comment is sent, so that proxies keep the connection open.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The fields of a job's document that show its progress.
#[derive(Deserialize)]
struct Progress {
    revision: String,
    completed_at: Option<String>,
}

/// The state of one client's event stream.
struct Watcher {
    service: JobService,
    id: JobId,
    /// The revision of the last document that the client has.
    revision: String,
    is_finished: bool,
}

/// Returns the `Last-Event-ID` header, which is empty for a new stream.
pub(super) fn last_event_id(headers: &HeaderMap) -> &str {
    headers.get(LAST_EVENT_ID).and_then(|id| id.to_str().ok()).unwrap_or_default()
}

/// `GET /v1/predictions/{id}/events`.
pub(super) async fn handle(service: JobService, id: JobId, last: &str) -> Result<HttpResponse, Rejection> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'.';
    if !last.bytes().all(is_valid) {
        return Err(Rejection::bad_request("Last-Event-ID is not that of an event of this job"));
    }
    let watcher = Watcher { service, id, revision: last.to_owned(), is_finished: false };
    if !last.is_empty() && watcher.has_seen_the_end().await {
        // Browsers reconnect after a stream ends, and would get the last event forever. Status 204 stops them.
        return Ok(HttpResponse::text(StatusCode::NO_CONTENT, "text/event-stream", Bytes::new()));
    }
    Ok(HttpResponse::events(stream::unfold(watcher, |mut watcher| async move {
        let event = watcher.next().await?;
        Some((event.into(), watcher))
    })))
}

/// Returns a response's body on one line, and the job's progress if the body is a job's document.
fn read(response: &lineside_jobs::Answer) -> (String, Option<Progress>) {
    // Line breaks are insignificant in JSON.
    let text = String::from_utf8_lossy(&response.body).replace(['\r', '\n'], " ");
    let progress = serde_json::from_str::<Progress>(&text).ok().filter(|_| response.status == StatusCode::OK);
    (text, progress)
}

impl Watcher {
    /// Long-polls the job's document: returns it once it differs from the client's revision, or after `timeout`.
    async fn long_poll(&self, timeout: Duration) -> lineside_jobs::Answer {
        self.service
            .fetch(JobRequest::Get(self.id, Some(Watch { revision: self.revision.clone(), timeout })))
            .await
    }

    async fn has_seen_the_end(&self) -> bool {
        let progress = read(&self.long_poll(Duration::ZERO).await).1;
        progress.is_some_and(|progress| progress.completed_at.is_some() && progress.revision == self.revision)
    }

    /// Returns the next event or comment, or `None` at the end.
    async fn next(&mut self) -> Option<String> {
        if self.is_finished {
            return None;
        }
        let response = tokio::select! {
            response = self.long_poll(KEEP_ALIVE_INTERVAL) => response,
            // The client reconnects to another gateway, and resumes with `Last-Event-ID`.
            () = self.service.gateway.leaving.cancelled() => return None,
        };
        let (text, progress) = read(&response);
        let Some(Progress { revision, completed_at }) = progress else {
            self.is_finished = true;
            return Some(format!("event: error\ndata: {text}\n\n"));
        };
        self.is_finished = completed_at.is_some();
        if revision == self.revision && !self.is_finished {
            return Some(": it has not changed\n\n".to_owned());
        }
        let text = self.service.base.in_json(text.as_bytes()).unwrap_or(text);
        let event = format!("id: {revision}\nevent: prediction\ndata: {text}\n\n");
        self.revision = revision;
        Some(event)
    }
}
