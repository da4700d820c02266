//! One connection to a broker: messages become jobs, and answers go back.
//!
//! The order is what loses nothing: a message is acknowledged once its job is on the disk, and an answer is settled with the
//! store once the broker has it.
//!
//! | file | job |
//! |---|---|
//! | `take` | reads and acknowledges messages, and pauses while the store is full |
//! | `submit` | finds or stores the job of a message |
//! | `give` | schedules responses, so that a slow one holds up no other |
//! | `response` | builds one response and sends it |
//! | `size_limit` | learns a size limit that the broker does not announce |

mod give;
mod response;
mod size_limit;
mod submit;
mod take;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
pub(crate) use lineside_jobs::now;
use lineside_jobs::{JobId, JobStore, Owner, UnixMs};
use tokio::{sync::mpsc, task::JoinSet};
use tokio_util::sync::CancellationToken;

pub(crate) use self::size_limit::SizeLimit;
#[cfg(feature = "mqtt")]
pub(crate) use self::{response::answer_of, submit::ask};
use crate::{BrokerConfig, Models, request::Content, standing::Standing};

/// How long a broker has to let a member in.
pub(crate) const CONNECT_WITHIN: Duration = Duration::from_secs(15);

/// Longest message of a broker, in bytes: it sends several ahead. Larger pictures belong into a folder, or into HTTP.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;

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
    /// What its record is found by: a file's name, or the message's property [`PART`](crate::request::PART).
    pub(crate) part: Option<String>,
}

/// What the broker is told of a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Acknowledgement {
    /// It is a job.
    Accept,
    /// It never will be.
    Reject,
    /// The store is full: its source keeps it, for another member or for later. Only where [`Link::CAN_REQUEUE`].
    Requeue,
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
    /// Not now; its source reports why, and sends the message again.
    Repeated,
    /// It is above the broker's size limit; a shorter one may go.
    TooLarge,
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

    /// Whether a message can be given back. Otherwise it stays in memory, unacknowledged, while the store is full.
    const CAN_REQUEUE: bool = false;

    /// Acknowledges a message.
    async fn acknowledge(&self, receipt: Self::Receipt, verdict: Acknowledgement) -> Result<(), Lost>;

    /// Sends an answer, and waits until the broker has confirmed it.
    async fn answer(&self, to: &str, answer: &Answer) -> Result<Delivery, Lost>;

    /// Stops taking messages, before the first [`Acknowledgement::Requeue`], and resumes when the store has room for that message.
    /// A connection begins unpaused.
    async fn set_paused(&self, _is_paused: bool) -> Result<(), Lost> {
        Ok(())
    }
}

/// What `connect` of a way gives.
pub(crate) struct Connection<L: Link> {
    pub(crate) link: L,
    /// Short: what waits in it is in memory.
    pub(crate) messages: mpsc::Receiver<Message<L::Receipt>>,
    /// What reads from the broker, and ends with the connection.
    pub(crate) reader: JoinSet<Lost>,
}

/// What the sessions of one source share.
pub(crate) struct SessionState<'a> {
    pub(crate) config: &'a BrokerConfig,
    pub(crate) standing: &'a Arc<Standing>,
    pub(crate) store: &'a Arc<dyn JobStore>,
    /// Whose the jobs are.
    pub(crate) owner: Owner,
    pub(crate) bytes_max: usize,
    pub(crate) models: &'a dyn Models,
    /// Rings when no further message shall be taken.
    pub(crate) leaving: &'a CancellationToken,
    pub(crate) size_limit: SizeLimit,
    /// Where people see the results as well.
    #[cfg(feature = "mqtt")]
    pub(crate) results: Option<crate::mqtt::sparkplug::Results>,
}

/// Carries messages and answers until the connection is lost.
pub(crate) async fn run<L: Link>(connection: Connection<L>, state: &SessionState<'_>) -> Lost {
    let Connection { link, messages, mut reader } = connection;
    let (unstored, queued) = give::Unstored::new();
    let lost = tokio::select! {
        Err(lost) = take::take(&link, messages, &unstored, state) => lost,
        Err(lost) = give::stored(&link, state) => lost,
        Err(lost) = give::unstored(&link, queued, state) => lost,
        Some(ended) = reader.join_next() => {
            ended.unwrap_or_else(|_| Lost("an internal error closed the connection; see the log".to_owned()))
        }
    };
    state.size_limit.connection_lost();
    lost
}

fn after(time: Duration) -> UnixMs {
    now().saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
pub(crate) mod tests;
