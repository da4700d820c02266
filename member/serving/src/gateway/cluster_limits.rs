//! Polls the other gateways for their rate limit usage while `gateway.cluster_limits` is on, and warns about those that
//! do not take part. `lineside_gateway_core::admission::limit` applies the reports.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_diagnosis::subject;
use lineside_discovery::Discovery;
use lineside_gateway::{EXCHANGE_INTERVAL, GatewayRpc, Shared};
use lineside_member_config::Config;
use lineside_member_control::cluster::{fan_out, local_member::LocalMember, state::ClusterState};
use lineside_mesh::{CallFailure, Destination, Incoming, Mesh, Outbound, Served};
use lineside_wire::{
    Diagnostic, Empty, Fault, FaultCode, NodeId, PayloadBuilder, Severity, UsageReport, decode_part, method,
};
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

/// Timeout of one fetch, which may include a handshake.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The backoff after a gateway has rejected the call. Only a reload or an upgrade changes its response.
const REJECTION_BACKOFF: Duration = Duration::from_secs(2);

/// How long a gateway may fail to take part before a warning is raised. A pushed setting reaches all gateways sooner.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// The parts of a member that the exchange needs.
pub struct ClusterLimits {
    pub shared: Arc<Shared>,
    pub local: Arc<LocalMember>,
    pub discovery: Discovery,
    pub cluster_state: Arc<ClusterState>,
    pub mesh: Mesh,
}

/// Why the limits are not shared between another gateway and this one.
#[derive(Clone, Copy)]
enum Obstacle {
    Off,
    OtherLimits,
    NoReport,
}

/// The polling state of another gateway.
struct Peer {
    name: String,
    /// When the gateway's next report is due; `None` while one is being fetched.
    due: Option<Instant>,
    /// The latest obstacle, and since when there has continuously been one.
    obstacle: Option<(Obstacle, Instant)>,
}

impl ClusterLimits {
    /// Runs the exchange whenever the setting is on, until the task is aborted.
    pub async fn run(self, mut settings: watch::Receiver<Arc<Config>>) -> &'static str {
        while settings.wait_for(|config| config.gateway.cluster_limits).await.is_ok() {
            tokio::select! {
                () = self.exchange() => {}
                _ = settings.wait_for(|config| !config.gateway.cluster_limits) => {}
            }
            self.shared.limits.stop_counting_usage();
            self.publish(Vec::new());
        }
        "the exchange of rate limits"
    }

    /// Polls the other gateways forever. Each has at most one fetch in flight, so an unresponsive one delays no other.
    async fn exchange(&self) {
        let mut peers = BTreeMap::<NodeId, Peer>::new();
        let mut fetches = FuturesUnordered::new();
        let mut ticks = interval(EXCHANGE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let now = Instant::now();
                    self.shared.limits.count_usage(now.into_std());
                    fetches.extend(self.due(&mut peers, now).into_iter().map(|from| self.fetch(from)));
                    self.publish(peers.values().filter_map(|peer| peer.warning(now)).collect());
                }
                Some((node, obstacle)) = fetches.next() => {
                    if let Some(peer) = peers.get_mut(&node) {
                        peer.record_fetch(obstacle, Instant::now());
                    }
                }
            }
        }
    }

    /// Updates `peers` from the member list, and returns those whose report is due.
    fn due(&self, peers: &mut BTreeMap<NodeId, Peer>, now: Instant) -> Vec<Destination> {
        let mut before = std::mem::take(peers);
        let mut due = Vec::new();
        for target in fan_out::other_gateways(self.cluster_state.roster().rows(), self.local.state().node) {
            let new = Peer { name: target.name, due: Some(now), obstacle: None };
            let mut peer = before.remove(&target.to.node).unwrap_or(new);
            due.extend(peer.due.take_if(|due| *due <= now).map(|_| target.to));
            peers.insert(target.to.node, peer);
        }
        due
    }

    async fn fetch(&self, from: Destination) -> (NodeId, Option<Obstacle>) {
        let requested_at = Instant::now().into_std();
        let call = self.mesh.call(from, Outbound::new(method::GATEWAY_USAGE, Empty {}));
        let obstacle = match timeout(FETCH_TIMEOUT, call).await {
            Ok(Ok(reply)) => match decode_part::<UsageReport>(&reply.result) {
                Ok(report) => {
                    self.shared.limits.subtract_usage(
                        from.node,
                        &report,
                        requested_at,
                        Instant::now().into_std(),
                    );
                    (report.settings != self.shared.limits.limit_settings()).then_some(Obstacle::OtherLimits)
                }
                Err(_) => Some(Obstacle::NoReport),
            },
            Ok(Err(CallFailure::Fault { fault, .. })) => Some(match fault.code {
                FaultCode::InvalidRequest => Obstacle::Off,
                _ => Obstacle::NoReport,
            }),
            Ok(Err(_)) | Err(_) => Some(Obstacle::NoReport),
        };
        (from.node, obstacle)
    }

    fn publish(&self, warnings: Vec<Diagnostic>) {
        // Fast path: avoid the copy of the whole state that a change requires.
        let is_ours = |own: &Diagnostic| own.about == subject::RATE_LIMITS;
        if warnings.is_empty() && !self.local.state().diagnostics.iter().any(is_ours) {
            return;
        }
        if let Some(state) = self.local.set_diagnostics(subject::RATE_LIMITS, warnings) {
            self.discovery.own(state);
        }
    }
}

