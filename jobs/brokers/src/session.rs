//! One connection to a broker: messages become jobs, and answers go back.
//!
//! The order is what loses nothing: a message is acknowledged once its job is on the disk, and an answer is settled with the
//! store once the broker has it.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use aws_lc_rs::digest;
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{FuturesOrdered, FuturesUnordered},
};
use lineside_jobs::{Job, JobId, JobStore, NewJob, Notice, Owner, Status, StoreError, UnixMs, Webhook};
use serde_json::json;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::{
    BrokerConfig, Kind,
    hex::to_hex,
    request::{self, Asked, Content, Unfit},
    standing::Standing,
};

/// How long a broker has to let a member in.
pub(crate) const CONNECT_WITHIN: Duration = Duration::from_secs(15);

/// Longest message of a broker, in bytes: it sends several ahead. Larger pictures belong into a folder, or into HTTP.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Messages that are stored at one time: they share a flush of the disk.
const STORED_MAX: usize = 32;

/// Bytes of such messages from which on no further one is read.
const STORED_BYTES_MAX: usize = 64 << 20;

/// Answers that a broker may owe a confirmation for. Each is in memory, and as long as an answer may be.
const ANSWERS_MAX: usize = 16;

/// When an answer is given out again whose way was lost.
const AGAIN: Duration = Duration::from_secs(5);

/// How often an answer is given out that nobody takes: for a minute, in which clients come back to a broker that was restarted.
const TRIES_MAX: u32 = 12;

/// When an answer is given out again that could not go, though others can.
const LATER: Duration = Duration::from_secs(60);

/// Every broker takes an answer of so many bytes.
pub(crate) const ANSWER_BYTES_SURE: usize = 64 << 10;

/// Shortest time between two looks at what there is to answer.
const LOOK: Duration = Duration::from_millis(20);

/// Longest time without one.
const LOOK_MAX: Duration = Duration::from_secs(60);

/// Answers to messages that wait for a place of theirs, and that no job keeps.
const UNTOLD_MAX: usize = 1_000;

/// When a store is asked again that takes nothing.
const STORE_AGAIN: Duration = Duration::from_secs(2);

/// What came by a way in.
pub(crate) struct Message<R> {
    pub(crate) content: Content,
    /// What it is acknowledged with.
    pub(crate) receipt: R,
    /// The same each time that the broker delivers this message.
    pub(crate) id: Option<Vec<u8>>,
    /// Where the answer goes, in the words of the way. It has to mean the same after a restart.
    pub(crate) reply_to: Option<String>,
    /// After how long nobody waits any more.
    pub(crate) expires_in: Option<Duration>,
}

/// What became of a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It is a job.
    Taken,
    /// It never will be.
    Refused,
}

/// An answer on its way to who asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    /// None where the message became no job.
    pub(crate) job: Option<JobId>,
    /// That of HTTP.
    pub(crate) status: u16,
    pub(crate) body: Bytes,
}

impl Answer {
    pub(crate) fn is_good(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Itself; where it is longer than that, an error that says where it can be had.
    pub(crate) fn up_to(self, bytes_max: usize) -> Self {
        let bytes = self.body.len();
        let Some(job) = self.job.filter(|_| bytes > bytes_max) else { return self };
        let why = format!(
            "the response has {bytes} bytes, and the broker accepts {bytes_max}: GET \
             /v1/predictions/{job}/output has it"
        );
        let document = json!({"error": why, "code": "LIMIT_EXCEEDED", "job": job.to_string()});
        Self { job: Some(job), status: 413, body: document.to_string().into() }
    }
}

/// What became of an answer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The broker has it.
    Confirmed,
    /// Nobody is there to take it; who asked may come back, as after a restart of the broker.
    Nobody,
    /// Not now, for this reason; others can go.
    Later(String),
    /// It never can, for this reason.
    Impossible(String),
}

/// A connection is of no use any more: why, for people.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Lost(pub(crate) String);

/// One connection, as all ways have it.
pub(crate) trait Link {
    /// What a message is acknowledged with.
    type Receipt: Send;

    /// Acknowledges a message.
    async fn acknowledge(&self, receipt: Self::Receipt, verdict: Verdict) -> Result<(), Lost>;

    /// Sends an answer, and waits until the broker has confirmed it.
    async fn answer(&self, to: &str, answer: &Answer) -> Result<Delivery, Lost>;
}

/// What `connect` of a way gives.
pub(crate) struct Connection<L: Link> {
    pub(crate) link: L,
    /// Short: what waits in it is in memory.
    pub(crate) messages: mpsc::Receiver<Message<L::Receipt>>,
    /// What reads from the broker, and ends with the connection.
    pub(crate) reader: JoinSet<Lost>,
}

