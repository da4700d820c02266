//! Collects the problems that need an operator, for this member's state and `lineside status`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use lineside_brokers::{BrokerConfig, BrokerStatus};
use lineside_diagnosis::subject;
use lineside_discovery::Discovery;
use lineside_gateway::Services;
use lineside_member_control::{
    authority::ca_worker::CaHandle,
    cluster::{brokers, local_member::LocalMember},
    models::SharingProblem,
    replication::LocalServer,
};
use lineside_node::Node;
use lineside_wire::problem;
use tokio::time::{Instant, sleep};

/// Matches the poll interval of the CA worker.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The components that are polled for problems.
pub(crate) struct Problems {
    pub(crate) ca: CaHandle,
    pub(crate) node: Option<Node>,
    pub(crate) sharing: SharingProblem,
    pub(crate) gateway: Option<Arc<Services>>,
    /// The brokers that the gateway was started with.
    pub(crate) brokers: Vec<BrokerConfig>,
    /// The local job replication server, which runs only if configured.
    pub(crate) engine: Arc<LocalServer>,
}

impl Problems {
    /// Keeps the problems in this member's state up to date, until it is aborted.
    pub(crate) async fn run(self, local: Arc<LocalMember>, discovery: Discovery) -> &'static str {
        loop {
            let statuses =
                self.gateway.as_ref().and_then(|gateway| Some(gateway.jobs()?.brokers())).unwrap_or_default();
            // Update both atomically: a settings push treats a member that reports neither as healthy.
            let changed = local.change(|state| {
                state.problems = self.current(&statuses);
                state.set_diagnostics(subject::CONNECTING, brokers::connecting(&self.brokers, &statuses));
            });
            if let Some(state) = changed {
                discovery.own(state);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn current(&self, statuses: &[BrokerStatus]) -> BTreeMap<String, String> {
        let authority = self.ca.problem();
        let models = self.node.as_ref().and_then(Node::repository_gone).map(|reason| {
            format!(
                "its model repository is gone ({reason}): loaded models keep serving until this member is \
                 restarted"
            )
        });
        let copies = self.sharing.load().as_deref().cloned();
        let named = [
            (problem::AUTHORITY, authority),
            (problem::MODELS, models),
            (problem::COPIES, copies),
            (problem::BROKERS, brokers::first_problem(statuses)),
            (problem::JOBS, self.engine.problem(Instant::now()).or_else(|| self.jobs())),
        ];
        named.into_iter().filter_map(|(about, problem)| Some((about.to_owned(), problem?))).collect()
    }

    /// Returns a current or imminent problem with job replication.
    fn jobs(&self) -> Option<String> {
        let problem = self.gateway.as_ref()?.jobs()?.replication()?.problem?;
        Some(format!("job replication: {problem}"))
    }
}
