//! Panics: told in the log with their place, whatever becomes of the thread that panicked, and counted.
//!
//! What they end is in this module's parent. The count is in what the member says of its health.

use std::{
    any::Any,
    panic::{self, PanicHookInfo},
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

static PANICS: AtomicU64 = AtomicU64::new(0);

/// From now on panics are lines in the log, in the form that it has, in the place of text on stderr.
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
