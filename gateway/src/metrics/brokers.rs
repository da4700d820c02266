//! What came by watched folders and brokers, and what went back.

use std::fmt;

use lineside_brokers::BrokerStatus;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

/// How it stands with those of the settings.
#[derive(Debug)]
pub(super) struct Snapshot(pub(super) Vec<BrokerStatus>);

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Whether messages come from a broker and answers go there";
        let mut family = encoder.encode_descriptor("lineside_broker_up", help, None, MetricType::Gauge)?;
        for broker in &self.0 {
            let up = i64::from(broker.is_connected);
            ConstGauge::new(up).encode(family.encode_family(&[("broker", broker.name.as_str())])?)?;
        }
        let help = "Messages that came from a broker";
        let mut family =
            encoder.encode_descriptor("lineside_broker_messages", help, None, MetricType::Counter)?;
        for broker in &self.0 {
            for (result, count) in [("taken", broker.taken), ("refused", broker.refused)] {
                let labels = [("broker", broker.name.as_str()), ("result", result)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "Answers that went to a broker";
        let mut family =
            encoder.encode_descriptor("lineside_broker_answers", help, None, MetricType::Counter)?;
        for broker in &self.0 {
            for (result, count) in [("confirmed", broker.answered), ("unwanted", broker.unwanted)] {
                let labels = [("broker", broker.name.as_str()), ("result", result)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
