//! The receivers whose webhooks keep failing. Pure.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

/// Failed attempts of one webhook from which its receiver is reported: a single one may have met a restart.
const ATTEMPTS_MIN: u32 = 2;

/// Time for which a receiver stays reported after its next attempt was due, or after the last one.
const LINGER: Duration = Duration::from_secs(3600);

/// Most receivers that are remembered: clients choose the port where `jobs.webhook_hosts` names none.
const RECEIVERS_MAX: usize = 64;

/// Most characters of a receiver or a reason: both travel with the member's state.
const CHARS_MAX: usize = 120;

/// The first reason of each failing receiver, and the time until which it is reported.
#[derive(Debug, Default)]
pub(super) struct WebhookFailures(BTreeMap<String, (String, Instant)>);

impl WebhookFailures {
    /// Records a failed attempt. `pause` is the time until the next one.
    pub(super) fn failed(
        &mut self,
        receiver: &str,
        reason: &str,
        attempt: u32,
        pause: Duration,
        now: Instant,
    ) {
        let receiver = clipped(receiver);
        if attempt < ATTEMPTS_MIN || (self.0.len() >= RECEIVERS_MAX && !self.0.contains_key(&receiver)) {
            return;
        }
        // The first reason stays: every change of the message is gossiped.
        let (_, until) = self.0.entry(receiver).or_insert_with(|| (clipped(reason), now));
        *until = (now + pause + LINGER).max(*until);
    }

    /// Records that a receiver has accepted a webhook.
    pub(super) fn succeeded(&mut self, receiver: &str) {
        self.0.remove(&clipped(receiver));
    }

    /// Returns each failing receiver with its reason.
    pub(super) fn current(&mut self, now: Instant) -> Vec<(String, String)> {
        self.0.retain(|_, (_, until)| now < *until);
        self.0.iter().map(|(receiver, (reason, _))| (receiver.clone(), reason.clone())).collect()
    }
}

fn clipped(text: &str) -> String {
    text.chars().take(CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receiver_is_reported_from_a_second_attempt_until_it_accepts_one_or_is_not_called_any_more() {
        let (mut failures, now) = (WebhookFailures::default(), Instant::now());
        failures.failed("http://mes", "refused", 1, Duration::ZERO, now);
        assert_eq!(failures.current(now), []);
        for receiver in ["http://mes", "http://erp"] {
            failures.failed(receiver, "refused", 2, LINGER, now);
        }
        failures.succeeded("http://erp");
        assert_eq!(failures.current(now + LINGER), [("http://mes".to_owned(), "refused".to_owned())]);
        assert_eq!(failures.current(now + 2 * LINGER), []);
    }
}
