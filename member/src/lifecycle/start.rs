//! Starts a member. All checks run before it is announced to any peer.

use std::sync::Arc;

use lineside_certs::{Credentials, Identity};
use lineside_discovery::{Opened, remembered_members};
use lineside_member_control::{
    authority::{
        ca_key::LocalCa,
        ca_worker::CaHandle,
        https_certificate::manager::{self, HttpsCertificateManager},
        trust_metrics::TrustMetrics,
    },
    cluster::{
        address::{self, AddressFile},
        address_watch::OwnAddresses,
        clock_skew::ClockSkews,
        local_member::{LocalMember, initial_state},
        state::{ClusterContext, ClusterState},
    },
    cordon::OperatorRpc,
    data_dir::{self, DataDirLock},
    error::{FailureKind, MemberError, OrFail as _},
    models::{self, Catalog, Desired, ModelRequest, PieceServer, SharingProblem, follow_trust, only_signed},
    pushed_settings::SettingsRpc,
    roles::Roles,
};
use lineside_member_serving::{
    gateway::{
        budgets, jobs,
        routing_policy::RoutingPolicy,
        setup::{BoundGateway, GatewayRpcParts, ShardParts, bind_gateway},
    },
    rpc::{mesh_adapters::MemberPresence, service::MemberService},
};
use lineside_mesh::{AddressBook, Mesh};
use lineside_node::{
    LegacyModels, LoadCheck, Node,
    runtime::{self, RuntimeLibrary},
};
use lineside_trust::Refusals;
use lineside_wire::MemberState;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use super::{
    bootstrap::{self, Bootstrap},
    discovery_setup,
    free_ports::MovedPorts,
    mesh_setup, node_setup,
    options::RunOptions,
    port_check,
    reload::Reloader,
    running_member::RunningMember,
    settings_prefetch::{Prefetched, prefetch},
    started::Started,
};
use crate::{
    backup::Original,
    config::{Config, Settings},
};

/// Starts a member, which may wait for a CA host in order to join. Must run on the network runtime. `reloads` signals
/// each reload request.
pub(crate) async fn start(
    settings: &Settings,
    roles: Roles,
    options: &RunOptions,
    reloads: watch::Receiver<u64>,
) -> Result<RunningMember, MemberError> {
    let data_dir = data_dir::lock(&settings.config.data_dir())?;
    options.log_buffer.open(&settings.config.data_dir());
    drop(std::fs::remove_dir_all(settings.config.data_dir().join(data_dir::UPLOADS_DIRECTORY)));
    let settings = &mut *Box::new(settings.clone());
    let moved = MovedPorts::find(settings, roles, options.join.is_some());
    let config = &settings.config;
    let was_used = data_dir::state_directory(config).exists();
    port_check::check(config, roles, &moved.reserved_keys())?;
    let library = roles.node.then(|| runtime::find(config.node.onnxruntime.as_deref())).transpose()?;
    let bootstrap = bootstrap::bootstrap(&moved.with_own_name(config), roles, options).await?;
    moved.store(config)?;
    let prefetched = Box::pin(prefetch(settings, roles, &options.config_source, &bootstrap)).await?;
    let original = Original::read(&config.data_dir());
    if let Some(original) = &original {
        Box::pin(original.check_gone(&prefetched.credentials, "this restored member does not start")).await?;
    }
    let (mut running, started) =
        assemble(prefetched, roles, options, reloads, (data_dir, moved), library, bootstrap)?;
    if let Some(original) = original {
        running.protect_original(original);
    }
    started.log(config, was_used);
    if let Some(greet) = &options.on_started {
        let greeting = greet(started);
        running.background.spawn(async move {
            greeting.await;
            // A background task that returns would stop the member.
            std::future::pending().await
        });
    }
    Ok(running)
}

