//! What the tests of all crates share: waits, seeds and one-time set-up.
//!
//! A test waits for a state, and for longer than a busy or briefly frozen machine needs.

mod clock;
mod prerequisite;
mod random;

use std::time::Duration;

use tokio::time::{Instant, sleep};

pub use clock::{hold_clock, step_clock};
pub use prerequisite::Prerequisite;
pub use random::{seed, seeds};

/// The timeout of everything that a test expects to succeed. Only a failing test waits this long.
pub const PATIENCE: Duration = Duration::from_secs(90);

/// Bounds of the pause between two probes. It grows with the wait, so that short waits end soon and long ones cost little.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Repeats `probe` until it returns `true`, `Some` or `Ok`, and returns the value.
///
/// # Panics
/// After [`PATIENCE`], with `what` and the probe's last error.
pub async fn eventually<O: Observation>(what: &str, mut probe: impl AsyncFnMut() -> O) -> O::Value {
    let started = Instant::now();
    loop {
        let waited = started.elapsed();
        match probe().await.into_result() {
            Ok(value) => return value,
            Err(last) => assert!(waited < PATIENCE, "not within {PATIENCE:?}: {what}; last: {last}"),
        }
        sleep((started.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

/// Runs [`eventually`] on a thread that has no runtime.
///
/// # Panics
/// As [`eventually`] does, and within a runtime.
pub fn eventually_blocking<O: Observation>(what: &str, mut probe: impl FnMut() -> O) -> O::Value {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime without I/O can be built").block_on(eventually(what, async || probe()))
}

/// What a probe of [`eventually`] returns.
pub trait Observation {
    /// What the test gets once the state is reached.
    type Value;

    /// Returns the value.
    ///
    /// # Errors
    /// The state is not reached: what was observed instead.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Observation for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        if self { Ok(()) } else { Err("false".to_owned()) }
    }
}

impl<T> Observation for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "None".to_owned())
    }
}

impl<T> Observation for Result<T, String> {
    type Value = T;

    fn into_result(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_state_is_seen_soon_after_it_is_reached() {
        let reached = Instant::now() + PATIENCE / 2;
        eventually("half time", async || reached <= Instant::now()).await;
        assert!((reached..=reached + PAUSE_MAX).contains(&Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "the moon; last: it is day")]
    async fn a_timeout_names_the_state_and_the_last_error() {
        eventually("the moon", async || Err::<(), _>("it is day".to_owned())).await;
    }

    #[test]
    fn a_thread_without_a_runtime_gets_the_value() {
        let mut probes = [None, None, Some("done")].into_iter();
        assert_eq!(eventually_blocking("the third probe", || probes.next().flatten()), "done");
    }
}
