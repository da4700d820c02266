//! Starts a member: everything that can be wrong is found before the first peer hears of it.

use std::sync::Arc;

use lineside_certs::Identity;
use lineside_node::{
    Node,
    runtime::{self, RuntimeLibrary},
};
use lineside_trust::Refusals;
use lineside_wire::MemberState;
use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

use super::{
    bootstrap::{self, Bootstrap},
    cordon::OperatorRpc,
    data_dir::{self, DataDirLock},
    discovery_setup, mesh_setup, node_setup, port_check,
    pushed_settings::{Prefetched, SettingsRpc, prefetch},
    reload::Reloader,
    running_member::RunningMember,
    started::Started,
};
use crate::{
    Roles, RunOptions,
    authority::{
        ca_worker::CaHandle,
        https_certificate::manager::{self, HttpsCertificateManager},
        trust_metrics::TrustMetrics,
    },
    cluster::{
        address::{AddressFile, advertised},
        clock_skew::ClockSkews,
        local_member::{LocalMember, initial_state},
        mesh_adapters::MemberPresence,
        state::{ClusterContext, ClusterState},
    },
    config::Config,
    error::{FailureKind, MemberError, OrFail as _},
    gateway::{
        jobs,
        routing_policy::RoutingPolicy,
        setup::{BoundGateway, GatewayRpcParts, ShardParts, bind_gateway},
    },
    models::{self, Catalog, PieceServer, SharingProblem, follow_trust, only_signed},
    rpc::service::MemberService,
};

/// Starts a member. Must run on the network's runtime. May wait for another member, to join. `reloads` rings when the
/// settings are to be read again.
pub(crate) async fn start(
    config: &Config,
    roles: Roles,
    options: &RunOptions,
    reloads: watch::Receiver<u64>,
) -> Result<RunningMember, MemberError> {
    let data_dir = data_dir::lock(&config.data_dir())?;
    port_check::check(config, roles)?;
    let library = roles.node.then(|| runtime::find(config.node.onnxruntime.as_deref())).transpose()?;
    let bootstrap = bootstrap::bootstrap(config, roles, options).await?;
    let prefetched = Box::pin(prefetch(config, roles, &options.config_source, &bootstrap)).await?;
    let (mut running, started) = assemble(prefetched, roles, options, reloads, data_dir, library, bootstrap)?;
    started.log(config);
    if let Some(greet) = &options.on_started {
        let greeting = greet(started);
        running.background.spawn(async move {
            greeting.await;
            // A greeting ends; what runs in the background of a member does not.
            std::future::pending().await
        });
    }
    Ok(running)
}

/// What this member has of the cluster's models. Without it, it serves what lies in its own repository.
fn open_catalog(config: &Config, identity: &Identity) -> Option<Catalog> {
    // What is loaded on demand makes room for itself.
    let memory = if config.node.on_demand { 0 } else { node_setup::usable_memory() };
    match Catalog::open(config, identity.node(), memory) {
        Ok(catalog) => Some(catalog),
        Err(error) => {
            tracing::warn!(%error, "the directory for copied models cannot be used: no models are shared");
            None
        }
    }
}

