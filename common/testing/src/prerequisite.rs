//! Set-up that many tests share and that can fail slowly, such as a download.

use std::sync::OnceLock;

/// A value that is set up at most once per process.
///
/// A failure is kept too: after a panic in [`OnceLock::get_or_init`], each further test would repeat the attempt.
#[derive(Debug)]
pub struct Prerequisite<T> {
    set_up: fn() -> Result<T, String>,
    outcome: OnceLock<Result<T, String>>,
}

impl<T> Prerequisite<T> {
    /// Defers `set_up` until the first [`Self::get`].
    #[must_use]
    pub const fn new(set_up: fn() -> Result<T, String>) -> Self {
        Self { set_up, outcome: OnceLock::new() }
    }

    /// Returns the value.
    ///
    /// # Panics
    /// With the error of the set-up, in every call.
    pub fn get(&self) -> &T {
        self.outcome.get_or_init(self.set_up).as_ref().unwrap_or_else(|error| panic!("{error}"))
    }
}

#[cfg(test)]
mod tests {
    use std::{
        panic::catch_unwind,
        sync::atomic::{AtomicU32, Ordering::Relaxed},
    };

    use super::*;

    #[test]
    fn a_failed_set_up_runs_once_and_fails_every_test_with_its_error() {
        static ATTEMPTS: AtomicU32 = AtomicU32::new(0);
        static DOWNLOAD: Prerequisite<u8> = Prerequisite::new(|| {
            ATTEMPTS.fetch_add(1, Relaxed);
            Err("connect the machine".to_owned())
        });
        for _ in 0..3 {
            let panic = catch_unwind(|| *DOWNLOAD.get()).unwrap_err();
            assert_eq!(panic.downcast_ref::<String>().unwrap(), "connect the machine");
        }
        assert_eq!(ATTEMPTS.load(Relaxed), 1);
    }
}
