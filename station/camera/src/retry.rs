//! Decides how long to wait before a camera is opened again. Pure state.

use std::time::Duration;

/// First wait before a restart. It doubles while no image arrives.
const BACKOFF_MIN: Duration = Duration::from_millis(250);

/// Longest wait before a restart: parts pass uninspected meanwhile.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// First wait after a rejected login. Cameras lock the account after about seven, and count them for half an hour.
const LOGIN_BACKOFF_MIN: Duration = Duration::from_secs(120);

/// Longest wait after a rejected login.
const LOGIN_BACKOFF_MAX: Duration = Duration::from_secs(1800);

#[derive(Debug)]
pub(crate) struct Backoff {
    next: Duration,
    next_login: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { next: BACKOFF_MIN, next_login: LOGIN_BACKOFF_MIN }
    }
}

impl Backoff {
    /// Records that the camera has sent images.
    pub(crate) fn succeed(&mut self) {
        // A camera that restarts may reject the right login once.
        *self = Self { next_login: BACKOFF_MAX, ..Self::default() };
    }

    pub(crate) fn after_failure(&mut self) -> Duration {
        let wait = self.next;
        self.next = BACKOFF_MAX.min(wait * 2);
        wait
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
    fn rejected_login_is_tried_again_after_minutes_but_once_soon_if_it_has_worked() {
        let mut backoff = Backoff::default();
        let waits = |backoff: &mut Backoff| [(); 6].map(|()| backoff.after_rejected_login().as_secs());
        assert_eq!(waits(&mut backoff), [120, 240, 480, 960, 1800, 1800]);
        backoff.succeed();
        assert_eq!(waits(&mut backoff), [5, 120, 240, 480, 960, 1800]);
    }
}
