//! Tells an attempt's time on its link from the time that its peer takes.

use std::{sync::Arc, time::Duration};

use lineside_mesh::{Link, Transfer};
use tokio::time::Instant;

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
    pub(super) fn moved_at(&self) -> Option<Instant> {
        self.transfer.as_ref().filter(|transfer| transfer.delivered_at().is_none())?;
        self.link.acknowledged_at()
    }

    /// Returns how long the request waited for the link.
    pub(super) fn wait(&self, started_at: Instant) -> Duration {
        let begun_at = self.transfer.as_ref().and_then(|transfer| transfer.begun_at());
        begun_at.map_or(Duration::ZERO, |at| at - started_at)
    }

    /// Returns for how long the link has been moving the request, its response, or what may be ahead of either.
    pub(super) fn delay(&self, started_at: Instant) -> Duration {
        let sent_until =
            self.transfer.as_ref().and_then(|transfer| transfer.delivered_at().or_else(|| self.moved_at()));
        let sending = sent_until.map_or(Duration::ZERO, |at| at - started_at);
        sending + self.link.receiving_time().saturating_sub(self.received_before)
    }
}
