//! Decides whether a member that has lost its peer may be the one that is disconnected. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// Time after the last contact at which a camera that has sent nothing since counts as lost together with the peer.
const TOGETHER: Duration = Duration::from_secs(3);

/// How long a camera that fails later must stay down without any trigger. A trigger proves that the line is connected.
pub(super) const QUIET_MAX: Duration = Duration::from_secs(10);

/// What a member sees of its network.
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
    /// From when a camera that is down counts; `None` until its next frame.
    camera_due: Option<Instant>,
    has_frame: bool,
}

impl Isolation {
    pub(super) fn new(now: Instant) -> Self {
        Self { camera_due: Some(now + QUIET_MAX), ..Self::default() }
    }

    /// Notes a response to a poll that was sent at `asked`.
    pub(super) fn hear(&mut self, asked: Instant) {
        self.link_lost.take_if(|lost| *lost < asked);
        (self.camera_due, self.has_frame) = (Some(asked + TOGETHER), false);
    }

    /// Accepts what is down now: the change that repairs a camera needs an administrator's confirmation to last.
    pub(super) fn waive(&mut self) {
        *self = Self { last: self.last, ..Self::default() };
    }

    /// Returns whether this member counts as disconnected.
    pub(super) fn step(&mut self, seen: Connectivity, is_alone: bool, now: Instant) -> bool {
        let last = std::mem::replace(&mut self.last, seen);
        if seen.is_link_down && !last.is_link_down {
            self.link_lost = Some(now);
        }
        self.has_frame |= is_alone && seen.frames > last.frames;
        if self.has_frame && (!seen.is_camera_down || seen.triggers != last.triggers) {
            self.camera_due = Some(now + QUIET_MAX);
        }
        let has_lost_camera = seen.is_camera_down && self.camera_due.is_some_and(|due| due <= now);
        is_alone && (self.link_lost.is_some() || has_lost_camera)
    }
}
