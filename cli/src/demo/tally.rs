//! Counts the outcomes of the requests. Pure.

use std::{collections::BTreeMap, time::Duration};

use hdrhistogram::Histogram;

use super::samples::{Prediction, Sample};

/// The maximum number of reasons that are kept: enough to see what went wrong, few enough to print.
const REASONS_MAX: usize = 5;

/// The upper bound of the latency histograms, far above a request's deadline.
const LATENCY_US_MAX: u64 = 120_000_000;

/// The protocol of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    /// HTTP, Open Inference Protocol.
    Http,
    /// QUIC, the client library.
    Quic,
}

impl Protocol {
    /// Returns the name in the report.
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Http => "HTTP",
            Self::Quic => "QUIC",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reply {
    /// The model's prediction.
    pub(super) prediction: Prediction,
    /// The node that ran the model.
    pub(super) node: String,
    /// The number of attempts that the request took.
    pub(super) attempts: u64,
}

/// The requests over one protocol.
#[derive(Clone, Debug)]
pub(super) struct ProtocolTally {
    pub(super) requests: u64,
    /// The requests that got a response in time.
    pub(super) answered: u64,
    /// The latencies of those responses, in microseconds.
    latencies: Histogram<u64>,
}

impl Default for ProtocolTally {
    fn default() -> Self {
        Self { requests: 0, answered: 0, latencies: histogram() }
    }
}

impl ProtocolTally {
    /// A percentile of the latencies, in microseconds.
    pub(super) fn percentile_us(&self, percentile: f64) -> u64 {
        self.latencies.value_at_percentile(percentile)
    }

    /// The longest latency, in microseconds.
    pub(super) fn max_us(&self) -> u64 {
        self.latencies.max()
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are constants and valid")
}

/// A model's accuracy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Accuracy {
    pub(super) answered: u64,
    /// The predictions that match the ground truth.
    pub(super) as_labelled: u64,
}

/// The outcomes of all requests.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    /// Responses that match the model's expected prediction.
    pub(super) correct: u64,
    /// Responses that differ from it.
    pub(super) wrong: u64,
    /// Requests without a successful response.
    pub(super) lost: u64,
    /// Attempts beyond the first, of requests that got a response.
    pub(super) failovers: u64,
    pub(super) nodes: BTreeMap<String, u64>,
    pub(super) models: BTreeMap<&'static str, Accuracy>,
    /// The first few reasons why requests were lost or wrong.
    pub(super) reasons: Vec<String>,
    protocols: BTreeMap<Protocol, ProtocolTally>,
}

impl Tally {
    /// Counts a request that got a response.
    pub(super) fn record_response(
        &mut self,
        protocol: Protocol,
        sample: &Sample,
        reply: &Reply,
        latency: Duration,
    ) {
        let counts = self.protocols.entry(protocol).or_default();
        counts.requests += 1;
        counts.answered += 1;
        let micros = u64::try_from(latency.as_micros()).unwrap_or(LATENCY_US_MAX);
        counts.latencies.saturating_record(micros.max(1));
        self.failovers += reply.attempts.saturating_sub(1);
        *self.nodes.entry(reply.node.clone()).or_default() += 1;
        let accuracy = self.models.entry(sample.model).or_default();
        accuracy.answered += 1;
        accuracy.as_labelled += u64::from(reply.prediction == sample.truth);
        if reply.prediction == sample.expected {
            self.correct += 1;
        } else {
            self.wrong += 1;
            let model = sample.model;
            let protocol = protocol.as_str();
            self.add_reason(format!(
                "{protocol} {model}: {:?} instead of {:?}",
                reply.prediction, sample.expected
            ));
        }
    }

    /// Counts a request that got no response.
    pub(super) fn record_loss(&mut self, protocol: Protocol, sample: &Sample, reason: &str) {
        self.protocols.entry(protocol).or_default().requests += 1;
        self.lost += 1;
        self.add_reason(format!("{} {}: {reason}", protocol.as_str(), sample.model));
    }

    fn add_reason(&mut self, reason: String) {
        if self.reasons.len() < REASONS_MAX {
            self.reasons.push(reason);
        }
    }

    /// Returns the number of requests over all protocols.
    pub(super) fn requests(&self) -> u64 {
        self.protocols.values().map(|counts| counts.requests).sum()
    }

    /// Returns the number of responses over all protocols.
    pub(super) fn responses(&self) -> u64 {
        self.protocols.values().map(|counts| counts.answered).sum()
    }

    /// Returns the tally of each protocol that was used.
    pub(super) fn protocols(&self) -> impl Iterator<Item = (Protocol, &ProtocolTally)> {
        self.protocols.iter().map(|(protocol, counts)| (*protocol, counts))
    }

    /// Returns the sum over all protocols.
    pub(super) fn total(&self) -> ProtocolTally {
        let mut total = ProtocolTally::default();
        for counts in self.protocols.values() {
            total.requests += counts.requests;
            total.answered += counts.answered;
            total.latencies.add(&counts.latencies).expect("all histograms have the same bounds");
        }
        total
    }

    /// Whether every request got a correct response.
    pub(super) fn is_clean(&self) -> bool {
        self.lost == 0 && self.wrong == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Sample {
        super::super::samples::samples()
            .into_iter()
            .find(|sample| sample.expected == sample.truth)
            .expect("one")
    }

    fn reply(prediction: Prediction, attempts: u64) -> Reply {
        Reply { prediction, node: "press".into(), attempts }
    }

    #[test]
    fn every_request_is_answered_or_lost() {
        let mut tally = Tally::default();
        let sample = sample();
        tally.record_response(Protocol::Http, &sample, &reply(sample.expected, 1), Duration::from_millis(2));
        tally.record_response(Protocol::Quic, &sample, &reply(sample.expected, 2), Duration::from_millis(4));
        assert!(tally.is_clean());
        tally.record_loss(Protocol::Http, &sample, "503");
        assert_eq!((tally.requests(), tally.responses(), tally.lost), (3, 2, 1));
        assert_eq!((tally.failovers, tally.nodes["press"]), (1, 2));
        assert!(!tally.is_clean());
        assert_eq!(tally.total().requests, 3);
        assert!((3_900..=4_100).contains(&tally.total().max_us()));
    }

    #[test]
    fn a_wrong_response_counts_as_a_response_but_not_as_correct() {
        let mut tally = Tally::default();
        let sample = sample();
        let other = match sample.expected {
            Prediction::Class(class) => Prediction::Class(class + 1),
            Prediction::Anomalous(flag) => Prediction::Anomalous(!flag),
        };
        tally.record_response(Protocol::Http, &sample, &reply(other, 1), Duration::ZERO);
        assert_eq!((tally.responses(), tally.correct, tally.wrong), (1, 0, 1));
        assert_eq!(tally.models[sample.model].as_labelled, 0);
        assert!(!tally.is_clean());
    }

    #[test]
    fn only_the_first_reasons_are_kept() {
        let mut tally = Tally::default();
        let sample = sample();
        (0..100).for_each(|_| tally.record_loss(Protocol::Quic, &sample, "gone"));
        assert_eq!((tally.lost, tally.reasons.len()), (100, REASONS_MAX));
    }
}
