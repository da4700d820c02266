//! Decides how long to wait before a camera is opened again. Pure state.

use std::time::Duration;

use lineside_wire::backoff;

/// First wait before a restart. It doubles while no image arrives.
const BACKOFF_MIN: Duration = Duration::from_millis(250);

/// Longest wait before a restart: parts pass uninspected meanwhile.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// First wait after a rejected login. Cameras lock the account after about seven, and count them for half an hour.
const LOGIN_BACKOFF_MIN: Duration = Duration::from_secs(120);

/// Longest wait after a rejected login.
const LOGIN_BACKOFF_MAX: Duration = Duration::from_secs(1800);

/// A standby's stream that ends this soon may have displaced that of the active member, which has then displaced it.
const DISPLACED_WITHIN: Duration = Duration::from_secs(3);

/// A standby's waits after a stream: the first lets the active member connect, and each displacement doubles it.
const STANDBY_BACKOFF_MIN: Duration = Duration::from_secs(1);
const STANDBY_BACKOFF_MAX: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(crate) struct Backoff {
    next: backoff::Backoff,
    next_login: Duration,
    standby: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            next: backoff::Backoff::new(BACKOFF_MIN, BACKOFF_MAX),
            next_login: LOGIN_BACKOFF_MIN,
            standby: STANDBY_BACKOFF_MIN,
        }
    }
}

impl Backoff {
    /// Records that the camera has sent images.
    pub(crate) fn succeed(&mut self) {
        // A camera that restarts may reject the right login once.
        *self = Self { next_login: BACKOFF_MAX, standby: self.standby, ..Self::default() };
    }

    pub(crate) fn after_failure(&mut self) -> Duration {
        self.next.after_failure()
    }

    /// For a standby whose connection has had images. A camera with room for one stream may end the older one.
    pub(crate) fn after_standby_stream(&mut self, lasted: Duration) -> Duration {
        let doubled = STANDBY_BACKOFF_MAX.min(self.standby * 2);
        self.standby = if lasted < DISPLACED_WITHIN { doubled } else { STANDBY_BACKOFF_MIN };
        self.standby
    }

    pub(crate) fn after_rejected_login(&mut self) -> Duration {
        let wait = self.next_login;
        self.next_login = (wait * 2).clamp(LOGIN_BACKOFF_MIN, LOGIN_BACKOFF_MAX);
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_that_is_displaced_again_and_again_leaves_the_camera_alone() {
        let mut backoff = Backoff::default();
        let waits = [60, 1, 1, 1, 60].map(|lasted| {
            backoff.succeed();
            backoff.after_standby_stream(Duration::from_secs(lasted)).as_secs()
        });
        assert_eq!(waits, [1, 2, 4, 8, 1]);
    }

    #[test]
    fn rejected_login_is_tried_again_after_minutes_but_once_soon_if_it_has_worked() {
        let mut backoff = Backoff::default();
        let waits = |backoff: &mut Backoff| [(); 6].map(|()| backoff.after_rejected_login().as_secs());
        assert_eq!(waits(&mut backoff), [120, 240, 480, 960, 1800, 1800]);
        backoff.succeed();
        assert_eq!(waits(&mut backoff), [5, 120, 240, 480, 960, 1800]);
    }
}
