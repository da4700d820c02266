//! An open-loop load generator: requests are sent on schedule, whether or not earlier ones have completed.
//!
//! Latency is measured from a request's scheduled time, so a stall counts against every request that was due during it
//! (no coordinated omission). Requests in flight are limited, as a real caller's connections are. Further ones queue
//! here, and their wait counts.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::Duration,
};

use anyhow::anyhow;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use hdrhistogram::Histogram;
use lineside_client::Client;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::{
    Body, Http,
    inference::{Inference, ModelReply, infer_http, infer_quic},
};

/// The deadline of each request at the gateway.
const DEADLINE: Duration = Duration::from_secs(5);
/// How long after the deadline a request counts as lost.
const GRACE: Duration = Duration::from_secs(2);
/// How long queued requests may still be sent after the end of a step.
const LATE_MAX: Duration = Duration::from_secs(10);
/// The maximum number of requests in flight: two nodes, which each queue 64, can hold them while the third is dead.
const IN_FLIGHT_MAX: usize = 96;
/// The timer's resolution. A request that is sent within it of its scheduled time does not count as late.
const TIMER_RESOLUTION: Duration = Duration::from_millis(2);
/// The timer's interval.
const TICK: Duration = Duration::from_millis(1);
/// The longest latency that the histogram records.
const LATENCY_US_MAX: u64 = 60_000_000;

/// The protocol of the requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Via {
    /// HTTP/1.1 with keep-alive connections and binary tensors.
    Http,
    /// QUIC, with the client library.
    Quic,
}

/// The target of the requests, and its protocol.
pub(super) enum Endpoint {
    /// HTTP at this address.
    Http(SocketAddr),
    Quic(Client),
}

/// The results of one step's requests.
#[derive(Clone, Debug)]
pub struct Run {
    /// Requests that were scheduled.
    pub due: u64,
    /// Correct responses.
    pub answers: u64,
    /// Correct responses that arrived before the end of the step.
    pub answers_in_time: u64,
    /// All other outcomes, by error code.
    pub errors: BTreeMap<String, u64>,
    /// Requests that were never sent, because too many were in flight for too long.
    pub unsent: u64,
    /// Latencies of the correct responses, in microseconds from their scheduled times.
    pub latencies: Histogram<u64>,
    /// The duration of the step.
    pub length: Duration,
}

impl Run {
    fn new(length: Duration) -> Self {
        let latencies =
            Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are constants and valid");
        Self { due: 0, answers: 0, answers_in_time: 0, errors: BTreeMap::new(), unsent: 0, latencies, length }
    }

    /// Counts the requests that were sent and got no correct response.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Returns the throughput, in correct responses per second during the step.
    #[must_use]
    pub fn reached(&self) -> f64 {
        // Counters stay far below 2^53.
        self.answers_in_time as f64 / self.length.as_secs_f64()
    }

    fn record(&mut self, outcome: anyhow::Result<()>, due: Instant, end: Instant) {
        match outcome {
            Ok(()) => {
                let now = Instant::now();
                self.answers += 1;
                self.answers_in_time += u64::from(now <= end);
                let micros = u64::try_from(now.saturating_duration_since(due).as_micros());
                self.latencies.saturating_record(micros.unwrap_or(LATENCY_US_MAX).max(1));
            }
            Err(what) => *self.errors.entry(what.to_string()).or_default() += 1,
        }
    }
}

/// The schedule of the requests. Pure.
#[derive(Clone, Copy, Debug)]
struct RequestSchedule {
    start: Instant,
    rate: u32,
    length: Duration,
}

impl RequestSchedule {
    fn due(&self, number: u64) -> Instant {
        self.start + Duration::from_secs_f64(number as f64 / f64::from(self.rate))
    }

    /// Returns the time from which a request's latency counts, or `None` if it is not due. A delay within the timer's
    /// resolution is ignored.
    fn since(&self, number: u64, now: Instant) -> Option<Instant> {
        let due = self.due(number);
        let is_due = due <= now && due < self.end();
        is_due.then(|| if now.duration_since(due) <= TIMER_RESOLUTION { now } else { due })
    }

    fn end(&self) -> Instant {
        self.start + self.length
    }
}

