//! How the members of the demo find each other: by multicast where that works, else by a seed.

use std::{net::SocketAddr, time::Duration};

use lineside_client::Client;
use lineside_lab::{LabError, LocalCluster, Start};
use serde::Serialize;
use tokio::time::timeout;

use super::home::{GATEWAY, NODES};
use crate::output::Progress;

/// How long the members may look for each other by mDNS. Where multicast works they take about a second, or five
/// when an interface is new: mDNS looks for those every 5 s.
const MDNS_WITHIN: Duration = Duration::from_secs(6);
/// How long they may take with seeds, which are asked at once.
const SEEDS_WITHIN: Duration = Duration::from_secs(15);
/// How long a question to one member may take.
const ASK_WITHIN: Duration = Duration::from_secs(3);

/// How the members found each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Discovery {
    /// By multicast, without any setting.
    Mdns,
    /// By the address of the first one.
    Seeds,
}

impl Discovery {
    /// For people.
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Mdns => "mDNS",
            Self::Seeds => "seeds",
        }
    }
}

/// Starts all members and waits until they are one cluster and every node serves every model. `http` is where the
/// gateway listens; port 0 takes a free one.
///
/// # Errors
/// A member did not come up, or the cluster did not form.
pub(super) async fn start(
    cluster: &mut LocalCluster,
    http: SocketAddr,
    mdns: bool,
    progress: &mut Progress,
) -> Result<Discovery, LabError> {
    progress.step("starting three nodes and a gateway");
    let mut seeds = Vec::new();
    for name in NODES.into_iter().chain([GATEWAY]) {
        cluster.launch(Start { mdns, seeds: seeds.clone(), ..start_of(name, http) })?;
        if !mdns && seeds.is_empty() {
            cluster.up(name).await?;
            seeds.extend(cluster.addresses(name).map(|addresses| addresses.members));
        }
    }
    cluster.all_up().await?;
    let mut discovery = if mdns { Discovery::Mdns } else { Discovery::Seeds };
    if mdns {
        progress.step("waiting until they have found each other by mDNS");
        if !cluster.forms_within(MDNS_WITHIN).await? {
            discovery = Discovery::Seeds;
            join_by_seed(cluster, http, progress).await?;
        }
    }
    if discovery == Discovery::Seeds {
        progress.step("waiting until they have found each other by the seed");
        if !cluster.forms_within(SEEDS_WITHIN).await? {
            return Err(cluster.not_formed("the members do not find each other, by mDNS or by a seed").await);
        }
    }
    progress.step("waiting until every node has loaded every model");
    cluster.wait_for_models().await?;
    Ok(discovery)
}

/// The station's machines serve HTTP too, but only the gateway does so at `http`.
fn start_of(name: &'static str, http: SocketAddr) -> Start {
    let start = Start::new(name);
    if name == GATEWAY { Start { http, ..start } } else { start }
}

/// Starts those that do not see all others again, with the first one's address.
async fn join_by_seed(
    cluster: &mut LocalCluster,
    http: SocketAddr,
    progress: &mut Progress,
) -> Result<(), LabError> {
    let Some(seed) = cluster.addresses(NODES[0]) else { return Ok(()) };
    progress.stage(format_args!(
        "not one cluster after {MDNS_WITHIN:?} of mDNS (multicast does not work here): starting again with --seed {}",
        seed.members
    ));
    let mut alone = Vec::new();
    for name in NODES.into_iter().skip(1).chain([GATEWAY]) {
        match cluster.addresses(name) {
            Some(at) if seen_from(cluster, at.members).await == NODES.len() => {}
            Some(_) | None => alone.push(name),
        }
    }
    cluster.stop(&alone).await;
    for name in alone {
        cluster.launch(Start { seeds: vec![seed.members], ..start_of(name, http) })?;
    }
    cluster.all_up().await
}

/// How many living nodes a member knows, itself included.
async fn seen_from(cluster: &LocalCluster, address: SocketAddr) -> usize {
    let connecting = Client::connect(cluster.home().client(), [address]);
    let Ok(Ok(client)) = timeout(ASK_WITHIN, connecting).await else { return 0 };
    let list = timeout(ASK_WITHIN, client.members()).await;
    client.close().await;
    list.map_or(0, |list| list.as_ref().map_or(0, |list| cluster.alive(list)))
}
