//! Holds the stations that run on this member, and the handles for reaching those of other members.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, OnceLock, atomic::AtomicUsize},
};

use lineside_certs::AuditLog;
use lineside_disk::FileWorker;
use lineside_gateway::{GatewayRpc, VirtualIp, commissioning::OfRecipe};
use lineside_member_config::Config;
use lineside_member_control::{
    cluster::{local_member::LocalMember, state::ClusterState},
    data_dir::state_directory,
};
use lineside_mesh::{Destination, Mesh};
use lineside_node::NodeService;
use lineside_station::{StationHandle, Status};
use lineside_wire::{Fault, FaultCode};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::{
    cameras::Cameras,
    image_watch::ImageWatch,
    metrics::Tally,
    placement::{Unplaced, place},
    standby::{pairs::Pair, sources::Sources, store::Store},
};

type CountImages = fn(&Path, &OfRecipe) -> Option<usize>;

pub struct Directory {
    pub local: Arc<LocalMember>,
    pub cluster_state: Arc<ClusterState>,
    pub(super) settings: watch::Receiver<Arc<Config>>,
    pub mesh: Mesh,
    pub audit_log: AuditLog,
    pub(super) cameras: Cameras,
    pub(super) node: Option<Arc<NodeService>>,
    /// The local stations that have a standby, by name.
    pub(super) pairs: Mutex<BTreeMap<String, Pair>>,
    pub(super) sources: OnceLock<Sources>,
    store: Mutex<Store>,
    pub(super) files: FileWorker,
    pub(super) gateway: OnceLock<GatewayRpc>,
    /// The highest rank among the other machines: the number of Modbus servers that one could serve at the virtual IP.
    pub(super) best_other_rank: AtomicUsize,
    pub(super) count_images: OnceLock<CountImages>,
    /// The stations that run here, by name. The driver keeps the map up to date.
    stations: Mutex<BTreeMap<String, LocalStation>>,
}

pub(super) struct LocalStation {
    pub(super) handle: StationHandle,
    pub(super) images: ImageWatch,
    pub(super) tally: Arc<Tally>,
    /// Why the station does not yet run with its latest settings.
    pub(super) switch_blocker: Option<String>,
    pub(super) model_problems: Vec<String>,
    pub(super) has_image_check: Option<bool>,
    pub(super) missed_defects_unknown: bool,
}

impl LocalStation {
    fn status(&self) -> Status {
        let mut status = self.handle.status();
        status.problems.extend(self.images.problem());
        status.problems.extend(self.switch_blocker.clone());
        status.problems.extend(self.model_problems.iter().cloned());
        status.image_check = self.has_image_check;
        status.missed_defects_unknown = self.missed_defects_unknown;
        status
    }
}

impl Directory {
    pub fn new(
        local: Arc<LocalMember>,
        cluster_state: Arc<ClusterState>,
        settings: watch::Receiver<Arc<Config>>,
        mesh: Mesh,
        node: Option<Arc<NodeService>>,
    ) -> Arc<Self> {
        let audit_log = AuditLog::new(state_directory(&settings.borrow()));
        Arc::new(Self {
            audit_log,
            local,
            cluster_state,
            settings,
            mesh,
            cameras: Cameras::default(),
            node,
            pairs: Mutex::default(),
            sources: OnceLock::new(),
            store: Mutex::default(),
            files: FileWorker::default(),
            gateway: OnceLock::new(),
            best_other_rank: AtomicUsize::new(0),
            count_images: OnceLock::new(),
            stations: Mutex::default(),
        })
    }

    /// Locks the pairs' store. No other lock is taken while this one is held.
    pub(super) fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock()
    }

    /// Applies `test` to the state of keepalived's check. Returns `false` without a gateway.
    pub(super) fn virtual_ip(&self, test: impl FnOnce(&VirtualIp) -> bool) -> bool {
        self.gateway.get().is_some_and(|gateway| test(&gateway.shared().virtual_ip))
    }

    pub(super) fn stations(&self) -> MutexGuard<'_, BTreeMap<String, LocalStation>> {
        self.stations.lock()
    }

    pub(super) fn has_pair(&self, station: &str) -> bool {
        self.pairs().contains_key(station)
    }

    /// Returns the stations that would stop without this member: those without a standby, and those whose standby is
    /// not ready.
    pub(crate) fn unprotected_stations(&self) -> (Vec<String>, Vec<String>) {
        let (stations, pairs) = (self.stations(), self.pairs());
        let without_standby = stations.keys().filter(|name| !pairs.contains_key(*name));
        let unready = pairs.iter().filter(|(_, pair)| !pair.is_dispensable());
        (without_standby.cloned().collect(), unready.map(|(name, _)| name.clone()).collect())
    }

    /// Returns the status of a local station. With a standby, it is the status of the pair.
    pub(super) fn status(&self, station: &LocalStation) -> Status {
        let mut status = station.status();
        if let Some(pair) = self.pairs().get(&status.name) {
            pair.complete(&mut status);
        }
        status
    }

    /// Returns the destination of the member with this name or id, or why that member runs no station.
    pub(super) fn destination(&self, member: &str) -> Result<Destination, Unplaced> {
        let roster = self.cluster_state.roster();
        place(member, roster.rows()).map(Destination::from)
    }

    pub(super) fn is_here(&self, member: &str) -> bool {
        self.destination(member).is_ok_and(|to| to.node == self.local.state().node)
    }

    pub fn config(&self) -> Arc<Config> {
        Arc::clone(&self.settings.borrow())
    }

    /// Whether this member was revoked. It then receives no pushes, so its stations may have moved elsewhere.
    pub(super) fn is_revoked(&self) -> bool {
        self.cluster_state.is_revoked(self.local.state().node) || self.mesh.is_rejected_as_revoked()
    }

    pub(super) fn handle(&self, station: &str) -> Result<StationHandle, Fault> {
        let handle = self.stations().get(station).map(|local| local.handle.clone());
        handle.ok_or_else(|| {
            not_running(station, &format!("{} is starting, or has other settings", self.local.state().name))
        })
    }
}

pub(super) fn not_running(station: &str, why: &str) -> Fault {
    let station: String = station.chars().take(64).collect();
    Fault::new(FaultCode::Unreachable, format!("station {station:?} is not available: {why}"))
}
