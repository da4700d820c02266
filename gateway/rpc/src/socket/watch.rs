//! Subscriptions, as notifications: `cluster.watch` has the members at once and at each change, `gateway.watch` what the
//! page shows, `jobs.subscribe` each job of the caller that changes.

use std::{sync::Arc, time::Duration};

use lineside_gateway_core::admission::auth::Caller;
use lineside_gateway_jobs::feed::Feed;
use lineside_wire::{Fault, gateway_method, method};
use serde::Serialize;
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{Out, session::Session};
use crate::{
    feed::{SentParts, Snapshot},
    jsonrpc::{self, ErrorObject},
    methods::table::{self, JOBS_SUBSCRIBE, Wire},
};

/// Shortest time between two lists: a restarting cluster changes many times a second, and nobody reads so fast.
const LIST_EVERY: Duration = Duration::from_millis(100);

/// The notification with which news come.
const SUBSCRIPTION: &str = "$/subscription";

/// One subscription, whose news have not begun.
pub(super) struct Watch {
    pub(super) number: u64,
    /// The order to end.
    pub(super) ends: CancellationToken,
    pub(super) subject: Subject,
}

/// What a subscription is about, and where its news come from.
pub(super) enum Subject {
    /// The members, at once and whenever this rings.
    Members(watch::Receiver<()>),
    Page(watch::Receiver<Option<Arc<Snapshot>>>),
    /// The caller's jobs, each when it changes.
    Jobs(Box<Feed>),
}

#[derive(Serialize)]
struct News<T> {
    subscription: String,
    /// From 0, without gaps: states that nobody had time to read are not numbered.
    seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<T>,
    /// Where another subscription goes on behind this.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ErrorObject>,
}

impl Session {
    /// Tells the news until the client or the gateway ends it.
    pub(super) async fn watch(&self, watch: Watch) {
        let Watch { number, ends, subject } = watch;
        let told = async {
            match subject {
                Subject::Members(changes) => self.tell_members(number, changes).await,
                Subject::Page(snapshots) => self.tell_page(number, snapshots).await,
                Subject::Jobs(feed) => self.tell_jobs(number, feed).await,
            }
        };
        tokio::select! {
            biased;
            () = ends.cancelled() => {}
            () = told => {}
        }
        self.watches().close(number);
    }

    async fn tell_members(&self, number: u64, mut changes: watch::Receiver<()>) {
        let mut seq = 0;
        loop {
            // The list is made when there is a place for it: a slow client gets what is so now, not what was so.
            let Ok(place) = self.outbox.reserve().await else { return };
            changes.mark_unchanged();
            let shard = &self.asking.shard;
            let allowed = self.watcher(method::CLUSTER_WATCH).map(|caller| {
                let mut members = shard.cluster.members();
                caller.redact_members(&mut members);
                members
            });
            match self.news(number, seq, allowed) {
                Ok((out, goes_on)) => {
                    place.send(out);
                    seq += 1;
                    if !goes_on {
                        return;
                    }
                }
                // No room for it now: the next one is as good.
                Err(_) => changes.mark_changed(),
            }
            sleep(LIST_EVERY).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn tell_page(&self, number: u64, mut snapshots: watch::Receiver<Option<Arc<Snapshot>>>) {
        let mut told = SentParts::default();
        let mut seq = 0;
        loop {
            let Ok(place) = self.outbox.reserve().await else { return };
            let snapshot = snapshots.borrow_and_update().clone();
            if let Some(snapshot) = snapshot {
                let shared = &self.asking.shard.shared;
                let caller = self.watcher(gateway_method::GATEWAY_WATCH);
                let news = caller.map(|caller| snapshot.news(shared, &caller, &mut told));
                match self.news(number, seq, news) {
                    Ok((out, goes_on)) => {
                        place.send(out);
                        seq += 1;
                        if !goes_on {
                            return;
                        }
                    }
                    // No room for it now: the next one has all of it again.
                    Err(_) => told = SentParts::default(),
                }
            } else {
                drop(place);
            }
            if snapshots.changed().await.is_err() {
                return;
            }
        }
    }

    async fn tell_jobs(&self, number: u64, mut feed: Box<Feed>) {
        let mut seq = 0;
        loop {
            let changed = feed.next().await;
            let (result, cursor, error) = match (self.watcher(JOBS_SUBSCRIBE), changed) {
                (Ok(_), Some(changed)) => (Some(changed.job), Some(changed.cursor), None),
                (Ok(_), None) => continue,
                (Err(fault), _) => (None, None, Some(ErrorObject::from(fault))),
            };
            let goes_on = error.is_none();
            let news = News { subscription: number.to_string(), seq, result, cursor, error };
            let json = jsonrpc::notification(SUBSCRIPTION, &news);
            let bodies = &self.asking.shard.shared.bodies;
            let room = loop {
                match bodies.reserve(json.len()) {
                    Ok(room) => break room,
                    // Unlike a list of members, no job may be left out.
                    Err(_) => sleep(LIST_EVERY).await,
                }
            };
            if self.outbox.send(Out::Text(json, Some(room))).await.is_err() || !goes_on {
                return;
            }
            seq += 1;
        }
    }

    /// Who watches, if it still may: its key can have ended since the last news.
    fn watcher(&self, method: &str) -> Result<Caller, Fault> {
        let caller = self.caller()?;
        table::lookup(method, Wire::Socket)?.authorize(&self.asking.shard.shared, &caller)?;
        Ok(caller)
    }

    /// The notification with these news, and whether there can be more after it.
    fn news<T: Serialize>(
        &self,
        number: u64,
        seq: u64,
        news: Result<T, Fault>,
    ) -> Result<(Out, bool), Fault> {
        let goes_on = news.is_ok();
        let (result, error) = match news {
            Ok(news) => (Some(news), None),
            Err(fault) => (None, Some(ErrorObject::from(fault))),
        };
        let news = News { subscription: number.to_string(), seq, result, cursor: None, error };
        let json = jsonrpc::notification(SUBSCRIPTION, &news);
        let room = self.asking.shard.shared.bodies.reserve(json.len())?;
        Ok((Out::Text(json, Some(room)), goes_on))
    }
}
