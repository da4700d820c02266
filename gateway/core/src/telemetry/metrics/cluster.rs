//! Member and model metrics, read at each scrape.

use std::fmt;

use lineside_balancer::EjectionReason;
use lineside_wire::{MemberRow, MembersResult, NodeId, Role, Standing, problem};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

/// The states of members. Each is exported even when its count is zero, so that graphs have no gaps.
const STATES: [&str; 5] = ["alive", "suspect", "down", "left", "revoked"];

/// Members and models at one moment.
#[derive(Debug)]
pub(super) struct Snapshot {
    members: Vec<MemberRow>,
    own: NodeId,
    models_ready: usize,
}

impl Snapshot {
    pub(super) fn new(members: MembersResult, models_ready: usize) -> Self {
        Self { members: members.members, own: members.answered_by, models_ready }
    }

    /// Writes one value for every node. Gateways that run no models get no calls, and are omitted.
    fn nodes(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        (name, help, kind): (&str, &str, MetricType),
        value: impl Fn(&MemberRow) -> u64,
    ) -> Result<(), fmt::Error> {
        let mut family = encoder.encode_descriptor(name, help, None, kind)?;
        for row in self.members.iter().filter(|row| row.role == Some(Role::Node)) {
            let id = row.node.to_string();
            let labels = [("node", id.as_str()), ("name", row.name.as_str())];
            let metric = family.encode_family(&labels)?;
            match kind {
                MetricType::Counter => ConstCounter::new(value(row)).encode(metric)?,
                _ => ConstGauge::new(i64::try_from(value(row)).unwrap_or(i64::MAX)).encode(metric)?,
            }
        }
        Ok(())
    }

