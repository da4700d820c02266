//! The metrics of job replication and of brokers.

use std::fmt;

use lineside_brokers::BrokerStatus;
use lineside_jobs::ReplicationStatus;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};

use crate::state::Jobs;

impl Jobs {
    /// Returns the current metrics.
    pub fn metrics(&self) -> Registry {
        registry(self.brokers(), self.replication())
    }
}

fn registry(brokers: Vec<BrokerStatus>, replication: Option<ReplicationStatus>) -> Registry {
    let mut registry = Registry::default();
    if let Some(replication) = replication {
        let help = "1 while jobs are being replicated";
        registry.register("lineside_jobs_copied", help, ConstGauge::new(i64::from(replication.is_up)));
    }
    if !brokers.is_empty() {
        registry.register_collector(Box::new(Snapshot(brokers)));
    }
    registry
}

/// The state of each configured broker.
#[derive(Debug)]
struct Snapshot(Vec<BrokerStatus>);

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "1 while the folder or broker is working";
        let mut family = encoder.encode_descriptor("lineside_broker_up", help, None, MetricType::Gauge)?;
        for broker in &self.0 {
            let up = i64::from(broker.is_connected);
            ConstGauge::new(up).encode(family.encode_family(&[("broker", broker.name.as_str())])?)?;
        }
        let help = "Messages received: taken or refused";
        let mut family =
            encoder.encode_descriptor("lineside_broker_messages", help, None, MetricType::Counter)?;
        for broker in &self.0 {
            for (result, count) in [("taken", broker.taken), ("refused", broker.refused)] {
                let labels = [("broker", broker.name.as_str()), ("result", result)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "Responses sent: confirmed, or unwanted if no one was waiting";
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replication_and_brokers_have_their_metrics() {
        let camera = BrokerStatus {
            name: "camera-4".to_owned(),
            kind: lineside_brokers::Kind::Folder,
            model: "surface".to_owned(),
            is_connected: true,
            problem: None,
            warnings: Vec::new(),
            taken: 3,
            refused: 1,
            answered: 2,
            unwanted: 0,
        };
        let replication = ReplicationStatus { is_up: true, ..ReplicationStatus::default() };
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry(vec![camera], Some(replication)))
            .unwrap();
        for line in [
            "lineside_jobs_copied 1",
            "lineside_broker_up{broker=\"camera-4\"} 1",
            "lineside_broker_messages_total{broker=\"camera-4\",result=\"refused\"} 1",
            "lineside_broker_answers_total{broker=\"camera-4\",result=\"confirmed\"} 2",
        ] {
            assert!(text.lines().any(|actual| actual == line), "no {line} in\n{text}");
        }
    }
}
