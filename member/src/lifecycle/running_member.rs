//! A member that takes part.

use std::sync::Arc;

use lineside_discovery::Discovery;
use lineside_gateway::{GatewayError, Services};
use lineside_member_control::{
    cluster::{local_member::LocalMember, state::ClusterState},
    data_dir::DataDirLock,
};
use lineside_member_serving::{records, rpc::service::MemberService};
use lineside_mesh::Mesh;
use lineside_node::Node;
use tokio::{sync::watch, task::JoinSet};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{stop::StopReason, systemd_notify::SystemdNotifier};
use crate::config::Config;

/// Its parts, for as long as it runs.
pub(crate) struct RunningMember {
    pub(crate) local: Arc<LocalMember>,
    pub(crate) mesh: Mesh,
    pub(crate) discovery: Discovery,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) node: Option<Node>,
    pub(crate) service: Arc<MemberService>,
    /// The gateway's limits and counters; told first that it is leaving.
    pub(crate) services: Option<Arc<Services>>,
    /// The inspection records, if there is a gateway.
    pub(crate) records: Option<Arc<records::Directory>>,
    /// Ends the gateway.
    pub(crate) closing: CancellationToken,
    /// The gateway and the stations, until they have closed.
    pub(crate) gateway: JoinSet<Result<(), GatewayError>>,
    /// What runs beside the calls; each task names what it needed when it ends, which it never should.
    pub(crate) background: JoinSet<&'static str>,
    /// Dials that discovery asked for.
    pub(crate) dials: TaskTracker,
    pub(crate) data_dir: Arc<DataDirLock>,
    /// In force now.
    pub(crate) settings: watch::Receiver<Arc<Config>>,
    pub(crate) systemd: Arc<SystemdNotifier>,
}

impl RunningMember {
    /// Waits for the order to end, or for the end of something that should never end.
    pub(crate) async fn run_until(&mut self, order: impl Future<Output = &'static str>) -> StopReason {
        tokio::select! {
            who = order => StopReason::Ordered(who),
            Some(gateway) = self.gateway.join_next() => match gateway {
                Ok(Ok(())) => StopReason::Broken("the gateway closed unexpectedly".to_owned()),
                Ok(Err(error)) => StopReason::Broken(error.to_string()),
                Err(error) => StopReason::Broken(error.to_string()),
            },
            Some(part) = self.background.join_next() => match part {
                Ok(part) => StopReason::Broken(format!("{part} stopped with an internal error; see the log")),
                Err(error) => StopReason::Broken(error.to_string()),
            },
        }
    }
}