    /// Writes the load that the nodes report.
    fn loads(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let load = |row: &MemberRow| row.member.as_ref().map(|member| member.load).unwrap_or_default();
        let running = ("lineside_node_running", "Running calls on the node", MetricType::Gauge);
        self.nodes(encoder, running, |row| load(row).running.into())?;
        let waiting = ("lineside_node_waiting", "Queued calls on the node", MetricType::Gauge);
        self.nodes(encoder, waiting, |row| load(row).queued.into())?;
        let help = "The node's current concurrency limit, including its queue, or 0 if unknown";
        self.nodes(encoder, ("lineside_node_limit", help, MetricType::Gauge), |row| load(row).limit.into())?;
        let counts =
            |row: &MemberRow| row.member.as_ref().map(|member| member.model_loads).unwrap_or_default();
        let loads = ("lineside_model_loads", "Model versions that the node has loaded", MetricType::Counter);
        self.nodes(encoder, loads, |row| counts(row).loads)?;
        let help = "Model versions that the node has unloaded for memory, or because they were idle";
        self.nodes(encoder, ("lineside_model_evictions", help, MetricType::Counter), |row| {
            counts(row).evictions
        })?;
        let help = "Mean time per call in a session, or 0 if unknown";
        let name = "lineside_node_call_seconds";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for row in self.members.iter().filter(|row| row.role == Some(Role::Node)) {
            let id = row.node.to_string();
            let labels = [("node", id.as_str()), ("name", row.name.as_str())];
            let seconds = f64::from(load(row).call_us) / 1e6;
            ConstGauge::new(seconds).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }

    /// Writes how often each node was ejected, by reason.
    fn ejections(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Ejections of the node by this gateway";
        let mut family = encoder.encode_descriptor("lineside_ejections", help, None, MetricType::Counter)?;
        for row in self.members.iter().filter(|row| row.role == Some(Role::Node)) {
            let id = row.node.to_string();
            for reason in EjectionReason::ALL {
                let reason = reason.as_str();
                let labels = [("node", id.as_str()), ("name", row.name.as_str()), ("reason", reason)];
                let count = row.ejections.get(reason).copied().unwrap_or(0);
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    /// Writes each member's problems. Every known kind is exported even when it is zero, so that alerts resolve.
    fn problems(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "1 during a problem with authority, models, copies, brokers or jobs (replication)";
        let mut family =
            encoder.encode_descriptor("lineside_member_problem", help, None, MetricType::Gauge)?;
        for row in &self.members {
            // The last report of an absent member is stale.
            let is_present = row.state.parse().is_ok_and(Standing::is_present);
            let Some(member) = row.member.as_ref().filter(|_| is_present) else { continue };
            let id = row.node.to_string();
            for about in problem::ALL {
                let labels = [("node", id.as_str()), ("name", row.name.as_str()), ("about", about)];
                let has_problem = i64::from(member.problems.contains_key(about));
                ConstGauge::new(has_problem).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    /// Writes who this gateway is, and who has left, so that alerts can tell a planned stop from a failure.
    fn departures(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "1 if the member was drained, stopped or revoked";
        let mut family = encoder.encode_descriptor("lineside_member_left", help, None, MetricType::Gauge)?;
        for row in &self.members {
            let is_revoked = row.state == Standing::Revoked.as_str();
            let has_left = is_revoked || row.state == Standing::Left.as_str();
            let is_ca_host = !is_revoked && row.member.as_ref().is_some_and(|member| member.authority);
            let (id, ca_host) = (row.node.to_string(), is_ca_host.to_string());
            let labels = [("node", id.as_str()), ("name", row.name.as_str()), ("ca_host", ca_host.as_str())];
            ConstGauge::new(i64::from(has_left)).encode(family.encode_family(&labels)?)?;
        }
        let help = "1, with the id of this member";
        let mut family = encoder.encode_descriptor("lineside_member_self", help, None, MetricType::Gauge)?;
        ConstGauge::new(1_i64).encode(family.encode_family(&[("node", self.own.to_string().as_str())])?)
    }

    /// Writes how far the clocks of the members are ahead, where that was measured.
    fn clocks(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "The member's clock offset at the last connection";
        let mut family =
            encoder.encode_descriptor("lineside_clock_ahead_seconds", help, None, MetricType::Gauge)?;
        for row in &self.members {
            let Some(ahead_ms) = row.clock_ahead_ms else { continue };
            let id = row.node.to_string();
            let labels = [("node", id.as_str()), ("name", row.name.as_str())];
            // Far below 2^53 milliseconds.
            ConstGauge::new(ahead_ms as f64 / 1e3).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let gauge = |value: usize| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        let help = "Members by state";
        let mut family = encoder.encode_descriptor("lineside_members", help, None, MetricType::Gauge)?;
        for state in STATES {
            let count = self.members.iter().filter(|member| member.state == state).count();
            gauge(count).encode(family.encode_family(&[("state", state)])?)?;
        }
        let present = self.members.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
        let ca_hosts = present.filter_map(|row| row.member.as_ref()).filter(|member| member.authority);
        let help = "Running members that can sign with the CA key";
        let metric = encoder.encode_descriptor("lineside_ca_hosts", help, None, MetricType::Gauge)?;
        gauge(ca_hosts.count()).encode(metric)?;
        let help = "Model versions being served";
        let metric = encoder.encode_descriptor("lineside_models_ready", help, None, MetricType::Gauge)?;
        gauge(self.models_ready).encode(metric)?;

        let up = (
            "lineside_node_up",
            "1 while the node is alive or suspect, 0 when it is down or has left",
            MetricType::Gauge,
        );
        self.nodes(&mut encoder, up, |row| u64::from(row.state.parse().is_ok_and(Standing::is_present)))?;
        let in_flight =
            ("lineside_node_in_flight", "This gateway's calls in progress on the node", MetricType::Gauge);
        self.nodes(&mut encoder, in_flight, |row| row.in_flight.into())?;
        let calls = ("lineside_node_calls", "This gateway's calls to the node", MetricType::Counter);
        self.nodes(&mut encoder, calls, |row| row.calls)?;
        let failures =
            ("lineside_node_failures", "This gateway's failed calls to the node", MetricType::Counter);
        self.nodes(&mut encoder, failures, |row| row.failures)?;
        self.loads(&mut encoder)?;
        self.ejections(&mut encoder)?;
        self.problems(&mut encoder)?;
        self.departures(&mut encoder)?;
        self.clocks(&mut encoder)
    }
}