/// What stands behind all ways of a member.
pub(crate) struct Desk<'a> {
    pub(crate) config: &'a BrokerConfig,
    pub(crate) standing: &'a Standing,
    pub(crate) store: &'a Arc<dyn JobStore>,
    /// Whose the jobs are.
    pub(crate) owner: Owner,
    pub(crate) bytes_max: usize,
    /// Whether the model of this name may take plain text or a table.
    pub(crate) takes_text: &'a (dyn Fn(&str) -> bool + Sync),
    /// Rings when no further message shall be taken.
    pub(crate) leaving: &'a CancellationToken,
    /// Where people see the results as well.
    #[cfg(feature = "mqtt")]
    pub(crate) results: Option<crate::mqtt::sparkplug::Results>,
}

impl Desk<'_> {
    fn read(&self, content: Content) -> Result<Asked, Unfit> {
        let model = &self.config.model;
        request::read(model, content, self.bytes_max, (self.takes_text)(model))
    }
}

/// Carries messages and answers until the connection is lost.
pub(crate) async fn run<L: Link>(connection: Connection<L>, desk: &Desk<'_>) -> Lost {
    let Connection { link, messages, mut reader } = connection;
    tokio::select! {
        lost = take(&link, messages, desk) => lost,
        lost = give(&link, desk) => lost,
        Some(ended) = reader.join_next() => {
            ended.unwrap_or_else(|_| Lost("an internal error closed the connection; see the log".to_owned()))
        }
    }
}

/// A message whose job is on the disk, or that never will be one.
struct Done<R> {
    receipt: R,
    verdict: Verdict,
    /// What could not be told, and to whom.
    untold: Option<(String, Answer)>,
}

/// Makes jobs of messages.
async fn take<L: Link>(link: &L, mut messages: mpsc::Receiver<Message<L::Receipt>>, desk: &Desk<'_>) -> Lost {
    // Brokers want acknowledgements in the order of their messages.
    let mut stored = FuturesOrdered::new();
    let mut untold = FuturesUnordered::new();
    let mut bytes = 0;
    loop {
        let has_room = stored.len() < STORED_MAX && untold.len() < UNTOLD_MAX && bytes < STORED_BYTES_MAX;
        tokio::select! {
            biased;
            Some((length, done)) = stored.next() => {
                bytes -= length;
                let done: Done<L::Receipt> = match done {
                    Ok(done) => done,
                    Err(lost) => return lost,
                };
                if let Some((to, answer)) = done.untold {
                    let length = answer.body.len();
                    bytes += length;
                    untold.push(async move { (length, tell_later(link, &to, &answer, desk).await) });
                }
                if let Err(lost) = link.acknowledge(done.receipt, done.verdict).await {
                    return lost;
                }
            }
            Some((length, told)) = untold.next() => {
                bytes -= length;
                if let Err(lost) = told {
                    return lost;
                }
            }
            // It ends the wait for a message that has begun below.
            () = desk.leaving.cancelled(), if !desk.leaving.is_cancelled() => {}
            // A member that leaves would keep what it takes now until it comes back: others can have it.
            Some(message) = messages.recv(), if has_room && !desk.leaving.is_cancelled() => {
                let length = match &message.content {
                    Content::Whole(body) => body.len(),
                    Content::TooLong { .. } => 0,
                };
                bytes += length;
                stored.push_back(async move { (length, one(link, message, desk).await) });
            }
            // The reader says why it ended.
            else => std::future::pending().await,
        }
    }
}

async fn one<L: Link>(
    link: &L,
    message: Message<L::Receipt>,
    desk: &Desk<'_>,
) -> Result<Done<L::Receipt>, Lost> {
    let Message { content, receipt, id, reply_to, expires_in } = message;
    let (verdict, answer) = match desk.read(content) {
        Ok(asked) => {
            let job = store(new_job(asked, id, reply_to.clone(), expires_in, desk), desk).await;
            desk.standing.taken.fetch_add(1, Relaxed);
            let job = run_again(job, desk).await;
            // It was there before: whoever sends it again did not get the answer, or lost it.
            let answer = if job.status.is_final() { answer_of(&job, desk).await } else { None };
            (Verdict::Taken, answer)
        }
        Err(unfit) => {
            desk.standing.refused.fetch_add(1, Relaxed);
            tracing::warn!(broker = desk.config.name, why = %unfit, "a message is not a request");
            let (status, body) = unfit.answer();
            (Verdict::Refused, Some(Answer { job: None, status, body }))
        }
    };
    let mut untold = None;
    if let (Some(to), Some(answer)) = (reply_to, answer) {
        let delivery = link.answer(&to, &answer).await?;
        count(&delivery, &answer, desk);
        untold = matches!(delivery, Delivery::Later(_)).then_some((to, answer));
    }
    Ok(Done { receipt, verdict, untold })
}

