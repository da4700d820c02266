//! Statistics for metrics and diagnostics.

use tokio::time::Instant;

/// Statistics since startup. None of the counted errors is fatal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The statistics of SWIM.
    pub gossip: GossipCounters,
    /// Packets and greetings dropped because the gossip thread was behind, and oversized packets.
    pub dropped: u64,
    /// mDNS records of other clusters or other versions.
    pub mdns_foreign: u64,
    /// mDNS records that are malformed, inconsistent or without an on-link address.
    pub mdns_invalid: u64,
    /// Hints (addresses from mDNS) dropped because there were too many.
    pub hints_refused: u64,
    /// Dials that reached a peer.
    pub dials_good: u64,
    /// Dials that got no response, or whose connection failed.
    pub dials_failed: u64,
    /// Dials that reached a peer with an unexpected identity.
    pub dials_wrong_identity: u64,
    /// Dials that reached a peer that is not a member.
    pub dials_no_member: u64,
    /// Hints accepted.
    pub hints: u64,
    /// Whether mDNS works.
    pub mdns: MdnsState,
    /// When the gossip thread's event loop last ran. A healthy one runs at least once a second.
    pub last_turn: Option<Instant>,
}

/// The locally observed status of mDNS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MdnsState {
    /// mDNS is disabled.
    #[default]
    Off,
    /// The daemon failed to start or stopped, and will be restarted.
    Failed,
    /// The daemon has received no record, not even its own. After a few seconds, this means that multicast is
    /// unavailable.
    Silent,
    /// Records arrive. Peers may still not receive ours, if the network isolates its hosts.
    Working,
}

/// The statistics of SWIM.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipCounters {
    /// Packets received.
    pub received: u64,
    /// Packets sent.
    pub sent: u64,
    /// Packets whose SWIM sender did not match the connection's certificate, or had this member's id.
    pub src_mismatch: u64,
    /// Packets of another cluster.
    pub foreign_cluster: u64,
    /// Packets addressed to another member, or to a duplicate of this one.
    pub misdirected: u64,
    /// Packets that could not be decoded or had invalid contents.
    pub malformed: u64,
    /// Packets with members beyond the limit of the cluster.
    pub over_limit: u64,
    /// Forced epoch renewals that were rejected, by the rate limit or because a duplicate has a higher epoch.
    pub renewals_refused: u64,
    /// Probes that failed both directly and indirectly.
    pub probes_failed: u64,
    /// The local health level, from 0 (healthy) to 4. The suspicion timeout is multiplied by one plus this level.
    pub health_level: u8,
    /// Greetings from a duplicate: another machine that authenticated with this member's id, as after cloning a disk.
    pub doubles_met: u64,
}
