//! The changes of all jobs of somebody, at whichever gateways they are kept: one stream, which can be resumed.
//!
//! Each gateway is asked for what has changed behind a place of its own, and answers once there is something. The places of
//! all of them together are the cursor with which a client goes on after a break.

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
use lineside_gateway_core::{admission::auth::Who, errors::Rejection, transport::response::HttpResponse};
use lineside_jobs::{Job, Owner, changes_since};
use lineside_wire::{Fault, FaultCode, NodeId};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::{
    sync::broadcast::{Receiver, error::RecvError},
    time::{Instant, sleep, timeout_at},
};

use super::remote;
use crate::{JobService, document::Prediction, errors::rejection, now, request::JobRequest};

/// How long a gateway holds its response while nothing changes.
const HELD: Duration = Duration::from_secs(15);

/// How long it may take beyond that.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// When a member is asked again that did not answer.
const AGAIN: Duration = Duration::from_secs(5);

/// Gateways that a cursor names at most.
const PLACES_MAX: usize = 1000;

/// What one gateway has to tell.
#[derive(Serialize, Deserialize)]
struct Changes {
    changes: Vec<Change>,
    /// Up to where it has looked.
    seen: u64,
}

#[derive(Serialize, Deserialize)]
struct Change {
    place: u64,
    job: Box<RawValue>,
}

/// Answers for the jobs that are kept here: what has changed behind `after`, once there is something.
pub(super) async fn of_here(service: &JobService, mut seen: Option<u64>) -> Result<HttpResponse, Rejection> {
    let (jobs, owner) = (service.local()?, service.visible_owner());
    let until = Instant::now() + HELD;
    // Heard before it is looked, so that nothing comes between the two.
    let mut heard = jobs.store.changes();
    loop {
        let (changed, now_seen) = jobs.store.changed(owner, seen).await.map_err(rejection)?;
        // Those of others were passed over, and there may be more behind them.
        let is_further = seen.is_some_and(|seen| seen < now_seen);
        if !changed.is_empty() || seen.is_none() || until <= Instant::now() {
            let changes =
                changed.iter().map(|job| Change { place: job.change, job: Prediction::of(job, None).json() });
            let changes = Changes { changes: changes.collect(), seen: now_seen };
            return Ok(HttpResponse::json(StatusCode::OK, &changes));
        }
        seen = Some(now_seen);
        if !is_further {
            next_change(&mut heard, owner, until).await;
        }
    }
}

/// Waits until a job of somebody changes, or it may have; until then at most.
async fn next_change(heard: &mut Receiver<Arc<Job>>, owner: Option<Owner>, until: Instant) {
    loop {
        match timeout_at(until, heard.recv()).await {
            Ok(Ok(job)) if owner.is_some_and(|owner| job.owner != owner) => {}
            Ok(Ok(_) | Err(RecvError::Lagged(_) | RecvError::Closed)) | Err(_) => return,
        }
    }
}

/// A change, and the cursor behind it.
pub struct News {
    pub job: Box<RawValue>,
    pub cursor: String,
}

/// Where somebody is in the changes of its jobs.
pub struct Feed {
    service: JobService,
    /// Where gateways begin that come later: they are heard from their first change on.
    began: Option<u64>,
    /// How far each gateway was heard.
    places: BTreeMap<NodeId, u64>,
    /// Those that are asked now.
    asked: BTreeSet<NodeId>,
    answers: FuturesUnordered<BoxFuture<'static, (NodeId, Option<Changes>)>>,
    news: VecDeque<(NodeId, Change)>,
}

impl Feed {
    /// Goes on behind a cursor; without one, from now.
    ///
    /// # Errors
    /// The text is no cursor.
    pub fn new(service: JobService, cursor: &str) -> Result<Self, Fault> {
        let place = |place: &str| {
            let (member, number) = place.split_once('.')?;
            Some((member.parse::<NodeId>().ok()?, number.parse::<u64>().ok()?))
        };
        let places: Option<BTreeMap<NodeId, u64>> =
            cursor.split('~').filter(|place| !place.is_empty()).take(PLACES_MAX).map(place).collect();
        let text = "the cursor is invalid: take it from the last event, or leave it out";
        Ok(Self {
            service,
            began: None,
            places: places.ok_or_else(|| Fault::new(FaultCode::InvalidParams, text))?,
            asked: BTreeSet::new(),
            answers: FuturesUnordered::new(),
            news: VecDeque::new(),
        })
    }

