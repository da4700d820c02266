//! This member's part in the consumer group that shares a stream's requests.
//!
//! The server keeps each delivered entry pending until it is acknowledged. A member periodically reclaims its own
//! pending entries, which resets their idle time. Entries that stay idle for too long are claimed by another member.

use std::{collections::HashMap, convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use redis::{
    FromRedisValue, RedisResult, Value, aio::MultiplexedConnection as Client, cmd, from_redis_value,
};
use tokio::{
    sync::mpsc::{Receiver, Sender},
    time::{Instant, sleep},
};

use super::{link_error, message};
use crate::{
    BrokerConfig, Member,
    session::{LinkError, Message},
};

/// The maximum number of entries of one read: a batch that is worth one disk flush.
const PREFETCH: usize = 16;

/// How long a read blocks on the server if there are no new requests.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the server may be silent after a command before the connection counts as lost.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// How often a member renews its pending entries, and looks for those that others have abandoned.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// The idle time after which another member may claim a pending entry.
const CLAIM_IDLE_MIN: Duration = Duration::from_secs(60);

/// The maximum number of pending entries that one renewal covers. A member has fewer than 100.
const PENDING_MAX: usize = 1000;

/// The maximum number of ids in one `XACK`.
pub(super) const ACK_BATCH_MAX: usize = 100;

/// One entry of a stream.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) id: String,
    /// Names and values, which may be any bytes.
    pub(super) fields: Vec<(Bytes, Bytes)>,
}

/// An entry as the server returns it. For a deleted entry, that is only the id or nil, depending on the server's
/// version.
type RawEntry = Option<(String, Option<Vec<(Bytes, Bytes)>>)>;

/// One member of a group.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) stream: String,
    name: String,
    /// The consumer name. It is stable across restarts, so that the member resumes its pending entries.
    member: String,
}

impl Group {
    pub(super) fn of(config: &BrokerConfig, member: &Member) -> Self {
        Self {
            stream: config.stream.clone().unwrap_or_else(|| format!("lineside.{}", config.model)),
            name: config.consumer_group(),
            member: format!("{}-{}", member.id, config.name),
        }
    }

