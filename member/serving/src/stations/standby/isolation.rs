//! Decides whether a member that has lost its peer may itself be the disconnected one. Pure.

use std::time::Duration;

use tokio::time::Instant;

use super::{heartbeat::Condition, takeover::INTERVAL};

/// The longest link outage after which a member resumes automatically.
pub(super) const OUTAGE_MAX: Duration = Duration::from_secs(5);

/// How long a forced switch waits for the absent member. A member that is disconnected for all that time no longer
/// resumes automatically, even if its kernel took a second to report the lost carrier.
pub(super) const FORCE_DELAY: Duration = OUTAGE_MAX.saturating_add(Duration::from_secs(3));

/// How long a member that lost its peer together with its link waits for the peer once the link is back. The peer has
/// probably continued as the active member.
const RECONNECT: Duration = Duration::from_secs(3);

/// The time after the last contact at which a camera that has sent no frame since counts as lost together with the
/// peer.
const CORRELATION_WINDOW: Duration = Duration::from_secs(3);

/// How long a camera that fails later must stay down, with no trigger or PLC request, before the member counts as
/// disconnected. Those prove that the line is connected. A carrier proves nothing: the network switch may have lost its
/// uplink.
pub(super) const QUIET_MAX: Duration = Duration::from_secs(10);

/// How long a confirmed member waits once its camera is back. If the network had failed, the peer has been redialled by
/// then.
pub(super) const RESUME_DELAY: Duration = Duration::from_secs(30);

/// A member's observations of its network connectivity.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Connectivity {
    pub(super) is_link_down: bool,
    pub(super) is_camera_down: bool,
    pub(super) frames: u64,
    pub(super) triggers: u64,
}

#[derive(Default)]
pub(super) struct Isolation {
    last: Connectivity,
    link_lost: Option<Instant>,
    /// Whether the member was in contact with its peer when it lost the link.
    had_peer: bool,
    /// Until when the member stays inactive after its link is back.
    paused_until: Option<Instant>,
    /// The time from which a camera that is down counts as lost; `None` until its next frame.
    camera_due: Option<Instant>,
    has_frame: bool,
    /// When a confirmed member that has lost its camera resumes, if the camera stays up from now on.
    resumes_at: Option<Instant>,
}

impl Isolation {
    /// With `is_waived`, a link that is down is ignored until it has been up again.
    pub(super) fn new(is_waived: bool, now: Instant) -> Self {
        let last = Connectivity { is_link_down: is_waived, ..Connectivity::default() };
        Self { last, camera_due: Some(now + QUIET_MAX), ..Self::default() }
    }

    /// Whether the member's link is down, or has only just come back.
    pub(super) fn is_paused(&self, now: Instant) -> bool {
        self.link_lost.is_some() || self.paused_until.is_some_and(|until| now < until)
    }

    /// Whether the member was confirmed, and its camera is down or has only just come back.
    pub(super) fn awaits_camera(&self) -> bool {
        self.resumes_at.is_some()
    }

    /// Records a response to a poll that was sent at `sent_at`.
    pub(super) fn record_response(&mut self, sent_at: Instant) {
        self.link_lost.take_if(|lost| *lost < sent_at);
        (self.paused_until, self.resumes_at) = (None, None);
        (self.camera_due, self.has_frame) = (Some(sent_at + CORRELATION_WINDOW), false);
    }

    /// Ignores the current link and camera outages. An administrator's confirmation must stay valid, since the change
    /// that repairs a camera needs it.
    pub(super) fn waive(&mut self) {
        *self = Self { last: self.last, ..Self::default() };
    }

    /// Returns whether this member counts as disconnected.
    pub(super) fn step(
        &mut self,
        condition: &Condition,
        is_alone: bool,
        is_confirmed: bool,
        now: Instant,
    ) -> bool {
        let seen = condition.connectivity;
        let last = std::mem::replace(&mut self.last, seen);
        if seen.is_link_down && !last.is_link_down && self.link_lost.is_none() {
            (self.link_lost, self.had_peer) = (Some(now), !is_alone);
        }
        // The link's recovery is detected up to one step late.
        let has_lost_link = self.link_lost.is_some_and(|lost| lost + OUTAGE_MAX + 2 * INTERVAL < now);
        if self.link_lost.take_if(|_| !seen.is_link_down && !has_lost_link).is_some() {
            self.paused_until = self.had_peer.then_some(now + RECONNECT);
        }
        self.has_frame |= is_alone && seen.frames > last.frames;
        if self.has_frame && (!seen.is_camera_down || seen.triggers != last.triggers || condition.has_plc) {
            self.camera_due = Some(now + QUIET_MAX);
        }
        let has_lost_camera = seen.is_camera_down && self.camera_due.is_some_and(|due| due <= now);
        // An administrator has stated that the other member is off, so the camera has most likely been switched off.
        if is_confirmed && (has_lost_camera || seen.is_camera_down && self.awaits_camera()) {
            self.resumes_at = Some(now + RESUME_DELAY);
        }
        self.resumes_at.take_if(|at| *at <= now || !is_confirmed);
        is_alone && (has_lost_link || has_lost_camera && !is_confirmed)
    }
}
