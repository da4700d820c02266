//! Configures discovery, and starts gossip on the mesh port.

use std::{net::SocketAddr, sync::Arc};

use lineside_certs::Identity;
use lineside_discovery::{Discovery, DiscoveryConfig, MdnsConfig, Opened};
use lineside_member_control::{
    cluster::local_member::LocalMember,
    data_dir::state_directory,
    error::{FailureKind, MemberError, OrFail as _},
};
use lineside_member_serving::rpc::mesh_adapters::MeshCarrier;
use lineside_mesh::Mesh;
use lineside_trust::Refusals;
use lineside_wire::MemberState;
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

use crate::config::Config;

/// Loads the discovery state of the previous run, and increments the epoch.
pub(super) fn open(
    config: &Config,
    identity: &Identity,
    seeds: Vec<SocketAddr>,
) -> Result<Opened, MemberError> {
    let mdns = MdnsConfig { loopback: config.member.listen.ip().is_loopback() };
    let state_dir = state_directory(config);
    let failed = format!("cannot record this start in {}", state_dir.display());
    let discovery = DiscoveryConfig {
        cluster: identity.cluster(),
        pace: config.member.pace(),
        seeds,
        mdns: config.member.mdns.then_some(mdns),
        state_dir,
    };
    Discovery::open(discovery).or_fail(
        FailureKind::Failed,
        failed,
        "free disk space, and check that the files in it belong to this user",
    )
}

/// Starts gossip over the listening mesh. The returned tracker holds discovery's dial tasks.
pub(super) fn start(
    opened: Opened,
    local: &LocalMember,
    mesh: &Mesh,
    refusals: &Refusals,
) -> Result<(Discovery, TaskTracker), MemberError> {
    let dials = TaskTracker::new();
    let carrier = MeshCarrier {
        mesh: mesh.clone(),
        net: Handle::current(),
        tasks: dials.clone(),
        refusals: refusals.clone(),
    };
    let started = opened.start(MemberState::clone(&local.state()), Arc::new(carrier));
    let discovery = started.or_fail(FailureKind::Failed, "cannot join the cluster's gossip", "")?;
    Ok((discovery, dials))
}
