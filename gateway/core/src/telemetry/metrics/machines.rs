//! The CPU, memory and sessions of every member, which a scrape fetches.

use std::{sync::atomic::AtomicU64, time::Duration};

use lineside_wire::{MemberRow, NodeId};
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};
use tokio::{sync::Mutex, time::Instant};

use super::label_value;
use crate::cluster::management::{Management, Resources};

/// How long readings are used again. Anybody may scrape, and must not be able to flood the members that way.
const READINGS_LIFETIME: Duration = Duration::from_secs(2);

/// How long a scrape waits for a member that does not respond.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Linux counts the time of CPUs in these ticks.
const TICKS_PER_SECOND: f64 = 100.0;

type ByMember<M> = Family<[(&'static str, String); 2], M>;

/// The members' resources at the last scrape.
#[derive(Debug, Default)]
pub struct Machines {
    /// Held while they are fetched, so that scrapes at the same time share one round of calls.
    due_at: Mutex<Option<Instant>>,
    readings: parking_lot::Mutex<Vec<(NodeId, Resources)>>,
}

impl Machines {
    /// Fetches the readings, unless they are recent.
    pub async fn refresh(&self, management: &dyn Management) {
        let mut due_at = self.due_at.lock().await;
        if due_at.is_none_or(|at| at <= Instant::now()) {
            let readings = management.resources(Instant::now() + TIMEOUT).await;
            (*self.readings.lock(), *due_at) = (readings, Some(Instant::now() + READINGS_LIFETIME));
        }
    }

    /// Adds the readings to one scrape. A member that did not respond has no series.
    pub fn register(&self, registry: &mut Registry, members: &[MemberRow]) {
        let [cores, used, limit, sessions, busy] = <[ByMember<Gauge<f64, AtomicU64>>; 5]>::default();
        let cpu = ByMember::<Counter<f64, AtomicU64>>::default();
        for (node, resources) in &*self.readings.lock() {
            let Some(row) = members.iter().find(|row| row.node == *node) else { continue };
            let labels = [("node", node.to_string()), ("name", label_value(&row.name))];
            let slots =
                row.member.as_ref().map(|member| f64::from(member.load.slots)).filter(|slots| *slots > 0.0);
            for (family, value) in [
                (&cores, resources.cores.map(f64::from)),
                (&used, resources.memory.map(|memory| memory.used as f64)),
                (&limit, resources.memory.map(|memory| memory.total as f64)),
                (&sessions, slots),
                (
                    &busy,
                    resources
                        .busy
                        .zip(slots)
                        .map(|(it, slots)| slots * it.used as f64 / it.total.max(1) as f64),
                ),
            ] {
                value.map(|value| family.get_or_create(&labels).set(value));
            }
            resources
                .cpu
                .map(|ticks| cpu.get_or_create(&labels).inc_by(ticks.used as f64 / TICKS_PER_SECOND));
        }
        registry.register("lineside_node_cpu_seconds", "Busy time of all cores of the member's machine", cpu);
        for (name, help, family) in [
            ("lineside_node_cpu_cores", "Cores of the member's machine", cores),
            (
                "lineside_node_memory_used_bytes",
                "Memory in use on the member's machine, or in its cgroup",
                used,
            ),
            (
                "lineside_node_memory_limit_bytes",
                "Memory of the member's machine, or the limit of its cgroup",
                limit,
            ),
            ("lineside_node_sessions", "Runs that the node can do at once", sessions),
            ("lineside_node_sessions_busy", "Mean number of its busy sessions in the last ten seconds", busy),
        ] {
            registry.register(name, help, family);
        }
    }
}
