//! Packet counters that show whether a peer is alive.

/// A peer's packet counters. Compare two samples to detect progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Signs {
    /// The number of packets received. A change shows that the peer is alive and that the inbound path works.
    pub packets: u64,
    /// An opaque value that changes when the peer acknowledges new data, which shows that the outbound path works.
    /// `packets` cannot show that, since a peer that receives nothing keeps sending until its idle timeout. At most one
    /// acknowledgement in a thousand leaves the value unchanged.
    pub acknowledged: u64,
}

impl Signs {
    /// Combines the counters of two connections, so that a change in either is visible.
    pub(crate) const fn merge(self, other: Self) -> Self {
        Self {
            packets: self.packets + other.packets,
            acknowledged: self.acknowledged.wrapping_add(other.acknowledged),
        }
    }
}
