//! Membership metrics, read at each scrape.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

use crate::cluster::MembershipReport;

#[derive(Debug)]
pub(super) struct Snapshot(pub(super) MembershipReport);

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let MembershipReport { turn_age, suspicion_multiplier, disagreements, rejected } = &self.0;
        let name = "lineside_gossip_turn_age_seconds";
        let help = "Time since the gossip thread made progress";
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(turn_age.as_secs_f64()).encode(metric)?;

        let name = "lineside_gossip_suspicion_multiplier";
        let help =
            "Factor of the suspicion timeout: normally 1, and up to 5 while this member is slow or isolated";
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(i64::from(*suspicion_multiplier)).encode(metric)?;

        let name = "lineside_membership_disagreements";
        let help = "Disagreements between gossip and this gateway's calls";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (kind, count) in disagreements {
            ConstCounter::new(*count).encode(family.encode_family(&[("kind", *kind)])?)?;
        }

        let name = "lineside_discovery_rejected";
        let help = "Rejected mDNS records, packets and peers";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (reason, count) in rejected {
            ConstCounter::new(*count).encode(family.encode_family(&[("reason", *reason)])?)?;
        }
        Ok(())
    }
}
