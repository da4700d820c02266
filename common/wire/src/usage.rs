//! The usage reports that gateways exchange to enforce rate limits across the cluster.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

/// The maximum number of counters in a [`UsageReport`], about 60 KB: every gateway fetches one from every other four
/// times a second.
pub const USAGE_COUNTERS_MAX: usize = 1024;

/// The result of `gateway.usage`: what a gateway has admitted for its busiest clients and models.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    /// Random, and different whenever the gateway starts counting.
    pub epoch: u64,
    /// Higher in each later report of an epoch.
    pub sequence: u64,
    /// The gateway's `rate_per_second`, `burst`, `bytes_per_second` and `model_rate_per_second`. A fractional rate is
    /// given as the bits of its `f32`.
    pub settings: [u32; 4],
    /// All of the gateway's counters.
    pub counters: Vec<UsageCounter>,
}

/// The use of one limit by one client or model. It only grows, so a lost or repeated report does no harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageCounter {
    /// Which limit: 0 requests of a client, 1 bytes of a client, 2 inferences of a model.
    pub limit: u8,
    /// What `id` is: 0 the hash of an unverified key, 1 an address, 2 a node id, 3 the id of an API key, 4 the hash of a
    /// model's name, 5 nothing, for all unknown models.
    pub kind: u8,
    /// The client or model that is charged, as a big-endian number.
    pub id: ByteArray<16>,
    /// The `sequence` at which this counter started from zero.
    pub since: u64,
    /// Requests, bytes or inferences admitted since the counter started.
    pub total: u64,
}
