//! Detects dead peers from overdue ACKs and UDP port probes.
//!
//! After a process dies, its host responds to packets with ICMP "port unreachable". QUIC ignores that, because it can
//! be forged, and waits for the idle timeout. Here a refused probe closes the connection so that its calls fail over at
//! once, but only while an ACK is overdue. An attacker must guess the probe's port within 20 ms, and only causes a
//! redial.
//!
//! A stateful firewall may also refuse probes to a live peer. The port is therefore probed once while the peer is known
//! to be alive. If that probe is refused, probing is disabled for the connection.
//!
//! This detector runs on every connection. Dial-only endpoints also run the faster `peer::closed_port`.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{
        LazyLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quinn::{Connection, ConnectionStats};
use tokio::time::{Instant, sleep};

use crate::{address::canonical, system};

/// How long to wait for an ICMP report on a LAN. A probe of a live peer always takes this long.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(20);

/// The probe's payload. It is too short for a QUIC packet, so a live endpoint drops it.
pub(crate) const PROBE: &[u8] = &[0];

/// Returns whether a probe of `address` is refused. `false` means that the port is open, or that the host is down.
///
/// Sends one byte when it is first polled, and waits at most 20 ms. Cancel-safe.
pub(crate) async fn is_port_closed(address: SocketAddr) -> bool {
    let any = match address {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    system::is_refused(any, address).await.unwrap_or(false)
}

/// The check interval after sending ack-eliciting frames. On a LAN, even a delayed ACK arrives within half of it.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The check interval of an idle connection. Connections to 256 members cost a thousand checks per second.
const CHECK_INTERVAL_IDLE: Duration = Duration::from_millis(250);

/// The check interval of an idle gossip connection, which a member has to every other member.
const CHECK_INTERVAL_GOSSIP: Duration = Duration::from_secs(1);

/// Consecutive checks with an outstanding ACK after which a gossip peer is dead: two seconds. Counting checks rather
/// than time avoids false positives after this process was itself paused.
const SILENT_CHECKS_MAX: u32 = 40;

/// The evidence that a peer is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gone {
    /// The peer's host reports the port as closed.
    PortClosed,
    /// The peer has stopped acknowledging packets.
    Silent,
}

/// Whether a refused probe proves that the peer is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeReliability {
    /// The port has not been probed yet.
    Unknown,
    /// A probe of the live peer was not refused.
    Reliable,
    /// A probe was refused although the peer was alive.
    Unreliable,
}

/// Resolves when an ACK is overdue and the peer's port is closed, or, if `is_gossip_only`, overdue for two seconds.
///
/// Probes only while `listens` reports that the peer listens on the connection's remote address. Sets `trusts_probes`
/// once probes are known to be reliable.
pub(crate) async fn until_gone(
    connection: &Connection,
    is_gossip_only: bool,
    listens: impl Fn() -> bool,
    trusts_probes: &AtomicBool,
) -> Gone {
    let mut acks = AckTracker::new(Traffic::of(&connection.stats()));
    let mut reliability = ProbeReliability::Unknown;
    let mut silent_checks = 0;
    loop {
        if reliability == ProbeReliability::Unknown && acks.has_received && listens() {
            let is_refused = is_port_closed(current_address(connection)).await;
            reliability = if is_refused { ProbeReliability::Unreliable } else { ProbeReliability::Reliable };
            trusts_probes.store(!is_refused, Ordering::Relaxed);
        }
        let interval = acks.next_interval();
        let is_idle_gossip = is_gossip_only && interval == CHECK_INTERVAL_IDLE;
        sleep(if is_idle_gossip { until_gossip_check() } else { interval }).await;
        let is_overdue = acks.update(Traffic::of(&connection.stats()));
        let should_probe = is_overdue && reliability == ProbeReliability::Reliable && listens();
        if should_probe && is_port_closed(current_address(connection)).await {
            return Gone::PortClosed;
        }
        silent_checks = if acks.awaits_ack { silent_checks + 1 } else { 0 };
        if is_gossip_only && SILENT_CHECKS_MAX <= silent_checks {
            return Gone::Silent;
        }
    }
}

/// Returns the time until the next tick that all gossip connections share. Separate timers would each wake the thread,
/// which costs far more than the check.
fn until_gossip_check() -> Duration {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    let since_last = EPOCH.elapsed().as_micros() % CHECK_INTERVAL_GOSSIP.as_micros();
    CHECK_INTERVAL_GOSSIP - Duration::from_micros(since_last as u64)
}

