//! Fetches the revisions before a gateway opens, so that it knows from its first request on whether keys are required.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_certs::Credentials;
use lineside_member_control::{
    error::{FailureKind, MemberError, OrFail as _},
    pushed_settings::{SettingsStore, relay::fetch},
    roles::Roles,
};
use lineside_mesh::{Destination, Mesh, MeshConfig};
use lineside_wire::SettingsRevision;
use tokio::time::{Instant, timeout};

use crate::{
    config::{Config, ConfigSource, Settings},
    guest::Guest,
    lifecycle::bootstrap::{Bootstrap, IdentityOrigin},
};

/// Timeout for a gateway that has just joined. The CA host responded a moment ago, so a response is likely.
const JOINING_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout at any other start. After a power cut all peers may be down, and the production line is waiting.
const RETURNING_TIMEOUT: Duration = Duration::from_secs(1);

const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Maximum number of members that are queried concurrently.
const PEERS_MAX: usize = 8;

/// The result of [`prefetch`].
pub(crate) struct Prefetched {
    pub(crate) store: SettingsStore,
    /// The member's credentials, which the store shares.
    pub(crate) credentials: Credentials,
    /// The settings to start with. Only `gateway.keys` may have changed: the relay applies the rest.
    pub(crate) settings: Settings,
}

/// Opens the store. A gateway that would otherwise accept requests without a key also fetches its peers' revisions.
///
/// # Errors
/// Keys must be required, but that requirement cannot be stored.
pub(crate) async fn prefetch(
    settings: &Settings,
    roles: Roles,
    source: &ConfigSource,
    bootstrap: &Bootstrap,
) -> Result<Prefetched, MemberError> {
    let credentials = Credentials::new(Arc::clone(&bootstrap.identity), bootstrap.clock.clone());
    let mut store =
        SettingsStore::load(source.clone(), settings, roles.gateway, credentials.clone(), Instant::now());
    if bootstrap.origin == IdentityOrigin::Created {
        store.set_founder();
    }
    let mut settings = settings.clone();
    let config = &mut settings.config;
    let is_joining = store.state().joining;
    let is_open = config.gateway.keys == Config::default().gateway.keys;
    if !roles.gateway || !is_open && !is_joining {
        return Ok(Prefetched { store, credentials, settings });
    }
    let peers = bootstrap.seeds.iter().chain(store.peers()).chain(&config.member.seeds);
    let peers: Vec<_> = peers.copied().take(PEERS_MAX).collect();
    let limit = if is_joining { JOINING_TIMEOUT } else { RETURNING_TIMEOUT };
    let fetched = fetch_from_any(&credentials, &peers, limit).await;
    let is_synced = fetched.is_some();
    fetched.into_iter().for_each(|revisions| store.receive(revisions));
    store.update_guard(is_synced).or_fail(
        FailureKind::Failed,
        format!("cannot write to {}", config.data_dir().display()),
        "free space, or choose another --data-dir",
    )?;
    // The relay tries again, and reports a failure.
    drop(store.save());
    if store.take_effects().reloads {
        let loaded = source.settings().or_fail(
            FailureKind::Config,
            "the settings changed during the start",
            "start it again",
        )?;
        config.gateway.keys = loaded.config.gateway.keys;
    }
    Ok(Prefetched { store, credentials, settings })
}

async fn fetch_from_any(
    credentials: &Credentials,
    peers: &[SocketAddr],
    limit: Duration,
) -> Option<Vec<SettingsRevision>> {
    if peers.is_empty() {
        return None;
    }
    let identity = credentials.identity();
    let guest = Arc::new(Guest(identity.cluster()));
    let mesh = Mesh::bind(MeshConfig::dialling(), credentials.clone(), guest.clone(), guest).ok()?;
    let first = async {
        let mut attempts: FuturesUnordered<_> = peers.iter().map(|peer| fetch_from(&mesh, *peer)).collect();
        loop {
            if let Some(fetched) = attempts.next().await? {
                return Some(fetched);
            }
        }
    };
    let fetched = timeout(limit, first).await.ok().flatten();
    let _closed = timeout(CLOSE_TIMEOUT, mesh.shutdown()).await;
    fetched
}

async fn fetch_from(mesh: &Mesh, address: SocketAddr) -> Option<Vec<SettingsRevision>> {
    let handshake = mesh.greet(address, None).await.ok()?;
    let peer = Destination { node: handshake.identity.node, address };
    handshake.greeting.member?.settings.filter(|state| !state.joining)?;
    fetch(mesh, peer).await
}
