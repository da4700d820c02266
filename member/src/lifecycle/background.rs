//! A member's background tasks. None of them should return: one that does is a bug, and stops the member.

use std::sync::Arc;

use lineside_commissioning::Commissioner;
use lineside_member_control::{
    authority::{
        trust_agent::{MemberHost, MemberStore},
        trust_metrics::TrustMetrics,
    },
    cluster::{
        address::{AddressFile, Sockets},
        address_watch::{AddressWatch, OwnAddresses},
        announcements, clock_check,
        clock_skew::ClockSkews,
        down_members, isolated_models,
    },
    cordon::OperatorOrders,
    data_dir::state_directory,
    models::{
        Catalog, KnownBadParts, ModelRequest, ModelSharing, Peers, PieceServer, SharingProblem,
        keep_station_pins, rollouts,
    },
    replication::ServerDriver,
};
use lineside_member_serving::{
    gateway::{budgets, cluster_limits::ClusterLimits, usage},
    records::{self, Recorder},
    stations::{Directory, Driver},
};
use lineside_mesh::Destination;
use lineside_node::Node;
use lineside_trust::{Agent, LocalAuthority, Refusals};
use tokio::sync::{mpsc, watch};

use super::{free_memory, reload::Reloader, running_member::RunningMember, watchdog::Watchdog};
use crate::{
    backup::BackupSchedule,
    config::{Config, ConfigSource},
    health::HealthMonitor,
    problems::Problems,
};

impl RunningMember {
    /// Tracks the state of the other members, and announces this member's.
    pub(super) fn follow_cluster(&mut self, skews: Arc<ClockSkews>) {
        let clock = self.service.credentials.clock().clone();
        let Self { local, mesh, discovery, cluster_state, node, background, .. } = self;
        background.spawn(Arc::clone(cluster_state).follow(discovery.view()));
        if let Some(node) = node.clone() {
            background.spawn(isolated_models::follow(node, local.state().node, Arc::clone(cluster_state)));
        }
        let desired = Arc::clone(&self.service.desired);
        let caught_up = async move { desired.caught_up().await };
        let announced =
            announcements::announce_changes(Arc::clone(local), node.clone(), discovery.clone(), caught_up);
        background.spawn(announced);
        let clocks =
            clock_check::check_again(skews, clock, Arc::clone(local), discovery.clone(), mesh.clone());
        background.spawn(clocks);
        background.spawn(down_members::learn(Arc::clone(local), discovery.clone(), mesh.clone()));
        background.spawn(free_memory::purge_periodically());
        if let Some(services) = &self.services {
            let limits = ClusterLimits {
                shared: Arc::clone(&services.shared),
                local: Arc::clone(local),
                discovery: discovery.clone(),
                cluster_state: Arc::clone(cluster_state),
                mesh: mesh.clone(),
            };
            background.spawn(limits.run(self.settings.clone()));
        }
    }

    /// Follows the cluster's decisions on versions. `has_seeds` is whether this member was given addresses of others.
    pub(super) fn follow_versions(&mut self, config: &Config, has_seeds: bool) {
        let (own, cluster_state) = (self.local.state().node, || Arc::clone(&self.cluster_state));
        let peers = Peers { own, mesh: self.mesh.clone(), cluster_state: cluster_state(), has_seeds };
        self.background.spawn(Box::pin(Arc::clone(&self.service.desired).follow(peers)));
        let Some(node) = self.node.clone() else { return };
        let known_bad = KnownBadParts::new(own, self.mesh.clone(), cluster_state(), config.clone());
        self.service.pieces.iter().for_each(|server| drop(server.known_bad.set(Arc::clone(&known_bad))));
        self.background.spawn(Box::pin(rollouts::follow(node, own, cluster_state(), known_bad)));
    }

    /// Renews the certificate, and follows the cluster's trust lists.
    pub(super) fn follow_trust(&mut self, config: &Config, metrics: Arc<TrustMetrics>, refusals: Refusals) {
        let authority: Arc<dyn LocalAuthority> = Arc::new(self.service.ca.clone());
        let agent = Agent::new(lineside_trust::Parts {
            host: MemberHost::new(Arc::clone(&self.local), self.discovery.clone(), metrics),
            credentials: self.service.credentials.clone(),
            mesh: self.mesh.clone(),
            store: Arc::new(MemberStore::of(config)),
            authority: Some(authority),
            refusals,
            renews: true,
        });
        self.background.spawn(agent.run());
    }