    /// Checks that the server has the newest command in use, by calling it without its arguments. `INFO` would give the
    /// version, but is often forbidden.
    pub(super) async fn check_version(&self, client: &Client) -> Result<(), LinkError> {
        match cmd("XAUTOCLAIM").arg(&self.stream).exec_async(&mut client.clone()).await {
            Err(error) if error.to_string().contains("unknown command") => Err(link_error(
                "the server has no XAUTOCLAIM command: upgrade it to Redis 6.2 or newer, or to Valkey",
            )),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Creates the group and the stream if they do not exist. A new group starts at the stream's first entry.
    pub(super) async fn create(&self, client: &Client) -> Result<(), LinkError> {
        let mut create = cmd("XGROUP");
        create.arg("CREATE").arg(&self.stream).arg(&self.name).arg("0").arg("MKSTREAM");
        match create.exec_async(&mut client.clone()).await {
            // A full server rejects this even if the group exists, and needs this member to drain the stream.
            Err(error) if !matches!(error.code(), Some("BUSYGROUP" | "OOM")) => Err(link_error(error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Reads requests until the connection is lost.
    pub(super) async fn read(
        self: Arc<Self>,
        client: Client,
        sender: Sender<Message<String>>,
        acks: Sender<String>,
    ) -> LinkError {
        let Err(link_error) = self.read_all(client, &sender, &acks).await;
        link_error
    }

    async fn read_all(
        &self,
        mut client: Client,
        sender: &Sender<Message<String>>,
        acks: &Sender<String>,
    ) -> Result<Infallible, LinkError> {
        // First, the entries that were pending for this member when its last connection was lost.
        let mut after = "0".to_owned();
        loop {
            let entries = self.next(&mut client, &after).await.map_err(link_error)?;
            let Some((last, _)) = entries.last().and_then(Option::as_ref) else { break };
            after.clone_from(last);
            self.forward(entries, sender, acks).await?;
        }
        let mut claim_at = Instant::now();
        loop {
            if claim_at <= Instant::now() {
                claim_at = Instant::now() + RENEW_INTERVAL;
                let abandoned = self.claim_abandoned(&mut client).await.map_err(link_error)?;
                self.forward(abandoned, sender, acks).await?;
            }
            let new = self.next(&mut client, ">").await.map_err(link_error)?;
            self.forward(new, sender, acks).await?;
        }
    }

    async fn forward(
        &self,
        entries: Vec<RawEntry>,
        sender: &Sender<Message<String>>,
        acks: &Sender<String>,
    ) -> Result<(), LinkError> {
        for (id, fields) in entries.into_iter().flatten() {
            match fields {
                Some(fields) => {
                    let message = message(Entry { id, fields }, &self.stream);
                    sender.send(message).await.map_err(|_| link_error("the message channel is closed"))?;
                }
                // The entry was deleted while pending. Acknowledging it removes it from the pending list.
                None => acks.send(id).await.map_err(link_error)?,
            }
        }
        Ok(())
    }

    /// Reads new entries if `after` is `>`, which blocks, and otherwise this member's pending entries after that id.
    async fn next(&self, client: &mut Client, after: &str) -> RedisResult<Vec<RawEntry>> {
        let mut read = cmd("XREADGROUP");
        read.arg("GROUP").arg(&self.name).arg(&self.member).arg("COUNT").arg(PREFETCH);
        read.arg("BLOCK").arg(BLOCK_TIMEOUT.as_millis() as u64).arg("STREAMS").arg(&self.stream).arg(after);
        let streams: Option<Vec<(Bytes, Vec<RawEntry>)>> = read.query_async(client).await?;
        Ok(streams.into_iter().flatten().flat_map(|(_, entries)| entries).collect())
    }

    /// Claims one batch of the entries that dead members have abandoned. More may remain.
    async fn claim_abandoned(&self, client: &mut Client) -> RedisResult<Vec<RawEntry>> {
        let mut claim = cmd("XAUTOCLAIM");
        claim.arg(&self.stream).arg(&self.name).arg(&self.member).arg(CLAIM_IDLE_MIN.as_millis() as u64);
        let reply: Vec<Value> = claim.arg("0").arg("COUNT").arg(PREFETCH).query_async(client).await?;
        // The reply is a cursor, the entries, and the deleted ids.
        Ok(reply.into_iter().nth(1).map(from_redis_value).transpose()?.unwrap_or_default())
    }

    /// Acknowledges requests that are stored.
    pub(super) async fn acknowledge(
        self: Arc<Self>,
        mut client: Client,
        mut acks: Receiver<String>,
    ) -> LinkError {
        let mut ids = Vec::new();
        while acks.recv_many(&mut ids, ACK_BATCH_MAX).await > 0 {
            let sent = cmd("XACK").arg(&self.stream).arg(&self.name).arg(&ids).exec_async(&mut client).await;
            if let Err(error) = sent {
                return link_error(error);
            }
            ids.clear();
        }
        link_error("the acknowledgement channel is closed")
    }

    /// Periodically renews this member's pending entries, which may wait long for capacity in the job store, and trims
    /// the stream.
    pub(super) async fn maintain(self: Arc<Self>, mut client: Client) -> LinkError {
        loop {
            sleep(RENEW_INTERVAL).await;
            if let Err(error) = self.renew_pending(&mut client).await {
                return link_error(error);
            }
            if let Err(error) = self.trim(&mut client).await {
                tracing::debug!(stream = self.stream, %error, "cannot remove completed requests from their stream");
            }
        }
    }

    async fn renew_pending(&self, client: &mut Client) -> RedisResult<()> {
        let mut pending = cmd("XPENDING");
        pending.arg(&self.stream).arg(&self.name).arg("-").arg("+").arg(PENDING_MAX).arg(&self.member);
        let entries: Vec<(String, Value, Value, Value)> = pending.query_async(client).await?;
        if entries.is_empty() {
            return Ok(());
        }
        let ids: Vec<_> = entries.into_iter().map(|(id, ..)| id).collect();
        let mut claim = cmd("XCLAIM");
        claim.arg(&self.stream).arg(&self.name).arg(&self.member).arg(0).arg(ids).arg("JUSTID");
        claim.exec_async(client).await
    }

    /// Deletes the entries that every group has acknowledged, which would otherwise stay forever.
    async fn trim(&self, client: &mut Client) -> RedisResult<()> {
        let groups: Vec<HashMap<String, Value>> =
            cmd("XINFO").arg("GROUPS").arg(&self.stream).query_async(client).await?;
        let mut needed = Vec::new();
        for mut group in groups {
            let mut field = |name: &str| group.remove(name).unwrap_or(Value::Nil);
            let (name, delivered) = (field("name"), field("last-delivered-id"));
            let name: Bytes = from_redis_value(name)?;
            let pending = cmd("XPENDING").arg(&self.stream).arg(&*name).query_async(client).await?;
            let (_, first, ..): (u64, Option<String>, Value, Value) = pending;
            needed.extend(first);
            needed.push(String::from_redis_value(delivered)?);
        }
        let Some(first) = needed.into_iter().min_by_key(|id| sort_key(id)) else { return Ok(()) };
        cmd("XTRIM").arg(&self.stream).arg("MINID").arg(first).exec_async(client).await
    }
}

/// Parses an entry id into the two numbers that order entries.
fn sort_key(id: &str) -> Option<(u64, u64)> {
    let (time, number) = id.split_once('-')?;
    Some((time.parse().ok()?, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_in_the_order_of_their_numbers() {
        let mut ids = ["10-0", "9-11", "9-2", "0-0"];
        ids.sort_by_key(|id| sort_key(id));
        assert_eq!(ids, ["0-0", "9-2", "9-11", "10-0"]);
    }
}
