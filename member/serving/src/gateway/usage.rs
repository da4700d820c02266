//! Keeps on disk what a gateway knows about its clients' use: the usage, slow rate limits, and who the gateways are.

use std::{path::PathBuf, sync::Arc};

use lineside_certs::roles;
use lineside_disk::{FileWorker, StateFile};
use lineside_gateway::{SavedBucket, Shared, usage::SAVE_INTERVAL};
use lineside_member_config::Config;
use lineside_member_control::{cluster::fan_out, data_dir::state_directory};
use lineside_mesh::{Mesh, Outbound};
use lineside_wire::{Empty, decode_part};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Mutex,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use super::known_gateways::Sightings;
use crate::rpc::service::MemberService;

/// In the data directory.
const USAGE_DIRECTORY: &str = "usage";

/// In the state directory.
const FILE: &str = "gateway.json";

/// Several times a bucket for each key, and the longest list of gateways.
const FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Saved {
    buckets: Vec<SavedBucket>,
    gateways: Sightings,
}

/// Writes a gateway's counts every few seconds, and when it stops.
pub struct UsageKeeper {
    path: PathBuf,
    /// What the file has. Held during a save, so that an older state cannot follow a newer one.
    saved: Mutex<Saved>,
    files: FileWorker,
    problem: parking_lot::Mutex<Option<String>>,
}

impl UsageKeeper {
    /// Reads the files. Call it once the gateway has its keys, and before it serves.
    pub fn open(config: &Config, service: &MemberService, shared: &Shared) -> Self {
        shared.usage.open(config.data_dir().join(USAGE_DIRECTORY));
        let path = state_directory(config).join(FILE);
        let saved: Saved = StateFile::new(&path, FILE_BYTES_MAX).read_or_reset().unwrap_or_else(|error| {
            tracing::warn!(file = %path.display(), %error, "rate limits start full: their file cannot be read");
            Saved::default()
        });
        shared.limits.restore(&saved.buckets, shared.now_ms());
        service.gateways.merge(saved.gateways.clone());
        Self { path, saved: Mutex::new(saved), files: FileWorker::default(), problem: None.into() }
    }

    /// Why the last save failed.
    pub fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// Writes what has changed.
    pub async fn save(&self, service: &MemberService) {
        let Some(gateway) = service.gateway.get() else { return };
        let (mut saved, shared) = (self.saved.lock().await, gateway.shared());
        let mut outcome = gateway.save_usage().await;
        if let Some(cluster_state) = service.cluster_state.get() {
            service.observe_gateways(cluster_state);
        }
        let present =
            Saved { buckets: shared.limits.slow_buckets(shared.now_ms()), gateways: service.gateways.all() };
        if present != *saved {
            let file = StateFile::new(&self.path, FILE_BYTES_MAX);
            match self
                .files
                .run(move || file.write(&present).map(|()| present).map_err(|error| error.to_string()))
                .await
            {
                Ok(written) => *saved = written,
                Err(error) => outcome = Err(error.to_string()),
            }
        }
        *self.problem.lock() = outcome.err();
    }
}

/// Saves, and merges the other gateways' lists, until the task is aborted.
pub async fn run(service: Arc<MemberService>, mesh: Mesh) -> &'static str {
    let save = async {
        while let Some(keeper) = service.usage.get() {
            sleep(SAVE_INTERVAL).await;
            keeper.save(&service).await;
        }
    };
    tokio::join!(save, merge_gateways(&service, &mesh));
    "the usage"
}

/// Asks a gateway when it appears, and then one of them in turn.
async fn merge_gateways(service: &MemberService, mesh: &Mesh) {
    let Some(cluster_state) = service.cluster_state.get() else { return };
    let (mut changed, mut asked) = (cluster_state.changed(), Vec::new());
    let mut turns = interval(SAVE_INTERVAL);
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let others = fan_out::other_gateways(cluster_state.roster().rows(), service.local.state().node);
        asked.retain(|node| others.iter().any(|other| other.to.node == *node));
        for other in others.into_iter().filter(|other| !asked.contains(&other.to.node)).collect::<Vec<_>>() {
            asked.push(other.to.node);
            let call = mesh.call(other.to, Outbound::new(roles::GATEWAYS_KNOWN, Empty {}));
            if let Ok(Ok(reply)) = timeout(SAVE_INTERVAL, call).await {
                service.gateways.merge(decode_part(&reply.result).unwrap_or_default());
            }
        }
        tokio::select! {
            Ok(()) = changed.changed() => {}
            _ = turns.tick() => drop(asked.drain(..asked.len().min(1))),
        }
    }
}
