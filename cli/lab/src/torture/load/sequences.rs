//! Sequences, whose state a node keeps. Each response reveals how often its request ran.
//!
//! A caller adds numbers to a sum that a node holds. A request that certainly did not run is retried. If that is
//! unknown, the caller starts a new sequence, as the documentation advises, and reads the old one's sum some seconds
//! later: it may include the number or not, but never twice.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use lineside_wire::Executed;
use tokio::time::{Instant, sleep};

use super::{DEADLINE, GRACE, Protocol, Request, Shared};
use crate::{
    inference::{Inference, Input, ModelReply, Sequence, Values},
    ledger::Ended,
    torture::tally::Guarantee,
};

/// The pause between two requests.
const PAUSE: Duration = Duration::from_millis(150);
/// The number of requests in a sequence, after which a new one starts.
const LENGTH: u32 = 100;
/// The delay before an in-doubt request is looked up, by which time it has arrived or never will. It is longer than the
/// longest pause of a process, and shorter than the time after which a node forgets a sequence.
const LOOK_UP_AFTER: Duration = Duration::from_secs(15);
/// The maximum number of in-doubt requests that are remembered.
const IN_DOUBT_MAX: usize = 64;
/// How long a gateway may be paused before it reads a request, whose deadline starts only then.
const GATEWAY_PAUSE_MAX: Duration = Duration::from_secs(10);

/// A caller that runs one sequence after another.
pub(super) struct SequenceCaller {
    shared: Arc<Shared>,
    protocol: Protocol,
    gateway: usize,
    name: String,
    sequences: u64,
    state: SequenceState,
    in_doubt: VecDeque<InDoubt>,
}

/// The expected state of a sequence.
#[derive(Clone, Debug, Default, PartialEq)]
struct SequenceState {
    id: String,
    /// How many numbers the sum includes.
    count: u32,
    sum: f32,
}

/// A request whose number may or may not be in the sum.
#[derive(Clone, Debug, PartialEq)]
struct InDoubt {
    state: SequenceState,
    number: f32,
    due: Instant,
}

/// How often a request ran, judging by the total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunCount {
    /// The request ran once.
    Once,
    /// The request did not run.
    Never,
    /// The request ran more than once.
    MoreThanOnce,
    /// No number of runs gives this total.
    Inconsistent,
}

fn run_count(total: f32, sum: f32, number: f32) -> RunCount {
    let times = (total - sum) / number;
    if times == 1.0 {
        RunCount::Once
    } else if times == 0.0 {
        RunCount::Never
    } else if times > 1.0 && times.fract() == 0.0 {
        RunCount::MoreThanOnce
    } else {
        RunCount::Inconsistent
    }
}

impl SequenceCaller {
    /// Creates a caller with a unique name.
    pub(super) fn new(shared: Arc<Shared>, index: usize, seed: u64) -> Self {
        let protocol = [Protocol::HttpJson, Protocol::Quic, Protocol::HttpBinary][index % 3];
        let name = format!("{seed:x}-{index}");
        let mut caller = Self {
            shared,
            protocol,
            gateway: index % 2,
            name,
            sequences: 0,
            state: SequenceState::default(),
            in_doubt: VecDeque::new(),
        };
        caller.start_sequence();
        caller
    }

    fn start_sequence(&mut self) {
        self.sequences += 1;
        self.state =
            SequenceState { id: format!("{}-{}", self.name, self.sequences), ..SequenceState::default() };
    }

    /// Adds numbers until the load stops, and then looks up every in-doubt request.
    pub(super) async fn run(mut self) {
        let mut number = 0_u32;
        while !self.shared.stopping.is_cancelled() {
            sleep(PAUSE).await;
            if self.in_doubt.front().is_some_and(|oldest| oldest.due <= Instant::now()) {
                self.look_up().await;
            }
            number += 1;
            // From 1 to 9, so that a sum shows which numbers it includes, and stays exact.
            self.add((number % 9 + 1) as f32).await;
        }
        while !self.in_doubt.is_empty() {
            self.look_up().await;
        }
    }

    fn inference(state: &SequenceState, number: f32) -> Inference {
        let sequence =
            Sequence { id: state.id.clone(), start: state.count == 0, end: state.count + 1 >= LENGTH };
        Inference {
            model: "accumulate",
            inputs: vec![Input { name: "x", values: Values::Fp32(vec![number]) }],
            output: "total",
            sequence: Some(sequence),
        }
    }

    /// Returns a timeout that is longer than a paused gateway and the cluster together may take: a sequence must never
    /// have requests in flight on two paths.
    fn attempt_timeout(left: Duration) -> Duration {
        GATEWAY_PAUSE_MAX + left + GRACE
    }

