//! The load of each machine, derived from monotonic counters. Pure.

use std::collections::VecDeque;

use lineside_gateway_core::cluster::management::{Reading, Usage};
use lineside_wire::NodeId;
use serde::Serialize;
use tokio::time::{Duration, Instant};

/// The time over which rates are averaged.
const WINDOW: Duration = Duration::from_secs(10);

/// The rounds of readings within [`WINDOW`], oldest first.
#[derive(Default)]
pub(super) struct Machines {
    rounds: VecDeque<(Instant, Vec<Reading>)>,
}

/// One machine in the feed.
#[derive(Debug, Serialize)]
pub(super) struct Machine {
    node: NodeId,
    #[serde(skip_serializing_if = "Option::is_none")]
    cores: Option<u32>,
    /// The busy share of all cores, from 0 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<Usage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<Usage>,
    /// Inferences per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    rate: Option<f64>,
    /// The machine's share of all inferences, from 0 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    share: Option<f64>,
}

impl Machines {
    pub(super) fn add(&mut self, readings: Vec<Reading>, now: Instant) {
        self.rounds.retain(|(at, _)| now - *at <= WINDOW);
        self.rounds.push_back((now, readings));
    }

    /// Returns the machines of the last round, or none if that round is stale.
    pub(super) fn report(&self, now: Instant) -> Vec<Machine> {
        let Some((at, last)) = self.rounds.back().filter(|(at, _)| now - *at <= WINDOW) else {
            return Vec::new();
        };
        let mut machines: Vec<_> = last.iter().map(|reading| self.machine(reading, *at)).collect();
        let all: f64 = machines.iter().filter_map(|machine| machine.rate).sum();
        for machine in &mut machines {
            machine.share = machine.rate.filter(|_| all > 0.0).map(|rate| rate / all);
        }
        machines
    }

    fn machine(&self, last: &Reading, at: Instant) -> Machine {
        let Reading { node, resources, inferences } = *last;
        let mut earlier = self.rounds.iter().filter(|(then, _)| *then < at);
        let first = earlier
            .find_map(|(then, round)| Some((at - *then, round.iter().find(|reading| reading.node == node)?)));
        // Counters reset when a machine restarts or unloads a model, which leaves no rate for a while.
        let cpu = first.and_then(|(_, first)| {
            let (before, after) = (first.resources.cpu?, resources.cpu?);
            let total = after.total.checked_sub(before.total).filter(|total| *total > 0)?;
            Some((after.used.checked_sub(before.used)? as f64 / total as f64).min(1.0))
        });
        let rate = first.and_then(|(since, first)| {
            Some(inferences?.checked_sub(first.inferences?)? as f64 / since.as_secs_f64())
        });
        let (cores, memory, disk) = (resources.cores, resources.memory, resources.disk);
        Machine { node, cores, cpu, memory, disk, rate, share: None }
    }
}

#[cfg(test)]
mod tests {
    use lineside_gateway_core::cluster::management::Resources;

    use super::*;

    fn reading(node: u8, used: u64, total: u64, inferences: u64) -> Reading {
        let resources = Resources { cpu: Some(Usage { used, total }), ..Resources::default() };
        Reading { node: NodeId::from_bytes([node; 16]), resources, inferences: Some(inferences) }
    }

    #[test]
    fn rates_are_differences_and_a_restarted_machine_has_none() {
        let (mut machines, start) = (Machines::default(), Instant::now());
        let reported = |machines: &Machines, now| -> Vec<_> {
            machines.report(now).iter().map(|one| (one.cpu, one.rate, one.share)).collect()
        };
        machines.add(vec![reading(1, 100, 1000, 10), reading(2, 0, 0, 0), reading(3, 9, 9, 9)], start);
        assert_eq!(reported(&machines, start), [(None, None, None); 3]);
        let later = start + Duration::from_secs(2);
        machines.add(vec![reading(1, 150, 1200, 16), reading(2, 200, 200, 2), reading(3, 1, 1, 1)], later);
        let expected =
            [(Some(0.25), Some(3.0), Some(0.75)), (Some(1.0), Some(1.0), Some(0.25)), (None, None, None)];
        assert_eq!(reported(&machines, later), expected);
        assert_eq!(reported(&machines, later + 2 * WINDOW), []);
    }
}