    /// The next change; `None` when there was none for a while.
    pub async fn next(&mut self) -> Option<News> {
        loop {
            if let Some((member, change)) = self.news.pop_front() {
                self.places.insert(member, change.place);
                let prefixed = self.service.base.in_json(change.job.get().as_bytes());
                let job = prefixed.and_then(|job| RawValue::from_string(job).ok()).unwrap_or(change.job);
                return Some(News { job, cursor: self.cursor() });
            }
            self.ask();
            let Some((member, answered)) = self.answers.next().await else {
                // Nobody keeps jobs.
                sleep(HELD).await;
                return None;
            };
            self.asked.remove(&member);
            let Some(Changes { mut changes, seen }) = answered else { continue };
            match changes.last_mut() {
                Some(last) => last.place = seen,
                None => {
                    let is_first = self.places.insert(member, seen).is_none();
                    if !is_first {
                        return None;
                    }
                }
            }
            self.news.extend(changes.into_iter().map(|change| (member, change)));
        }
    }

    /// Asks every gateway that is not asked already, also those that came since.
    fn ask(&mut self) {
        let own = self.service.own();
        let members = self.service.gateway.cluster.members().members.into_iter();
        let others = members.filter(|row| row.member.as_ref().is_some_and(|member| member.gateway));
        let all: BTreeSet<_> = others.map(|row| row.node).chain(own).collect();
        for member in all {
            if !self.asked.insert(member) {
                continue;
            }
            let request = JobRequest::Changes(self.places.get(&member).copied().or(self.began));
            let service = self.service.clone();
            self.answers.push(Box::pin(async move {
                let answered = ask_member(&service, member, request).await;
                let changes = answered.and_then(|body| serde_json::from_slice(&body).ok());
                if changes.is_none() {
                    sleep(AGAIN).await;
                }
                (member, changes)
            }));
        }
        self.began.get_or_insert_with(|| changes_since(now()));
    }

    fn cursor(&self) -> String {
        let mut cursor = String::new();
        for (member, place) in &self.places {
            // Writing to a String cannot fail.
            let _ = write!(cursor, "{}{member}.{place}", if cursor.is_empty() { "" } else { "~" });
        }
        cursor
    }

    /// Whether its owner may still see its jobs: its key may have been revoked.
    fn is_allowed(&self) -> bool {
        match &self.service.caller.who {
            Who::Key(key) => self.service.gateway.shared.auth.key_of(*key.id).is_some(),
            Who::Anonymous | Who::Certificate(_) | Who::Internal { .. } => true,
        }
    }
}

async fn ask_member(service: &JobService, member: NodeId, request: JobRequest) -> Option<Bytes> {
    let (status, body) = if Some(member) == service.own() {
        let answer = service.fetch(request).await;
        (answer.status, answer.body)
    } else {
        let deadline = Instant::now() + HELD + ANSWER_WITHIN;
        let (head, body) = service
            .cluster()
            .pass_on(member, remote::forwarded(&service.caller, &request), deadline)
            .await
            .ok()?;
        (head.status, body)
    };
    (status == StatusCode::OK).then_some(body)
}

/// `GET /v1/predictions/events`.
pub(crate) fn answer(service: JobService, cursor: &str) -> Result<HttpResponse, Rejection> {
    let feed = Feed::new(service, cursor)?;
    Ok(HttpResponse::events(stream::unfold(feed, |mut feed| async move {
        let gateway = Arc::clone(&feed.service.gateway);
        let news = tokio::select! {
            news = feed.next() => news,
            // The client comes again, to another gateway, and says what it has seen last.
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