/// Opens the model catalogue. Without one, the member serves only its own repository.
fn open_catalog(config: &Config, identity: &Identity) -> Option<Catalog> {
    // On-demand loading evicts models as needed, so placement needs no memory limit.
    let memory = if config.node.on_demand { 0 } else { node_setup::usable_memory() };
    match Catalog::open(config, identity.node(), memory) {
        Ok(catalog) => Some(catalog),
        Err(error) => {
            tracing::warn!(%error, "the directory for model replicas cannot be used: model distribution is off");
            None
        }
    }
}

/// Builds the member's components in dependency order, and joins the cluster.
///
/// Deliberately not async: sockets are polled only after this returns, so a half-built member serves no peer.
fn assemble(
    Prefetched { store, credentials, settings }: Prefetched,
    roles: Roles,
    options: &RunOptions,
    reloads: watch::Receiver<u64>,
    (data_dir, moved): (DataDirLock, MovedPorts),
    library: Option<RuntimeLibrary>,
    bootstrap: Bootstrap,
) -> Result<(RunningMember, Started), MemberError> {
    let config = &settings.config;
    // Must run before the first start writes its state files.
    let shares = roles.node && models::shares(config);
    let legacy_models = models::legacy_models(config);
    let token = options.first_token.then(|| bootstrap.first_token()).flatten();
    let Bootstrap { identity, origin, clock, authority, problem, seeds } = bootstrap;
    let ca = CaHandle::start(LocalCa { authority, problem }, &credentials, config)?;
    // After `lineside join`, the token's addresses are all that a machine knows of its cluster.
    let is_new = seeds.is_empty() && remembered_members(&data_dir::state_directory(config)).is_empty();
    let seeds = [config.member.seeds.as_slice(), if is_new { store.peers() } else { &seeds }].concat();
    let opened = discovery_setup::open(config, &identity, seeds.clone())?;
    let state = initial_state(config, roles, &identity, ca.is_open(), opened.epoch());
    let startup = StartContext {
        config,
        roles,
        options,
        identity: &identity,
        skews: Arc::new(ClockSkews::new(clock.behind().is_some())),
        metrics: TrustMetrics::new(credentials.clone()),
        local: LocalMember::new(identity.cluster(), MemberState { settings: Some(store.state()), ..state }),
        policy: RoutingPolicy::new(&config.gateway),
        settings: watch::Sender::new(Arc::new(config.clone())),
        credentials,
        ca,
    };
    let Models { node, desired, distribution, check } =
        startup.open_models(library, shares, legacy_models)?;
    if let Some(node) = &node {
        node.set_run_memory_max(settings.config.node.run_memory_max.map(|size| size.0));
    }
    let (operators, orders) = OperatorRpc::new(options.drain.clone());
    let pushed = SettingsRpc::new(store, options.reload.clone(), options.drain.clone());
    let service = Arc::new(MemberService::new(
        Arc::clone(&startup.local),
        node.as_ref().map(Node::service),
        startup.credentials.clone(),
        startup.ca.clone(),
        (operators, pushed.clone()),
        (config, options.log_buffer.clone()),
        (desired, distribution.as_ref().map(|(_, (server, _))| Arc::clone(server))),
    ));
    let mut own = OwnAddresses::open(&data_dir::state_directory(config));
    own.book().set_relay(settings.config.member.relay);
    drop(moved);
    let sockets = startup.bind(&service, own.book())?;
    if let Some(gateway) = &sockets.gateway {
        gateway.services.shared.access_log.set(settings.access_log_sink());
        if let Some(jobs) = gateway.services.jobs().filter(|_| !settings.has_disk_free_percent()) {
            jobs.use_disk_reserve();
        }
        gateway.services.shared.audit_log.get_or_init(|| pushed.audit_log().clone());
    }
    let (http, grpc) = sockets.gateway.as_ref().map_or((None, None), BoundGateway::addresses);
    let bound = address::Sockets::of(config, sockets.mesh.local_addr(), http);
    let reachable = own.begin(&startup.local, bound, &seeds);
    let addresses = AddressFile::new(config, identity.node(), bound, grpc, reachable);
    let mut running = startup.join(opened, sockets, service, node, data_dir)?;
    // Lets local commands find the member.
    running.data_dir.publish(&addresses).or_fail(
        FailureKind::Failed,
        format!("cannot write to {}", config.data_dir().display()),
        "free space, or choose another --data-dir",
    )?;

    if let Some(check) = check {
        running.background.spawn(follow_trust(check, startup.credentials.clone()));
    }
    running.follow_versions(config, !seeds.is_empty());
    let sharing = SharingProblem::default();
    if let Some((catalog, pieces)) = distribution {
        running.share_models(catalog, pieces, Arc::clone(&sharing));
    }
    running.replicate_jobs();
    running.share_budgets();
    running.run_stations();
    running.report(sharing);
    running.follow_addresses(own, bound, addresses.clone());
    let reloader = startup.into_reloader(&running, settings.clone());
    running.handle_commands(config, orders, reloader, reloads);
    running.follow_settings(pushed);
    running.schedule_backups(options.config_source.clone());
    let started = Started {
        cluster: identity.cluster(),
        origin,
        token,
        state: MemberState::clone(&running.local.state()),
        addresses,
        node: running.node.clone(),
        login: running.services.as_ref().map(|services| services.shared.auth.make_login()),
    };
    Ok((running, started))
}

