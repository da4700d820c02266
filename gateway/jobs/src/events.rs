//! The changes of a job, as server-sent events. Each has the whole document, so that one that was missed does no harm.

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

/// After so long without a change a comment comes, which keeps proxies from closing the connection.
const COMMENT_EVERY: Duration = Duration::from_secs(15);

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// What of a document says how far its job is.
#[derive(Deserialize)]
struct Head {
    revision: String,
    completed_at: Option<String>,
}

/// Where a client of events is.
struct Follower {
    service: JobService,
    id: JobId,
    /// Of the last document that it has.
    revision: String,
    is_over: bool,
}

/// What a client of events has seen last; nothing, where it begins.
pub(super) fn last_seen(headers: &HeaderMap) -> &str {
    headers.get(LAST_EVENT_ID).and_then(|id| id.to_str().ok()).unwrap_or_default()
}

/// `GET /v1/predictions/{id}/events`.
pub(super) async fn answer(service: JobService, id: JobId, last: &str) -> Result<HttpResponse, Rejection> {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'.';
    if !last.bytes().all(is_word) {
        return Err(Rejection::bad_request("Last-Event-ID is not that of an event of this job"));
    }
    let follower = Follower { service, id, revision: last.to_owned(), is_over: false };
    if !last.is_empty() && follower.has_seen_the_end().await {
        // Browsers connect again after the end, and would have the last event for ever: this status ends that.
        return Ok(HttpResponse::text(StatusCode::NO_CONTENT, "text/event-stream", Bytes::new()));
    }
    Ok(HttpResponse::events(stream::unfold(follower, |mut follower| async move {
        let event = follower.next().await?;
        Some((event.into(), follower))
    })))
}

/// A document on one line, and what it says of its job; nothing, where it is none.
fn read(answered: &lineside_jobs::Answer) -> (String, Option<Head>) {
    // Nothing in a document needs the ends of its lines.
    let text = String::from_utf8_lossy(&answered.body).replace(['\r', '\n'], " ");
    let head = serde_json::from_str::<Head>(&text).ok().filter(|_| answered.status == StatusCode::OK);
    (text, head)
}

impl Follower {
    /// The document, as soon as it is not the last one that the client has, and after this time in any case.
    async fn ask(&self, timeout: Duration) -> lineside_jobs::Answer {
        self.service
            .fetch(JobRequest::Get(self.id, Some(Watch { revision: self.revision.clone(), timeout })))
            .await
    }

    async fn has_seen_the_end(&self) -> bool {
        let head = read(&self.ask(Duration::ZERO).await).1;
        head.is_some_and(|head| head.completed_at.is_some() && head.revision == self.revision)
    }

    /// The next event or comment; `None` at the end.
    async fn next(&mut self) -> Option<String> {
        if self.is_over {
            return None;
        }
        let answered = tokio::select! {
            answered = self.ask(COMMENT_EVERY) => answered,
            // The client comes again, to another gateway, and says what it has seen last.
            () = self.service.gateway.leaving.cancelled() => return None,
        };
        let (text, head) = read(&answered);
        let Some(Head { revision, completed_at }) = head else {
            self.is_over = true;
            return Some(format!("event: error\ndata: {text}\n\n"));
        };
        self.is_over = completed_at.is_some();
        if revision == self.revision && !self.is_over {
            return Some(": it has not changed\n\n".to_owned());
        }
        let text = self.service.base.in_json(text.as_bytes()).unwrap_or(text);
        let event = format!("id: {revision}\nevent: prediction\ndata: {text}\n\n");
        self.revision = revision;
        Some(event)
    }
}