    /// Fetches models from other members, and serves local ones to them.
    pub(super) fn share_models(
        &mut self,
        catalog: Catalog,
        (server, requests): (Arc<PieceServer>, mpsc::Receiver<ModelRequest>),
        problem: SharingProblem,
    ) {
        let Some(node) = self.node.clone() else { return };
        let sharing = ModelSharing {
            local: Arc::clone(&self.local),
            discovery: self.discovery.clone(),
            cluster_state: Arc::clone(&self.cluster_state),
            node,
            mesh: self.mesh.clone(),
            server,
            requests,
            catalog,
            problem,
        };
        self.background.spawn(Box::pin(sharing.run()));
    }

    /// Runs a job replication server if configured, and replicates the local gateway's jobs.
    pub(super) fn replicate_jobs(&mut self) {
        let engine = ServerDriver {
            local: Arc::clone(&self.local),
            cluster_state: Arc::clone(&self.cluster_state),
            mesh: self.mesh.clone(),
            settings: self.settings.clone(),
            gateway: self.services.clone(),
            here: Arc::clone(&self.service.engine),
        };
        self.background.spawn(Box::pin(engine.run()));
    }

    /// Keeps a gateway's budgets, quotas and usage on disk, and borrows from the other gateways.
    pub(super) fn share_budgets(&mut self) {
        if self.services.is_some() {
            let service = || Arc::clone(&self.service);
            self.background.spawn(budgets::run(
                service(),
                Arc::clone(&self.cluster_state),
                self.mesh.clone(),
            ));
            self.background.spawn(Box::pin(usage::run(service(), self.mesh.clone())));
        }
    }

    /// Tracks the members that store records. On a gateway, also starts the recorder and gives access to the cluster's
    /// records.
    pub(super) fn keep_records(&mut self) {
        let (local, cluster_state) = (Arc::clone(&self.local), Arc::clone(&self.cluster_state));
        let keepers = records::Keepers::new(local, cluster_state, self.mesh.clone(), self.settings.clone());
        drop(self.service.keepers.set(Arc::downgrade(&keepers)));
        let recorder = self.services.is_some().then(|| Recorder::new(&self.local, self.settings.clone()));
        self.background.spawn(Box::pin(Arc::clone(&keepers).run(recorder.clone(), self.discovery.clone())));
        let (Some(services), Some(recorder)) = (self.services.clone(), recorder) else { return };
        recorder.set_reserve_percent(services.jobs().and_then(|jobs| jobs.disk_free_percent()).unwrap_or(0));
        services.shared.observers.add(recorder.clone());
        self.background.spawn(Arc::clone(&recorder).run(Arc::clone(&self.local), self.discovery.clone()));
        let directory = records::Directory::new(
            recorder,
            self.local.state().node,
            Arc::clone(&self.cluster_state),
            self.mesh.clone(),
            keepers,
        );
        services.set_records(&directory);
        drop(self.service.records.set(Arc::downgrade(&directory)));
        self.records = Some(directory);
    }

    /// Runs the stations of this member, and lets its gateway find those of the others.
    pub(super) fn run_stations(&mut self) {
        let (local, cluster_state) = (Arc::clone(&self.local), Arc::clone(&self.cluster_state));
        if let Some(node) = self.node.clone() {
            let keep = keep_station_pins(node, Arc::clone(&cluster_state), self.settings.clone());
            self.background.spawn(Box::pin(keep));
        }
        let node = self.node.as_ref().map(Node::service);
        let directory = Directory::new(local, cluster_state, self.settings.clone(), self.mesh.clone(), node);
        directory.follow_pushes(self.service.settings.clone(), self.service.pieces.clone());
        drop(self.service.stations.set(Arc::downgrade(&directory)));
        if let Some(services) = &self.services {
            services.set_stations(&directory);
            let commissioner =
                Commissioner::new(Arc::clone(&directory), &self.service, Arc::clone(&services.shared));
            services.set_commissioning(&commissioner);
            self.background.spawn(Box::pin(commissioner.run()));
        }
        let gateway = self.service.gateway.get().cloned();
        let own_node_gateway = self.service.own_node_gateway.get().cloned();
        let recorder = self.records.as_ref().map(|records| Arc::clone(&records.recorder));
        let driver =
            Driver { directory, discovery: self.discovery.clone(), gateway, own_node_gateway, recorder };
        let closing = self.closing.clone();
        // Shutdown waits for this task as it does for the gateway, so that the PLCs are notified.
        self.gateway.spawn(async move {
            Box::pin(driver.run(closing)).await;
            Ok(())
        });
    }

