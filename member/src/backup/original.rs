//! Detects whether the machine that a backup came from is still running. A restored copy would revoke that original and
//! take over its stations.

use std::{
    collections::BTreeSet,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_certs::{Credentials, Refusal};
use lineside_disk::{FileWorker, StateFile};
use lineside_member_control::{
    authority::ca_worker::CaHandle,
    cluster::state::ClusterState,
    error::{FailureKind, MemberError},
};
use lineside_mesh::{Destination, DialError, Mesh, MeshConfig, Outbound, Refuser};
use lineside_wire::{Empty, MembersResult, NodeId, Standing, decode_part, method};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::guest::Guest;

/// The record of the original, in the data directory. Exists from a restore until the original is revoked.
const FILE: &str = "state/original.json";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The original counts as unreachable if it does not respond within this time.
const TIMEOUT: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Original {
    pub(super) node: NodeId,
    pub(super) name: String,
    /// The original's last known addresses.
    pub(super) addresses: BTreeSet<SocketAddr>,
    /// Members that may know the original's current address.
    pub(super) others: BTreeSet<SocketAddr>,
}

impl Original {
    pub(crate) fn read(data_dir: &Path) -> Option<Self> {
        StateFile::new(data_dir.join(FILE), FILE_BYTES_MAX).read().ok()?
    }

    pub(super) fn write(&self, data_dir: &Path) -> io::Result<()> {
        StateFile::new(data_dir.join(FILE), FILE_BYTES_MAX).write(self)
    }

    /// Fails with `what` if the original responds, or an earlier replacement with the same name does.
    pub(crate) async fn check_gone(&self, credentials: &Credentials, what: &str) -> Result<(), MemberError> {
        let identity = credentials.identity();
        let guest = Arc::new(Guest(identity.cluster()));
        // Without a network, the original is unreachable.
        let Ok(mesh) = Mesh::bind(MeshConfig::dialling(), credentials.clone(), guest.clone(), guest) else {
            return Ok(());
        };
        let found = timeout(TIMEOUT, Box::pin(self.find(&mesh, identity.node()))).await;
        let _closed = timeout(POLL_INTERVAL, mesh.shutdown()).await;
        let Ok(Some(address)) = found else { return Ok(()) };
        Err(MemberError::new(
            FailureKind::Config,
            what,
            format!("the original {} is running at {address}, and its copy would stop it", self.name),
            "to rehearse, use `lineside backup drill`; to replace it, switch it off first, or restore with --force",
        ))
    }

    async fn find(&self, mesh: &Mesh, own: NodeId) -> Option<SocketAddr> {
        let mut probed = &self.addresses | &self.others;
        let mut calls: FuturesUnordered<_> =
            Vec::from_iter(probed.clone()).into_iter().map(|it| self.probe(mesh, own, it)).collect();
        loop {
            match calls.next().await? {
                Sighting::At(address) => return Some(address),
                // Gossip lists a stopped machine for a few more seconds, so only a direct response counts.
                Sighting::Listed(all) => calls.extend(
                    all.into_iter().filter(|it| probed.insert(*it)).map(|it| self.probe(mesh, own, it)),
                ),
            }
        }
    }

    async fn probe(&self, mesh: &Mesh, own: NodeId, address: SocketAddr) -> Sighting {
        let is_original = |node: NodeId, name: &str| node == self.node || node != own && name == self.name;
        let peer = match mesh.greet(address, None).await {
            Ok(peer) => peer,
            // A copy restored without survivors has already revoked the original, and the certificate in an old backup
            // has expired.
            Err(
                DialError::Refused { refusal: Refusal::Revoked, .. }
                | DialError::Refused { by: Refuser::Peer, refusal: Refusal::Expired, .. },
            ) if self.addresses.contains(&address) => return Sighting::At(address),
            Err(_) => return Sighting::Listed(Vec::new()),
        };
        if peer.greeting.member.is_some_and(|member| is_original(peer.identity.node, &member.name)) {
            return Sighting::At(address);
        }
        let to = Destination { node: peer.identity.node, address };
        let reply = mesh.call(to, Outbound::new(method::CLUSTER_MEMBERS, Empty {})).await.ok();
        let rows = reply
            .and_then(|reply| decode_part::<MembersResult>(&reply.result).ok())
            .into_iter()
            .flat_map(|it| it.members);
        Sighting::Listed(rows.filter(|row| is_original(row.node, &row.name)).map(|row| row.address).collect())
    }

    /// Repeats the check when a copy whose restored CA has not yet resumed sees its first surviving peer, because the
    /// copy may have started offline. Returns only if the original is running.
    pub(crate) async fn guard(
        mut self,
        ca: CaHandle,
        cluster: Arc<ClusterState>,
        credentials: Credentials,
        data_dir: PathBuf,
    ) -> MemberError {
        let own = credentials.identity().node();
        while ca.is_held() {
            let roster = cluster.roster();
            let alive = roster
                .rows()
                .iter()
                .filter(|row| row.node != own && row.state.parse() == Ok(Standing::Alive));
            self.others = alive.map(|row| row.address).collect();
            if !self.others.is_empty() {
                match self.check_gone(&credentials, "this restored member stops").await {
                    Ok(()) => break,
                    Err(error) => return error,
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        ca.keep_held(false);
        // A leftover file only makes the next start repeat the check.
        drop(FileWorker::default().run(move || Ok(fs::remove_file(data_dir.join(FILE)))).await);
        std::future::pending().await
    }
}

/// The result of probing one address for the original.
enum Sighting {
    At(SocketAddr),
    Listed(Vec<SocketAddr>),
}
