//! Certificate and trust list metrics, read at each scrape.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

use crate::cluster::TrustReport;

#[derive(Debug)]
pub(super) struct Snapshot(pub(super) TrustReport);

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let TrustReport { certificate_left, renewals, renewals_failed, trust_number } = self.0;
        let gauge = |value: u64| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        let name = "lineside_certificate_expiry_seconds";
        let help = "Time until this member's certificate expires";
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        gauge(certificate_left.as_secs()).encode(metric)?;

        let name = "lineside_certificate_renewals";
        let help = "Renewal attempts: ok or failed";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (result, count) in [("ok", renewals), ("failed", renewals_failed)] {
            ConstCounter::new(count).encode(family.encode_family(&[("result", result)])?)?;
        }

        let name = "lineside_trust_list_number";
        let help = "Trust list number, which should match on all gateways";
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        gauge(trust_number).encode(metric)
    }
}
