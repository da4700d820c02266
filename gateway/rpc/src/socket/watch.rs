//! Subscriptions, delivered as notifications.
//!
//! `cluster.watch` sends the member list at once and on each change, `gateway.watch` the web UI's feed, and
//! `jobs.subscribe` each change to the caller's jobs.

use std::{sync::Arc, time::Duration};

use lineside_gateway_core::admission::auth::Caller;
use lineside_gateway_jobs::feed::Feed;
use lineside_wire::{Fault, gateway_method, method};
use serde::Serialize;
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{Out, session::Session};
use crate::{
    feed::{SentSections, Snapshot},
    handler::Wire,
    jsonrpc::{self, ErrorObject},
    methods::table::{self, JOBS_SUBSCRIBE},
};

/// The minimum interval between member lists. A restarting cluster changes faster than a user can read.
const LIST_INTERVAL: Duration = Duration::from_millis(100);

/// The notification that carries a subscription's updates.
const SUBSCRIPTION: &str = "$/subscription";

/// A subscription that has not started sending yet.
pub(super) struct Watch {
    pub(super) number: u64,
    pub(super) cancellation: CancellationToken,
    pub(super) subject: Subject,
}

/// The subject of a subscription, with the source of its updates.
pub(super) enum Subject {
    /// The member list, sent at once and on each change.
    Members(watch::Receiver<()>),
    WebUi(watch::Receiver<Option<Arc<Snapshot>>>),
    /// The caller's jobs, each when it changes.
    Jobs(Box<Feed>),
}

#[derive(Serialize)]
struct Notification<T> {
    subscription: String,
    /// Counts from 0 without gaps. States that are skipped for a slow client get no number.
    seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<T>,
    /// The cursor with which a new subscription resumes after this update.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ErrorObject>,
}

impl Session {
    /// Sends updates until the client or the gateway ends the subscription.
    pub(super) async fn watch(&self, watch: Watch) {
        let Watch { number, cancellation, subject } = watch;
        let sending = async {
            match subject {
                Subject::Members(changes) => self.send_members(number, changes).await,
                Subject::WebUi(snapshots) => self.send_feed(number, snapshots).await,
                Subject::Jobs(feed) => self.send_jobs(number, feed).await,
            }
        };
        tokio::select! {
            biased;
            () = cancellation.cancelled() => {}
            () = sending => {}
        }
        self.watches().close(number);
    }

    async fn send_members(&self, number: u64, mut changes: watch::Receiver<()>) {
        let mut seq = 0;
        loop {
            // Wait for queue capacity before building the list, so that a slow client gets the current state.
            let Ok(permit) = self.outbox.reserve().await else { return };
            changes.mark_unchanged();
            let shard = &self.client.shard;
            let allowed = self.watcher(method::CLUSTER_WATCH).map(|caller| {
                let mut members = shard.cluster.members();
                caller.redact_members(&mut members);
                members
            });
            match self.encode_update(number, seq, allowed) {
                Ok((out, continues)) => {
                    permit.send(out);
                    seq += 1;
                    if !continues {
                        return;
                    }
                }
                // The memory budget is exhausted. The next list supersedes this one.
                Err(_) => changes.mark_changed(),
            }
            sleep(LIST_INTERVAL).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn send_feed(&self, number: u64, mut snapshots: watch::Receiver<Option<Arc<Snapshot>>>) {
        let mut sent = SentSections::default();
        let mut seq = 0;
        loop {
            let Ok(permit) = self.outbox.reserve().await else { return };
            let snapshot = snapshots.borrow_and_update().clone();
            if let Some(snapshot) = snapshot {
                let shared = &self.client.shard.shared;
                let caller = self.watcher(gateway_method::GATEWAY_WATCH);
                let update = caller.map(|caller| snapshot.update(shared, &caller, &mut sent));
                match self.encode_update(number, seq, update) {
                    Ok((out, continues)) => {
                        permit.send(out);
                        seq += 1;
                        if !continues {
                            return;
                        }
                    }
                    // The memory budget is exhausted. Resend all sections with the next update.
                    Err(_) => sent = SentSections::default(),
                }
            } else {
                drop(permit);
            }
            if snapshots.changed().await.is_err() {
                return;
            }
        }
    }

    async fn send_jobs(&self, number: u64, mut feed: Box<Feed>) {
        let mut seq = 0;
        loop {
            let changed = feed.next().await;
            let (result, cursor, error) = match (self.watcher(JOBS_SUBSCRIBE), changed) {
                (Ok(_), Some(changed)) => (Some(changed.job), Some(changed.cursor), None),
                (Ok(_), None) => continue,
                (Err(fault), _) => (None, None, Some(ErrorObject::from(fault))),
            };
            let continues = error.is_none();
            let update = Notification { subscription: number.to_string(), seq, result, cursor, error };
            let json = jsonrpc::notification(SUBSCRIPTION, &update);
            let bodies = &self.client.shard.shared.bodies;
            let reservation = loop {
                match bodies.reserve(json.len()) {
                    Ok(reservation) => break reservation,
                    // Unlike a member list, a job change must not be skipped.
                    Err(_) => sleep(LIST_INTERVAL).await,
                }
            };
            if self.outbox.send(Out::Text(json, Some(reservation))).await.is_err() || !continues {
                return;
            }
            seq += 1;
        }
    }

    /// Authenticates and authorises the subscriber again, since its key may have become invalid.
    fn watcher(&self, method: &str) -> Result<Caller, Fault> {
        let caller = self.caller()?;
        table::lookup(method, Wire::Socket)?.authorize(&self.client.shard.shared, &caller)?;
        Ok(caller)
    }

    /// Encodes an update as a notification, and returns whether the subscription continues.
    fn encode_update<T: Serialize>(
        &self,
        number: u64,
        seq: u64,
        update: Result<T, Fault>,
    ) -> Result<(Out, bool), Fault> {
        let continues = update.is_ok();
        let (result, error) = match update {
            Ok(update) => (Some(update), None),
            Err(fault) => (None, Some(ErrorObject::from(fault))),
        };
        let update = Notification { subscription: number.to_string(), seq, result, cursor: None, error };
        let json = jsonrpc::notification(SUBSCRIPTION, &update);
        let reservation = self.client.shard.shared.bodies.reserve(json.len())?;
        Ok((Out::Text(json, Some(reservation)), continues))
    }
}
