//! One connection to a broker: messages become jobs, and responses go back.
//!
//! The order of steps ensures that nothing is lost: a message is acknowledged only once its job is on disk, and a
//! response is settled in the store only once the broker has confirmed it.
//!
//! | file | job |
//! |---|---|
//! | `consume` | reads and acknowledges messages, and pauses while the store is full |
//! | `submit` | finds or stores the job of a message |
//! | `deliver` | schedules responses, so that a slow one holds up no other |
//! | `response` | builds one response and sends it |
//! | `size_limit` | learns a size limit that the broker does not announce |

mod consume;
mod deliver;
mod response;
mod size_limit;
mod submit;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
pub(crate) use lineside_jobs::now;
use lineside_jobs::{JobId, JobStore, Owner, UnixMs};
use tokio::{sync::mpsc, task::JoinSet};
use tokio_util::sync::CancellationToken;

pub(crate) use self::size_limit::SizeLimit;
#[cfg(feature = "mqtt")]
pub(crate) use self::{response::response_of, submit::submit_untracked};
use crate::{BrokerConfig, Models, health::Health, request::Content};

/// The timeout for connecting and authenticating to a broker.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// The longest message from a broker, in bytes. Several are prefetched, so larger images belong in a folder or in HTTP.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The delay before retrying a job store that is full or failing.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// A message from a source.
pub(crate) struct Message<R> {
    pub(crate) content: Content,
    /// The handle that acknowledges the message.
    pub(crate) receipt: R,
    /// An id that is the same in every redelivery of this message.
    pub(crate) id: Option<Vec<u8>>,
    /// The reply address, in the source's own format. It must stay valid across restarts.
    pub(crate) reply_to: Option<String>,
    /// The time to live, after which nobody waits for the response.
    pub(crate) expires_in: Option<Duration>,
    /// The part number for its record: a file's name, or the message's property [`PART`](crate::request::PART).
    pub(crate) part: Option<String>,
}

/// How a message is acknowledged.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Acknowledgement {
    /// The message was stored as a job.
    Accept,
    /// The message can never become a job.
    Reject,
    /// The store is full: the source keeps the message, for another member or for later. Requires
    /// [`Link::CAN_REQUEUE`].
    Requeue,
}

/// A response to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    /// The job, or `None` if the message did not become one.
    pub(crate) job: Option<JobId>,
    /// The HTTP status.
    pub(crate) status: u16,
    pub(crate) body: Bytes,
}

impl Response {
    pub(crate) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

/// The outcome of sending a response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The broker has confirmed the response.
    Confirmed,
    /// The address has no receiver. The requester may return, for example after a broker restart.
    NoReceiver,
    /// The response cannot be sent now, for this reason. Other responses can.
    RetryLater(String),
    /// The response cannot be delivered now. The source reports why, and redelivers the message.
    LeftToSource,
    /// The response exceeds the broker's size limit. A shorter one may succeed.
    TooLarge,
    /// The response can never be delivered, for this reason.
    Undeliverable(String),
}

/// The connection has failed, or could not be made. The text is the reason that users see.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct LinkError(pub(crate) String);

/// The operations that every source's connection provides.
pub(crate) trait Link {
    /// The handle that acknowledges a message.
    type Receipt: Send;

    /// Whether a message can be requeued. Otherwise it stays in memory, unacknowledged, while the store is full.
    const CAN_REQUEUE: bool = false;

    /// Acknowledges a message.
    async fn acknowledge(&self, receipt: Self::Receipt, verdict: Acknowledgement) -> Result<(), LinkError>;

    /// Sends a response, and waits until the broker has confirmed it.
    async fn respond(&self, to: &str, response: &Response) -> Result<Delivery, LinkError>;

    /// Pauses consumption before the first [`Acknowledgement::Requeue`], and resumes it when the store has capacity for
    /// that message. A connection begins unpaused.
    async fn set_paused(&self, _is_paused: bool) -> Result<(), LinkError> {
        Ok(())
    }
}

/// The result of a source's `connect`.
pub(crate) struct Connection<L: Link> {
    pub(crate) link: L,
    /// The incoming messages. The channel is short, because its messages are in memory.
    pub(crate) messages: mpsc::Receiver<Message<L::Receipt>>,
    /// The tasks that drive the connection. The first that ends gives the reason why it was lost.
    pub(crate) reader: JoinSet<LinkError>,
}

/// The state that all sessions of one source share.
pub(crate) struct SessionState<'a> {
    pub(crate) config: &'a BrokerConfig,
    pub(crate) health: &'a Arc<Health>,
    pub(crate) store: &'a Arc<dyn JobStore>,
    /// The owner of the source's jobs.
    pub(crate) owner: Owner,
    pub(crate) bytes_max: usize,
    pub(crate) models: &'a dyn Models,
    /// Cancelled when the member starts to leave. No further message is accepted then.
    pub(crate) leaving: &'a CancellationToken,
    pub(crate) size_limit: SizeLimit,
    /// Forwards the results to Sparkplug, if it is configured.
    #[cfg(feature = "mqtt")]
    pub(crate) results: Option<crate::mqtt::sparkplug::Results>,
}

/// Receives messages and sends responses until the connection is lost.
pub(crate) async fn run<L: Link>(connection: Connection<L>, state: &SessionState<'_>) -> LinkError {
    let Connection { link, messages, mut reader } = connection;
    let (unstored, queued) = deliver::UnstoredQueue::new();
    let link_error = tokio::select! {
        Err(link_error) = consume::run(&link, messages, &unstored, state) => link_error,
        Err(link_error) = deliver::send_stored(&link, state) => link_error,
        Err(link_error) = deliver::send_unstored(&link, queued, state) => link_error,
        Some(ended) = reader.join_next() => {
            ended.unwrap_or_else(|_| LinkError("an internal error closed the connection; see the log".to_owned()))
        }
    };
    state.size_limit.connection_lost();
    link_error
}

fn after(time: Duration) -> UnixMs {
    now().saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
pub(crate) mod tests;