    /// Reports this member's problems, and sends keep-alives to systemd. `sharing` holds any model distribution
    /// problem.
    pub(super) fn report(&mut self, sharing: SharingProblem) {
        let ca = self.service.ca.clone();
        let engine = Arc::clone(&self.service.engine);
        let problems = Problems {
            ca,
            node: self.node.clone(),
            sharing,
            gateway: self.services.clone(),
            brokers: if self.services.is_some() {
                self.settings.borrow().brokers.clone()
            } else {
                Vec::new()
            },
            engine,
        };
        self.background.spawn(problems.run(Arc::clone(&self.local), self.discovery.clone()));
        let monitor = HealthMonitor {
            local: Arc::clone(&self.local),
            discovery: self.discovery.clone(),
            cluster_state: Arc::clone(&self.cluster_state),
            addresses: self.mesh.addresses().clone(),
            credentials: self.service.credentials.clone(),
            ca: self.service.ca.clone(),
            gateway: self.services.clone(),
            settings: self.settings.clone(),
            node: self.node.clone(),
            service: Arc::clone(&self.service),
        };
        self.background.spawn(monitor.run());
        let watchdog = Watchdog {
            systemd: Arc::clone(&self.systemd),
            local: Arc::clone(&self.local),
            discovery: self.discovery.clone(),
            cluster_state: Arc::clone(&self.cluster_state),
        };
        self.background.spawn(watchdog.run());
    }

    /// Runs scheduled backups, and reports the status of all backups.
    pub(super) fn schedule_backups(&mut self, source: ConfigSource) {
        let (local, discovery) = (Arc::clone(&self.local), self.discovery.clone());
        let schedule = BackupSchedule { local, discovery, settings: self.settings.clone(), source };
        self.background.spawn(Box::pin(schedule.run()));
    }

    /// Stops a restored member if its original is running, before its CA revokes that original.
    pub(super) fn protect_original(&mut self, original: crate::backup::Original) {
        let (ca, credentials) = (self.service.ca.clone(), self.service.credentials.clone());
        ca.keep_held(true);
        let guard = Box::pin(original.guard(
            ca,
            Arc::clone(&self.cluster_state),
            credentials,
            self.settings.borrow().data_dir(),
        ));
        self.background.spawn(async move {
            let error = guard.await;
            tracing::error!(%error, "a restored member has met its original");
            "the restored member"
        });
    }

    /// Tracks the machine's addresses. `published` is the current content of the address file.
    pub(super) fn follow_addresses(&mut self, own: OwnAddresses, sockets: Sockets, published: AddressFile) {
        let watch = AddressWatch {
            own,
            sockets,
            local: Arc::clone(&self.local),
            mesh: self.mesh.clone(),
            discovery: self.discovery.clone(),
            data_dir: Arc::downgrade(&self.data_dir),
            published,
        };
        self.background.spawn(watch.follow());
        let (mesh, views) = (self.mesh.clone(), self.discovery.view());
        let peers = move || {
            let view = Arc::clone(&views.borrow());
            let peers = view.active().filter(|member| member.node != view.own);
            peers.map(|peer| (Destination { node: peer.node, address: peer.address }, peer.epoch)).collect()
        };
        self.background.spawn(async move { match mesh.watch_paths(peers).await {} });
    }

    /// Handles operator commands, which arrive by RPC or SIGHUP.
    pub(super) fn handle_commands(
        &mut self,
        config: &Config,
        orders: OperatorOrders,
        reloader: Reloader,
        reloads: watch::Receiver<u64>,
    ) {
        let local = Arc::clone(&self.local);
        let node = self.node.as_ref().map(Node::service);
        let state = state_directory(config);
        self.background.spawn(orders.carry_out(local, self.discovery.clone(), node, state));
        self.background.spawn(reloader.run(reloads));
    }
}
