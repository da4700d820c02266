//! What a protocol knows about a request beside its body.

use std::time::Duration;

use lineside_wire::CallContext;
use tokio::time::Instant;

use crate::{
    cluster::deadline::shorter, errors::REQUEST_TIMEOUT, gateway::shared::Shared,
    routing::escalation::Escalation,
};

/// The request metadata that the transport supplies, from headers, gRPC metadata or the head of a frame.
#[derive(Clone, Debug)]
pub struct Envelope {
    pub arrived: Instant,
    /// The timeout that the client names outside the body.
    pub timeout: Option<Duration>,
    /// The deadline of the stream that carries the request.
    pub stream_deadline: Option<Instant>,
    /// Trace and affinity; over QUIC the whole context of the call.
    pub context: CallContext,
    pub requester: Requester,
    pub due: Due,
    /// Whether the body forbids upstreams.
    pub is_local_only: bool,
    /// The part number that the client names outside the body.
    pub part: Option<String>,
}

/// Whose request it is.
#[derive(Clone, Debug)]
pub enum Requester {
    /// A client that waits for the response.
    Client,
    /// A job. Its timeout replaces the gateway's default and maximum. It may escalate an unsure prediction to a target.
    Job { timeout: Duration, escalation: Option<Box<Escalation>> },
    /// A station, at which a part waits. Its call has line priority.
    Station,
    /// The web UI, for the heat map of a recorded part.
    Heatmap,
}

/// What the admission of a request still takes, after what its protocol has done.
#[derive(Clone, Copy, Debug)]
pub struct Due {
    /// Calls to charge: a further message of a stream is one.
    pub calls: u32,
    /// Bytes to charge.
    pub bytes: u64,
    /// The model's rate limit. It is charged before the body is read if the path names the model.
    pub model: bool,
    /// A permit. A protocol may take it earlier, to bound the work of decoding.
    pub permit: bool,
}

impl Due {
    /// For a request whose call and bytes are charged.
    pub const USUAL: Self = Self { calls: 0, bytes: 0, model: true, permit: true };
    /// For such a request that holds a permit, or needs none.
    pub const WITHOUT_PERMIT: Self = Self { permit: false, ..Self::USUAL };
}

impl Requester {
    pub(super) const fn is_job(&self) -> bool {
        matches!(self, Self::Job { .. })
    }

    /// Whether the requester records the prediction itself.
    pub(super) const fn is_station(&self) -> bool {
        matches!(self, Self::Station | Self::Heatmap)
    }

    pub(super) fn escalation(&self) -> Option<&Escalation> {
        match self {
            Self::Job { escalation, .. } => escalation.as_deref(),
            Self::Client | Self::Station | Self::Heatmap => None,
        }
    }

    /// The setting that controls the request's timeout, for a message.
    pub(super) const fn timeout_setting(&self) -> &'static str {
        match self {
            Self::Client => REQUEST_TIMEOUT,
            Self::Job { .. } => "jobs.run_max",
            Self::Station | Self::Heatmap => "`deadline` of the station",
        }
    }
}

impl Envelope {
    /// Creates the envelope of a client's request, with only an arrival time and a timeout.
    pub fn new(arrived: Instant, timeout: Option<Duration>) -> Self {
        Self {
            arrived,
            timeout,
            stream_deadline: None,
            context: CallContext::default(),
            requester: Requester::Client,
            due: Due::USUAL,
            is_local_only: false,
            part: None,
        }
    }

    /// Returns the request's deadline. `timeout` is the one that its body names.
    pub fn deadline(&self, shared: &Shared, timeout: Option<Duration>) -> Instant {
        if let Requester::Job { timeout: longest, .. } = self.requester {
            return self.arrived + timeout.map_or(longest, |timeout| timeout.min(longest));
        }
        let deadline = shared.deadline(self.arrived, shorter(self.timeout, timeout));
        self.stream_deadline.map_or(deadline, |latest| latest.min(deadline))
    }
}