/// Returns the peer's address, which may have changed since the handshake.
fn current_address(connection: &Connection) -> SocketAddr {
    canonical(connection.remote_address())
}

/// A connection's cumulative traffic counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Traffic {
    /// Ack-eliciting frames sent: data, and QUIC's loss probes. Other kinds only accompany these.
    sent: u64,
    /// UDP datagrams received.
    received: u64,
}

impl Traffic {
    const fn of(stats: &ConnectionStats) -> Self {
        let frames = &stats.frame_tx;
        let sent = frames.stream + frames.ping + frames.datagram + frames.immediate_ack;
        Self { sent, received: stats.udp_rx.datagrams }
    }
}

/// Infers from the traffic between checks whether an ACK is outstanding.
///
/// Traffic in both directions can hide a missing ACK for one interval, but QUIC's retransmissions reveal it in the
/// next.
#[derive(Clone, Copy, Debug)]
struct AckTracker {
    previous: Traffic,
    /// Whether a packet arrived in the last interval.
    has_received: bool,
    has_sent: bool,
    awaits_ack: bool,
}

impl AckTracker {
    /// Creates the tracker of a new connection, whose handshake shows that the peer is alive.
    const fn new(previous: Traffic) -> Self {
        Self { previous, has_received: true, has_sent: false, awaits_ack: false }
    }

    const fn next_interval(&self) -> Duration {
        if self.has_sent || self.awaits_ack { CHECK_INTERVAL } else { CHECK_INTERVAL_IDLE }
    }

    /// Records a check. Returns whether an ACK is overdue: outstanding at the last check, with nothing received since.
    fn update(&mut self, current: Traffic) -> bool {
        self.has_received = current.received != self.previous.received;
        self.has_sent = current.sent != self.previous.sent;
        self.previous = current;
        let is_overdue = self.awaits_ack && !self.has_received;
        self.awaits_ack = !self.has_received && (self.awaits_ack || self.has_sent);
        is_overdue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_that_nobody_has_any_more_is_told_from_one_that_lives_and_is_silent() {
        // Bound and never read: as a process that stands still.
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
        let address = silent.local_addr().expect("bound");
        assert!(!is_port_closed(address).await);
        // Connected, it is closed to everybody else, and no other socket can take its port.
        silent.connect(address).expect("connected");
        assert!(is_port_closed(address).await, "nobody is there");
    }

    /// What was sent, and what came, between one look and the next. Gives which looks are followed by a probe.
    fn probes<const N: usize>(deltas: [(u64, u64); N]) -> [bool; N] {
        let mut now = Traffic { sent: 7, received: 7 };
        let mut acks = AckTracker::new(now);
        deltas.map(|(sent, received)| {
            now = Traffic { sent: now.sent + sent, received: now.received + received };
            acks.update(now)
        })
    }

    #[test]
    fn nobody_probes_where_nothing_is_owed() {
        assert_eq!(probes([(0, 0), (1, 1), (0, 0), (0, 0), (1, 1), (0, 0)]), [false; 6], "kept alive");
        assert_eq!(
            probes([(1, 0), (0, 1), (0, 0), (0, 3), (0, 0)]),
            [false; 5],
            "asked just before the look"
        );
        assert_eq!(probes([(9, 9); 4]), [false; 4], "busy");
    }

    #[test]
    fn who_owes_is_probed_until_it_is_heard() {
        assert_eq!(probes([(1, 0), (1, 0), (0, 0), (0, 1), (0, 0)]), [false, true, true, false, false]);
        // It answered something first; QUIC asks again for the rest.
        assert_eq!(probes([(1, 1), (1, 0), (1, 0)]), [false, false, true]);
    }

    #[test]
    fn a_connection_is_looked_at_often_only_while_something_is_sent() {
        let mut acks = AckTracker::new(Traffic { sent: 0, received: 0 });
        assert_eq!(acks.next_interval(), CHECK_INTERVAL_IDLE);
        acks.update(Traffic { sent: 1, received: 0 });
        assert_eq!(acks.next_interval(), CHECK_INTERVAL);
        acks.update(Traffic { sent: 1, received: 1 });
        assert_eq!(acks.next_interval(), CHECK_INTERVAL_IDLE);
    }
}
