//! The retry policy of jobs. Pure.

use std::time::Duration;

use lineside_wire::backoff;

use crate::{Answer, Ended, UnixMs};

/// The maximum number of attempts before a job fails.
pub const ATTEMPTS_MAX: u32 = 5;

/// The backoff before the second attempt. It doubles with each further attempt.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// The outcome of running a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request succeeded.
    Answered(Answer),
    /// The request is invalid, or the model rejects it. A retry would fail in the same way.
    Refused(Answer),
    /// Nothing ran, because every node was busy. This does not count as an attempt.
    Crowded {
        /// The retry delay that the cluster suggests.
        retry_after: Option<Duration>,
    },
    /// A transient failure: nodes were lost or timed out.
    Unlucky {
        /// The error response.
        answer: Answer,
        /// The retry delay that the cluster suggests.
        retry_after: Option<Duration>,
    },
}

/// Decides how an attempt ends. `random`, from 0 to 1, adds jitter so that jobs that failed together do not retry
/// together.
pub(crate) fn decide(outcome: Outcome, attempt: u32, random: f64, now: UnixMs) -> Ended {
    match outcome {
        Outcome::Answered(answer) => Ended::Succeeded(answer),
        Outcome::Refused(answer) => Ended::Failed { reason: error_message(&answer), answer: Some(answer) },
        Outcome::Crowded { retry_after } => {
            // An exhausted budget suggests waiting until midnight, but its limit may be raised sooner.
            let suggested = retry_after.unwrap_or_default().min(BACKOFF_MAX);
            let backoff = BACKOFF_MIN.mul_f64(0.5 + random.clamp(0.0, 1.0)).max(suggested);
            Ended::NotRun { at: now.saturating_add(millis(backoff)) }
        }
        Outcome::Unlucky { answer, .. } if attempt >= ATTEMPTS_MAX => {
            let reason = format!("{}; this was the last of {ATTEMPTS_MAX} attempts", error_message(&answer));
            Ended::Failed { reason, answer: Some(answer) }
        }
        Outcome::Unlucky { answer, retry_after } => {
            let doubled = backoff::exponential(BACKOFF_MIN, attempt.saturating_sub(1), BACKOFF_MAX);
            let backoff =
                doubled.mul_f64(0.5 + random.clamp(0.0, 1.0) / 2.0).max(retry_after.unwrap_or_default());
            Ended::Again { reason: error_message(&answer), at: now.saturating_add(millis(backoff)) }
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Extracts the message from an error response. All of the gateway's errors have it in `error`.
fn error_message(answer: &Answer) -> String {
    /// The maximum length of the reason stored per attempt.
    const CHARS_MAX: usize = 500;
    let document: Option<serde_json::Value> = serde_json::from_slice(&answer.body).ok();
    let text = document.as_ref().and_then(|document| {
        let error = document.get("error")?;
        error.as_str().or_else(|| error.get("message")?.as_str())
    });
    let text = text.map_or_else(|| format!("HTTP status {}", answer.status), ToOwned::to_owned);
    text.chars().take(CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, body: &str) -> Answer {
        Answer { status, headers: Vec::new(), body: body.to_owned().into() }
    }

    fn transient(retry_after: Option<Duration>) -> Outcome {
        Outcome::Unlucky { answer: answer(503, r#"{"error":"every node is busy"}"#), retry_after }
    }

    #[test]
    fn what_may_help_is_tried_again_later_and_later() {
        let pauses = (1..ATTEMPTS_MAX).map(|attempt| match decide(transient(None), attempt, 1.0, 10) {
            Ended::Again { reason, at } => {
                assert_eq!(reason, "every node is busy");
                at - 10
            }
            other => panic!("{other:?}"),
        });
        assert_eq!(pauses.collect::<Vec<_>>(), [1000, 2000, 4000, 8000]);
    }

    #[test]
    fn the_cluster_says_when_it_wants_to_be_asked_again() {
        let Ended::Again { at, .. } = decide(transient(Some(Duration::from_secs(60))), 1, 0.0, 0) else {
            panic!()
        };
        assert_eq!(at, 60_000);
    }

    #[test]
    fn a_job_that_was_not_run_waits_five_minutes_at_most() {
        let until_midnight = Outcome::Crowded { retry_after: Some(Duration::from_secs(44_465)) };
        let Ended::NotRun { at } = decide(until_midnight, 1, 0.0, 0) else { panic!() };
        assert_eq!(at, 300_000);
    }

    #[test]
    fn the_last_try_and_a_wrong_request_are_the_end() {
        let Ended::Failed { reason, answer: Some(_) } = decide(transient(None), ATTEMPTS_MAX, 0.0, 0) else {
            panic!()
        };
        assert_eq!(reason, "every node is busy; this was the last of 5 attempts");
        let refused = Outcome::Refused(answer(400, r#"{"error":{"message":"no input"}}"#));
        let Ended::Failed { reason, .. } = decide(refused, 1, 0.0, 0) else { panic!() };
        assert_eq!(reason, "no input");
        assert_eq!(error_message(&answer(500, "oops")), "HTTP status 500");
    }
}
