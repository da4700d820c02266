//! One resumable stream of the changes to a caller's jobs, on all gateways.
//!
//! Each gateway is long-polled for the changes after its own sequence number. The sequence numbers of all gateways
//! together form the cursor with which a client resumes the stream.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Write as _,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use http::StatusCode;
use lineside_gateway_core::{
    admission::auth::Permission, errors::Rejection, transport::response::HttpResponse,
};
use lineside_jobs::{Job, Owner, changes_since};
use lineside_wire::{Fault, FaultCode, NodeId};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::{
    sync::broadcast::{Receiver, error::RecvError},
    time::{Instant, sleep, timeout_at},
};

use super::remote;
use crate::{JobService, document::JobDocument, errors::rejection, now, request::JobRequest};

/// How long a gateway holds a long poll open while nothing changes.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(15);

/// The extra time that a gateway has to respond, beyond the long poll.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The backoff before a member that did not respond is polled again.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// The maximum number of gateways in a cursor.
const CURSOR_GATEWAYS_MAX: usize = 1000;

/// One gateway's response to a poll.
#[derive(Serialize, Deserialize)]
struct Changes {
    changes: Vec<Change>,
    /// The sequence number up to which the gateway has scanned.
    seen: u64,
}

#[derive(Serialize, Deserialize)]
struct Change {
    place: u64,
    job: Box<RawValue>,
}

/// Long-polls the local jobs: responds with the changes after the sequence number `seen`, once there are any.
pub(super) async fn local_changes(
    service: &JobService,
    mut seen: Option<u64>,
) -> Result<HttpResponse, Rejection> {
    let (jobs, owner) = (service.local()?, service.visible_owner());
    let deadline = Instant::now() + LONG_POLL_TIMEOUT;
    // Subscribe before querying, so that no change is missed between the two.
    let mut subscription = jobs.store.changes();
    loop {
        let (changed, now_seen) = jobs.store.changed(owner, seen).await.map_err(rejection)?;
        // Other owners' changes were skipped, and more changes may follow them.
        let has_advanced = seen.is_some_and(|seen| seen < now_seen);
        if !changed.is_empty() || seen.is_none() || deadline <= Instant::now() {
            let changes = changed
                .iter()
                .map(|job| Change { place: job.change, job: JobDocument::of(job, None).json() });
            let changes = Changes { changes: changes.collect(), seen: now_seen };
            return Ok(HttpResponse::json(StatusCode::OK, &changes));
        }
        seen = Some(now_seen);
        if !has_advanced {
            next_change(&mut subscription, owner, deadline).await;
        }
    }
}

/// Waits until one of the owner's jobs changes or may have changed, or until the deadline.
async fn next_change(subscription: &mut Receiver<Arc<Job>>, owner: Option<Owner>, deadline: Instant) {
    loop {
        match timeout_at(deadline, subscription.recv()).await {
            Ok(Ok(job)) if owner.is_some_and(|owner| job.owner != owner) => {}
            Ok(Ok(_) | Err(RecvError::Lagged(_) | RecvError::Closed)) | Err(_) => return,
        }
    }
}

/// A change, and the cursor that resumes after it.
pub struct News {
    pub job: Box<RawValue>,
    pub cursor: String,
}

/// A caller's position in the stream of its jobs' changes.
pub struct Feed {
    service: JobService,
    /// The starting sequence number for gateways that join later, so that their first changes are not missed.
    initial_sequence: Option<u64>,
    /// The last sequence number received from each gateway.
    sequences: BTreeMap<NodeId, u64>,
    /// The gateways with a poll in flight.
    in_flight: BTreeSet<NodeId>,
    polls: FuturesUnordered<BoxFuture<'static, (NodeId, Option<Changes>)>>,
    pending: VecDeque<(NodeId, Change)>,
}

impl Feed {
    /// Creates a feed that resumes after a cursor. With an empty cursor, it starts from now.
    ///
    /// # Errors
    /// The cursor is invalid.
    pub fn new(service: JobService, cursor: &str) -> Result<Self, Fault> {
        let parse_entry = |entry: &str| {
            let (member, number) = entry.split_once('.')?;
            Some((member.parse::<NodeId>().ok()?, number.parse::<u64>().ok()?))
        };
        let sequences: Option<BTreeMap<NodeId, u64>> = cursor
            .split('~')
            .filter(|entry| !entry.is_empty())
            .take(CURSOR_GATEWAYS_MAX)
            .map(parse_entry)
            .collect();
        let text = "the cursor is invalid: take it from the last event, or leave it out";
        Ok(Self {
            service,
            initial_sequence: None,
            sequences: sequences.ok_or_else(|| Fault::new(FaultCode::InvalidParams, text))?,
            in_flight: BTreeSet::new(),
            polls: FuturesUnordered::new(),
            pending: VecDeque::new(),
        })
    }