/// The identity and other context that all startup steps share.
struct StartContext<'a> {
    config: &'a Config,
    roles: Roles,
    options: &'a RunOptions,
    identity: &'a Identity,
    credentials: Credentials,
    ca: CaHandle,
    skews: Arc<ClockSkews>,
    metrics: Arc<TrustMetrics>,
    local: Arc<LocalMember>,
    policy: Arc<RoutingPolicy>,
    settings: watch::Sender<Arc<Config>>,
}

/// The components that run and distribute models.
struct Models {
    node: Option<Node>,
    desired: Arc<Desired>,
    distribution: Option<(Catalog, PieceService)>,
    /// Rejects unsigned models, if `node.signed_only` is set.
    check: Option<LoadCheck>,
}

type PieceService = (Arc<PieceServer>, mpsc::Receiver<ModelRequest>);

/// Sockets that are open and not served yet.
struct Sockets {
    mesh: Mesh,
    gateway: Option<BoundGateway>,
}

impl StartContext<'_> {
    /// Starts the node with the replicas from the previous run.
    fn open_models(
        &self,
        library: Option<RuntimeLibrary>,
        shares: bool,
        legacy: Arc<LegacyModels>,
    ) -> Result<Models, MemberError> {
        let Self { config, identity, .. } = *self;
        let catalog = shares.then(|| open_catalog(config, identity)).flatten();
        let mut replicas = catalog.as_ref().map(Catalog::at_start).unwrap_or_default();
        replicas.station_pins = lineside_member_control::models::station_pins(config);
        let check = config.node.signed_only.then(|| only_signed(self.credentials.clone()));
        let node = library
            .map(|library| {
                node_setup::start_node(
                    config,
                    identity,
                    library,
                    replicas,
                    check.clone(),
                    Arc::clone(&legacy),
                )
            })
            .transpose()?;
        let desired = Desired::new(node.clone(), catalog.as_ref().map(Catalog::desired));
        let server = |node| PieceServer::new(node, legacy, Arc::clone(&desired), config.node.share_rate.0);
        let distribution = catalog.zip(node.clone()).map(|(catalog, node)| (catalog, server(node)));
        Ok(Models { node, desired, distribution, check })
    }

    fn bind(&self, service: &Arc<MemberService>, addresses: &AddressBook) -> Result<Sockets, MemberError> {
        let Self { config, roles, identity, .. } = *self;
        let presence =
            Arc::new(MemberPresence { service: Arc::clone(service), skews: Arc::clone(&self.skews) });
        let mesh =
            mesh_setup::listen(config, &self.credentials, &presence, service, &self.ca, addresses.clone())?;
        let shard = ShardParts {
            credentials: self.credentials.clone(),
            presence,
            addresses: addresses.clone(),
            service: Arc::clone(service),
            metrics: Arc::clone(&self.metrics),
            policy: Arc::clone(&self.policy),
            log: self.options.log.clone(),
        };
        let gateway = roles.gateway.then(|| bind_gateway(config, roles, shard)).transpose()?;
        if let Some(gateway) = &gateway {
            budgets::open(config, identity, service, &gateway.services);
            jobs::open(config, (identity.cluster(), identity.node()), &gateway.services);
        }
        Ok(Sockets { mesh, gateway })
    }

    /// Joins the cluster and starts the gateway. From here on, peers can see this member.
    fn join(
        &self,
        opened: Opened,
        Sockets { mesh, gateway }: Sockets,
        service: Arc<MemberService>,
        node: Option<Node>,
        data_dir: DataDirLock,
    ) -> Result<RunningMember, MemberError> {
        let expects_peers = opened.looks_for_others();
        let refusals = Refusals::default();
        let (discovery, dials) = discovery_setup::start(opened, &self.local, &mesh, &refusals)?;
        let view = Arc::clone(&discovery.view().borrow());
        let balancer = gateway.as_ref().map(|gateway| Arc::clone(&gateway.balancer));
        let context = ClusterContext::new(&self.skews, &self.credentials, &discovery, &mesh, expects_peers);
        let cluster_state = ClusterState::new(view, balancer, context);
        drop(service.cluster_state.set(Arc::clone(&cluster_state)));
        let mut running = RunningMember {
            local: Arc::clone(&self.local),
            mesh,
            discovery,
            cluster_state,
            node,
            service,
            services: gateway.as_ref().map(|gateway| Arc::clone(&gateway.services)),
            records: None,
            closing: CancellationToken::new(),
            gateway: JoinSet::new(),
            background: JoinSet::new(),
            dials,
            data_dir: Arc::new(data_dir),
            settings: self.settings.subscribe(),
            systemd: Arc::clone(&self.options.systemd),
        };
        running.keep_records();
        if let Some(gateway) = gateway {
            self.serve(gateway, &mut running);
        }
        running.follow_cluster(Arc::clone(&self.skews));
        running.follow_trust(self.config, Arc::clone(&self.metrics), refusals);
        Ok(running)
    }

    fn serve(&self, mut gateway: BoundGateway, running: &mut RunningMember) {
        let parts = manager::Parts {
            credentials: self.credentials.clone(),
            shared: Arc::clone(&gateway.services.shared),
            local: Arc::clone(&self.local),
            cluster_state: Arc::clone(&running.cluster_state),
            mesh: running.mesh.clone(),
            ca: Some(self.ca.clone()),
            settings: self.settings.subscribe(),
        };
        // Comes first, because the manager gives the gateway the valid API keys.
        running.background.spawn(HttpsCertificateManager::new(parts, gateway.web.take()).run());
        let parts = GatewayRpcParts {
            cluster_state: Arc::clone(&running.cluster_state),
            service: &running.service,
            metrics: Arc::clone(&self.metrics),
        };
        running.gateway = parts.serve(gateway, &running.closing);
    }

    fn into_reloader(self, running: &RunningMember, in_force: Settings) -> Reloader {
        Reloader {
            in_force,
            config_source: self.options.config_source.clone(),
            gateway: running.services.clone().map(|services| (services, self.roles.node)),
            node: running.node.clone(),
            addresses: running.mesh.addresses().clone(),
            policy: self.policy,
            systemd: Arc::clone(&self.options.systemd),
            log: self.options.log.clone(),
            settings: self.settings,
        }
    }
}