/// Tries on, without holding up the messages behind it: the store of jobs keeps no such answer.
async fn tell_later<L: Link>(link: &L, to: &str, answer: &Answer, desk: &Desk<'_>) -> Result<(), Lost> {
    let mut tries = 1;
    let delivery = loop {
        sleep(if tries < TRIES_MAX { AGAIN } else { LATER }).await;
        tries += 1;
        match link.answer(to, answer).await? {
            // Nobody hands a file in again whose error was never seen.
            Delivery::Later(_) if tries < TRIES_MAX || desk.config.kind == Kind::Folder => {}
            Delivery::Later(why) => break Delivery::Impossible(why),
            delivery => break delivery,
        }
    };
    count(&delivery, answer, desk);
    Ok(())
}

/// Makes a job of a request that nobody acknowledges, nor sends again: however often it comes, each one runs.
///
/// # Errors
/// It is no request; the answer says why.
pub(crate) async fn ask(body: Bytes, reply_to: String, desk: &Desk<'_>) -> Result<(), Answer> {
    let asked = desk.read(Content::Whole(body)).map_err(|unfit| {
        desk.standing.refused.fetch_add(1, Relaxed);
        let (status, body) = unfit.answer();
        Answer { job: None, status, body }
    })?;
    let job = new_job(asked, None, Some(reply_to), None, desk);
    store(NewJob { idempotency_key: None, ..job }, desk).await;
    desk.standing.taken.fetch_add(1, Relaxed);
    Ok(())
}

fn new_job(
    asked: Asked,
    id: Option<Vec<u8>>,
    reply_to: Option<String>,
    expires_in: Option<Duration>,
    desk: &Desk<'_>,
) -> NewJob {
    let Asked { request, priority, id: own_id } = asked;
    let id = id.or_else(|| own_id.map(String::into_bytes));
    // Some senders give all messages one id: only the same message under it is the same job.
    let key = id.map(|id| {
        let mut key = digest::Context::new(&digest::SHA256);
        let reply_to = reply_to.as_deref().unwrap_or_default();
        let texts = [&desk.config.name, reply_to, &request.target].map(str::as_bytes);
        for part in texts.into_iter().chain([&*id, &*request.body]) {
            key.update(&part.len().to_le_bytes());
            key.update(part);
        }
        to_hex(key.finish().as_ref())
    });
    let broker = Some(desk.config.name.clone());
    NewJob {
        owner: desk.owner,
        model: desk.config.model.clone(),
        request,
        priority,
        cancel_at: expires_in.map(after),
        idempotency_key: key,
        webhook: reply_to.map(|url| Webhook { url, broker, at_start: false, at_end: true }),
        ..NewJob::default()
    }
}

/// Stores a job, however long that takes: until then the broker keeps the message.
async fn store(job: NewJob, desk: &Desk<'_>) -> Job {
    loop {
        match desk.store.submit(job.clone(), now()).await {
            Ok(job) => {
                desk.standing.hold_up(None);
                return job;
            }
            Err(error) => {
                let why = format!("messages wait: {error}");
                if desk.standing.hold_up(Some(&why)) {
                    tracing::warn!(broker = desk.config.name, %error, "messages wait for the job store");
                }
                sleep(STORE_AGAIN).await;
            }
        }
    }
}

/// Has a job run again that came to nothing: whoever sends its message again wants more than to hear that once more.
async fn run_again(job: Job, desk: &Desk<'_>) -> Job {
    if !matches!(job.status, Status::Failed | Status::Canceled) {
        return job;
    }
    match desk.store.retry(job.id, now()).await {
        Ok(again) => again.unwrap_or(job),
        Err(error) => {
            tracing::warn!(job = %job.id, %error, "a resubmitted job cannot be retried");
            job
        }
    }
}

/// Sends answers, also those of jobs that ended while there was no connection.
async fn give<L: Link>(link: &L, desk: &Desk<'_>) -> Lost {
    let mut changes = desk.store.changes();
    let mut sent = FuturesUnordered::new();
    let mut under_way = BTreeSet::new();
    let mut look_at = Instant::now();
    loop {
        if sent.len() < ANSWERS_MAX && look_at <= Instant::now() {
            let name = Some(desk.config.name.clone());
            let pause = match desk
                .store
                .notices(name, now(), after(AGAIN), Vec::new(), under_way.iter().copied().collect())
                .await
            {
                Ok((notices, _)) if !notices.is_empty() => {
                    for notice in notices {
                        under_way.insert(notice.id);
                        sent.push(async move { (notice.id, tell(link, &notice, desk).await) });
                    }
                    Duration::ZERO
                }
                Ok((_, next)) => {
                    let next = next.map(|next| Duration::from_millis(next.saturating_sub(now())));
                    next.unwrap_or(LOOK_MAX).clamp(LOOK, LOOK_MAX)
                }
                Err(error) => {
                    tracing::warn!(broker = desk.config.name, %error, "responses wait for the job store");
                    STORE_AGAIN
                }
            };
            look_at = Instant::now() + pause;
            continue;
        }
        let soon = Instant::now() + LOOK;
        tokio::select! {
            Some((id, done)) = sent.next() => {
                under_way.remove(&id);
                if let Err(lost) = done {
                    return lost;
                }
            }
            () = sleep_until(look_at), if sent.len() < ANSWERS_MAX => {}
            // Whatever was missed is in the store. Several changes are looked for at once.
            _ = changes.recv(), if soon < look_at => {
                look_at = soon;
                changes = changes.resubscribe();
            }
        }
    }
}

