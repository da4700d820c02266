//! Whether and when a job is tried again. Pure.

use std::time::Duration;

use crate::{Answer, Ended, UnixMs};

/// Tries of one job before it counts as failed.
pub const ATTEMPTS_MAX: u32 = 5;

/// Before the second try. It doubles from then on.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// What came of running a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It did what was asked.
    Answered(Answer),
    /// The request is wrong, or the model refuses it: it would be the same again.
    Refused(Answer),
    /// Nothing was run: every node had better things to do. That is no try.
    Crowded {
        /// When the cluster wants to be asked again.
        retry_after: Option<Duration>,
    },
    /// Nodes were lost or too slow.
    Unlucky {
        /// The error.
        answer: Answer,
        /// When the cluster wants to be asked again.
        retry_after: Option<Duration>,
    },
}

/// What follows for the job. `random` is between 0 and 1, and keeps jobs that failed together from coming back together.
pub(crate) fn judge(outcome: Outcome, attempt: u32, random: f64, now: UnixMs) -> Ended {
    match outcome {
        Outcome::Answered(answer) => Ended::Succeeded(answer),
        Outcome::Refused(answer) => Ended::Failed { reason: told(&answer), answer: Some(answer) },
        Outcome::Crowded { retry_after } => {
            // A spent budget asks to wait until midnight, but its limit may be raised before.
            let asked = retry_after.unwrap_or_default().min(PAUSE_MAX);
            let pause = PAUSE_MIN.mul_f64(0.5 + random.clamp(0.0, 1.0)).max(asked);
            Ended::NotRun { at: now.saturating_add(millis(pause)) }
        }
        Outcome::Unlucky { answer, .. } if attempt >= ATTEMPTS_MAX => {
            let reason = format!("{}; this was the last of {ATTEMPTS_MAX} attempts", told(&answer));
            Ended::Failed { reason, answer: Some(answer) }
        }
        Outcome::Unlucky { answer, retry_after } => {
            let doubled = PAUSE_MIN.saturating_mul(1 << attempt.saturating_sub(1).min(16)).min(PAUSE_MAX);
            let pause =
                doubled.mul_f64(0.5 + random.clamp(0.0, 1.0) / 2.0).max(retry_after.unwrap_or_default());
            Ended::Again { reason: told(&answer), at: now.saturating_add(millis(pause)) }
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// What an answer says of its failure: all answers of the gateway that are errors have it in `error`.
fn told(answer: &Answer) -> String {
    /// Longest reason that is kept for each try.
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

    fn unlucky(retry_after: Option<Duration>) -> Outcome {
        Outcome::Unlucky { answer: answer(503, r#"{"error":"every node is busy"}"#), retry_after }
    }

    #[test]
    fn what_may_help_is_tried_again_later_and_later() {
        let pauses = (1..ATTEMPTS_MAX).map(|attempt| match judge(unlucky(None), attempt, 1.0, 10) {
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
        let Ended::Again { at, .. } = judge(unlucky(Some(Duration::from_secs(60))), 1, 0.0, 0) else {
            panic!()
        };
        assert_eq!(at, 60_000);
    }

    #[test]
    fn a_job_that_was_not_run_waits_five_minutes_at_most() {
        let until_midnight = Outcome::Crowded { retry_after: Some(Duration::from_secs(44_465)) };
        let Ended::NotRun { at } = judge(until_midnight, 1, 0.0, 0) else { panic!() };
        assert_eq!(at, 300_000);
    }

    #[test]
    fn the_last_try_and_a_wrong_request_are_the_end() {
        let Ended::Failed { reason, answer: Some(_) } = judge(unlucky(None), ATTEMPTS_MAX, 0.0, 0) else {
            panic!()
        };
        assert_eq!(reason, "every node is busy; this was the last of 5 attempts");
        let refused = Outcome::Refused(answer(400, r#"{"error":{"message":"no input"}}"#));
        let Ended::Failed { reason, .. } = judge(refused, 1, 0.0, 0) else { panic!() };
        assert_eq!(reason, "no input");
        assert_eq!(told(&answer(500, "oops")), "HTTP status 500");
    }
}
