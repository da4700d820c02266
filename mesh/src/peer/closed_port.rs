//! Detects a killed peer within milliseconds, from the ICMP "port unreachable" message (the *report*) for the first
//! packet that it missed.
//!
//! ```text
//!   report ─> calls in flight? ─> probe the port ─> ping ─> no response ─> the calls fail over
//!                                                    └─> response ─> ignore this connection's further reports
//! ```
//!
//! A report only triggers the check. The connection closes if the ping gets no response, and its calls are then retried
//! as for any lost connection. Membership is not affected.

use std::{future::pending, pin::pin, sync::atomic::Ordering, time::Duration};

use lineside_wire::{Empty, method};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tracing::debug;

use super::Peer;
use crate::{Outbound, port_probe::is_port_closed};

/// Consecutive checks without a packet after which the peer is dead. Counting checks rather than time lets a process
/// that was itself paused read its pending packets first.
const SILENT_CHECKS_MAX: u32 = 2;

/// Interval between checks for packets if a port probe confirmed the report. A ping takes a fifth of this, even on a
/// busy node.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Interval between checks for packets if no port probe confirmed the report. Linux limits ICMP to bursts of six per
/// host, which one large tensor exhausts.
const CHECK_INTERVAL_UNCONFIRMED: Duration = Duration::from_millis(40);

/// Minimum time without a new call before a packet is sent to elicit a report. Up to [`ELICIT_DELAY_MAX`], the delay
/// follows the mean gap between calls, so the timer fires at most about once per call.
const ELICIT_DELAY_MIN: Duration = Duration::from_millis(2);

/// Maximum time without a new call before the first packet is sent to elicit a report.
const ELICIT_DELAY_MAX: Duration = Duration::from_millis(20);

/// Wakes a connection's driver on an ICMP report, a new call, or a better connection.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    pub(crate) report: Notify,
    pub(crate) call: Notify,
    pub(crate) retire: Notify,
}

/// Resolves once the peer's port is reported closed during a call, and the peer does not respond to a ping.
pub(super) async fn until_closed(peer: &Peer, keep_alive: Duration) {
    tokio::select! {
        () = until_confirmed(peer) => {}
        () = elicit_reports(peer, keep_alive) => {}
    }
}

/// Resolves once a report arrives during a call and a ping goes unanswered. Never resolves if the peer responds.
async fn until_confirmed(peer: &Peer) {
    peer.signals.report.notified().await;
    // The balancer learns of a dead peer only from a failed call. Closing earlier would make the next call wait for a
    // dial.
    while !peer.has_calls() {
        peer.signals.report.notified().await;
    }
    let is_confirmed = peer.trusts_probes.load(Ordering::Relaxed) && is_port_closed(peer.remote).await;
    if responds_to_ping(peer, if is_confirmed { CHECK_INTERVAL } else { CHECK_INTERVAL_UNCONFIRMED }).await {
        // Ignore further reports, or an attacker could keep forging them until the peer happens to be slow.
        debug!(peer = %peer.identity.node, "ignoring ICMP reports: the peer still responds");
        pending::<()>().await;
    }
}

/// Pings the peer, and waits for the response as long as any packets arrive.
async fn responds_to_ping(peer: &Peer, interval: Duration) -> bool {
    let interval = interval.max(2 * peer.connection.rtt());
    let packets = || peer.connection.stats().udp_rx.datagrams;
    let mut ping = pin!(peer.call(Outbound::new(method::PING, Empty {})));
    let (mut before, mut silent_checks) = (packets(), 0);
    while silent_checks < SILENT_CHECKS_MAX {
        // An error counts too: either it is the peer's fault response, or the connection is already closed.
        if timeout(interval, &mut ping).await.is_ok() {
            return true;
        }
        let received = packets();
        silent_checks = if received == before { silent_checks + 1 } else { 0 };
        before = received;
    }
    false
}

/// Sends packets while calls are pending and no new ones start, since only a packet triggers a report. Never returns.
///
/// Regular traffic is not enough: a dying process keeps its port for some milliseconds, and by then the balancer avoids
/// the peer because of its pending calls.
async fn elicit_reports(peer: &Peer, keep_alive: Duration) {
    loop {
        peer.signals.call.notified().await;
        let mut delay = ELICIT_DELAY_MAX;
        while delay < keep_alive {
            let before = peer.calls_started();
            sleep(delay).await;
            delay = match u32::try_from(peer.calls_started() - before).unwrap_or(u32::MAX) {
                0 if !peer.has_calls() => break,
                0 => {
                    peer.send_noop().await;
                    delay * 3 / 2
                }
                started => (delay / started).clamp(ELICIT_DELAY_MIN, ELICIT_DELAY_MAX),
            };
        }
    }
}
