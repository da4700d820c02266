//! Counts rejected requests by reason: fixed tables of counters, each with one label.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter},
};

use super::limit::{Limit, Overload};

/// Why a caller was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// A required key is missing.
    NoKey,
    /// The key is unknown, revoked or expired.
    KeyNotValid,
    /// The caller lacks the permission.
    NotAllowed,
}

impl Reason {
    const ALL: [Self; 3] = [Self::NoKey, Self::KeyNotValid, Self::NotAllowed];

    const fn label(self) -> &'static str {
        match self {
            Self::NoKey => "no_key",
            Self::KeyNotValid => "key_not_valid",
            Self::NotAllowed => "not_allowed",
        }
    }
}

/// The limits, in the order of their counters.
const LIMITS: [Limit; 4] = [Limit::Client, Limit::ClientBytes, Limit::Model, Limit::FailedKeys];

#[derive(Debug, Default)]
pub(crate) struct RejectionCounters {
    callers: [AtomicU64; Reason::ALL.len()],
    limits: [AtomicU64; LIMITS.len()],
    /// Rejections because all permits were in use.
    full: AtomicU64,
    /// Rejections because the client had reached its fair share.
    share: AtomicU64,
}

impl RejectionCounters {
    pub(crate) fn caller(&self, reason: Reason) {
        count(&Reason::ALL, &self.callers, &reason);
    }

    pub(crate) fn limited(&self, limit: Limit) {
        count(&LIMITS, &self.limits, &limit);
    }

    pub(crate) fn overload(&self, overload: Overload) {
        match overload {
            Overload::Full => &self.full,
            Overload::Share(_) => &self.share,
        }
        .fetch_add(1, Ordering::Relaxed);
    }
}

fn count<T: PartialEq>(all: &[T], counts: &[AtomicU64], one: &T) {
    let at = all.iter().position(|other| other == one);
    if let Some(count) = at.and_then(|at| counts.get(at)) {
        count.fetch_add(1, Ordering::Relaxed);
    }
}

impl Collector for RejectionCounters {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Requests and batch entries rejected by a rate limit (429)";
        let mut family =
            encoder.encode_descriptor("lineside_rate_limited", help, None, MetricType::Counter)?;
        for (limit, count) in LIMITS.iter().zip(&self.limits) {
            let labels = [("limit", limit.name())];
            let count = count.load(Ordering::Relaxed);
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
        let help = "401 and 403 responses: no_key, key_not_valid or not_allowed";
        let mut family =
            encoder.encode_descriptor("lineside_callers_refused", help, None, MetricType::Counter)?;
        for (reason, count) in Reason::ALL.iter().zip(&self.callers) {
            let labels = [("reason", reason.label())];
            let count = count.load(Ordering::Relaxed);
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
        let help = "503 responses from the gateway itself: full, or share (fair share exceeded)";
        let mut family = encoder.encode_descriptor("lineside_busy", help, None, MetricType::Counter)?;
        for (reason, count) in [("full", &self.full), ("share", &self.share)] {
            let count = count.load(Ordering::Relaxed);
            ConstCounter::new(count).encode(family.encode_family(&[("reason", reason)])?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_and_every_limit_has_a_counter_of_its_own() {
        let refused = RejectionCounters::default();
        for reason in [Reason::NoKey, Reason::KeyNotValid, Reason::NotAllowed] {
            refused.caller(reason);
        }
        for limit in [Limit::Client, Limit::ClientBytes, Limit::Model, Limit::FailedKeys] {
            refused.limited(limit);
        }
        let counts = refused.callers.iter().chain(&refused.limits);
        assert!(counts.map(|count| count.load(Ordering::Relaxed)).eq([1; 7]));
    }
}