impl Peer {
    fn record_fetch(&mut self, obstacle: Option<Obstacle>, now: Instant) {
        let is_rejected = matches!(obstacle, Some(Obstacle::Off));
        self.due = Some(if is_rejected { now + REJECTION_BACKOFF } else { now });
        let since = self.obstacle.map_or(now, |(_, since)| since);
        self.obstacle = obstacle.map(|obstacle| (obstacle, since));
    }

    fn warning(&self, now: Instant) -> Option<Diagnostic> {
        let (obstacle, _) = self.obstacle.filter(|(_, since)| *since + WARN_AFTER <= now)?;
        let reason = match obstacle {
            Obstacle::Off => "has gateway.cluster_limits off: turn it on there",
            Obstacle::OtherLimits => "has other limits: give all gateways the same rates and burst",
            Obstacle::NoReport => "does not report its use: check the network between the two",
        };
        Some(Diagnostic {
            severity: Severity::Warning,
            about: subject::RATE_LIMITS.to_owned(),
            model: None,
            message: format!("rate limits do not hold for the whole cluster, because {} {reason}", self.name),
        })
    }
}

/// Serves `gateway.usage`.
pub fn serve(gateway: Option<&GatewayRpc>, call: Incoming) -> Served {
    match gateway.and_then(|gateway| gateway.shared().limits.usage_report(Instant::now().into_std())) {
        Some(report) => call.reply.answer(&report, None, PayloadBuilder::new()),
        None => {
            let text = "this member has no gateway with gateway.cluster_limits on";
            call.reply.fail(&Fault::new(FaultCode::InvalidRequest, text), None);
        }
    }
    Served::Done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_obstacle_is_a_warning_once_it_lasts_and_until_a_report_comes() {
        let start = Instant::now();
        let mut peer = Peer { name: "weld".to_owned(), due: None, obstacle: None };
        peer.record_fetch(Some(Obstacle::NoReport), start);
        assert_eq!((peer.warning(start), peer.due), (None, Some(start)));
        let later = start + WARN_AFTER;
        peer.record_fetch(Some(Obstacle::Off), later);
        assert!(peer.warning(later).unwrap().message.contains("weld has gateway.cluster_limits off"));
        assert_eq!(peer.due, Some(later + REJECTION_BACKOFF));
        peer.record_fetch(None, later);
        assert_eq!(peer.warning(later), None);
    }
}
