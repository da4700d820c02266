//! Tells an attempt's time on its link from the time that its peer takes.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use lineside_mesh::{Link, Transfer};
use lineside_wire::RunReport;
use tokio::time::Instant;

use super::{in_flight::Attempt, micros};
use crate::failover::HedgeTimers;

/// How often a large call's link delay is published, which a route's hang detection reads.
pub(super) const LINK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A link that has moved within this time is still working. It covers a slice at a few Mbit/s.
const LINK_PAUSE_MAX: Duration = Duration::from_millis(50);

/// The link of one attempt.
pub(super) struct LinkWatch {
    link: Arc<Link>,
    /// Set if the request or the expected response is large.
    pub(super) transfer: Option<Arc<Transfer>>,
    /// The link's receiving time when the attempt began.
    received_before: Duration,
}

impl LinkWatch {
    pub(super) fn new(link: Arc<Link>, transfer: Option<Arc<Transfer>>) -> Self {
        Self { received_before: link.receiving_time(), transfer, link }
    }

    /// Returns whether the request still waits for the link, so that nothing of it was sent.
    pub(super) fn is_waiting(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.begun_at().is_none())
    }

    pub(super) fn is_rejected(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.is_rejected())
    }

    /// Returns when the link last moved, if the request is still in its queue.
    fn moved_at(&self) -> Option<Instant> {
        self.transfer.as_ref().filter(|transfer| transfer.delivered_at().is_none())?;
        self.link.acknowledged_at()
    }

    /// Returns how long the request waited for the link.
    fn wait(&self, started_at: Instant) -> Duration {
        let begun_at = self.transfer.as_ref().and_then(|transfer| transfer.begun_at());
        begun_at.map_or(Duration::ZERO, |at| at - started_at)
    }

    /// Returns for how long the link has been moving the request, its response, or what may be ahead of either.
    fn delay(&self, started_at: Instant) -> Duration {
        let sent_until =
            self.transfer.as_ref().and_then(|transfer| transfer.delivered_at().or_else(|| self.moved_at()));
        let sending = sent_until.map_or(Duration::ZERO, |at| at - started_at);
        sending + self.link.receiving_time().saturating_sub(self.received_before)
    }
}

impl Attempt<'_> {
    /// Brings the lease's link delay up to date, and returns by how much it has grown.
    pub(super) fn update_link_delay(&mut self) -> Duration {
        let Some(link) = &self.link else { return Duration::ZERO };
        let delay = link.delay(self.started_at);
        delay.saturating_sub(std::mem::replace(&mut self.lease.link_delay, delay))
    }

    /// Keeps the time on a working link from counting as a stall or a hang.
    pub(super) fn discount_link_time(&mut self, timers: &mut HedgeTimers, now: Instant) {
        let grown = self.update_link_delay();
        let moved_at = self.link.as_ref().and_then(LinkWatch::moved_at);
        if let Some(at) = moved_at {
            self.stall.on_link_activity(at.into_std());
        }
        // The delay grows in steps. A hedge's timer could expire between two of them.
        let is_sending = moved_at.is_some_and(|at| now < at.max(self.started_at) + LINK_PAUSE_MAX);
        let is_receiving = self.lease.link_delay > (now - self.started_at) / 2 && !grown.is_zero();
        let not_before = (is_sending || is_receiving).then(|| (now + LINK_PAUSE_MAX).into_std());
        timers.defer(grown, not_before);
        if let Some(transit) = self.transit {
            transit.delay_us.fetch_add(micros(grown), Relaxed);
        }
    }

    /// Records the link's part of a successful attempt that `took` so long.
    pub(super) fn settle_link_time(&mut self, took: Duration, report: &RunReport) {
        let Some(link) = &self.link else { return };
        let at_node = Duration::from_micros(report.queue_us.saturating_add(report.run_us));
        let (on_network, wait) = (took.saturating_sub(at_node), link.wait(self.started_at));
        self.lease.link_delay = link.delay(self.started_at).min(on_network);
        self.lease.set_round_trip(link.link.round_trip());
        if let Some(transit) = self.transit {
            transit.wait_us.store(micros(wait), Relaxed);
            transit.transfer_us.store(micros(on_network.saturating_sub(wait)), Relaxed);
        }
    }
}
