//! Requests to stateless models, which are safe to retry.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use anyhow::Context as _;
use tokio::time::{sleep, timeout};

use super::{DEADLINE, GRACE, PUSHED_MODEL, Protocol, Request, Shared, pipelines};
use crate::{
    Http,
    inference::{Inference, Input, ModelReply, Values, infer_http},
    ledger::Ended,
    torture::tally::Guarantee,
    trays::{TRAYS, Tray},
};

/// How long an HTTP caller waits for one gateway before it tries the other.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// The rounds of the slow model, which take about 40 ms of one core.
const ROUNDS: i64 = 1_000;
/// One request in this many goes to the slow model.
const SLOW_ONE_IN: u64 = 50;
/// One request in this many goes to the model whose versions change.
const PUSHED_ONE_IN: u64 = 9;
/// One request in this many goes to the pipeline. It is odd, so that these use every protocol.
const PIPELINE_ONE_IN: u64 = 31;

/// How often a caller disconnects, while that fault is active.
const HANG_UP_INTERVAL: Duration = Duration::from_millis(50);
/// The delays after which a caller disconnects, chosen so that its request is queued or running.
const HANG_UP_AFTER: [Duration; 4] = [
    Duration::from_millis(1),
    Duration::from_millis(5),
    Duration::from_millis(15),
    Duration::from_millis(40),
];

/// Returns a request's two inputs and their sum, all of which are exact in FP32.
fn numbers(number: u64) -> ([f32; 2], [f32; 2], [f32; 2]) {
    // Below 2^22, so that sums stay below 2^24.
    let low = (number & 0x3f_ffff) as u32 as f32;
    let high = ((number >> 3) & 0xffff) as u32 as f32;
    ([low, high], [high, 0.5], [low + high, high + 0.5])
}

fn slow(a: [f32; 2], b: [f32; 2]) -> Inference {
    let mut inference = Inference { model: "slow-add", ..Inference::sum(a, b) };
    inference.inputs.push(Input { name: "rounds", values: Values::Int64(vec![ROUNDS]) });
    inference
}

/// The content of a request.
enum Work {
    Sum { inference: Inference, sum: [f32; 2] },
    Tray(&'static Tray),
}

impl Work {
    /// Returns the work of the request with this number, and its kind in the ledger.
    fn of(number: u64, protocol: Protocol) -> (Self, &'static str) {
        if number.is_multiple_of(PIPELINE_ONE_IN) {
            // Each tray is sent over every protocol.
            let turn = number / PIPELINE_ONE_IN / Protocol::ALL.len() as u64;
            return (Self::Tray(&TRAYS[(turn % TRAYS.len() as u64) as usize]), "pipeline");
        }
        let (a, b, sum) = numbers(number);
        let (inference, kind) = if number.is_multiple_of(SLOW_ONE_IN) {
            (slow(a, b), "slow")
        } else if number.is_multiple_of(PUSHED_ONE_IN) {
            (Inference { model: PUSHED_MODEL, ..Inference::sum(a, b) }, "pushed")
        } else {
            (Inference::sum(a, b), protocol.as_str())
        };
        (Self::Sum { inference, sum }, kind)
    }
}

/// Runs one request, with its retries.
pub(super) async fn run_request(shared: Arc<Shared>, number: u64) {
    let protocol = Protocol::ALL[(number % Protocol::ALL.len() as u64) as usize];
    let (work, kind) = Work::of(number, protocol);
    let mut request = Request::begin(&shared, kind, Guarantee::Stateless);
    let mut gateway = (number / Protocol::ALL.len() as u64 % 2) as usize;
    let ended = loop {
        let left = request.time_left();
        // The client library fails over to another gateway by itself.
        let within =
            if protocol != Protocol::Quic && left > ATTEMPT_TIMEOUT { ATTEMPT_TIMEOUT } else { left + GRACE };
        let attempt = match &work {
            Work::Sum { inference, sum } => {
                let reply = shared.send(protocol, gateway, inference, left, within).await;
                reply.map(|reply| check_sum(&shared, inference, *sum, reply))
            }
            Work::Tray(tray) => {
                let inspected = Box::pin(pipelines::inspect(&shared, protocol, gateway, tray, left));
                timeout(within, inspected).await.context("no response in time").flatten()
            }
        };
        gateway = (gateway + 1) % shared.gateways.len();
        let ended =
            attempt.unwrap_or_else(|error| Ended::Lost { what: format!("{}: {error:#}", protocol.as_str()) });
        let may_retry = matches!(ended, Ended::Refused { retryable: true, .. } | Ended::Lost { .. });
        if !may_retry || !request.back_off().await {
            break ended;
        }
    };
    request.end(ended);
}

fn check_sum(shared: &Shared, inference: &Inference, sum: [f32; 2], reply: ModelReply) -> Ended {
    let Inference { model, inputs, .. } = inference;
    match reply {
        ModelReply::Answer { values, node, version } => {
            let (node, version) = (shared.name(&node), version.unwrap_or_default());
            // Each version of this model adds its version number to the sum.
            let offset = if *model == PUSHED_MODEL { version as f32 } else { 0.0 };
            if values == sum.map(|sum| sum + offset) {
                return Ended::Answered { node };
            }
            let (a, b) = (&inputs[0].values, &inputs[1].values);
            let what = format!(
                "{a:?} + {b:?} is not {values:?}, which {model} version {version} on {node} returned"
            );
            Ended::Wrong { what }
        }
        ModelReply::Fault { code, retryable, .. } => Ended::Refused { code, retryable },
    }
}

/// Sends requests and disconnects before their responses, while that fault is active.
pub(super) async fn hang_up(shared: Arc<Shared>) {
    let mut number = 0_usize;
    while !shared.stopping.is_cancelled() {
        sleep(HANG_UP_INTERVAL).await;
        if !shared.hanging_up.load(Relaxed) {
            continue;
        }
        number += 1;
        let mut caller = Http::new(shared.gateways[number % shared.gateways.len()]);
        let inference = slow([1.0, 2.0], [3.0, 4.0]);
        let after = HANG_UP_AFTER[number / 2 % HANG_UP_AFTER.len()];
        // Whatever the outcome, dropping the caller closes the connection.
        drop(timeout(after, infer_http(&mut caller, &inference, &inference.json(), DEADLINE)).await);
        shared.tally().hung_up += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_has_numbers_of_its_own_and_exact_sums() {
        let mut seen = std::collections::BTreeSet::new();
        for number in (0..20_000).chain(4_000_000..4_010_000) {
            let (a, b, sum) = numbers(number);
            assert_eq!(sum, [a[0] + b[0], a[1] + b[1]]);
            assert_eq!(f64::from(sum[0]), f64::from(a[0]) + f64::from(b[0]));
            assert!(seen.insert(a.map(f32::to_bits)));
        }
    }
}
