//! Logs each panic with its location and counts it, whether or not the thread survives.
//!
//! The crate documentation lists what a panic stops. The count appears in the member's systemd status.

use std::{
    any::Any,
    panic::{self, PanicHookInfo},
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

static PANICS: AtomicU64 = AtomicU64::new(0);

/// Sends panics to the log, in its format, instead of printing them to stderr.
pub(crate) fn install() {
    panic::set_hook(Box::new(log_panic));
}

pub(crate) fn count() -> u64 {
    PANICS.load(Ordering::Relaxed)
}

fn log_panic(info: &PanicHookInfo<'_>) {
    let count = PANICS.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
    let thread = thread::current();
    let place = info.location().map(ToString::to_string).unwrap_or_default();
    tracing::error!(
        thread = thread.name().unwrap_or("without a name"),
        place,
        panic = message(info.payload()),
        count,
        "internal error: a thread panicked, and its work has stopped"
    );
}

fn message(payload: &(dyn Any + Send)) -> &str {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_told_in_its_own_words() {
        assert_eq!(message(&"plain"), "plain");
        assert_eq!(message(&String::from("made")), "made");
        assert_eq!(message(&7), "no message");
    }
}