async fn tell<L: Link>(link: &L, notice: &Notice, desk: &Desk<'_>) -> Result<(), Lost> {
    // It runs again: its next end has a notice of its own.
    if !notice.job.status.is_final() {
        settle(notice, None, desk).await;
        return Ok(());
    }
    // Without an answer, its store fails: it is told again later.
    let Some(answer) = answer_of(&notice.job, desk).await else { return Ok(()) };
    #[cfg(feature = "mqtt")]
    if let Some(results) = &desk.results {
        results.take(notice, &answer);
    }
    // These brokers do not say how much they take: of a longer answer, they end the connection each time.
    let may_be_too_long = desk.config.kind == Kind::Mqtt3 && notice.attempt > TRIES_MAX;
    let answer = if may_be_too_long { answer.up_to(ANSWER_BYTES_SURE) } else { answer };
    let delivery = link.answer(&notice.url, &answer).await?;
    let again_at = match &delivery {
        Delivery::Nobody if notice.attempt < TRIES_MAX => Some(after(AGAIN)),
        Delivery::Later(_) => Some(after(LATER)),
        Delivery::Confirmed | Delivery::Nobody | Delivery::Impossible(_) => None,
    };
    if again_at.is_none() || delivery != Delivery::Nobody {
        count(&delivery, &answer, desk);
    }
    settle(notice, again_at, desk).await;
    Ok(())
}

async fn settle(notice: &Notice, again_at: Option<UnixMs>, desk: &Desk<'_>) {
    #[cfg(feature = "mqtt")]
    if let Some(results) = desk.results.as_ref().filter(|_| again_at.is_none()) {
        results.settled(notice.id);
    }
    if let Err(error) = desk.store.settle(notice.id, again_at).await {
        tracing::warn!(job = %notice.job.id, %error, "a response may be sent twice: the job store does not \
            respond");
    }
}

fn count(delivery: &Delivery, answer: &Answer, desk: &Desk<'_>) {
    let broker = &desk.config.name;
    let job = answer.job.map(|job| job.to_string()).unwrap_or_default();
    match delivery {
        Delivery::Confirmed => {
            desk.standing.answered.fetch_add(1, Relaxed);
            desk.standing.undelivered(None);
        }
        Delivery::Nobody => {
            desk.standing.unwanted.fetch_add(1, Relaxed);
            desk.standing.undelivered(None);
            tracing::debug!(broker, job, "an answer went to nobody: nobody waits for it any more");
        }
        Delivery::Later(why) => {
            desk.standing.undelivered(Some(&format!("a response waits: {why}")));
            tracing::warn!(broker, job, why, "a response cannot be sent now");
        }
        Delivery::Impossible(why) => {
            desk.standing.unwanted.fetch_add(1, Relaxed);
            desk.standing.undelivered(None);
            tracing::warn!(broker, job, why, "a response is undeliverable, and was dropped");
        }
    }
}

/// What came of a job: the answer that the same request has over HTTP, or why there is none.
pub(crate) async fn answer_of(job: &Job, desk: &Desk<'_>) -> Option<Answer> {
    let stored = match desk.store.answer(job.id).await {
        Ok(stored) => stored,
        Err(StoreError::Full(why) | StoreError::Broken(why) | StoreError::Unavailable(why)) => {
            tracing::warn!(job = %job.id, why, "a response cannot be read");
            return None;
        }
        Err(StoreError::KeyReused(_) | StoreError::Stale { .. }) => None,
    };
    let id = Some(job.id);
    Some(match stored {
        Some(answer) => Answer { job: id, status: answer.status, body: answer.body },
        None => {
            let reason = match (job.status, job.attempts.last()) {
                (_, Some(last)) => last.reason.as_str(),
                (Status::Canceled, None) => "it was cancelled, or timed out",
                (_, None) => "it has no response",
            };
            let document = json!({"error": reason, "code": job.status.as_str(), "job": job.id.to_string()});
            Answer { job: id, status: 500, body: document.to_string().into() }
        }
    })
}

fn after(time: Duration) -> UnixMs {
    now().saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

pub(crate) fn now() -> UnixMs {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
