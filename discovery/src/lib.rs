//! Cluster membership: peer discovery by mDNS and seeds, and failure detection by SWIM gossip.
//!
//! The result is one watched value, the [`ClusterView`], with each member's state and load. Choosing a node for a call
//! reads this local view and needs no round trip.
//!
//! ```text
//!   member file ┐                                       ┌── packets ──────── carrier (mesh, mutual TLS)
//!   seeds       ├─► dial schedule ─► carrier ─────────► gossip (SWIM) ─► view ─► watch channel
//!   mDNS hints  ┘                    (authenticates)    └── state fetches ── carrier
//! ```
//!
//! The pure modules (`gossip`, `dial_schedule`, `view`, `hint`, `codec`) do no I/O: they take events and the time,
//! and return values. `driver` runs them on one thread. This crate depends on no TLS, QUIC or HTTP: it reaches peers
//! through a [`Carrier`].
//!
//! # Algorithms
//!
//! **SWIM** (Das, Gupta and Motivala, 2002), as implemented by `foca`: direct and indirect probes, suspicion with
//! incarnation numbers, and piggybacked dissemination. This crate departs from the paper as follows.
//!
//! * An identity has an *epoch*, a persistent counter that ranks above the incarnation. A member that restarts, changes
//!   its address or is declared down rejoins under the same node id with a higher epoch.
//! * Packets travel over authenticated connections. A dial begins with a *greeting*, an exchange of each peer's full
//!   state. Gossip carries only a *summary* of that state, and a changed digest in it triggers a fetch.
//! * Updates are also gossiped every 200 ms, not only with probes. The number of transmissions (10) and the suspicion
//!   timeout do not grow with the cluster.
//! * Down members stay listed for a day, and two of them are contacted every 10 s, which heals partitions.
//!
//! **Lifeguard** (Dadgar, Phillips and Currey, 2018), in part.
//!
//! * The local health multiplier scales the suspicion timeout, not the probe interval and timeout. Late timers and
//!   failed probes raise it, and it decays with time. There are no nacks, and confirmations do not shorten a suspicion.
//! * The buddy system notifies a suspect when a packet arrives from it, not when it is probed.
//!
//! **mDNS and DNS-SD** ([`lineside_mdns`]) supply only addresses to dial. Dials, announcements and
//! fetches are retried with capped backoff and 20 % jitter.
//!
//! # Invariants
//!
//! * An address is only a hint, whatever its source. A member is not usable until the carrier has authenticated it
//!   ([`Member::is_usable`]).
//! * A packet is dropped if its SWIM sender does not match the connection's certificate.
//! * An epoch is never reused. It is a counter on disk, not a timestamp ([`Opened::epoch`]).
//! * Two machines with one node id (a cloned disk) detect each other within seconds of a hint, and only one stays
//!   active ([`Member::double`]). The proof is a certificate, never an earlier epoch at another address.
//! * mDNS, seeds and the member file each work without the others.
//! * The gossip thread never waits for a peer, and sending it input never blocks. Excess input is dropped and counted
//!   ([`Counters`]).
//!
//! # Limits
//!
//! | Resource | Limit |
//! |---|---|
//! | Members, including those down for under a day | 256 ([`MEMBERS_MAX`]) |
//! | Packet size | 1100 bytes ([`PACKET_BYTES_MAX`]) |
//! | Queued packets and greetings | 1024 (64 per member) and 64; more are dropped |
//! | Members hinted by mDNS | 256, with 8 addresses each; more are ignored |
//! | Cached mDNS records | 10,000, which is mdns-sd's limit; then the daemon restarts after a pause |
//! | Concurrent dials | 4 |
//! | Dials of one hinted address | One per 5 s, backing off to one per 60 s |
//! | Concurrent state fetches | 16 |
//! | Quarantine of an address with the wrong identity | 60 s |
//! | New epochs forced by peers | 8 per 10 s for each of two causes; none while yielding to a duplicate |
//! | Addresses checked for a duplicate of this member | 8, for as long as they are reported |
//!
//! # Example
//!
//! ```no_run
//! # use std::sync::Arc;
//! # use lineside_discovery::{Carrier, Discovery, DiscoveryConfig, DiscoveryError, MdnsConfig, Pace};
//! # use lineside_wire::{ClusterId, MemberState};
//! # async fn example(
//! #     cluster: ClusterId, mut own: MemberState, carrier: Arc<dyn Carrier>,
//! # ) -> Result<(), DiscoveryError> {
//! let opened = Discovery::open(DiscoveryConfig {
//!     cluster,
//!     pace: Pace::LAN,
//!     seeds: vec![([192, 168, 1, 20], 7443).into()],
//!     mdns: Some(MdnsConfig::default()),
//!     state_dir: "/var/lib/lineside/discovery".into(),
//! })?;
//! own.epoch = opened.epoch();
//! let discovery = opened.start(own, carrier)?;
//! let mut view = discovery.view();
//! while view.changed().await.is_ok() {
//!     let usable = view.borrow_and_update().active().filter(|member| member.is_usable()).count();
//!     println!("{usable} members can be called");
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Files
//!
//! - Failure detection: `gossip.rs`.

mod announcements;
mod carrier;
mod codec;
mod counters;
mod dial_schedule;
mod discovery;
mod driver;
mod epoch;
mod error;
mod fetches;
mod gossip;
mod identity;
mod member_file;
mod pace;
mod publish;
#[cfg(any(test, feature = "testing"))]
pub mod simulation;
mod summary;
mod timers;
mod view;
mod watchdog;

#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod test_support;

pub use carrier::{BoxFuture, Carrier, GreetError};
pub use counters::{Counters, GossipCounters, MdnsState};
pub use discovery::{Discovery, DiscoveryConfig, Opened};
pub use error::DiscoveryError;
pub use lineside_mdns::MdnsConfig;
pub use member_file::{remembered_addresses, remembered_members};
pub use pace::{Pace, PaceError};
pub use view::{ClusterView, Member};

pub use lineside_wire::Standing;

/// Maximum members of one cluster, including those down for under a day.
pub const MEMBERS_MAX: usize = 256;

/// Maximum size of a SWIM packet. It fits a QUIC datagram before the path MTU is known.
pub const PACKET_BYTES_MAX: usize = 1100;
