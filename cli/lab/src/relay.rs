//! A lossy network in front of one member: a UDP relay with seeded impairments.
//!
//! The member advertises the relay's address as its own, so all packets that others send to it pass through the relay,
//! and so do its replies. Each sender gets its own socket towards the member, as behind NAT.
//!
//! Connections that the member itself opens pass through the relays of its peers, not through its own. To partition a
//! member completely, put a relay in front of every member, and call [`Relay::weather_of`] on the others' relays.

mod driver;
mod link_faults;

use std::{
    collections::HashMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{net::UdpSocket, task::JoinSet};

pub use link_faults::LinkFaults;

/// The maximum number of senders with impairments of their own: enough for the members of a test.
const IMPAIRED_SENDERS_MAX: usize = 256;

/// A relay in front of one member. It stops on drop.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    shared: Arc<Shared>,
    // Dropping the set aborts the relay's tasks.
    _driver: JoinSet<()>,
}

/// Packet counters, for both directions together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Packets that were forwarded, not counting duplicates.
    pub passed: u64,
    /// Packets that were dropped at random, or because too many were in flight.
    pub lost: u64,
    /// Packets that were dropped for exceeding the size limit.
    pub too_long: u64,
    /// Packets that were forwarded with a corrupted byte.
    pub damaged: u64,
    /// Packets that were forwarded twice.
    pub doubled: u64,
}

/// The state that the relay's owner and its driver share. The lock is held only briefly.
#[derive(Debug, Default)]
struct Shared(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    member: Option<SocketAddr>,
    towards: LinkFaults,
    back: LinkFaults,
    sender_faults: HashMap<SocketAddr, (LinkFaults, LinkFaults)>,
    counts: Counts,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Relay {
    /// Opens a relay on a free loopback port. Must be called within a tokio runtime, which then runs the relay.
    ///
    /// # Errors
    /// The socket cannot be bound.
    pub async fn open(seed: u64) -> io::Result<Self> {
        let outside = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = outside.local_addr()?;
        let shared = Arc::<Shared>::default();
        let mut tasks = JoinSet::new();
        tasks.spawn(driver::run(outside, Arc::clone(&shared), seed));
        Ok(Self { address, shared, _driver: tasks })
    }

    /// Returns the address that the member should advertise.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the member's listening address. Call it after each start of the member; until then, all packets are
    /// dropped.
    pub fn leads_to(&self, member: SocketAddr) {
        self.shared.lock().member = Some(member);
    }

    /// Sets the impairments towards the member, and back from it. Packets in flight are not affected.
    pub fn link_faults(&self, towards: LinkFaults, back: LinkFaults) {
        let mut state = self.shared.lock();
        (state.towards, state.back) = (towards, back);
    }

    /// Sets additional impairments for the packets from one sender, and for those back to it. [`LinkFaults::FAIR`] in
    /// both directions removes them.
    pub fn weather_of(&self, sender: SocketAddr, towards: LinkFaults, back: LinkFaults) {
        let mut state = self.shared.lock();
        if (towards, back) == (LinkFaults::FAIR, LinkFaults::FAIR) {
            state.sender_faults.remove(&sender);
        } else if state.sender_faults.len() < IMPAIRED_SENDERS_MAX {
            state.sender_faults.insert(sender, (towards, back));
        }
    }

    /// Returns the packet counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.shared.lock().counts
    }
}

#[cfg(test)]
mod tests;
