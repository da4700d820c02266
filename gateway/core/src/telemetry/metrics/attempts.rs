//! Attempts to call nodes by outcome, read at each scrape.

use std::fmt;

use lineside_balancer::{TryCounts, Why};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter},
};

/// The attempt counts of this process's pools.
#[derive(Debug)]
pub(super) struct Snapshot(pub(super) TryCounts);

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let counts = self.0;
        let help = "Attempts by reason";
        let mut family = encoder.encode_descriptor("lineside_tries", help, None, MetricType::Counter)?;
        for why in Why::ALL {
            ConstCounter::new(counts.of(why)).encode(family.encode_family(&[("why", why.name())])?)?;
        }
        let others = [
            ("lineside_stalls", "Attempts whose node went silent", counts.stalls),
            ("lineside_hedges_won", "Hedged attempts that responded first", counts.hedges_won),
            (
                "lineside_opinions_overruled",
                "Failures on one node that succeeded on another",
                counts.overruled,
            ),
            (
                "lineside_tries_refused",
                "Attempts prevented by the retry budget or a full cluster",
                counts.refused,
            ),
        ];
        for (name, help, count) in others {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            ConstCounter::new(count).encode(metric)?;
        }
        Ok(())
    }
}
