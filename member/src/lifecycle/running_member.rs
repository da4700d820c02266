//! A running member.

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

/// The components of a running member.
pub(crate) struct RunningMember {
    pub(crate) local: Arc<LocalMember>,
    pub(crate) mesh: Mesh,
    pub(crate) discovery: Discovery,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) node: Option<Node>,
    pub(crate) service: Arc<MemberService>,
    /// The gateway's limits and counters. Notified first at shutdown.
    pub(crate) services: Option<Arc<Services>>,
    /// The inspection records, if there is a gateway.
    pub(crate) records: Option<Arc<records::Directory>>,
    /// Cancelled to stop the gateway.
    pub(crate) closing: CancellationToken,
    /// The tasks of the gateway and the stations.
    pub(crate) gateway: JoinSet<Result<(), GatewayError>>,
    /// Background tasks, which should never finish. One that does returns the name of the component that stopped.
    pub(crate) background: JoinSet<&'static str>,
    /// Discovery's dial tasks.
    pub(crate) dials: TaskTracker,
    pub(crate) data_dir: Arc<DataDirLock>,
    pub(crate) settings: watch::Receiver<Arc<Config>>,
    pub(crate) systemd: Arc<SystemdNotifier>,
}

impl RunningMember {
    /// Waits for a shutdown request, or for a task to stop unexpectedly.
    pub(crate) async fn run_until(&mut self, shutdown: impl Future<Output = &'static str>) -> StopReason {
        tokio::select! {
            trigger = shutdown => StopReason::Requested(trigger),
            Some(gateway) = self.gateway.join_next() => match gateway {
                Ok(Ok(())) => StopReason::Failed("the gateway closed unexpectedly".to_owned()),
                Ok(Err(error)) => StopReason::Failed(error.to_string()),
                Err(error) => StopReason::Failed(error.to_string()),
            },
            Some(component) = self.background.join_next() => match component {
                Ok(component) => StopReason::Failed(format!("{component} stopped with an internal error; see the log")),
                Err(error) => StopReason::Failed(error.to_string()),
            },
        }
    }
}