    /// Adds one number, with retries.
    async fn add(&mut self, number: f32) {
        let shared = Arc::clone(&self.shared);
        let mut request = Request::begin(&shared, "sequence", Guarantee::Stateful);
        let ended = loop {
            let left = request.time_left();
            let inference = Self::inference(&self.state, number);
            let reply =
                shared.send(self.protocol, self.gateway, &inference, left, Self::attempt_timeout(left)).await;
            let ended = match reply {
                Ok(ModelReply::Answer { values, node, .. }) => {
                    break self.check_total(number, &values, &shared.name(&node));
                }
                Ok(ModelReply::Fault { code, executed: Executed::No, retryable: true }) => {
                    Ended::Refused { code, retryable: true }
                }
                Ok(ModelReply::Fault { code, executed, retryable }) => {
                    self.handle_rejection(number, &code, executed);
                    break Ended::Refused { code, retryable };
                }
                Err(error) => {
                    self.abandon_in_doubt(number);
                    Ended::Lost { what: format!("sequence by {}: {error:#}", self.protocol.as_str()) }
                }
            };
            self.gateway = (self.gateway + 1) % shared.gateways.len();
            if !request.back_off().await {
                break ended;
            }
        };
        request.end(ended);
    }

    fn check_total(&mut self, number: f32, values: &[f32], node: &str) -> Ended {
        let total = values.first().copied().unwrap_or(f32::NAN);
        let SequenceState { id, count, sum } = self.state.clone();
        let what = format!("{id} had {sum}, and has {total} after {number} more, according to {node}");
        let ended = match run_count(total, sum, number) {
            RunCount::Once => Ended::Answered { node: node.to_owned() },
            RunCount::MoreThanOnce => Ended::Twice { what },
            RunCount::Never | RunCount::Inconsistent => Ended::Wrong { what },
        };
        if matches!(ended, Ended::Answered { .. }) && count + 1 < LENGTH {
            self.state.count = count + 1;
            self.state.sum = total;
        } else {
            self.start_sequence();
        }
        ended
    }

    fn handle_rejection(&mut self, number: f32, code: &str, executed: Executed) {
        if code == "SEQUENCE_LOST" {
            self.start_sequence();
        } else if executed != Executed::No {
            self.abandon_in_doubt(number);
        }
    }

    /// Abandons the sequence, remembers it for a later lookup, and starts a new one.
    fn abandon_in_doubt(&mut self, number: f32) {
        // A sequence's first request cannot be checked: each repetition restarts the sequence.
        if self.state.count > 0 && self.in_doubt.len() < IN_DOUBT_MAX {
            let due = Instant::now() + LOOK_UP_AFTER;
            self.in_doubt.push_back(InDoubt { state: self.state.clone(), number, due });
        }
        self.start_sequence();
    }

    /// Reads the sum of the oldest in-doubt sequence, by adding zero to it.
    async fn look_up(&mut self) {
        let Some(InDoubt { state, number, .. }) = self.in_doubt.pop_front() else { return };
        let shared = Arc::clone(&self.shared);
        let mut request = Request::begin(&shared, "look-up", Guarantee::Stateful);
        let mut gateway = self.gateway;
        let ended = loop {
            let inference = Self::inference(&state, 0.0);
            let left = request.time_left();
            let ended = match shared.send(self.protocol, gateway, &inference, left, left + GRACE).await {
                Ok(ModelReply::Answer { values, node, .. }) => {
                    shared.tally().looked_up += 1;
                    let total = values.first().copied().unwrap_or(f32::NAN);
                    let what = format!("{} had {}, and has {total} after {number} once", state.id, state.sum);
                    break match run_count(total, state.sum, number) {
                        RunCount::Once | RunCount::Never => Ended::Answered { node: shared.name(&node) },
                        RunCount::MoreThanOnce => Ended::Twice { what },
                        RunCount::Inconsistent => Ended::Wrong { what },
                    };
                }
                Ok(ModelReply::Fault { code, retryable, .. }) => {
                    let rejection = Ended::Refused { code, retryable };
                    if !retryable {
                        break rejection;
                    }
                    rejection
                }
                Err(error) => {
                    Ended::Lost { what: format!("look-up by {}: {error:#}", self.protocol.as_str()) }
                }
            };
            gateway = (gateway + 1) % shared.gateways.len();
            if !request.back_off().await {
                break ended;
            }
        };
        request.end(ended);
    }
}

const _: () = assert!(
    GATEWAY_PAUSE_MAX.as_secs() < LOOK_UP_AFTER.as_secs() && DEADLINE.as_secs() < LOOK_UP_AFTER.as_secs()
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_total_shows_how_often_a_request_ran() {
        assert_eq!(run_count(12.0, 5.0, 7.0), RunCount::Once);
        assert_eq!(run_count(5.0, 5.0, 7.0), RunCount::Never);
        assert_eq!(run_count(19.0, 5.0, 7.0), RunCount::MoreThanOnce);
        for inconsistent in [11.0, 4.0, f32::NAN] {
            assert_eq!(run_count(inconsistent, 5.0, 7.0), RunCount::Inconsistent);
        }
    }
}