/// Makes the parts of a member, each after those that it needs, and takes part in the cluster.
///
/// Not async: what comes in on a socket is looked at when this has returned, so no peer is served half-made.
fn assemble(
    Prefetched { store, credentials, config }: Prefetched,
    roles: Roles,
    options: &RunOptions,
    reloads: watch::Receiver<u64>,
    data_dir: DataDirLock,
    library: Option<RuntimeLibrary>,
    bootstrap: Bootstrap,
) -> Result<(RunningMember, Started), MemberError> {
    let config = &config;
    // Before anything is written that a first start leaves behind.
    let shares = roles.node && models::shares(config);

    // Who this member is.
    let token = bootstrap.first_token();
    let Bootstrap { identity, origin, clock, authority, problem, seeds } = bootstrap;
    let skews = Arc::new(ClockSkews::new(clock.behind().is_some()));
    let metrics = TrustMetrics::new(credentials.clone());
    let ca = authority.map(|authority| CaHandle::start(authority, &credentials)).transpose()?;
    let opened = discovery_setup::open(config, &identity, seeds)?;
    let state = initial_state(config, roles, &identity, ca.is_some(), opened.epoch());
    let local = LocalMember::new(identity.cluster(), MemberState { settings: Some(store.state()), ..state });

    // What it answers.
    let catalog = shares.then(|| open_catalog(config, &identity)).flatten();
    let copies = catalog.as_ref().map(Catalog::at_start).unwrap_or_default();
    let check = config.node.signed_only.then(|| only_signed(credentials.clone()));
    let node = library
        .map(|library| node_setup::start_node(config, &identity, library, copies, check.clone()))
        .transpose()?;
    let pieces = node.clone().filter(|_| catalog.is_some());
    let pieces = pieces.map(|node| PieceServer::new(node, config.node.share_rate.0));
    let (operators, orders) = OperatorRpc::new(options.drain.clone());
    let pushed = SettingsRpc::new(store, options.reload.clone(), options.drain.clone());
    let service = Arc::new(MemberService::new(
        Arc::clone(&local),
        node.as_ref().map(Node::service),
        credentials.clone(),
        ca.clone(),
        operators,
        pushed.clone(),
        pieces.as_ref().map(|(server, _)| Arc::clone(server)),
    ));

    // Its sockets.
    let presence = Arc::new(MemberPresence { service: Arc::clone(&service), skews: Arc::clone(&skews) });
    let mesh = mesh_setup::listen(config, &credentials, &presence, &service, ca.as_ref())?;
    let policy = RoutingPolicy::new(&config.gateway);
    let shard = ShardParts {
        credentials: credentials.clone(),
        presence,
        service: Arc::clone(&service),
        metrics: Arc::clone(&metrics),
        policy: Arc::clone(&policy),
        log: options.log.clone(),
    };
    let mut gateway = roles.gateway.then(|| bind_gateway(config, roles, shard)).transpose()?;
    if let Some(gateway) = &gateway {
        jobs::open(config, (identity.cluster(), identity.node()), &gateway.shared);
    }
    let (http, grpc) = gateway.as_ref().map_or((None, None), BoundGateway::addresses);
    let address = mesh_setup::announced_address(config, &mesh);
    local.change(|state| {
        state.address = address;
        state.http = http.and_then(|http| advertised(None, http));
    });

    // The cluster: others hear of this member from here on.
    let looks = opened.looks_for_others();
    let refusals = Refusals::default();
    let (discovery, dials) = discovery_setup::start(opened, &local, &mesh, &refusals)?;
    let view = Arc::clone(&discovery.view().borrow());
    let balancer = gateway.as_ref().map(|gateway| Arc::clone(&gateway.balancer));
    let context = ClusterContext::new(&skews, &credentials, &discovery, looks);
    let cluster_state = ClusterState::new(view, balancer, context);
    drop(service.cluster_state.set(Arc::clone(&cluster_state)));

    // The gateway answers. Before that, the manager of its certificate tells it whose keys are good.
    let (settings, _) = watch::channel(Arc::new(config.clone()));
    let shared = gateway.as_ref().map(|gateway| Arc::clone(&gateway.shared));
    let mut background = JoinSet::new();
    if let Some(check) = check {
        background.spawn(follow_trust(check, credentials.clone()));
    }
    if let Some(gateway) = &mut gateway {
        let parts = manager::Parts {
            credentials,
            shared: Arc::clone(&gateway.shared),
            local: Arc::clone(&local),
            cluster_state: Arc::clone(&cluster_state),
            mesh: mesh.clone(),
            ca,
            settings: settings.subscribe(),
        };
        background.spawn(HttpsCertificateManager::new(parts, gateway.web.take()).run());
    }
    let closing = CancellationToken::new();
    let gateway_rpc = GatewayRpcParts {
        cluster_state: Arc::clone(&cluster_state),
        service: &service,
        metrics: Arc::clone(&metrics),
    };
    let gateway = gateway.map_or_else(JoinSet::new, |gateway| gateway_rpc.serve(gateway, &closing));

    // Commands on this machine find it.
    let addresses = AddressFile::new(config, identity.node(), mesh.local_addr(), http, grpc);
    data_dir.publish(&addresses).or_fail(
        FailureKind::Failed,
        format!("cannot write to {}", config.data_dir().display()),
        "free space, or choose another --data-dir",
    )?;

    let reloader = Reloader {
        config_source: options.config_source.clone(),
        gateway: shared.as_ref().map(|shared| (Arc::clone(shared), roles.node)),
        policy,
        systemd: Arc::clone(&options.systemd),
        log: options.log.clone(),
        settings,
    };
    let mut running = RunningMember {
        local,
        mesh,
        discovery,
        cluster_state,
        node,
        service,
        shared,
        closing,
        gateway,
        background,
        dials,
        data_dir: Arc::new(data_dir),
        settings: reloader.settings.subscribe(),
        systemd: Arc::clone(&options.systemd),
    };
    running.follow_cluster(skews);
    running.follow_trust(config, metrics, refusals);
    let sharing = SharingProblem::default();
    if let (Some(catalog), Some(pieces)) = (catalog, pieces) {
        running.share_models(catalog, pieces, Arc::clone(&sharing));
    }
    running.copy_jobs();
    running.report(config, (problem, sharing), http, addresses.clone());
    running.take_orders(config, orders, reloader, reloads);
    running.follow_settings(pushed);
    let started = Started {
        cluster: identity.cluster(),
        origin,
        token,
        state: MemberState::clone(&running.local.state()),
        addresses,
        node: running.node.clone(),
        login: running.shared.as_ref().map(|shared| shared.make_login()),
    };
    Ok((running, started))
}