    /// Returns the next change, or `None` if there was none for a while.
    pub async fn next(&mut self) -> Option<News> {
        loop {
            if let Some((member, change)) = self.pending.pop_front() {
                self.sequences.insert(member, change.place);
                let prefixed = self.service.base.in_json(change.job.get().as_bytes());
                let job = prefixed.and_then(|job| RawValue::from_string(job).ok()).unwrap_or(change.job);
                return Some(News { job, cursor: self.cursor() });
            }
            self.start_polls();
            let Some((member, response)) = self.polls.next().await else {
                // No gateway stores jobs.
                sleep(LONG_POLL_TIMEOUT).await;
                return None;
            };
            self.in_flight.remove(&member);
            let Some(Changes { mut changes, seen }) = response else { continue };
            match changes.last_mut() {
                Some(last) => last.place = seen,
                None => {
                    let is_first = self.sequences.insert(member, seen).is_none();
                    if !is_first {
                        return None;
                    }
                }
            }
            self.pending.extend(changes.into_iter().map(|change| (member, change)));
        }
    }

    /// Polls every gateway that has no poll in flight, including those that have joined since the last call.
    fn start_polls(&mut self) {
        let own = self.service.own();
        let members = self.service.gateway.cluster.members().members.into_iter();
        let others = members.filter(|row| row.member.as_ref().is_some_and(|member| member.gateway));
        let all: BTreeSet<_> = others.map(|row| row.node).chain(own).collect();
        for member in all {
            if !self.in_flight.insert(member) {
                continue;
            }
            let request = JobRequest::Changes(self.sequences.get(&member).copied().or(self.initial_sequence));
            let service = self.service.clone();
            self.polls.push(Box::pin(async move {
                let response = poll_member(&service, member, request).await;
                let changes = response.and_then(|body| serde_json::from_slice(&body).ok());
                if changes.is_none() {
                    sleep(RETRY_BACKOFF).await;
                }
                (member, changes)
            }));
        }
        self.initial_sequence.get_or_insert_with(|| changes_since(now()));
    }

    fn cursor(&self) -> String {
        let mut cursor = String::new();
        for (member, sequence) in &self.sequences {
            // Writing to a String cannot fail.
            let _ = write!(cursor, "{}{member}.{sequence}", if cursor.is_empty() { "" } else { "~" });
        }
        cursor
    }

    /// Returns whether the caller may still see its jobs. Its key may have been revoked, rotated or restricted.
    fn is_allowed(&self) -> bool {
        let allows =
            |permission| self.service.gateway.shared.auth.allows(&self.service.caller, permission, None);
        allows(Permission::Infer) || allows(Permission::AllJobs)
    }
}

async fn poll_member(service: &JobService, member: NodeId, request: JobRequest) -> Option<Bytes> {
    let (status, body) = if Some(member) == service.own() {
        let answer = service.fetch(request).await;
        (answer.status, answer.body)
    } else {
        let deadline = Instant::now() + LONG_POLL_TIMEOUT + RESPONSE_TIMEOUT;
        let (head, body) = service
            .cluster()
            .pass_on(member, remote::to_wire(&service.caller, &request), deadline)
            .await
            .ok()?;
        (head.status, body)
    };
    (status == StatusCode::OK).then_some(body)
}

/// `GET /v1/predictions/events`.
pub(crate) fn handle(service: JobService, cursor: &str) -> Result<HttpResponse, Rejection> {
    let feed = Feed::new(service, cursor)?;
    Ok(HttpResponse::events(stream::unfold(feed, |mut feed| async move {
        let gateway = Arc::clone(&feed.service.gateway);
        let news = tokio::select! {
            news = feed.next() => news,
            // The client reconnects to another gateway, and resumes with `Last-Event-ID`.
            () = gateway.leaving.cancelled() => return None,
        };
        if !feed.is_allowed() {
            return None;
        }
        let event = match news {
            Some(News { job, cursor }) => format!("id: {cursor}\nevent: prediction\ndata: {}\n\n", job.get()),
            None => ": nothing has changed\n\n".to_owned(),
        };
        Some((event.into(), feed))
    })))
}