/// Sends requests at a fixed rate, and waits until all have completed.
pub(super) async fn run(endpoint: &Endpoint, rate: u32, length: Duration) -> Run {
    let table = RequestSchedule { start: Instant::now(), rate, length };
    let template = Inference::sum([0.0; 2], [0.0; 2]).binary();
    let mut run = Run::new(length);
    let mut waiting = VecDeque::new();
    let mut in_flight = FuturesUnordered::new();
    let mut idle: Vec<Http> = Vec::new();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let now = Instant::now();
        while let Some(since) = table.since(run.due, now) {
            waiting.push_back((run.due, since));
            run.due += 1;
        }
        while in_flight.len() < IN_FLIGHT_MAX
            && let Some((number, since)) = waiting.pop_front()
        {
            let caller = match endpoint {
                Endpoint::Http(address) => Some(idle.pop().unwrap_or_else(|| Http::new(*address))),
                Endpoint::Quic(_) => None,
            };
            let template = &template;
            in_flight.push(async move {
                let (outcome, caller) = send(endpoint, caller, number, template).await;
                (outcome, caller, since)
            });
        }
        if table.end() <= now && waiting.is_empty() && in_flight.is_empty() {
            break;
        }
        if table.end() + LATE_MAX <= now {
            run.unsent += waiting.drain(..).len() as u64;
        }
        tokio::select! {
            _ = ticks.tick() => {}
            Some((outcome, caller, since)) = in_flight.next() => {
                run.record(outcome, since, table.end());
                idle.extend(caller);
            }
        }
    }
    run
}

/// Sends one request with unique inputs. Returns the outcome, and the HTTP client if its connection can be reused.
async fn send(
    endpoint: &Endpoint,
    caller: Option<Http>,
    number: u64,
    template: &Body,
) -> (anyhow::Result<()>, Option<Http>) {
    // Below 2^22, so that sums are exact.
    let low = (number & 0x3f_ffff) as u32 as f32;
    let a = [low, 1.0];
    let b = [2.0, low];
    let inference = Inference::sum(a, b);
    let mut caller = caller;
    let within = DEADLINE + GRACE;
    let reply = match (endpoint, &mut caller) {
        (Endpoint::Quic(client), _) => timeout(within, infer_quic(client, &inference, DEADLINE)).await,
        (Endpoint::Http(_), Some(caller)) => {
            let body = with_inputs(template, [a, b]);
            timeout(within, infer_http(caller, &inference, &body, DEADLINE)).await
        }
        (Endpoint::Http(_), None) => return (Err(anyhow!("no connection")), None),
    };
    match reply {
        Ok(Ok(ModelReply::Answer { values, .. })) if values == [a[0] + b[0], a[1] + b[1]] => (Ok(()), caller),
        Ok(Ok(ModelReply::Answer { .. })) => (Err(anyhow!("WRONG")), caller),
        Ok(Ok(ModelReply::Fault { code, .. })) => (Err(anyhow!(code)), caller),
        Ok(Err(error)) => (Err(anyhow!("LOST: {error:#}")), None),
        Err(_) => (Err(anyhow!("LOST: no response in time")), None),
    }
}

/// Returns the binary body `template` with these tensor values, which avoids serializing its JSON again.
fn with_inputs(template: &Body, inputs: [[f32; 2]; 2]) -> Body {
    let head = template.json_length.unwrap_or_default();
    let mut bytes = Vec::with_capacity(template.bytes.len());
    bytes.extend_from_slice(&template.bytes[..head]);
    bytes.extend(inputs.iter().flatten().flat_map(|value| value.to_le_bytes()));
    Body { bytes: bytes.into(), json_length: template.json_length }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_counts_from_the_scheduled_time() {
        let start = Instant::now();
        let table = RequestSchedule { start, rate: 1_000, length: Duration::from_secs(1) };
        let at = |millis| start + Duration::from_millis(millis);
        assert_eq!(table.since(0, start), Some(start));
        assert_eq!(table.since(5, at(4)), None);
        // A delay within the timer's resolution is ignored; a longer one counts.
        assert_eq!(table.since(5, at(6)), Some(at(6)));
        assert_eq!(table.since(5, at(300)), Some(at(5)));
        assert_eq!(table.since(1_000, at(2_000)), None);
    }

    #[test]
    fn a_patched_template_equals_a_serialized_body() {
        let template = Inference::sum([0.0; 2], [0.0; 2]).binary();
        let a = [5.0, 1.0];
        let b = [2.0, 7.0];
        assert_eq!(with_inputs(&template, [a, b]), Inference::sum(a, b).binary());
    }
}
