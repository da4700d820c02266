//! Packet counters that show whether a peer is alive.

/// Signs of life of a peer: numbers that change when it gives one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Signs {
    /// Packets that came from it: it lives, and what it sends arrives.
    pub packets: u64,
    /// Another number once it has acknowledged something that it had not before: what is sent to it arrives, too. A peer
    /// that hears nothing still sends, for as long as QUIC waits. One time in a thousand or less, it stays as it was.
    pub acknowledged: u64,
}

impl Signs {
    /// Those of two connections, as one: another number whenever one of them changes.
    pub(crate) const fn and(self, other: Self) -> Self {
        Self {
            packets: self.packets + other.packets,
            acknowledged: self.acknowledged.wrapping_add(other.acknowledged),
        }
    }
}
