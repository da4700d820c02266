//! Tracks the receivers whose webhooks fail. Pure.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::queue::{Address, server_of};

/// A receiver is reported after this many failed attempts of one webhook. A single failure may be due to a restart.
const ATTEMPTS_MIN: u32 = 2;

/// How long a receiver stays reported after its next attempt was due.
const LINGER: Duration = Duration::from_secs(3600);

/// How long an abandoned webhook is reported, so that a failure at night is still visible in the morning.
const LOST_LINGER: Duration = Duration::from_secs(24 * 3600);

/// The maximum number of receivers that are tracked. A limit is needed because clients choose the port if
/// `jobs.webhook_hosts` names none.
const RECEIVERS_MAX: usize = 64;

/// The maximum number of characters of a receiver or a reason. Both are gossiped with the member's state.
const CHARS_MAX: usize = 120;

/// One failed attempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failure<'a> {
    pub(super) url: &'a str,
    pub(super) reason: &'a str,
    pub(super) attempt: u32,
    /// Whether the cause needs manual action, as a 404 does and a timeout may not.
    pub(super) is_rejection: bool,
    /// The time until the next attempt; `None` if there is none.
    pub(super) backoff: Option<Duration>,
}

/// The report of each failing receiver, by scheme, host and port. A path or a query can hold a client's secret.
#[derive(Debug, Default)]
pub(crate) struct Failures(BTreeMap<String, Report>);

#[derive(Debug)]
struct Report {
    message: String,
    until: Instant,
    /// The address at which a success clears the report. `None` after a webhook was abandoned, which no success undoes.
    cleared_by: Option<Address>,
}

impl Failures {
    pub(super) fn failed(&mut self, failure: Failure<'_>, now: Instant) {
        let Failure { url, reason, attempt, is_rejection, backoff } = failure;
        self.0.retain(|_, report| now < report.until);
        let (receiver, reason) = (truncate(server_of(url)), truncate(reason));
        let is_early = backoff.is_some() && !is_rejection && attempt < ATTEMPTS_MIN;
        if is_early || (self.0.len() >= RECEIVERS_MAX && !self.0.contains_key(&receiver)) {
            return;
        }
        let message = match (backoff, is_rejection) {
            // Clients can read the message, so it must not name a job: an id can be the proof of ownership.
            (None, _) => format!(
                "webhooks to {receiver} were given up ({reason}): the log names their jobs; fetch those with `lineside jobs ID`"
            ),
            (Some(_), true) => format!("webhooks to {receiver} are rejected ({reason}): they are retried"),
            (Some(_), false) => format!("webhooks to {receiver} keep failing ({reason}): check the receiver"),
        };
        let until = now + backoff.map_or(LOST_LINGER, |backoff| backoff + LINGER);
        let cleared_by = backoff.map(|_| Address::of(url));
        match self.0.get_mut(&receiver) {
            Some(known) if known.cleared_by.is_none() && backoff.is_some() => {}
            // Keep the first message, because every change to it is gossiped.
            Some(known) if known.cleared_by.is_some() == backoff.is_some() => {
                (known.until, known.cleared_by) = (known.until.max(until), cleared_by);
            }
            _ => drop(self.0.insert(receiver, Report { message, until, cleared_by })),
        }
    }

    /// Records that a receiver has accepted a webhook. That says nothing about its other paths.
    pub(super) fn succeeded(&mut self, url: &str) {
        let receiver = truncate(server_of(url));
        if self.0.get(&receiver).is_some_and(|report| report.cleared_by == Some(Address::of(url))) {
            self.0.remove(&receiver);
        }
    }

    /// Returns one message for each failing receiver.
    pub(crate) fn current(&self, now: Instant) -> Vec<String> {
        self.0.values().filter(|report| now < report.until).map(|report| report.message.clone()).collect()
    }
}

fn truncate(text: &str) -> String {
    text.chars().take(CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSED: Failure<'static> = Failure {
        url: "http://mes/secret",
        reason: "refused",
        attempt: 1,
        is_rejection: false,
        backoff: Some(Duration::ZERO),
    };

    #[test]
    fn a_receiver_is_reported_from_a_second_attempt_until_that_path_accepts_one_or_is_not_called_any_more() {
        let (mut failures, now) = (Failures::default(), Instant::now());
        failures.failed(REFUSED, now);
        assert!(failures.current(now).is_empty());
        for url in ["http://mes/secret", "http://erp/done"] {
            failures.failed(Failure { url, attempt: 2, ..REFUSED }, now);
        }
        failures.succeeded("http://erp/done");
        failures.succeeded("http://mes/other");
        assert_eq!(
            failures.current(now),
            ["webhooks to http://mes keep failing (refused): check the receiver"]
        );
        assert!(failures.current(now + LINGER).is_empty());
    }

    #[test]
    fn a_rejection_is_reported_at_once_and_a_lost_webhook_despite_later_successes() {
        let (mut failures, now) = (Failures::default(), Instant::now());
        failures.failed(Failure { is_rejection: true, ..REFUSED }, now);
        assert!(failures.current(now)[0].contains("are rejected"));
        failures.failed(Failure { backoff: None, ..REFUSED }, now);
        failures.failed(Failure { is_rejection: true, ..REFUSED }, now);
        failures.succeeded(REFUSED.url);
        assert!(failures.current(now + LINGER)[0].contains("were given up"));
        assert!(failures.current(now + LOST_LINGER).is_empty());
    }
}
